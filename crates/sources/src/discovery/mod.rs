//! Looks at a database for `tailpost init`: which tables it has, and what it lacks for a pipeline.
//!
//! Unlike `table_access`, this module needs no pipeline file, no privilege and no usable log. It only reads.

mod table;

pub use table::{FoundColumn, FoundTable, RowGroup, StoredType};
use tailpost_base::config::SourceConfig;
use tailpost_base::config::dsn::DatabaseDsn;
use tailpost_base::model::position::{BinlogCoordinates, ClusterTime};

use super::SourceError;
use super::mongodb::discovery::MongodbDiscovery;
use super::mysql::discovery::MysqlDiscovery;
use super::postgres::discovery::PostgresDiscovery;

/// The message prefix or the table's name of a new outbox.
pub(super) const NEW_OUTBOX: &str = "outbox";

pub enum DatabaseDiscovery {
    Postgres(Box<PostgresDiscovery>),
    Mysql(Box<MysqlDiscovery>),
    Mongodb(Box<MongodbDiscovery>),
}

pub enum OutboxPlan {
    Table(FoundTable),
    New(NewOutbox),
}

/// An outbox that the administrator is to create: a function in PostgreSQL, and a table in MySQL.
pub struct NewOutbox {
    /// The role that may emit. Without it, PostgreSQL's function is granted to the database's owner.
    pub app_role: Option<String>,
    pub max_event_bytes: usize,
}

/// The parts of a pipeline file's source that depend on the database.
pub struct DiscoveredSourceSettings {
    pub start: FirstStart,
    /// The key under `outbox` that lists `pattern`.
    pub outbox_key: &'static str,
    pub pattern: String,
    pub galera_node: Option<String>,
    /// False for MySQL without GTIDs.
    pub allows_backfill: bool,
}

/// Where a new pipeline begins. It is never `latest`, which skips events whenever the checkpoint is lost.
pub enum FirstStart {
    NewSlot,
    AfterGtids(String),
    InFile(BinlogCoordinates),
    AtClusterTime(ClusterTime),
    /// The log's present end is unknown.
    WholeLog,
}

/// The work that an administrator must do before a pipeline can run.
#[derive(Default)]
pub struct ServerSetup {
    /// SQL statements, without their last semicolon.
    pub statements: Vec<String>,
    pub other_steps: Vec<String>,
    /// SQL that the pipeline can do without, as the reason for it and the statement.
    pub offered: Vec<(&'static str, String)>,
    /// The pipeline's slot, if it exists already.
    pub existing_slot: Option<String>,
    /// Whether the statements let the user read more of the outbox.
    pub grants_reading: bool,
}

impl DatabaseDiscovery {
    pub async fn connect(dsn: &DatabaseDsn) -> Result<Self, SourceError> {
        Ok(match dsn {
            DatabaseDsn::Postgres(dsn) => Self::Postgres(Box::new(Box::pin(PostgresDiscovery::connect(dsn)).await?)),
            DatabaseDsn::Mysql(dsn) => Self::Mysql(Box::new(Box::pin(MysqlDiscovery::connect(dsn)).await?)),
            DatabaseDsn::Mongodb(dsn) => Self::Mongodb(Box::new(Box::pin(MongodbDiscovery::connect(dsn)).await?)),
        })
    }

    /// The database's name; `None` if a MySQL DSN has none.
    pub fn database_name(&self) -> Option<&str> {
        match self {
            Self::Postgres(server) => Some(&server.database),
            Self::Mysql(server) => server.database.as_deref(),
            Self::Mongodb(server) => server.database.as_deref(),
        }
    }

    pub fn preferred_schema(&self) -> Option<&str> {
        match self {
            Self::Postgres(server) => server.dsn.schema.as_deref(),
            Self::Mysql(_) | Self::Mongodb(_) => None,
        }
    }

    /// Lists the tables without their samples. A partitioned table stands for its partitions.
    pub async fn list_tables(&mut self) -> Result<Vec<FoundTable>, SourceError> {
        Ok(match self {
            Self::Postgres(server) => server.list_tables().await?,
            Self::Mysql(server) => server.list_tables().await?,
            Self::Mongodb(server) => server.list_tables().await?,
        })
    }

    /// Adds no samples if the server refuses the query.
    pub async fn read_sample_rows(&mut self, table: &mut FoundTable) -> Result<(), SourceError> {
        match self {
            Self::Postgres(server) => Ok(server.read_sample_rows(table).await?),
            Self::Mysql(server) => Ok(server.read_sample_rows(table).await?),
            Self::Mongodb(server) => Ok(server.read_sample_rows(table).await?),
        }
    }

    /// Counts the rows by two columns. Gives no groups if the server refuses the query.
    pub async fn count_row_groups(
        &mut self,
        table: &FoundTable,
        status: Option<&str>,
        time: Option<&str>,
    ) -> Result<Vec<RowGroup>, SourceError> {
        let rows = match self {
            Self::Postgres(server) => server.query_row_groups(table, status, time).await?,
            Self::Mysql(server) => server.query_row_groups(table, status, time).await?,
            Self::Mongodb(_) => Vec::new(),
        };
        Ok(rows.iter().filter_map(|row| RowGroup::from_cells(row)).collect())
    }

    /// The setup that lets the user see all of `table`, or without it all tables. `None` if nothing is hidden.
    pub async fn plan_setup_if_read_access_denied(
        &mut self,
        table: Option<&str>,
    ) -> Result<Option<ServerSetup>, SourceError> {
        match self {
            // Every role of PostgreSQL can read the whole catalog, and MongoDB refuses the listing.
            Self::Postgres(_) | Self::Mongodb(_) => Ok(None),
            Self::Mysql(server) => Ok(Box::pin(server.plan_setup_if_read_access_denied(table)).await?),
        }
    }

    pub async fn query_source_settings(
        &mut self,
        outbox: &OutboxPlan,
    ) -> Result<DiscoveredSourceSettings, SourceError> {
        // A pattern has no escape, so a wildcard stands for each character that has a meaning in it.
        let pattern = |parts: [&str; 2]| parts.map(|name| name.replace(['.', '*', '%', '"', '`'], "?")).join(".");
        let (outbox_key, pattern) = match (outbox, &*self) {
            (OutboxPlan::Table(table), _) => ("tables", pattern([&table.schema, &table.name])),
            (OutboxPlan::New(_), Self::Mysql(_) | Self::Mongodb(_)) => (
                "tables",
                pattern([self.database_name().unwrap_or_default(), NEW_OUTBOX]),
            ),
            (OutboxPlan::New(_), Self::Postgres(_)) => ("prefixes", NEW_OUTBOX.to_owned()),
        };
        let (start, galera_node) = match self {
            Self::Postgres(_) => (FirstStart::NewSlot, None),
            Self::Mysql(server) => (Box::pin(server.query_log_end()).await?, server.galera_node.clone()),
            Self::Mongodb(server) => (FirstStart::AtClusterTime(server.query_log_end().await?), None),
        };
        Ok(DiscoveredSourceSettings {
            allows_backfill: match self {
                Self::Postgres(_) | Self::Mongodb(_) => true,
                Self::Mysql(server) => server.has_gtids().await?,
            },
            start,
            outbox_key,
            pattern,
            galera_node,
        })
    }

    /// Lists only what is missing. `source` must have the DSN of this connection.
    pub async fn plan_setup(
        &mut self,
        source: &SourceConfig,
        outbox: &OutboxPlan,
        has_backfill: bool,
    ) -> Result<ServerSetup, SourceError> {
        Ok(match (self, source) {
            (Self::Postgres(server), SourceConfig::Postgres(config)) => {
                Box::pin(server.plan_setup(config, outbox, has_backfill)).await?
            }
            (Self::Mongodb(server), SourceConfig::Mongodb(config)) => {
                Box::pin(server.plan_setup(config, outbox)).await?
            }
            (Self::Postgres(_) | Self::Mongodb(_), _) => unreachable!("the source has the DSN's type"),
            (Self::Mysql(server), _) => Box::pin(server.plan_setup(outbox)).await?,
        })
    }

    pub async fn close(self) {
        if let Self::Mysql(server) = self {
            server.close().await;
        }
    }
}
