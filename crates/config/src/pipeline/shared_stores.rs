//! The settings of the shared stores, which `spec.checkpoint` and `spec.dead_letter` both offer.

use std::fmt;
use std::sync::Arc;

use super::source::{mysql_dsn, postgres_dsn};
use crate::dsn::{MysqlDsn, PostgresDsn};
use crate::key::{
    ConfigKey, Section, constant_section, describe_text_format, integer, keys, text_parsed_with, validated_text,
};
use crate::pipeline::{NatsConfig, QueueTarget, RedisConfig, SinkConfig};
use crate::reader::{ConfigField, ConfigReader, ReadResult};

#[derive(Debug, Clone)]
pub enum SharedStorage {
    Postgres {
        dsn: PostgresDsn,
        table: StateTable,
    },
    Mysql {
        dsn: MysqlDsn,
        table: StateTable,
    },
    /// Keys on the servers of a sink.
    Redis(RedisConfig),
    /// A bucket on the servers of a sink.
    Nats {
        nats: NatsConfig,
        bucket: NatsBucket,
    },
}

impl SharedStorage {
    /// The value of `type` in the pipeline file.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Postgres { .. } => "postgres",
            Self::Mysql { .. } => "mysql",
            Self::Redis(_) => "redis",
            Self::Nats { .. } => "nats",
        }
    }
}

/// Names the place for messages, without secrets.
impl fmt::Display for SharedStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Postgres { dsn, table } => write!(f, "table `{table}` of {dsn}"),
            Self::Mysql { dsn, table } => write!(f, "table `{table}` of {dsn}"),
            Self::Redis(redis) => write!(f, "Redis {}", redis.servers),
            Self::Nats { nats, bucket } => write!(f, "bucket `{}` of NATS {}", bucket.name, nats.servers),
        }
    }
}

/// Two settings are equal if they name the same place.
impl PartialEq for SharedStorage {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}

impl Eq for SharedStorage {}

/// The table of a shared store. Its names have only `a-z`, `0-9` and `_`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateTable {
    /// The schema, or the database on MySQL; `None` for the connection's own.
    pub schema: Option<String>,
    pub name: String,
}

impl StateTable {
    /// Whether this can be the table with that name.
    pub fn matches(&self, schema: &str, name: &str) -> bool {
        self.name == name && self.schema.as_ref().is_none_or(|own| own == schema)
    }

    /// The name for an SQL statement, with each part between these quotes.
    pub fn quoted_name(&self, quote: char) -> String {
        let parts = self.schema.iter().chain([&self.name]);
        let parts: Vec<String> = parts.map(|part| format!("{quote}{part}{quote}")).collect();
        parts.join(".")
    }
}

impl fmt::Display for StateTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.schema {
            Some(schema) => write!(f, "{schema}.{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

keys! {
    struct PostgresTableKeys {
        dsn: PostgresDsn = postgres_dsn(),
        table: StateTable = define_state_table_key(),
    }
}

keys! {
    struct MysqlTableKeys {
        dsn: MysqlDsn = mysql_dsn(),
        table: StateTable = define_state_table_key(),
    }
}

keys! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct NatsBucket from BucketKeys {
        /// The bucket on the servers of the first `nats` sink, which tailpost creates and pipelines can share.
        name: String = validated_text(describe_text_format("text", "^[a-zA-Z0-9_-]{1,200}$"), BUCKET, is_valid_bucket_name)
            .with_default("tailpost")
            .named("bucket"),
        /// The number of copies of a bucket that tailpost creates.
        replicas: Option<usize> = integer(1..=5).optional().with_documented_default("`1`, unless the cluster has more servers: then up to `3`"),
    }
}

const DEFAULT_TABLE: &str = "tailpost_state";

const BUCKET: &str = "a bucket's name of 1 to 200 characters from a-z, A-Z, 0-9, `_` and `-`";

fn is_valid_bucket_name(name: &str) -> bool {
    (1..=200).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

/// One type of shared store.
pub(super) struct SharedStoreType {
    /// The value of `type`, and its synonyms.
    pub(super) words: &'static [&'static str],
    /// The keys of `config`.
    pub(super) keys: Section<Arc<SharedStorage>>,
    /// Whether `config` has a required key.
    pub(super) needs_config: bool,
}

pub(super) fn shared_storage_types() -> [SharedStoreType; 4] {
    let postgres = PostgresTableKeys::section().and_then(|_, _, keys| {
        let (dsn, table) = (keys.dsn.value?, keys.table.value?);
        Ok(SharedStorage::Postgres { dsn, table })
    });
    let mysql = MysqlTableKeys::section().and_then(|reader, whole, keys| {
        let (dsn, table) = (keys.dsn.value?, keys.table.value?);
        if dsn.database.is_none() && table.schema.is_none() {
            let message = "names no database: end `dsn` with `/database`, or write `table: database.tailpost_state`";
            return Err(reader.refuse_value(whole, message));
        }
        Ok(SharedStorage::Mysql { dsn, table })
    });
    let redis = constant_section(()).and_then(|reader, whole, ()| {
        match require_queue_target_of_type(reader, whole, "redis")? {
            QueueTarget::Redis(redis) => Ok(SharedStorage::Redis(redis)),
            _ => unreachable!("a sink of type redis has the settings of Redis"),
        }
    });
    let nats = BucketKeys::section().map_to_settings();
    let nats = nats.and_then(
        |reader, whole, bucket| match require_queue_target_of_type(reader, whole, "nats")? {
            QueueTarget::Nats(nats) => Ok(SharedStorage::Nats { nats, bucket }),
            _ => unreachable!("a sink of type nats has the settings of NATS"),
        },
    );
    let shared = |words, keys: Section<SharedStorage>, needs_config| SharedStoreType {
        words,
        keys: keys.map(Arc::new),
        needs_config,
    };
    [
        shared(&["postgres"], postgres, true),
        shared(&["mysql", "mariadb"], mysql, true),
        shared(&["redis"], redis, false),
        shared(&["nats"], nats, false),
    ]
}

/// The target of the first sink of this type. A sink with `exactly_once` comes first, because it writes the checkpoint.
fn require_queue_target_of_type(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    kind: &str,
) -> ReadResult<QueueTarget> {
    let sinks = reader.facts.queue_sinks.iter().filter(|(word, _)| *word == kind);
    let first = sinks.min_by_key(|(_, sink)| !sink.as_ref().is_ok_and(SinkConfig::is_exactly_once));
    let sink = first.map(|(_, sink)| sink.clone()).transpose()?;
    sink.and_then(|sink| sink.queue_target().cloned()).ok_or_else(|| {
        let message = format!(
            "`type: {kind}` uses the servers of a sink of type `{kind}`, and the pipeline has no such sink: write \
             `postgres` or `mysql`, which name their own database"
        );
        reader.refuse_value(whole, message)
    })
}

fn define_state_table_key() -> ConfigKey<StateTable> {
    const EXPECTED: &str = "`table` or `schema.table`, each of 1 to 63 characters from a-z, 0-9 and `_`";
    let table = text_parsed_with(
        describe_text_format("text", r"^([a-z0-9_]{1,63}\.)?[a-z0-9_]{1,63}$"),
        EXPECTED,
        |text| {
            let (schema, name) = text
                .split_once('.')
                .map_or((None, text), |(schema, name)| (Some(schema), name));
            let is_plain = |name: &str| {
                (1..=63).contains(&name.len())
                    && name
                        .bytes()
                        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
            };
            (is_plain(name) && schema.is_none_or(is_plain)).then(|| StateTable {
                schema: schema.map(str::to_owned),
                name: name.to_owned(),
            })
        },
    );
    table
        .with_default(DEFAULT_TABLE)
        .with_description("The table, which tailpost creates and pipelines can share.")
}

impl Default for StateTable {
    fn default() -> Self {
        Self {
            schema: None,
            name: DEFAULT_TABLE.to_owned(),
        }
    }
}

impl Default for NatsBucket {
    fn default() -> Self {
        BucketKeys::section().map_to_settings().into_default_settings()
    }
}
