//! The settings of a pipeline, with one file for each section of the pipeline file.
//!
//! `config::key` explains how a section declares its struct and its keys together. A key's doc comment is its text in the
//! JSON Schema and in docs/reference, so its links are relative to the page with its table.

mod audit;
mod backfill_replay_cleanup;
mod checkpoint;
mod connection;
mod delivery;
mod deltaforge_secrets;
mod destination;
mod envelope;
mod error_policies;
mod facts;
mod marks;
mod processors;
mod schema_registry;
mod shared_stores;
mod sink;
mod sinks;
mod source;
mod spec;
mod template;
mod top_level;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) use audit::AuditConfig;
pub use audit::{AuditFieldNames, DispatchOutputConfig, WITHOUT_OTLP};
pub use backfill_replay_cleanup::{BackfillConfig, CleanupConfig, ExistingRows};
pub use checkpoint::{CheckpointConfig, CheckpointTopic};
pub use connection::http_client::{HttpAuth, RESERVED_HEADERS};
pub use connection::login::{AwsIdentity, KafkaAuth, KafkaLogin, OauthClient, PasswordSource};
pub use connection::tls::{SslMode, TlsSettings};
pub use delivery::{BackoffConfig, DeliveryConfig};
use deltaforge_secrets::define_secret_reference_key;
pub(crate) use deltaforge_secrets::replace_secret_references;
pub use envelope::{ChangeTypeFormat, CloudEvents, CloudEventsMode, DEFAULT_TYPE_PREFIX, DebeziumSchema, Envelope};
pub use error_policies::{
    DeadLetterConfig, DeadLetterFile, DeadLetterStorage, ErrorPolicies, ErrorPolicy, HoldPolicies, OversizedDeadLetter,
    UnmaskedDeadLetter, WebhookConfig,
};
pub(crate) use facts::CrossKeyCheckState;
pub use marks::{Mark, MarkValue, MarksConfig};
pub use processors::{
    AdditionalHeader, BinaryMode, BrokenRuleAction, Comparison, ConnectSchemaSource, DebeziumCloudEvent,
    DebeziumFormats, DecimalMode, DueField, EventIdField, FieldForm, FieldNames, FieldSource, FieldTest,
    FilterCondition, FilterConfig, FilterLiteral, HeaderEncoding, HeaderNames, HeadersSource, IdempotencyConfig,
    IdempotencyKey, IntervalMode, JsonFieldEncoding, KeptTables, KeyEncoding, KeyRule, MaskAction, MaskConfig,
    MaskRule, MaskValue, MatchMode, OmittedMembers, OnMismatch, OnMissing, OnMissingSchema, OnNull, OnUpdate,
    OutboxColumns, OutboxConfig, PayloadEncoding, PayloadRequirement, ProcessorConfig, RegistrySubjects, RetryColumns,
    SchemaStorage, SchemasConfig, SequenceConfig, TableLayout, TimeMode, TimestampColumn, TopicRule, UniqueConfig,
    ValidateConfig, column_names_match_loosely, find_column, find_masked_column,
};
pub use schema_registry::{RegistryLogin, SchemaRegistry};
pub use shared_stores::{NatsBucket, SharedStorage, StateTable};
pub(crate) use sink::StdoutSinkConfig;
pub use sink::{
    AwsConfig, AwsService, BatchFormat, CreateTopics, EncodingConfig, EncodingInput, FileSinkConfig, HostPort,
    HttpBodyFormat, HttpMethod, HttpSinkConfig, HttpStatusSet, KafkaConfig, KafkaProducer, KeyHash, NatsConfig,
    NatsLogin, OnFenced, OnNoReader, OrderingConfig, ProducerChoice, PubsubConfig, QueueConfig, QueueSendConfig,
    QueueServers, QueueTarget, RabbitmqConfig, RedisConfig, RedisDurability, RedisEntry, RedisSentinel, RedisTopology,
    RedisTrim, RetryConfig, SchemaChoice, SchemaFormat, SchemaRegistration, SinkConfig, SinkEncoding,
    SinkPayloadSource, cluster_hash_tag, is_event_hubs_host,
};
pub(crate) use sinks::AdditionalSink;
pub use sinks::CommitPolicy;
pub use source::{
    DocumentFormat, GtidStart, MongodbSourceConfig, MongodbStart, MysqlSourceConfig, MysqlStart, PostgresSourceConfig,
    PostgresStart, SlotKind, SourceConfig,
};
pub use tailpost_time::time_format::TimeUnit;
use top_level::{IGNORED, define_ignored_deltaforge_key, nest_under_required_config_key};
pub(crate) use top_level::{describe_pipeline_file_keys, read_pipeline};

use crate::syntax::template::Template;

/// The configuration of one pipeline: a source, its processors and its sinks.
#[derive(Debug, Clone)]
pub struct Pipeline {
    /// The pipeline's name, used in state files, metrics and Kafka's transactional id.
    pub name: String,
    /// Whether the file has the format `deltaforge/v1`, which lacks some keys.
    pub is_deltaforge_file: bool,
    /// The owner of the pipeline. Like labels and annotations, the tenant appears only in logs and metrics.
    pub tenant: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub source: SourceConfig,
    /// The processors in the order of the file. Each event passes through them until a processor takes the event.
    pub processors: Vec<ProcessorConfig>,
    /// The leading sink: the first required sink of type `kafka` or with `exactly_once`, or else the first required
    /// sink. A checkpoint in Kafka is stored in this sink's cluster.
    pub sink: SinkConfig,
    /// The sinks other than the leading sink, in the order of the file.
    pub further_sinks: Vec<AdditionalSink>,
    /// True in the copy that [`Self::single_sink_pipelines`] makes for one of the further sinks.
    pub is_copy_for_further_sink: bool,
    pub commit_policy: CommitPolicy,
    pub errors: ErrorPolicies,
    pub holds: HoldPolicies,
    /// Where dead letters (undeliverable events) are stored. `None` if no policy in `errors` is
    /// [`ErrorPolicy::DeadLetter`].
    pub dead_letter: Option<DeadLetterConfig>,
    pub audit: Option<AuditConfig>,
    pub dispatches: Option<DispatchOutputConfig>,
    pub checkpoint: CheckpointConfig,
    /// Whether the file has a Kafka sink, and names no checkpoint store. `checkpoint` then names the default topic at first.
    /// `factories/checkpoint_choice` changes it to a file if the checkpoint is in a file, or cannot be in Kafka.
    pub is_checkpoint_default: bool,
    /// Tells the checkpoint apart from that of another pipeline with the same name in the default topic. It is usually empty.
    pub checkpoint_suffix: String,
    /// Whether the source has the setting `start`.
    pub is_start_stated: bool,
    pub delivery: DeliveryConfig,
    pub restart: BackoffConfig,
    pub backfill: Option<BackfillConfig>,
    /// `None` if the file leaves it to the defaults. With `Publish`, `backfill` is set too.
    pub existing_rows: Option<ExistingRows>,
    pub marks: Option<MarksConfig>,
    pub cleanup: Option<CleanupConfig>,
    /// Whether the pipeline refills a gap from the outbox's rows without an operator. With `None`, it does so if the outboxes
    /// show that they keep their rows.
    pub refill: Option<bool>,
    /// Changes with the file's text and with the values of its placeholders. Only a pipeline with `cleanup` has it.
    pub settings_checksum: u32,
}

impl Pipeline {
    /// Returns all sinks, starting with the leading sink.
    pub fn sinks(&self) -> impl Iterator<Item = &SinkConfig> {
        std::iter::once(&self.sink).chain(self.further_sinks.iter().map(|further| &further.sink))
    }

    /// Returns one copy of the pipeline per sink, each with only that sink. The copy for the leading sink comes first.
    pub fn single_sink_pipelines(&self) -> impl Iterator<Item = Self> {
        self.sinks().enumerate().map(|(index, sink)| Self {
            sink: sink.clone(),
            further_sinks: Vec::new(),
            is_copy_for_further_sink: index > 0,
            holds: match sink.ordering() {
                Some(OrderingConfig::Source) => HoldPolicies::default(),
                _ => self.holds,
            },
            ..self.clone()
        })
    }

    /// Whether a `validate` processor has a `sequence` or `unique` rule. These rules keep state across restarts.
    pub fn has_stateful_validation_rules(&self) -> bool {
        self.processors.iter().any(ProcessorConfig::has_stateful_rule)
    }

    /// The registries from which `validate` and the encodings take the text of their schemas.
    pub(crate) fn registries_supplying_schemas(&self) -> impl Iterator<Item = &Arc<SchemaRegistry>> {
        let encodings = self.sinks().flat_map(|sink| sink.encoding().encodings_by_part());
        let by_version = encodings.filter(|(_, encoding)| !matches!(encoding.schema, SchemaChoice::Text { .. }));
        let of_processors = self.processors.iter().filter_map(ProcessorConfig::schema_registry);
        of_processors.chain(by_version.map(|(_, encoding)| &encoding.registry))
    }

    /// The topics for events that the file names literally for the leading sink. Templates with fields are left out,
    /// because they depend on the event.
    pub fn literal_topics(&self) -> BTreeSet<String> {
        let outboxes = || self.processors.iter().filter_map(ProcessorConfig::as_outbox);
        let templates = outboxes().filter_map(|outbox| outbox.topic.as_ref()?.template());
        let constants = templates
            .chain(self.sink.topic())
            .filter(|template| template.is_constant());
        let defaults = outboxes().filter_map(|outbox| outbox.default_topic.clone());
        constants.map(ToString::to_string).chain(defaults).collect()
    }

    /// The topics that depend on the event, with `any` in place of each field.
    pub fn dynamic_topic_patterns(&self, any: &str) -> BTreeSet<String> {
        let outboxes = self.processors.iter().filter_map(ProcessorConfig::as_outbox);
        let templates = outboxes
            .filter_map(|outbox| outbox.topic.as_ref()?.template())
            .chain(self.sink.topic());
        templates
            .filter(|template| !template.is_constant())
            .map(|template| template.render_with_all_fields_as(any))
            .collect()
    }

    /// Whether a sink encodes that the checkpoint does not wait for. Only the row can repair its record after a wrong or
    /// lost schema, so the cleanup must wait for that sink.
    pub fn does_cleanup_wait_for_every_sink(&self) -> bool {
        match self.commit_policy {
            CommitPolicy::Required => self
                .further_sinks
                .iter()
                .any(|further| !further.required && further.sink.encoding().is_set()),
            CommitPolicy::Quorum(_) => self.sinks().any(|sink| sink.encoding().is_set()),
        }
    }

    /// The sinks whose acknowledgements decide whether the cleanup may delete a row.
    pub fn sinks_counted_by_cleanup(&self) -> impl Iterator<Item = &SinkConfig> {
        let counts_all = self.commit_policy != CommitPolicy::Required || self.does_cleanup_wait_for_every_sink();
        let further = self.further_sinks.iter();
        let counted = further.filter(move |further| further.required || counts_all && further.sink.confirms_arrival());
        std::iter::once(&self.sink).chain(counted.map(|further| &further.sink))
    }

    /// Whether the rows of delivered events are marked or deleted, so that their delivery must be recorded.
    pub fn tracks_delivered_rows(&self) -> bool {
        self.marks.is_some() || self.cleanup.is_some()
    }

    /// Whether the checkpoint and the delivery records are kept on a server, where others may read them.
    pub fn has_checkpoint_on_server(&self) -> bool {
        self.checkpoint != CheckpointConfig::File
    }

    /// Whether the checkpoint is in Kafka although the file does not say so.
    pub fn uses_default_checkpoint_topic(&self) -> bool {
        self.is_checkpoint_default && self.has_checkpoint_on_server()
    }

    /// The number of sinks that must have a row's event before the row is marked as published, or deleted.
    pub fn acknowledgements_per_row(&self) -> usize {
        match self.commit_policy {
            CommitPolicy::Quorum(size) if !self.does_cleanup_wait_for_every_sink() => size,
            CommitPolicy::Quorum(_) | CommitPolicy::Required => self.sinks_counted_by_cleanup().count(),
        }
    }

    /// Changes the effect of `register: true` in all encodings.
    pub fn set_schema_registration(&mut self, mode: SchemaRegistration) {
        let further = self.further_sinks.iter_mut().map(|further| &mut further.sink);
        for sink in further.chain([&mut self.sink]) {
            sink.encoding_mut().set_schema_registration(mode);
        }
    }

    /// Forgets the checkpoint and the dead letters that were kept in the source's database, after that was dropped.
    pub fn remove_stores_in_source_database(&mut self) {
        let is_inside = |place: &SharedStorage| match (place, &self.source) {
            (SharedStorage::Postgres { dsn, .. }, SourceConfig::Postgres(source)) => {
                dsn.server_addresses() == source.dsn.server_addresses()
                    && dsn.config.get_dbname() == source.dsn.config.get_dbname()
            }
            (SharedStorage::Mysql { dsn, table }, SourceConfig::Mysql(source)) => {
                dsn.hosts == source.dsn.hosts
                    && table.schema.as_ref().or(dsn.database.as_ref()) == source.dsn.database.as_ref()
            }
            _ => false,
        };
        if matches!(&self.checkpoint, CheckpointConfig::Shared(place) if is_inside(place)) {
            self.checkpoint = CheckpointConfig::File;
        }
        self.dead_letter
            .take_if(|letters| matches!(&letters.place, DeadLetterStorage::Shared(place) if is_inside(place)));
    }

    /// Drops the encodings and the validations that would ask a schema registry.
    pub fn remove_schema_registries(&mut self) {
        self.processors
            .retain(|processor| processor.schema_registry().is_none());
        let further = self.further_sinks.iter_mut().map(|further| &mut further.sink);
        for sink in further.chain([&mut self.sink]) {
            *sink.encoding_mut() = SinkEncoding::default();
        }
    }

    /// Gives every event a target, which `--to` then replaces: an event without a topic or URL of its own must not fail for that.
    pub fn set_dummy_destinations(&mut self) {
        let anywhere = Template::parse("replay").expect("a text without placeholders is a valid template");
        for processor in &mut self.processors {
            if let ProcessorConfig::Outbox(outbox) = processor {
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
        let kafka = self.sink.as_kafka()?;
        let in_use = kafka.exactly_once || matches!(self.checkpoint, CheckpointConfig::Kafka(_));
        in_use.then_some(kafka.transactional_id.as_str())
    }
}
