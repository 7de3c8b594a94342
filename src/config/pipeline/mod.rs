//! The validated configuration of one pipeline, with all defaults filled in.
//!
//! These types do not mirror the YAML layout, which only the readers know. A setting that the program needs is never
//! optional here.

mod audit;
mod destination;
mod envelope;
mod filter;
mod library;
mod login;
mod mask;
mod outbox;
mod past;
mod queue;
mod shared;
mod sink;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use audit::LINK_NAMES;
pub use audit::{Audit, AuditNames, Dispatches, WITHOUT_OTLP};
use secrecy::SecretString;

pub use envelope::{ChangeTypes, CloudEvents, CloudEventsMode, DEFAULT_TYPE_PREFIX, DebeziumSchema, Envelope};
pub use filter::{Comparison, Condition, Demand, Filter, KeptTables, Literal, Test};
pub use library::{TableLayout, find_column, is_same_column};
pub use login::{AwsIdentity, KafkaLogin, OauthClient, PasswordSource};
pub use mask::{Mask, MaskAction, MaskRule, MaskValue, OnMismatch};
pub use outbox::{
    Columns, EventIdField, HeaderNames, HeadersAs, Idempotency, IdempotencyKey, JsonAs, KeyAs, LeftOut, OnMissing,
    OnNull, OnUpdate, Outbox, PayloadAs, RetryColumns, TimeUnit, TimestampColumn, TopicRule,
};
pub use past::{Backfill, Cleanup, ExistingRows};
pub use queue::{
    AwsConfig, AwsService, HostPort, NatsConfig, NatsLogin, QueueConfig, QueueSending, QueueServers, QueueTarget,
    RabbitmqConfig, RedisConfig, RedisEntry, RedisSentinel, RedisTopology, RedisTrim, RedisWait, hash_tag,
};
pub use shared::{NatsBucket, SharedPlace, StateTable};
pub use sink::{
    BatchForm, Body, CommitPolicy, CreateTopics, File, FurtherSink, Http, HttpAuth, HttpBatch, Kafka, Method, OnFenced,
    Ordering, Retry, SinkConfig, SinkPayload, StatusSet, Stdout,
};
pub use validate::{
    OnFault, OnMissingSchema, Requirement, SchemaPlace, SchemaRegistry, Schemas, Sequence, Unique, Validate,
};

use super::dsn::{MysqlDsn, PostgresDsn};
use super::outbox_fields::OutboxFields;
use super::syntax::pattern::{NamePattern, PrefixPattern};
use super::syntax::template::Template;
use crate::model::position::gtid::{GtidSet, MariadbGtids};
use crate::model::position::{BareIds, Lsn};
use crate::model::scope::Scope;

/// The configuration of one pipeline: a source, its processors and its sinks.
#[derive(Debug, Clone)]
pub struct Pipeline {
    /// The pipeline's name, used in state files, metrics and Kafka's transactional id.
    pub name: String,
    /// The owner of the pipeline. Like labels and annotations, the tenant appears only in logs and metrics.
    pub tenant: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub source: SourceConfig,
    /// The processors in the order of the file. Each event passes through them until a processor takes the event.
    pub processors: Vec<Processor>,
    /// The leading sink: the first required sink of type `kafka` or with `exactly_once`, or else the first required
    /// sink. A checkpoint in Kafka is stored in this sink's cluster.
    pub sink: SinkConfig,
    /// The sinks other than the leading sink, in the order of the file.
    pub further_sinks: Vec<FurtherSink>,
    pub commit_policy: CommitPolicy,
    pub errors: ErrorPolicies,
    /// Where dead letters (undeliverable events) are stored. `None` if no policy in `errors` is
    /// [`ErrorPolicy::DeadLetter`].
    pub dead_letter: Option<DeadLetterConfig>,
    pub audit: Option<Audit>,
    pub dispatches: Option<Dispatches>,
    pub checkpoint: Checkpoint,
    pub delivery: Delivery,
    pub restart: Restart,
    pub backfill: Option<Backfill>,
    /// `None` if the file leaves it to the defaults. With `Publish`, `backfill` is set too.
    pub existing_rows: Option<ExistingRows>,
    pub cleanup: Option<Cleanup>,
}

impl Pipeline {
    /// Returns all sinks, starting with the leading sink.
    pub fn sinks(&self) -> impl Iterator<Item = &SinkConfig> {
        std::iter::once(&self.sink).chain(self.further_sinks.iter().map(|further| &further.sink))
    }

    /// Returns one copy of the pipeline per sink, each with only that sink. The copy for the leading sink comes first.
    pub fn of_each_sink(&self) -> impl Iterator<Item = Self> {
        self.sinks().map(|sink| Self {
            sink: sink.clone(),
            further_sinks: Vec::new(),
            ..self.clone()
        })
    }

    /// Whether a `validate` processor has a `sequence` or `unique` rule. These rules keep state across restarts.
    pub fn keeps_sequences(&self) -> bool {
        let keeps = |processor: &Processor| match processor {
            Processor::Validate(validate) => validate.sequence.is_some() || validate.unique.is_some(),
            Processor::Outbox(_) | Processor::Filter(_) | Processor::Mask(_) => false,
        };
        self.processors.iter().any(keeps)
    }

    /// Returns the schema registries that the `validate` processors fetch payload schemas from.
    pub fn schema_registries(&self) -> impl Iterator<Item = &Arc<SchemaRegistry>> {
        self.processors.iter().filter_map(|processor| match processor {
            Processor::Validate(validate) => match &validate.schemas.as_ref()?.place {
                SchemaPlace::Registry(registry) => Some(registry),
                SchemaPlace::Folder(_) => None,
            },
            Processor::Outbox(_) | Processor::Filter(_) | Processor::Mask(_) => None,
        })
    }

    /// The topics for events that the file names literally for the leading sink. Templates with fields are left out,
    /// because they depend on the event.
    pub fn named_topics(&self) -> BTreeSet<String> {
        let outboxes = || self.processors.iter().filter_map(Processor::outbox);
        let templates = outboxes().filter_map(|outbox| outbox.topic.as_ref()?.template());
        let constants = templates
            .chain(self.sink.topic())
            .filter(|template| template.is_constant());
        let defaults = outboxes().filter_map(|outbox| outbox.default_topic.clone());
        constants.map(ToString::to_string).chain(defaults).collect()
    }

    /// The topics that depend on the event, with `any` in place of each field.
    pub(crate) fn topic_patterns(&self, any: &str) -> BTreeSet<String> {
        let outboxes = self.processors.iter().filter_map(Processor::outbox);
        let templates = outboxes
            .filter_map(|outbox| outbox.topic.as_ref()?.template())
            .chain(self.sink.topic());
        templates
            .filter(|template| !template.is_constant())
            .map(|template| template.with_fields_as(any))
            .collect()
    }

    /// Gives every event a target, which `--to` then replaces: an event without a topic or URL of its own must not fail for that.
    pub fn route_everything(&mut self) {
        let anywhere = Template::parse("replay").expect("a text without placeholders is a valid template");
        for processor in &mut self.processors {
            if let Processor::Outbox(outbox) = processor {
                outbox.topic = Some(TopicRule::Template(anywhere.clone()));
            }
        }
        match &mut self.sink {
            SinkConfig::Kafka(kafka) => kafka.topic = Some(anywhere),
            SinkConfig::Http(http) => http.url = anywhere,
            SinkConfig::Queue(queue) => {
                if let QueueTarget::Rabbitmq(rabbitmq) = &mut queue.target {
                    rabbitmq.exchange = anywhere.clone();
                }
                queue.topic = Some(anywhere);
            }
            SinkConfig::File(file) => file.lines.topic = anywhere,
            SinkConfig::Stdout(lines) => lines.topic = anywhere,
        }
    }

    /// Returns the Kafka transactional id of the leading sink. `None` unless the pipeline uses `exactly_once` or stores
    /// its checkpoint in Kafka.
    pub fn transactional_id(&self) -> Option<&str> {
        let kafka = self.sink.kafka()?;
        let in_use = kafka.exactly_once || matches!(self.checkpoint, Checkpoint::Kafka(_));
        in_use.then_some(kafka.transactional_id.as_str())
    }
}

/// The database whose log the pipeline reads.
#[derive(Debug, Clone)]
pub enum SourceConfig {
    Postgres(Box<Postgres>),
    /// A MySQL or MariaDB server. tailpost learns from the server which of the two it is.
    Mysql(Box<Mysql>),
}

impl SourceConfig {
    /// How long PostgreSQL's second slot keeps published events; `None` if there is no such slot.
    pub fn replay_keep(&self) -> Option<Duration> {
        match self {
            Self::Postgres(postgres) => postgres.replay_keep,
            Self::Mysql(_) => None,
        }
    }

    /// Returns the source's name, used in the checkpoint, metrics and logs.
    pub fn id(&self) -> &str {
        match self {
            Self::Postgres(postgres) => &postgres.id,
            Self::Mysql(mysql) => &mysql.id,
        }
    }

    /// Whether the source publishes changes of ordinary (non-outbox) tables.
    pub fn selects_tables(&self) -> bool {
        match self {
            Self::Postgres(postgres) => !postgres.tables.is_empty(),
            Self::Mysql(mysql) => !mysql.tables.is_empty(),
        }
    }

    /// The patterns that select the pipeline's events.
    pub fn scope(&self) -> Scope {
        let (prefixes, tables) = match self {
            Self::Postgres(postgres) => (postgres.outbox.prefixes.as_slice(), &postgres.tables),
            Self::Mysql(mysql) => (&[][..], &mysql.tables),
        };
        Scope {
            prefixes: prefixes.iter().map(ToString::to_string).collect(),
            outboxes: self.outbox_tables().iter().map(ToString::to_string).collect(),
            tables: tables.iter().map(ToString::to_string).collect(),
        }
    }

    /// The database that the DSN of MySQL or MariaDB names.
    pub fn mysql_database(&self) -> Option<String> {
        let Self::Mysql(mysql) = self else { return None };
        mysql.dsn.database.clone()
    }

    /// The state table with the default name in the source's database; `None` if the DSN names no database.
    pub(crate) fn default_state_table(&self) -> Option<SharedPlace> {
        let table = StateTable::default();
        match self {
            Self::Postgres(source) => Some(SharedPlace::Postgres {
                dsn: source.dsn.clone(),
                table,
            }),
            Self::Mysql(source) => source.dsn.database.is_some().then(|| SharedPlace::Mysql {
                dsn: source.dsn.clone(),
                table,
            }),
        }
    }

    /// The database that has this schema.
    pub(crate) fn database_of<'a>(&'a self, schema: &'a str) -> Option<&'a str> {
        match self {
            Self::Postgres(source) => source.dsn.config.get_dbname().or(source.dsn.config.get_user()),
            Self::Mysql(_) => Some(schema),
        }
    }

    /// Whether the server keeps the pipeline's position too, as a slot does.
    pub(crate) fn keeps_position(&self) -> bool {
        match self {
            Self::Postgres(_) => true,
            Self::Mysql(_) => false,
        }
    }

    /// The outbox whose ids a new pipeline sends bare: the first prefix, or else the first table, unless it has a wildcard.
    pub fn bare_ids(&self) -> BareIds {
        let (prefix, default_schema) = match self {
            Self::Postgres(postgres) => (postgres.outbox.prefixes.first(), Some("public")),
            Self::Mysql(mysql) => (None, mysql.dsn.database.as_deref()),
        };
        // A name without a schema matches in every schema, and only one of those tables can be the first.
        let table = self.outbox_tables().first().filter(|table| table.names_one());
        let table = table.and_then(|table| match table.as_str().contains('.') {
            true => Some(table.to_string()),
            false => Some(format!("{}.{table}", default_schema?)),
        });
        match prefix {
            Some(prefix) if prefix.is_literal() => BareIds::Prefix(prefix.to_string()),
            Some(_) => BareIds::None,
            None => table.map_or(BareIds::None, BareIds::Table),
        }
    }

    /// Whether the source selects at least one outbox table.
    pub fn selects_outbox_tables(&self) -> bool {
        !self.outbox_tables().is_empty()
    }

    pub fn outbox_tables(&self) -> &[NamePattern] {
        match self {
            Self::Postgres(postgres) => &postgres.outbox.tables,
            Self::Mysql(mysql) => &mysql.outbox,
        }
    }

    pub fn outbox_fields(&self) -> &OutboxFields {
        match self {
            Self::Postgres(postgres) => &postgres.outbox_fields,
            Self::Mysql(mysql) => &mysql.outbox_fields,
        }
    }

    pub fn max_message_bytes(&self) -> u64 {
        match self {
            Self::Postgres(postgres) => postgres.max_message_bytes,
            Self::Mysql(mysql) => mysql.max_message_bytes,
        }
    }

    pub(super) fn set_outbox_fields(&mut self, fields: OutboxFields) {
        match self {
            Self::Postgres(postgres) => postgres.outbox_fields = fields,
            Self::Mysql(mysql) => mysql.outbox_fields = fields,
        }
    }

    /// Tells the source about a shared store, which may be a table in the source's own database.
    pub(super) fn add_shared_place(&mut self, place: &SharedPlace) {
        match (self, place) {
            (Self::Postgres(source), SharedPlace::Postgres { table, .. }) => source.state_tables.push(table.clone()),
            (Self::Mysql(source), SharedPlace::Mysql { table, .. }) => source.state_tables.push(table.clone()),
            _ => {}
        }
    }

    pub(super) fn set_on_update(&mut self, on_update: OnUpdate) {
        match self {
            Self::Postgres(postgres) => postgres.on_update = on_update,
            Self::Mysql(mysql) => mysql.on_update = on_update,
        }
    }

    /// Whether the source selects any outbox, either a table or a message prefix.
    pub fn selects_outboxes(&self) -> bool {
        match self {
            Self::Postgres(postgres) => !postgres.outbox.prefixes.is_empty() || !postgres.outbox.tables.is_empty(),
            Self::Mysql(mysql) => !mysql.outbox.is_empty(),
        }
    }
}

/// `spec.source` of type `postgres`.
#[derive(Debug, Clone)]
pub struct Postgres {
    /// The source's name in metrics and logs.
    pub id: String,
    pub dsn: PostgresDsn,
    pub slot: String,
    pub publication: String,
    /// Whether tailpost may create a missing replication slot or publication on the first start.
    pub create: bool,
    /// Whether to create the slot as a failover slot, which PostgreSQL 17 and later synchronize to standby servers.
    pub failover: bool,
    pub slot_kind: SlotKind,
    /// How far a second slot stays behind for replays; `None` if there is no such slot.
    pub replay_keep: Option<Duration>,
    /// Size limit for a message or row. Larger ones are discarded while they are received, and reported as `rejected`.
    pub max_message_bytes: u64,
    /// Ordinary tables whose changes are published.
    pub tables: Vec<NamePattern>,
    pub outbox: OutboxSelection,
    /// The strictest `on_update` of all outbox processors. Unless it is [`OnUpdate::Skip`], the source must see UPDATEs
    /// of outbox tables.
    pub on_update: OnUpdate,
    pub outbox_fields: OutboxFields,
    /// The tables in which this pipeline keeps its checkpoint or dead letters. They are never selected.
    pub state_tables: Vec<StateTable>,
    pub start: Start,
}

impl Postgres {
    /// The most characters in a slot's name.
    pub const LONGEST_SLOT: usize = 63;

    /// The name of the slot that keeps the log for replays.
    pub fn replay_slot(&self) -> String {
        format!("{}_replay", self.slot)
    }
}

/// A pipeline file always has a lasting slot. `tail` and `replay` derive settings with a temporary one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotKind {
    Lasting,
    /// Begins at the end of the log, and is dropped when its connection closes.
    Temporary,
    /// A temporary copy of the slot with this name.
    CopyOf(String),
}

impl SlotKind {
    pub fn is_temporary(&self) -> bool {
        *self != Self::Lasting
    }
}

/// Selects the changes of a source that are outbox events.
#[derive(Debug, Clone, Default)]
pub struct OutboxSelection {
    /// Patterns for the prefix of outbox messages written with `pg_logical_emit_message`.
    pub prefixes: Vec<PrefixPattern>,
    /// Tables whose INSERTs are outbox messages.
    pub tables: Vec<NamePattern>,
}

/// Where to start in the PostgreSQL log when there is no checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Start at the oldest change that the replication slot still has.
    Earliest,
    /// Start at the end of the log, as of the pipeline's first start.
    Latest,
    Lsn(Lsn),
}

/// `spec.source` of type `mysql` or `mariadb`.
#[derive(Debug, Clone)]
pub struct Mysql {
    /// The source's name in metrics and logs.
    pub id: String,
    pub dsn: MysqlDsn,
    /// The server id that tailpost uses as a replica. It must be unique in the replication topology, and is never 0.
    pub server_id: u32,
    /// If the server is part of a Galera cluster, the `wsrep_node_name` of the only node to read from.
    pub galera_node: Option<String>,
    /// Size limit for a row. Larger rows are discarded while they are received, and reported as `rejected`.
    pub max_message_bytes: u64,
    /// Ordinary tables whose changes are published.
    pub tables: Vec<NamePattern>,
    /// Tables whose INSERTs are outbox messages.
    pub outbox: Vec<NamePattern>,
    /// The patterns of a DeltaForge file's `outbox.tables` that are wider than `tables`. They select nothing; `outbox`
    /// has their parts that `tables` lists.
    pub narrowed_outbox: Vec<NamePattern>,
    /// The strictest `on_update` of all outbox processors. Unless it is [`OnUpdate::Skip`], the source reports UPDATEs
    /// of outbox tables.
    pub on_update: OnUpdate,
    pub outbox_fields: OutboxFields,
    /// The tables in which this pipeline keeps its checkpoint or dead letters. They are never selected.
    pub state_tables: Vec<StateTable>,
    pub start: MysqlStart,
}

/// Where to start in a binlog when there is no checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MysqlStart {
    /// Start at the oldest event that the binlog still has.
    Earliest,
    /// Start at the end of the binlog, as of the pipeline's first start.
    Latest,
    /// Start after all transactions that these GTIDs cover.
    Gtid(GtidStart),
    /// Start at an offset in a binlog file, named as on the server. The offset is at least 4 and must be the start of
    /// an event.
    File { file: String, position: u64 },
}

/// A start position given as MySQL or MariaDB GTIDs. Which format the server uses is known only after connecting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GtidStart {
    /// A MySQL GTID set such as `uuid:1-5`, which lists the transactions that are already processed.
    Mysql(GtidSet),
    /// MariaDB GTIDs such as `0-1-100`, which name the last processed transaction of each replication domain.
    Mariadb(MariadbGtids),
}

/// The error for a start position that is not a valid, non-empty set of GTIDs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {}", GtidStart::EXPECTED)]
pub struct ParseGtidStartError;

impl GtidStart {
    pub(super) const EXPECTED: &str =
        "a GTID set such as 3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5, or a MariaDB GTID such as 0-1-100";
}

impl FromStr for GtidStart {
    type Err = ParseGtidStartError;

    /// Detects the format by a colon, which every MySQL GTID set has and no MariaDB GTID has. Rejects the empty set,
    /// because one server takes it as `earliest` and the other as an error.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let gtids = match text.contains(':') {
            true => text.parse().ok().map(Self::Mysql),
            false => text.parse().ok().map(Self::Mariadb),
        };
        gtids.filter(|_| !text.is_empty()).ok_or(ParseGtidStartError)
    }
}

/// A step between source and sink that turns events into records, or filters, masks or validates them.
#[derive(Debug, Clone)]
pub enum Processor {
    Outbox(Box<Outbox>),
    Filter(Box<Filter>),
    Mask(Box<Mask>),
    Validate(Box<Validate>),
}

impl Processor {
    /// Returns the settings of an outbox processor, or `None` for any other processor type.
    pub fn outbox(&self) -> Option<&Outbox> {
        match self {
            Self::Outbox(outbox) => Some(outbox),
            Self::Filter(_) | Self::Mask(_) | Self::Validate(_) => None,
        }
    }
}

/// The policy for each kind of event that cannot be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErrorPolicies {
    pub invalid: ErrorPolicy,
    pub unroutable: ErrorPolicy,
    pub rejected: ErrorPolicy,
}

/// The action to take for an event that cannot be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorPolicy {
    /// Stop the pipeline and report the cause.
    Halt,
    /// Store the event as a dead letter in [`Pipeline::dead_letter`] and continue.
    DeadLetter,
    /// Count the event as skipped and continue.
    Skip,
}

/// The settings for dead letters (`spec.dead_letter`).
#[derive(Debug, Clone)]
pub struct DeadLetterConfig {
    pub place: DeadLetterPlace,
    pub oversized: OversizedDeadLetter,
    /// The webhook to notify about dead letters. `None` disables notifications.
    pub notify: Option<Notify>,
}

/// The webhook that is notified about dead letters.
#[derive(Debug, Clone)]
pub struct Notify {
    /// The webhook's HTTP or HTTPS URL. It is a secret because its path often contains the access token.
    pub webhook: SecretString,
    /// Headers to send with each webhook request. Names and values are valid in HTTP.
    pub headers: Vec<(String, SecretString)>,
    /// Minimum time between two webhook requests.
    pub interval: Duration,
}

/// Where dead letters are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeadLetterPlace {
    /// A Kafka topic in the same cluster as the sink.
    Topic(String),
    /// A local SQLite file.
    File(DeadLetterFile),
    Shared(Arc<SharedPlace>),
}

/// `spec.dead_letter` of type `sqlite`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterFile {
    pub path: PathBuf,
    /// How long dead letters are kept. `None` keeps them until they are purged by hand.
    pub retention: Option<Duration>,
}

impl DeadLetterFile {
    /// Returns a copy in which a relative path is resolved against `folder`.
    pub fn in_folder(&self, folder: &Path) -> Self {
        Self {
            path: folder.join(&self.path),
            retention: self.retention,
        }
    }
}

impl DeadLetterConfig {
    /// Returns the dead letter topic, or `None` if dead letters are stored elsewhere.
    pub fn topic(&self) -> Option<&str> {
        match &self.place {
            DeadLetterPlace::Topic(topic) => Some(topic),
            DeadLetterPlace::File(_) | DeadLetterPlace::Shared(_) => None,
        }
    }
}

/// The action to take when a dead letter is too large for the dead letter topic, or the source had to discard its
/// content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OversizedDeadLetter {
    /// Stop the pipeline. The event is not lost, because the database's log still has it.
    Halt,
    /// Store a stub as the dead letter, with the event's size, hash and position but without its content.
    Stub,
}

/// Where the checkpoint (the saved position) is stored, as set in `spec.checkpoint`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Checkpoint {
    /// A file under the state directory.
    File,
    /// A compacted topic in the sink's Kafka cluster, so that any machine can resume the pipeline.
    Kafka(CheckpointTopic),
    /// Another place that any machine can read.
    Shared(Arc<SharedPlace>),
}

/// The Kafka topic that stores checkpoints. Any number of pipelines can share the topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointTopic {
    pub name: String,
    /// The topic's replication factor: at least 1, or -1 for the broker's default.
    pub replication_factor: i32,
    /// Whether tailpost may create the topic if it is missing.
    pub create: bool,
}

/// Limits and timeouts for delivering events from the source to the sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    pub max_in_flight_events: usize,
    /// Limit on the bytes of unacknowledged records, counting payloads and the queue's overhead.
    pub max_in_flight_bytes: u64,
    /// How long a shutdown waits for outstanding acknowledgements. Zero means no waiting.
    pub drain_timeout: Duration,
    /// How long the connection to the source stays open while the sink is stuck.
    pub stall_timeout: Duration,
    /// How long the source may deliver nothing, for no known reason, while the database's log advances.
    pub progress_timeout: Duration,
    /// How long a Kafka transaction may collect records under load. The transaction commits at once when nothing more
    /// is pending.
    pub transaction_interval: Duration,
}

/// The backoff between restarts of a source or sink after a recoverable failure (`spec.restart`).
///
/// The n-th delay in a row is `base_delay * multiplier^(n-1)`, capped at `max_delay`, times a random factor from
/// `jitter`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Restart {
    pub base_delay: Duration,
    pub max_delay: Duration,
    /// The factor by which each delay grows; at least 1.
    pub multiplier: f64,
    /// The minimum and maximum of the random factor for each delay. Both are above 0, and the minimum is not above the
    /// maximum.
    pub jitter: (f64, f64),
}

/// Whether a connection uses TLS, and how strictly the server's certificate is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The TLS settings of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ssl {
    pub mode: SslMode,
    /// The file with trusted CA certificates. `None` uses the system's certificates.
    pub root_cert: Option<PathBuf>,
    /// The client certificate file. It is always set together with `client_key`.
    pub client_cert: Option<PathBuf>,
    pub client_key: Option<PathBuf>,
}

impl Ssl {
    /// Verifies a server by the system's certificates.
    pub(crate) const SYSTEM: Self = Self {
        mode: SslMode::VerifyFull,
        root_cert: None,
        client_cert: None,
        client_key: None,
    };
}

impl SslMode {
    /// Returns the TLS mode's name as written in a PostgreSQL DSN.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disable => "disable",
            Self::Prefer => "prefer",
            Self::Require => "require",
            Self::VerifyCa => "verify-ca",
            Self::VerifyFull => "verify-full",
        }
    }

    /// Returns the TLS mode's name as written in a MySQL DSN.
    pub fn as_mysql_str(self) -> &'static str {
        match self {
            Self::Disable => "disabled",
            Self::Prefer => "preferred",
            Self::Require => "required",
            Self::VerifyCa => "verify-ca",
            Self::VerifyFull => "verify-identity",
        }
    }
}
