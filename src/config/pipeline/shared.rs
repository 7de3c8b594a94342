//! The settings of a shared store, which keeps the checkpoint or the dead letters where every machine can read them.

use std::fmt;

use super::{NatsConfig, RedisConfig};
use crate::config::dsn::{MysqlDsn, PostgresDsn};

#[derive(Debug, Clone)]
pub enum SharedPlace {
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

impl SharedPlace {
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
impl fmt::Display for SharedPlace {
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
impl PartialEq for SharedPlace {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}

impl Eq for SharedPlace {}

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
    pub fn quoted(&self, quote: char) -> String {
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

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NatsBucket {
    pub name: String,
    /// The number of copies of a bucket that tailpost creates.
    pub replicas: usize,
}
