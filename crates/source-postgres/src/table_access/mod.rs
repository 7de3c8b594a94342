//! Reads, marks and deletes the rows of the selected tables. Every setting is local to a transaction, because a pooler
//! may lend the session to other clients.

mod catalog;
mod lock_watch;
mod partitions;
mod shared_log;
mod write;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::tz::Offset;
use lock_watch::PostgresLockWatch;
use tailpost_backfill::LockWatch;
use tailpost_clients::postgres::client::limit_waits_sql;
use tailpost_clients::postgres::login::{SettingScope, disable_timeouts_sql};
use tailpost_config as config;
use tailpost_core::position::{Checkpoint, DatabaseKind, LogCoordinates, LogPosition, Position, RowsBeforeGap};
use tailpost_source::select::ChangeSelector;
use tailpost_source::{DatabaseError, LogEnd, SourceError, SqlDialect, TableError};
use tailpost_table_access::{
    Partitions, QueryRow, RowWrite, SqlConnection, SqlDatabase, TableConnection, TableDescription, TimeColumn,
    UpdateRules, WriteOutcome,
};
use tokio::time::sleep;

use super::connection::client::TEXT_SETTINGS;
use super::connection::control::{ControlConnection, column_value, first_cell, parse_lsn};
use super::connection::server_choice::{ConnectedServer, UsableServerSearch};
use super::error::PostgresError;
use super::monitor::standby;
use super::open_writers::{query_possibly_selected_oids, query_writer_xids};
use super::publication::PublicationCoverage;
use super::stream::starter::ReplicationStarter;

const READ: &str = "read a table's rows";
const COMMIT_POLL: Duration = Duration::from_millis(50);
/// The queries of other tables wait this long behind a locked one.
const SHORT_LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// Makes the operators of types such as `citext` visible. A key that is compared as text could use no index.
const FIND_OPERATORS: &str = "
SELECT set_config('search_path', concat_ws(', ', nullif(current_setting('search_path'), ''), string_agg(DISTINCT opcnamespace::regnamespace::text, ', ')), true)
FROM pg_opclass WHERE opcdefault AND opcnamespace <> 'pg_catalog'::regnamespace";

/// A query for one text for each table, which changes when the table is replaced or rewritten, or gains or loses a
/// partition. An older snapshot would show too few of its rows. These functions show the present state, also inside a snapshot.
fn shapes_sql(tables: &[&TableDescription]) -> String {
    let names = Vec::from_iter(tables.iter().map(|table| table.dialect.quote_literal(&table.quoted)));
    format!(
        "SELECT (SELECT string_agg(concat(id, ':', pg_relation_filenode(id)), ' ' ORDER BY id) \
         FROM (SELECT name::regclass::oid AS id UNION SELECT relid FROM pg_partition_tree(name::regclass)) family) \
         FROM unnest(ARRAY[{}]) WITH ORDINALITY named(name, place) ORDER BY place",
        names.join(", ")
    )
}

pub(crate) struct PostgresTableConnection {
    control: ControlConnection,
    starter: ReplicationStarter,
    database: String,
    is_standby: bool,
    is_in_snapshot: bool,
    /// Zero if a query may take any time.
    query_time_limit: Duration,
    lock_timeout: Duration,
    /// The answer to [`shapes_sql`] for each table just before the snapshot.
    shapes: HashMap<Arc<str>, QueryRow>,
}

impl PostgresTableConnection {
    pub(crate) async fn connect(config: &config::PostgresSourceConfig) -> Result<Self, PostgresError> {
        let config = Arc::new(config.clone());
        let reached = UsableServerSearch::new(&config)?.connect_for_queries().await?;
        let ConnectedServer {
            starter,
            control,
            in_recovery,
            database,
            ..
        } = reached;
        Ok(Self::new(control, starter, database, in_recovery))
    }

    fn new(control: ControlConnection, starter: ReplicationStarter, database: String, is_standby: bool) -> Self {
        Self {
            control,
            starter,
            database,
            is_standby,
            is_in_snapshot: false,
            query_time_limit: Duration::ZERO,
            lock_timeout: SHORT_LOCK_TIMEOUT,
            shapes: HashMap::new(),
        }
    }

    /// Begins a transaction in which values have the same text as in the log. The statements return no rows.
    fn begin_sql(&self, mode: &str) -> String {
        format!("BEGIN {mode}; {}", self.settings_sql())
    }

    fn settings_sql(&self) -> String {
        // A policy would hide rows silently. With `row_security` off, the query fails instead. To compile a
        // long list of keys takes longer than to run it.
        let settings = TEXT_SETTINGS.iter().chain(&[("row_security", "off"), ("jit", "off")]);
        let settings: String = settings
            .map(|(name, value)| format!("SET LOCAL {name} = '{value}'; "))
            .collect();
        let timeouts = disable_timeouts_sql(SettingScope::Transaction);
        let waits = limit_waits_sql(SettingScope::Transaction, self.lock_timeout);
        let limit = format!("SET LOCAL statement_timeout = {}", self.query_time_limit.as_millis());
        // The server computes the rows that OFFSET leaves out.
        format!("{settings}{timeouts} OFFSET 100; {waits} OFFSET 1; {limit}; {FIND_OPERATORS} OFFSET 1")
    }

    async fn query_rows(&self, statement: &str, take: &mut (dyn FnMut(QueryRow) + Send)) -> Result<(), PostgresError> {
        if self.is_in_snapshot {
            return self.control.for_each_row(READ, statement, take).await.map(drop);
        }
        let statements = format!("{}; {statement}\n; ROLLBACK", self.begin_sql("READ ONLY"));
        let read = self.control.for_each_row(READ, &statements, take).await;
        if read.is_err() {
            self.control.execute(READ, "ROLLBACK").await?;
        }
        read.map(drop)
    }
}

/// Connects to the server of a running stream, and takes none of its WAL senders.
#[async_trait]
impl SqlDatabase for ReplicationStarter {
    async fn connect_to_tables(&self) -> Result<TableConnection, SourceError> {
        let control = ControlConnection::connect(&self.config.dsn, &self.endpoint, &self.tls).await?;
        let (database, is_standby) = (control.query_database_name().await?, control.is_in_recovery().await?);
        let mut starter = self.clone();
        // A standby can follow a promotion while the stream runs.
        if is_standby && let Some(timeline) = standby::query_timeline(&control).await? {
            starter.server.timeline = timeline.max(starter.server.timeline);
        }
        Ok(Box::new(PostgresTableConnection::new(
            control, starter, database, is_standby,
        )))
    }
}

#[async_trait]
impl SqlConnection for PostgresTableConnection {
    fn dialect(&self) -> SqlDialect {
        SqlDialect::Postgres
    }

    fn database_kind(&self) -> DatabaseKind {
        DatabaseKind::Postgres
    }

    fn is_primary(&self) -> bool {
        !self.is_standby
    }

    async fn describe_selected_tables(&mut self) -> Result<Vec<TableDescription>, SourceError> {
        Ok(catalog::list_selected_tables(&self.control, &self.starter.config, &self.database).await?)
    }

    async fn set_lock_timeout(&mut self, limit: Duration) -> Result<(), SourceError> {
        self.lock_timeout = limit;
        Ok(())
    }

    async fn set_query_time_limit(&mut self, limit: Duration) -> Result<(), SourceError> {
        self.query_time_limit = limit;
        Ok(())
    }

    async fn for_each_row(
        &mut self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError> {
        Ok(self.query_rows(statement, take).await?)
    }

    async fn query_log_end(&mut self) -> Result<LogEnd, SourceError> {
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

    async fn wait_for_open_transactions(&mut self) -> Result<(), SourceError> {
        // A standby shows each transaction as soon as it has replayed it.
        if self.is_standby {
            return Ok(());
        }
        let selector = ChangeSelector::for_postgres(&self.starter.config);
        let coverage = PublicationCoverage::read(&self.control, &self.starter.config, &selector).await?;
        let tables = query_possibly_selected_oids(&self.control, coverage.selected_table_ids(), &selector).await?;
        let mut awaited = query_writer_xids(&self.control, &tables, false).await?;
        while !awaited.is_empty() {
            sleep(COMMIT_POLL).await;
            let open = query_writer_xids(&self.control, &tables, false).await?;
            awaited.retain(|xid| open.contains(xid));
        }
        Ok(())
    }

    async fn begin_snapshot(
        &mut self,
        tables: &[&TableDescription],
        _since: Option<&Position>,
    ) -> Result<(), SourceError> {
        // The query locks each partition, and the server has room for only some thousand locks.
        let groups =
            Vec::from_iter(tables.chunk_by(|one, next| one.partitions.is_empty() && next.partitions.is_empty()));
        for group in groups {
            let mut shapes = Vec::new();
            self.query_rows(&shapes_sql(group), &mut |row| shapes.push(row)).await?;
            self.shapes
                .extend(group.iter().map(|table| Arc::clone(&table.name)).zip(shapes));
        }
        let begin = self.begin_sql("ISOLATION LEVEL REPEATABLE READ READ ONLY");
        self.control.execute(READ, &begin).await?;
        self.is_in_snapshot = true;
        Ok(self.control.execute(READ, "SAVEPOINT unlocked").await?)
    }

    async fn release_table_locks(&mut self, table: &TableDescription) -> Result<(), SourceError> {
        self.read_and_release(table, "", &mut drop).await
    }

    async fn read_and_release(
        &mut self,
        table: &TableDescription,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError> {
        let statements = format!("{statement}\n; {}; ROLLBACK TO unlocked", shapes_sql(&[table]));
        let mut last = None;
        let mut take_all_but_last = |row: QueryRow| {
            if let Some(earlier) = last.replace(row) {
                take(earlier);
            }
        };
        self.control
            .for_each_row(READ, &statements, &mut take_all_but_last)
            .await?;
        let is_same = self.shapes.get(&table.name) == last.as_ref();
        let table = table.name.to_string();
        if is_same {
            Ok(())
        } else {
            Err(TableError::Rewritten { table }.into())
        }
    }

    async fn try_roll_back_to_snapshot_savepoint(&mut self, error: &SourceError) -> bool {
        error.own().and_then(PostgresError::as_server_error).is_some()
            && self.control.execute(READ, "ROLLBACK TO unlocked").await.is_ok()
    }

    async fn connect_lock_watch(&mut self, _tables: &[&TableDescription]) -> Result<Box<dyn LockWatch>, SourceError> {
        Ok(Box::new(PostgresLockWatch::connect(self).await?))
    }

    async fn has_history(
        &mut self,
        saved: &Checkpoint,
        dated: &[(&TableDescription, TimeColumn)],
        rows_before: &(dyn Fn(LogCoordinates) -> RowsBeforeGap + Sync),
        before: &mut RowsBeforeGap,
    ) -> Result<bool, SourceError> {
        let LogPosition::Postgres(position) = saved.log_position() else {
            return Ok(false);
        };
        let Some(shared) = self.find_shared_log(position, &saved.history, dated).await? else {
            return Ok(false);
        };
        let earlier = rows_before(shared.end.into());
        before.keys = earlier.keys;
        if let Some(xid) = earlier.xid.and_then(|xid| shared.limit_xid(xid))
            && self.is_recent_xid(xid).await?
        {
            before.xid = Some(xid);
        }
        Ok(true)
    }

    async fn may_receive_replicated_rows(&mut self, tables: &[TableDescription]) -> Result<bool, SourceError> {
        const ACTION: &str = "list the subscribed tables";
        let sql = "SELECT ARRAY(SELECT n.nspname || '.' || c.relname FROM pg_subscription_rel s \
                   JOIN pg_class c ON c.oid = s.srrelid JOIN pg_namespace n ON n.oid = c.relnamespace)";
        let names: Vec<String> = first_cell(&self.control.query_rows(ACTION, sql, &[]).await?, ACTION)?;
        Ok(names
            .iter()
            .any(|name| tables.iter().any(|table| table.matches_name_in_log(name))))
    }

    async fn find_cascading_foreign_keys(
        &mut self,
        tables: &[TableDescription],
    ) -> Result<Vec<Option<String>>, SourceError> {
        const ACTION: &str = "list the foreign keys that refer to an outbox";
        let sql = "SELECT n.nspname || '.' || c.relname, min(conrelid::regclass || '.' || conname) FROM pg_constraint, \
                   LATERAL (SELECT confrelid AS id UNION SELECT relid FROM pg_partition_ancestors(confrelid)) family \
                   JOIN pg_class c ON c.oid = family.id JOIN pg_namespace n ON n.oid = c.relnamespace \
                   WHERE confdeltype IN ('c', 'n', 'd') GROUP BY 1";
        let mut keys = HashMap::<String, String>::new();
        for row in self.control.query_rows(ACTION, sql, &[]).await? {
            keys.insert(column_value(&row, 0, ACTION)?, column_value(&row, 1, ACTION)?);
        }
        Ok(tables.iter().map(|table| keys.get(&*table.name).cloned()).collect())
    }

    async fn write_rows(
        &mut self,
        table: &TableDescription,
        writes: &[RowWrite],
        zone: Offset,
    ) -> Result<WriteOutcome, SourceError> {
        Ok(self.write_and_commit(table, writes, zone).await?)
    }

    async fn rehearse_updates(&mut self, updates: &[(&TableDescription, RowWrite)]) -> Result<(), SourceError> {
        let explain =
            |(table, update): &(&TableDescription, RowWrite)| format!("EXPLAIN {}", write::write_sql(table, update));
        match self
            .run_write(write::MARK, updates.iter().map(explain), Offset::UTC, &mut drop)
            .await
        {
            Err(error) if !error.fault().is_lock_timeout => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn describe_update_rules(&mut self, tables: &[&TableDescription]) -> Result<Vec<UpdateRules>, SourceError> {
        Ok(self.query_update_rules(tables).await?)
    }

    async fn list_tables_awaiting_copy(&mut self) -> Result<Vec<String>, SourceError> {
        let selector = ChangeSelector::for_postgres(&self.starter.config);
        Ok(
            PublicationCoverage::read(&self.control, &self.starter.config, &selector)
                .await?
                .tables_awaiting_copy(),
        )
    }

    async fn list_tables_outside_log(&mut self) -> Result<Vec<String>, SourceError> {
        let selector = ChangeSelector::for_postgres(&self.starter.config);
        let coverage = PublicationCoverage::read(&self.control, &self.starter.config, &selector).await?;
        Ok(Vec::from_iter(coverage.tables_outside_log()))
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }
}
