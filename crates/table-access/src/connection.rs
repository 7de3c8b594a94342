//! What an SQL database must do, so that its stored rows can be read, marked and deleted.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use jiff::tz::Offset;
use tailpost_backfill::LockWatch;
use tailpost_core::position::{
    Checkpoint, DatabaseKind, HighestKeys, Horizon, LogCoordinates, Position, RowsBeforeGap,
};
use tailpost_core::report::Diagnosis;
use tailpost_source::{LogEnd, SourceError, SqlDialect, TableError};

use super::{Partitions, RowWrite, TableDescription, TimeColumn, UpdateRules, WriteOutcome};

/// The longest wait for a migration's lock.
const MIGRATION_TIMEOUT: Duration = Duration::from_hours(24);

/// A row of a query's result. `None` is NULL. A binary value has the form in which its server sends it.
pub type QueryRow = Vec<Option<Bytes>>;

pub type TableConnection = Box<dyn SqlConnection>;

#[async_trait]
pub trait SqlDatabase: Send + Sync {
    /// Connects to the server whose log the source reads.
    async fn connect_to_tables(&self) -> Result<TableConnection, SourceError>;

    /// Connects for work that cannot go on without a locked table, such as a backfill.
    async fn connect_and_wait_for_locks(&self) -> Result<TableConnection, SourceError> {
        let mut connection = self.connect_to_tables().await?;
        connection.set_lock_timeout(MIGRATION_TIMEOUT).await?;
        Ok(connection)
    }
}

pub async fn connect_and_query_log_end(database: &dyn SqlDatabase) -> Result<LogEnd, SourceError> {
    let mut connection = database.connect_to_tables().await?;
    let end = connection.query_log_end().await;
    connection.close().await;
    end
}

#[async_trait]
pub trait SqlConnection: Send {
    fn dialect(&self) -> SqlDialect;

    fn database_kind(&self) -> DatabaseKind;

    /// Whether the server accepts writes.
    fn is_primary(&self) -> bool;

    /// The selected tables that store rows. On MySQL and MariaDB, an exclusive metadata lock can delay the answer.
    async fn describe_selected_tables(&mut self) -> Result<Vec<TableDescription>, SourceError>;

    /// Lets each later query wait this long for a locked table. Otherwise it soon fails with a lock timeout, so that
    /// the work on other tables goes on.
    async fn set_lock_timeout(&mut self, limit: Duration) -> Result<(), SourceError>;

    /// Makes the server end each later query that takes longer.
    async fn set_query_time_limit(&mut self, limit: Duration) -> Result<(), SourceError>;

    /// Runs a query, and passes on each row as it arrives.
    async fn for_each_row(
        &mut self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError>;

    async fn query_log_end(&mut self) -> Result<LogEnd, SourceError>;

    /// Waits for the transactions whose rows may be in the log so far, and would not be in a snapshot yet.
    async fn wait_for_open_transactions(&mut self) -> Result<(), SourceError>;

    /// Begins a snapshot of these tables. With `since`, the snapshot has every transaction before that position: a
    /// transaction is in the log a moment before it is visible.
    async fn begin_snapshot(
        &mut self,
        tables: &[&TableDescription],
        since: Option<&Position>,
    ) -> Result<(), SourceError>;

    /// Releases the snapshot's locks on `table`, so that a migration need not wait for the snapshot's end. Writers
    /// would wait behind that migration.
    ///
    /// # Errors
    /// The table was rewritten or replaced since the snapshot began, so the rows that were just read are incomplete.
    async fn release_table_locks(&mut self, table: &TableDescription) -> Result<(), SourceError>;

    /// Like [`Self::for_each_row`], followed by [`Self::release_table_locks`].
    async fn read_and_release(
        &mut self,
        table: &TableDescription,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), SourceError> {
        self.for_each_row(statement, take).await?;
        self.release_table_locks(table).await
    }

    /// Makes the snapshot usable again after the server has refused a query. Returns false for any other error, and if
    /// the snapshot is lost.
    async fn try_roll_back_to_snapshot_savepoint(&mut self, error: &SourceError) -> bool;

    /// Call this inside the snapshot: a pooler may use another server process for each transaction.
    async fn connect_lock_watch(&mut self, tables: &[&TableDescription]) -> Result<Box<dyn LockWatch>, SourceError>;

    /// Whether the server provably has the history before `saved`. If the server can tell how much of it, this corrects
    /// `before` with the help of `rows_before`. `dated` has the tables with a time column.
    async fn has_history(
        &mut self,
        saved: &Checkpoint,
        dated: &[(&TableDescription, TimeColumn)],
        rows_before: &(dyn Fn(LogCoordinates) -> RowsBeforeGap + Sync),
        before: &mut RowsBeforeGap,
    ) -> Result<bool, SourceError>;

    /// Whether the server may get rows of these tables from another server.
    async fn may_receive_replicated_rows(&mut self, tables: &[TableDescription]) -> Result<bool, SourceError>;

    /// For each table, a foreign key that passes a DELETE of its rows on, as `table.key`; `None` if the DSN's user sees none.
    async fn find_cascading_foreign_keys(
        &mut self,
        tables: &[TableDescription],
    ) -> Result<Vec<Option<String>>, SourceError>;

    /// Runs the writes in their order, in a session with this zone. Each request commits by itself, so a frozen process holds
    /// no lock. The rows that others have locked are left out where the server can do that.
    async fn write_rows(
        &mut self,
        table: &TableDescription,
        writes: &[RowWrite],
        zone: Offset,
    ) -> Result<WriteOutcome, SourceError>;

    /// Lets the server check the privileges and the types of updates whose conditions select no row.
    async fn rehearse_updates(&mut self, updates: &[(&TableDescription, RowWrite)]) -> Result<(), SourceError>;

    async fn describe_update_rules(&mut self, tables: &[&TableDescription]) -> Result<Vec<UpdateRules>, SourceError>;

    async fn close(self: Box<Self>) {}

    // The other methods concern only some databases.

    /// Whether the catalog leaves out the tables on which the DSN's user has no right.
    fn can_hide_tables(&self) -> bool {
        false
    }

    /// The tables that the pipeline file names in full, and that the DSN's user cannot see.
    async fn list_tables_hidden_from_user(&mut self, _seen: &[TableDescription]) -> Result<Vec<String>, SourceError> {
        Ok(Vec::new())
    }

    /// A warning for each pattern of a backfill that can match tables which the DSN's user cannot see.
    async fn warnings_of_unseen_matches(&mut self) -> Result<Vec<Diagnosis>, SourceError> {
        Ok(Vec::new())
    }

    /// A selected table that writes its rows only to the log.
    async fn find_table_without_storage(&mut self) -> Result<Option<String>, SourceError> {
        Ok(None)
    }

    /// The tables whose rows the source is about to copy into the log.
    async fn list_tables_awaiting_copy(&mut self) -> Result<Vec<String>, SourceError> {
        Ok(Vec::new())
    }

    /// The selected tables whose new rows do not reach the log at present, or only with a copy that is still due.
    async fn list_tables_outside_log(&mut self) -> Result<Vec<String>, SourceError> {
        Ok(Vec::new())
    }

    /// Fails if a snapshot cannot be placed in the server's log.
    fn require_snapshot_support(&self) -> Result<(), TableError> {
        Ok(())
    }

    /// Whether [`Self::release_table_locks`] has no effect, so that the whole snapshot must be watched.
    fn keeps_locks_until_snapshot_ends(&self) -> bool {
        false
    }

    /// Whether the error says that the rows are too large to be sorted.
    fn is_failed_sort(&self, _error: &SourceError) -> bool {
        false
    }

    /// The reason why the source cannot record horizons on this server.
    async fn find_obstacle_to_horizons(&mut self) -> Result<Option<Diagnosis>, SourceError> {
        Ok(None)
    }

    /// A horizon for the position at which a refill goes on with the log. Only a log that can expire while the rows are
    /// sent needs one. The next refill then need not send them all again.
    async fn wait_for_horizon(&mut self, _keys: HighestKeys) -> Result<Option<Horizon>, SourceError> {
        Ok(None)
    }

    /// `None` if the cleanup cannot drop partitions on this database.
    fn partitions(&self) -> Option<&dyn Partitions> {
        None
    }
}
