//! The settings of a source of any type, and the facts that all types have.

use std::time::Duration;

use tailpost_core::position::UnprefixedIdOutbox;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::scope::Scope;

use crate::dsn::DatabaseDsn;
use crate::outbox_fields::OutboxFields;
use crate::pipeline::{
    MongodbSourceConfig, MongodbStart, MysqlSourceConfig, MysqlStart, OnUpdate, PostgresSourceConfig, PostgresStart,
    ProcessorConfig, SharedStorage, StateTable,
};
use crate::syntax::pattern::NamePattern;

/// The database whose log the pipeline reads.
#[derive(Debug, Clone)]
pub enum SourceConfig {
    Postgres(Box<PostgresSourceConfig>),
    /// A MySQL or MariaDB server. tailpost learns from the server which of the two it is.
    Mysql(Box<MysqlSourceConfig>),
    Mongodb(Box<MongodbSourceConfig>),
}

impl SourceConfig {
    /// How long PostgreSQL's second slot keeps published events; `None` if there is no such slot.
    pub fn replay_retention(&self) -> Option<Duration> {
        match self {
            Self::Postgres(postgres) => postgres.replay_keep,
            Self::Mysql(_) | Self::Mongodb(_) => None,
        }
    }

    /// Whether `start` names a place in the log.
    pub fn has_start_position(&self) -> bool {
        match self {
            Self::Postgres(_) => false,
            Self::Mysql(mysql) => matches!(mysql.start, MysqlStart::Gtid(_) | MysqlStart::File { .. }),
            Self::Mongodb(mongodb) => matches!(mongodb.start, MongodbStart::At(_)),
        }
    }

    /// Whether the server has no lock for its reader, so that the checkpoint's store must have one.
    pub fn needs_store_lock(&self) -> bool {
        matches!(self, Self::Mongodb(_))
    }

    pub fn has_start_latest(&self) -> bool {
        match self {
            Self::Postgres(postgres) => postgres.start == PostgresStart::Latest,
            Self::Mysql(mysql) => mysql.start == MysqlStart::Latest,
            Self::Mongodb(mongodb) => mongodb.start == MongodbStart::Latest,
        }
    }

    /// Makes a start without a checkpoint begin at the oldest log.
    pub fn set_start_to_earliest(&mut self) {
        match self {
            Self::Postgres(postgres) => postgres.start = PostgresStart::Earliest,
            Self::Mysql(mysql) => mysql.start = MysqlStart::Earliest,
            Self::Mongodb(mongodb) => mongodb.start = MongodbStart::Earliest,
        }
    }

    /// The DSN for a look at this schema.
    pub fn dsn_for_schema(&self, schema: &str) -> DatabaseDsn {
        let mut dsn = match self {
            Self::Postgres(postgres) => DatabaseDsn::Postgres(Box::new(postgres.dsn.clone())),
            Self::Mysql(mysql) => DatabaseDsn::Mysql(Box::new(mysql.dsn.clone())),
            Self::Mongodb(mongodb) => DatabaseDsn::Mongodb(Box::new(mongodb.dsn.clone())),
        };
        match &mut dsn {
            DatabaseDsn::Postgres(_) => {}
            DatabaseDsn::Mysql(dsn) => dsn.database = Some(schema.to_owned()),
            DatabaseDsn::Mongodb(dsn) => dsn.database = Some(schema.to_owned()),
        }
        dsn
    }

    /// Returns the source's name, used in the checkpoint, metrics and logs.
    pub fn id(&self) -> &str {
        match self {
            Self::Postgres(postgres) => &postgres.id,
            Self::Mysql(mysql) => &mysql.id,
            Self::Mongodb(mongodb) => &mongodb.id,
        }
    }

    /// `None` for a source whose log has no messages.
    pub fn database_of_messages(&self) -> Option<&str> {
        match self {
            Self::Postgres(postgres) => postgres.dsn.config.get_dbname().or(postgres.dsn.config.get_user()),
            Self::Mysql(_) | Self::Mongodb(_) => None,
        }
    }

    /// Whether the source publishes changes of ordinary (non-outbox) tables.
    pub fn selects_non_outbox_tables(&self) -> bool {
        match self {
            Self::Postgres(postgres) => !postgres.tables.is_empty(),
            Self::Mysql(mysql) => !mysql.tables.is_empty(),
            Self::Mongodb(_) => false,
        }
    }

    /// Names the selected events that no outbox table stores; `None` if a refill can bring back all events.
    pub fn events_without_rows(&self) -> Option<&'static str> {
        match self {
            Self::Postgres(postgres) if !postgres.outbox.prefixes.is_empty() => Some("messages"),
            _ if self.selects_non_outbox_tables() || !self.selects_outbox_tables() => {
                Some("the changes of captured tables")
            }
            _ => None,
        }
    }

    /// The patterns that select the pipeline's events.
    pub fn selection_patterns(&self) -> Scope {
        let (prefixes, tables) = match self {
            Self::Postgres(postgres) => (&postgres.outbox.prefixes[..], &postgres.tables[..]),
            Self::Mysql(mysql) => (&[][..], &mysql.tables[..]),
            Self::Mongodb(_) => Default::default(),
        };
        Scope {
            prefixes: prefixes.iter().map(ToString::to_string).collect(),
            outboxes: self.outbox_tables().iter().map(ToString::to_string).collect(),
            tables: tables.iter().map(ToString::to_string).collect(),
        }
    }

    pub fn as_mongodb(&self) -> Option<&MongodbSourceConfig> {
        let Self::Mongodb(mongodb) = self else { return None };
        Some(mongodb)
    }

    /// Whether all rows of a table have the same columns, unlike the documents of a collection.
    pub fn has_fixed_columns(&self) -> bool {
        self.as_mongodb().is_none()
    }

    /// The database that the DSN of MySQL or MariaDB names.
    pub fn mysql_database(&self) -> Option<String> {
        let Self::Mysql(mysql) = self else { return None };
        mysql.dsn.database.clone()
    }

    /// The state table with the default name in the source's database; `None` if the DSN names no database.
    pub fn default_state_table(&self) -> Option<SharedStorage> {
        let table = StateTable::default();
        match self {
            Self::Postgres(source) => Some(SharedStorage::Postgres {
                dsn: source.dsn.clone(),
                table,
            }),
            Self::Mysql(source) => source.dsn.database.is_some().then(|| SharedStorage::Mysql {
                dsn: source.dsn.clone(),
                table,
            }),
            Self::Mongodb(_) => None,
        }
    }

    /// The database's name and its servers, without the login.
    pub fn describe_database(&self) -> String {
        let (name, servers) = match self {
            Self::Postgres(source) => (self.database_for_schema(""), source.dsn.server_addresses()),
            Self::Mysql(source) => (
                source.dsn.database.as_deref(),
                source.dsn.hosts.iter().map(ToString::to_string).collect(),
            ),
            Self::Mongodb(source) => (source.dsn.database.as_deref(), vec![source.dsn.servers.clone()]),
        };
        name.map(|name| format!("{name} at ")).unwrap_or_default() + &servers.join(", ")
    }

    /// The database that has this schema.
    pub fn database_for_schema<'a>(&'a self, schema: &'a str) -> Option<&'a str> {
        match self {
            Self::Postgres(source) => source.dsn.config.get_dbname().or(source.dsn.config.get_user()),
            Self::Mysql(_) | Self::Mongodb(_) => Some(schema),
        }
    }

    /// Whether the server keeps the pipeline's position too, as a slot does.
    pub fn server_keeps_position(&self) -> bool {
        match self {
            Self::Postgres(_) => true,
            Self::Mysql(_) | Self::Mongodb(_) => false,
        }
    }

    /// The outbox whose ids a new pipeline sends bare: the first prefix, or else the first table, unless it has a wildcard.
    pub fn default_outbox_with_unprefixed_ids(&self) -> UnprefixedIdOutbox {
        let (prefix, default_schema) = match self {
            Self::Postgres(postgres) => (postgres.outbox.prefixes.first(), Some("public")),
            Self::Mysql(mysql) => (None, mysql.dsn.database.as_deref()),
            Self::Mongodb(_) => (None, None),
        };
        // A name without a schema matches in every schema, and only one of those tables can be the first.
        let table = self.outbox_tables().first().filter(|table| table.is_literal());
        let table = table.and_then(|table| {
            if table.as_str().contains('.') {
                Some(table.to_string())
            } else {
                Some(format!("{}.{table}", default_schema?))
            }
        });
        match prefix {
            Some(prefix) if prefix.is_literal() => UnprefixedIdOutbox::Prefix(prefix.to_string()),
            Some(_) => UnprefixedIdOutbox::None,
            None => table.map_or(UnprefixedIdOutbox::None, UnprefixedIdOutbox::Table),
        }
    }

    /// Whether the source selects at least one outbox table.
    pub fn selects_outbox_tables(&self) -> bool {
        !self.outbox_tables().is_empty()
    }

    pub(crate) fn outbox_tables(&self) -> &[NamePattern] {
        match self {
            Self::Postgres(postgres) => &postgres.outbox.tables,
            Self::Mysql(mysql) => &mysql.outbox,
            Self::Mongodb(mongodb) => &mongodb.outbox,
        }
    }

    pub fn outbox_fields(&self) -> &OutboxFields {
        match self {
            Self::Postgres(postgres) => &postgres.outbox_fields,
            Self::Mysql(mysql) => &mysql.outbox_fields,
            Self::Mongodb(mongodb) => &mongodb.outbox_fields,
        }
    }

    pub fn max_message_bytes(&self) -> u64 {
        match self {
            Self::Postgres(postgres) => postgres.max_message_bytes,
            Self::Mysql(mysql) => mysql.max_message_bytes,
            Self::Mongodb(mongodb) => mongodb.max_message_bytes,
        }
    }

    pub(crate) fn set_outbox_fields(&mut self, fields: OutboxFields) {
        match self {
            Self::Postgres(postgres) => postgres.outbox_fields = fields,
            Self::Mysql(mysql) => mysql.outbox_fields = fields,
            Self::Mongodb(mongodb) => mongodb.outbox_fields = fields,
        }
    }

    /// Tells the source about a shared store, which may be a table in the source's own database.
    pub(crate) fn register_state_table(&mut self, place: &SharedStorage) {
        match (self, place) {
            (Self::Postgres(source), SharedStorage::Postgres { table, .. }) => source.state_tables.push(table.clone()),
            (Self::Mysql(source), SharedStorage::Mysql { table, .. }) => source.state_tables.push(table.clone()),
            _ => {}
        }
    }

    pub(crate) fn row_update_policy(&self) -> OnUpdate {
        match self {
            Self::Postgres(postgres) => postgres.on_update,
            Self::Mysql(mysql) => mysql.on_update,
            Self::Mongodb(mongodb) => mongodb.on_update,
        }
    }

    pub(crate) fn set_row_update_policy(&mut self, on_update: OnUpdate) {
        match self {
            Self::Postgres(postgres) => postgres.on_update = on_update,
            Self::Mysql(mysql) => mysql.on_update = on_update,
            Self::Mongodb(mongodb) => mongodb.on_update = on_update,
        }
    }

    /// Describes the mistake if the file has only one of an outbox and an outbox processor.
    pub fn describe_outbox_processor_mismatch(&self, processors: &[ProcessorConfig]) -> Option<Diagnosis> {
        let has_processor = processors.iter().any(|processor| processor.as_outbox().is_some());
        match (self.selects_outboxes(), has_processor) {
            (true, false) => Some(
                "the source selects outbox events, but there is no processor of type `outbox`: all these events will \
                 be unroutable"
                    .into(),
            ),
            (false, true) => Some(
                diagnosis!(
                    "the source selects no outbox, so the processor of type `outbox` gets no event, and rows are \
                     published as changes of captured tables"
                )
                .with_remedy("move the outbox from `tables` to `outbox: {tables: [...]}`, or remove the processor"),
            ),
            (true, true) | (false, false) => None,
        }
    }

    /// Whether the source selects any outbox, either a table or a message prefix.
    pub(crate) fn selects_outboxes(&self) -> bool {
        match self {
            Self::Postgres(postgres) => !postgres.outbox.prefixes.is_empty() || !postgres.outbox.tables.is_empty(),
            Self::Mysql(mysql) => !mysql.outbox.is_empty(),
            Self::Mongodb(_) => true,
        }
    }
}
