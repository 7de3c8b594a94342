//! Reads and deletes the rows of the selected tables. Every setting is local to a transaction, because a pooler may lend
//! the session to other clients.

mod catalog;
pub(super) mod lock_watch;
mod partitions;
mod shared_log;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use partitions::{OldPartition, PartitionAttachment};
use tailpost_base::config;
use tailpost_io::clients::postgres::PostgresClientError;
use tailpost_io::clients::postgres::login::{SettingScope, disable_timeouts_sql};
use tokio::time::sleep;
use tokio_postgres::error::SqlState;

use super::connection::client::TEXT_SETTINGS;
use super::connection::control::{ControlConnection, first_cell, parse_lsn};
use super::connection::server_choice::{ConnectedServer, UsableServerSearch};
use super::error::PostgresError;
use super::publication::PublicationCoverage;
use super::stream::starter::ReplicationStarter;
use crate::SourceError;
use crate::select::ChangeSelector;
use crate::sql::{DeleteOutcome, LogEnd, QueryRow, TableDescription, TableError};

const READ: &str = "read a table's rows";
const COMMIT_POLL: Duration = Duration::from_millis(50);

/// A text that changes when a table is replaced or rewritten, or gains or loses a partition. An older snapshot would show
/// too few of its rows. These functions show the present state, also inside a snapshot.
const SHAPE: &str = "
SELECT string_agg(concat(id, ':', pg_relation_filenode(id)), ' ' ORDER BY id)
FROM (SELECT $1::text::regclass::oid AS id UNION SELECT relid FROM pg_partition_tree($1::text::regclass)) family";

/// Makes the operators of types such as `citext` visible. A key that is compared as text could use no index.
const FIND_OPERATORS: &str = "
SELECT set_config('search_path', concat_ws(', ', nullif(current_setting('search_path'), ''), string_agg(DISTINCT opcnamespace::regnamespace::text, ', ')), true)
FROM pg_opclass WHERE opcdefault AND opcnamespace <> 'pg_catalog'::regnamespace";

pub(crate) struct PostgresTableConnection {
    control: ControlConnection,
    starter: ReplicationStarter,
    database: String,
    is_standby: bool,
    is_in_snapshot: bool,
    /// Zero if a query may take any time.
    query_time_limit: Duration,
    /// The [`SHAPE`] of each table just before the snapshot.
    shapes: HashMap<Arc<str>, String>,
}

impl PostgresTableConnection {
    pub(crate) async fn connect(config: &config::PostgresSourceConfig) -> Result<Self, PostgresError> {
        let config = Arc::new(config.clone());
        let (reached, _) = UsableServerSearch::new(&config)?.connect_to_next().await?;
        let ConnectedServer {
            starter,
            control,
            in_recovery,
            database,
            ..
        } = reached;
        Ok(Self {
            control,
            starter,
            database,
            is_standby: in_recovery,
            is_in_snapshot: false,
            query_time_limit: Duration::ZERO,
            shapes: HashMap::new(),
        })
    }

    pub(crate) fn is_primary(&self) -> bool {
        !self.is_standby
    }

    pub(crate) fn limit_query_time(&mut self, limit: Duration) {
        self.query_time_limit = limit;
    }

    /// Whether a subscription writes to one of the tables.
    pub(crate) async fn is_any_subscription_target(&self, tables: &[TableDescription]) -> Result<bool, PostgresError> {
        const ACTION: &str = "list the subscribed tables";
        let sql = "SELECT ARRAY(SELECT n.nspname || '.' || c.relname FROM pg_subscription_rel s \
                   JOIN pg_class c ON c.oid = s.srrelid JOIN pg_namespace n ON n.oid = c.relnamespace)";
        let names: Vec<String> = first_cell(&self.control.query_rows(ACTION, sql, &[]).await?, ACTION)?;
        Ok(names
            .iter()
            .any(|name| tables.iter().any(|table| table.matches_name_in_log(name))))
    }

    pub(crate) async fn find_cascading_foreign_key(
        &self,
        table: &TableDescription,
    ) -> Result<Option<String>, PostgresError> {
        const ACTION: &str = "list the foreign keys that refer to an outbox";
        let sql = "SELECT min(conrelid::regclass || '.' || conname) FROM pg_constraint WHERE confdeltype IN ('c', 'n', 'd') \
                   AND (confrelid = $1::text::regclass OR confrelid IN (SELECT relid FROM pg_partition_tree($1::text::regclass)))";
        first_cell(&self.control.query_rows(ACTION, sql, &[&table.quoted]).await?, ACTION)
    }

    pub(crate) async fn list_tables(&self) -> Result<Vec<TableDescription>, PostgresError> {
        catalog::list_selected_tables(&self.control, &self.starter.config, &self.database).await
    }

    /// Begins a transaction in which values have the same text as in the log.
    async fn begin_transaction(&self, mode: &str) -> Result<(), PostgresError> {
        // A policy would hide rows silently. With `row_security` off, the query fails instead. To compile a
        // long list of keys takes longer than to run it.
        let settings = TEXT_SETTINGS.iter().chain(&[("row_security", "off"), ("jit", "off")]);
        let settings: String = settings
            .map(|(name, value)| format!("SET LOCAL {name} = '{value}'; "))
            .collect();
        let timeouts = disable_timeouts_sql(SettingScope::Transaction);
        let limit = format!("SET LOCAL statement_timeout = {}", self.query_time_limit.as_millis());
        self.control
            .execute(
                READ,
                &format!("BEGIN {mode}; {settings}{timeouts}; {limit}; {FIND_OPERATORS}"),
            )
            .await
    }

    pub(crate) async fn list_tables_awaiting_copy(&self) -> Result<Vec<String>, PostgresError> {
        let selector = ChangeSelector::for_postgres(&self.starter.config);
        Ok(
            PublicationCoverage::read(&self.control, &self.starter.config, &selector)
                .await?
                .tables_awaiting_copy(),
        )
    }

    async fn query_storage_fingerprint(&self, table: &TableDescription) -> Result<String, PostgresError> {
        first_cell(&self.control.query_rows(READ, SHAPE, &[&table.quoted]).await?, READ)
    }

    pub(crate) async fn begin_snapshot(&mut self, tables: &[&TableDescription]) -> Result<(), PostgresError> {
        for table in tables {
            self.shapes
                .insert(Arc::clone(&table.name), self.query_storage_fingerprint(table).await?);
        }
        self.begin_transaction("ISOLATION LEVEL REPEATABLE READ READ ONLY")
            .await?;
        self.is_in_snapshot = true;
        self.control.execute(READ, "SAVEPOINT unlocked").await
    }

    pub(crate) async fn wait_for_open_transactions(&self) -> Result<(), PostgresError> {
        const ACTION: &str = "wait for the open transactions";
        // A standby shows each transaction as soon as it has replayed it.
        if self.is_standby {
            return Ok(());
        }
        let own = self
            .control
            .query_rows(ACTION, "SELECT pg_current_xact_id()::text", &[])
            .await?;
        let own: String = first_cell(&own, ACTION)?;
        let are_over = "SELECT pg_snapshot_xmin(pg_current_snapshot()) >= $1::text::xid8";
        while !first_cell::<bool>(&self.control.query_rows(ACTION, are_over, &[&own]).await?, ACTION)? {
            sleep(COMMIT_POLL).await;
        }
        Ok(())
    }

    pub(crate) async fn release_table_locks(&self, table: &TableDescription) -> Result<(), SourceError> {
        let is_same = self.shapes.get(&table.name) == Some(&self.query_storage_fingerprint(table).await?);
        self.control.execute(READ, "ROLLBACK TO unlocked").await?;
        let table = table.name.to_string();
        if is_same {
            Ok(())
        } else {
            Err(TableError::Rewritten { table }.into())
        }
    }

    pub(crate) async fn try_roll_back_to_snapshot_savepoint(&self, error: &SourceError) -> bool {
        error.own().and_then(PostgresError::as_server_error).is_some()
            && self.control.execute(READ, "ROLLBACK TO unlocked").await.is_ok()
    }

    pub(crate) async fn query_log_end(&self) -> Result<LogEnd, PostgresError> {
        const ACTION: &str = "read the end position of the server's log";
        // An asynchronous commit is visible before it is flushed, so the flushed end would be too early. The commit of
        // this statement's own transaction makes the server flush and send the log past the answer.
        let end = "SELECT pg_current_wal_insert_lsn()::text, pg_current_xact_id()::text";
        let end = match (self.is_standby, self.is_in_snapshot) {
            (true, _) => self.control.query_log_end().await?,
            (false, false) => parse_lsn(
                first_cell(&self.control.query_rows(ACTION, end, &[]).await?, ACTION)?,
                ACTION,
            )?,
            (false, true) => {
                let ReplicationStarter {
                    config, endpoint, tls, ..
                } = &self.starter;
                let outside = ControlConnection::connect(&config.dsn, endpoint, tls).await?;
                parse_lsn(
                    first_cell(&outside.query_rows(ACTION, end, &[]).await?, ACTION)?,
                    ACTION,
                )?
            }
        };
        Ok(LogEnd::Wal {
            system: self.starter.server.system_identifier,
            timeline: self.starter.server.timeline,
            lsn: end,
        })
    }

    pub(crate) async fn for_each_row(
        &self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), PostgresError> {
        if self.is_in_snapshot {
            return self.control.for_each_row(READ, statement, take).await.map(drop);
        }
        self.begin_transaction("READ ONLY").await?;
        let read = self.control.for_each_row(READ, statement, take).await;
        self.control.execute(READ, "ROLLBACK").await?;
        read.map(drop)
    }

    pub(crate) async fn delete_rows(&self, statement: &str) -> Result<DeleteOutcome, PostgresError> {
        const ACTION: &str = "delete delivered rows";
        self.begin_transaction("ISOLATION LEVEL READ COMMITTED").await?;
        // The lock timeout is below the default `deadlock_timeout`, so no deadlock ends a statement of the application.
        let statements = format!(
            "SET LOCAL lock_timeout = '100ms'; SET LOCAL synchronous_commit = local; SET CONSTRAINTS ALL IMMEDIATE; {statement}"
        );
        let deleted = self.control.for_each_row(ACTION, &statements, &mut drop).await;
        // After an error, COMMIT rolls back.
        self.control.execute(ACTION, "COMMIT").await?;
        let code = match &deleted {
            Err(PostgresError::Client(PostgresClientError::Server { source, .. })) => SqlState::from_code(&source.code),
            _ => SqlState::SUCCESSFUL_COMPLETION,
        };
        match (deleted, code) {
            (_, SqlState::LOCK_NOT_AVAILABLE) => Ok(DeleteOutcome::GaveWay),
            (
                Err(error),
                SqlState::FOREIGN_KEY_VIOLATION | SqlState::RESTRICT_VIOLATION | SqlState::RAISE_EXCEPTION,
            ) => Ok(DeleteOutcome::Refused(Box::new(error.into()))),
            (deleted, _) => deleted.map(DeleteOutcome::Rows),
        }
    }
}
