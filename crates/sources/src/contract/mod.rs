//! What a source must do. Its settings implement [`Source`], and [`database`](crate::database) chooses among the sources.
//!
//! A source only asks its server. The rules against a silent loss exist once, outside the sources:
//! - [`LogChannel`] and [`PipelineIdentity`] decide where a stream may start;
//! - a [`Fault`](crate::Fault) says what follows an error;
//! - [`RowSender`] decides which stored rows are sent, and checks that they were all;
//! - [`RefillSurvey`] decides whether a refill needs an operator.
//!
//! The three traits of the settings return a [`BoxFuture`]. With `async_trait`, the compiler checks for each method anew
//! that a whole source is `Send`, and this crate takes much longer to build.

mod given_position;
mod leftovers;
mod log_end;
mod requests;

use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
pub use given_position::{GivenPosition, GivenPositionError};
pub use leftovers::{DatabaseLeftovers, DatabaseRemovalStep, NeighbourPipeline, OwnershipEvidence};
pub use log_end::LogEnd;
pub(crate) use requests::StreamRequest;
pub use requests::{AcceptedGapEnd, FirstStart, ReplayableLog, TemporaryReaderStart};
use tailpost_config::SourceConfig;
use tailpost_config::test_file::{TestRow, TestTable};
use tailpost_core::event::Change;
use tailpost_core::position::{DatabaseKind, FirstRun, Position, RowIdentity};
use tailpost_core::report::finding::Finding;
use tailpost_core::status::OutboxSize;

use crate::backfill::BackfillPlan;
use crate::backfill::log_redirect::BackfillChannels;
use crate::backfill::preflight::ExistingRowsCheck;
use crate::backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use crate::backfill::row_sender::RowSender;
use crate::backfill::sample::{TableSample, WantedRows};
use crate::discovery::{DiscoveredSourceSettings, FoundTable, OutboxPlan, RowGroup, ServerSetup};
use crate::select::ChangeSelector;
use crate::sql::{SqlDatabase, SqlDialect};
use crate::{LogChannel, PipelineIdentity, PositionOrMarks, SourceError, TableError};

/// Reads one database's log.
pub(crate) trait Source: Database + Rows {
    /// Takes the source's lock, gets the start position from [`PipelineIdentity::load_start_position`], and streams until
    /// it is stopped. With `--once`, the stream ends at the end of the log. Before its first batch, the source calls
    /// [`LogChannel::begin_stream_or_divert_to_backfill`].
    ///
    /// # Batches
    /// The batches hold every selected event after the start position, in commit order. An event of a transaction that
    /// can still roll back must wait. A stream that starts at a batch's `end` must give exactly the events after that
    /// batch, with the same positions, even inside a transaction. If the log cannot give them, the source fails.
    ///
    /// A batch that is handed over is not yet delivered. The source may let the server delete log only up to
    /// [`LogChannel::confirmed`].
    ///
    /// # A full channel
    /// The source stops reading, and drops nothing. It still obeys [`LogChannel::stop`] and watches its server, and it
    /// keeps the connection alive. After the stall timeout, it closes the stream's connection, waits until the batch has
    /// room, and returns a transient error. The next call goes on after the last batch that was handed over.
    ///
    /// # An idle outbox
    /// While the log grows without events, the source sends empty batches with a later `end`. Only a batch moves the
    /// checkpoint. Without these, PostgreSQL would keep its log for ever, and a position in another log would expire.
    ///
    /// # The end
    /// On a clean end, the source closes [`LogChannel::batches`], waits until [`LogChannel::confirmed`] is closed too,
    /// and confirms the last saved position if its server takes confirmations.
    fn stream<'a>(
        &'a self,
        request: StreamRequest<'a>,
        log: &'a mut LogChannel,
    ) -> BoxFuture<'a, Result<(), SourceError>>;

    /// Only an SQL database has a clean-up.
    fn to_sql(&self) -> Option<Arc<dyn SqlDatabase>> {
        None
    }

    /// The kind of database that `tailpost test` imitates by default, and the selection from its log.
    fn select_test_events(&self) -> (DatabaseKind, ChangeSelector);

    /// Without this, `tailpost test` makes its events from SQL's types.
    fn as_document_store(&self) -> Option<&dyn DocumentStore> {
        None
    }
}

pub(crate) trait DocumentStore {
    /// The change of a test file's row. `collection` has the names of the database and of the collection.
    fn build_test_change(&self, collection: (&str, &str), table: &TestTable, row: &TestRow) -> Result<Change, String>;
}

/// What the commands ask a database. None of this changes anything on the server.
pub trait Database: Send + Sync {
    /// The findings of `tailpost check`. `first_start` is `None` if the pipeline has a checkpoint, and `beginning` if the
    /// checkpoint cannot be read.
    fn check_setup<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        first_start: Option<FirstStart<'a>>,
        beginning: Option<&'a PositionOrMarks>,
    ) -> BoxFuture<'a, Vec<Finding>>;

    /// The DSN's user, as the SQL of a remedy must name it.
    fn query_account(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }

    fn query_log_end(&self) -> BoxFuture<'_, Result<LogEnd, SourceError>>;

    fn fetch_outbox_sizes(&self) -> BoxFuture<'_, Result<Vec<OutboxSize>, SourceError>>;

    /// Completes an operator's position. Only the server knows the identity of its log.
    fn resolve_position(&self, given: GivenPosition) -> BoxFuture<'_, Result<Position, GivenPositionError>>;

    /// Refuses a position from another kind of database.
    fn require_own_position(&self, position: &Position) -> Result<(), GivenPositionError>;

    /// Whether the server keeps log from before the checkpoint.
    fn keeps_log_before_checkpoint(&self) -> bool {
        true
    }

    /// Finds the log from the time `since` on, or as much of it as the server has kept.
    fn find_replayable_log<'a>(
        &'a self,
        since: SystemTime,
        checkpoint: &'a Position,
        run: &'a FirstRun,
    ) -> BoxFuture<'a, Result<ReplayableLog, SourceError>>;

    /// The settings with which `command` reads beside the running pipeline, and leaves nothing on the server.
    fn to_temporary_reader(&self, command: &str, start: &TemporaryReaderStart) -> SourceConfig;

    /// Finds what the pipeline has left in the database. Fails if the checkpoint belongs to another pipeline with the same name.
    fn find_objects_to_remove<'a>(
        &'a self,
        evidence: OwnershipEvidence<'a>,
    ) -> BoxFuture<'a, Result<DatabaseLeftovers, SourceError>>;
}

/// Reads the rows that the selected tables store. An [`SqlDatabase`] gets all of this for free.
pub(crate) trait Rows: Sync {
    /// Takes a snapshot that has every transaction before the position in `start`. Plans the rows after its cursor.
    fn take_snapshot<'a: 'b, 'b>(
        &'a self,
        plan: &'a BackfillPlan,
        start: &'b BackfillChannels,
    ) -> BoxFuture<'b, Result<Box<dyn Snapshot + 'a>, SourceError>>;

    /// The facts about the refill of the present gap. Fails if no refill is possible.
    fn survey_gap<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillSurvey, SourceError>>;

    /// The facts about the refill of a later gap. Fails if no refill would be possible.
    fn look_ahead<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillOutlook, SourceError>>;

    /// Says what the next start does with the old rows of each table that is new to the pipeline.
    fn check_existing_rows<'a>(&'a self, check: ExistingRowsCheck<'a>) -> BoxFuture<'a, Result<(), SourceError>>;

    /// Calls `tell` for each outbox with rows that a start will not send, with its name and a text such as "20 rows".
    fn count_unsent_rows(&self, tell: fn(String, String)) -> BoxFuture<'_, Result<(), SourceError>>;

    fn open_sampler<'a>(
        &'a self,
        source: &'a SourceConfig,
    ) -> BoxFuture<'a, Result<Box<dyn RowSampler + 'a>, SourceError>>;
}

/// Gives the identity of the row that a change of the log inserts. The same row must have it in [`Snapshot::read_table`].
pub(crate) type InsertIdentifier = Box<dyn Fn(&Change) -> Option<RowIdentity> + Send + Sync>;

/// The rows of a backfill, a refill or a replay, as they were at one moment.
#[async_trait]
pub(crate) trait Snapshot: Send {
    /// Every transaction in the snapshot is before this place.
    fn log_end(&self) -> &LogEnd;

    /// The number of tables that remain to be read.
    fn table_count(&self) -> usize;

    fn insert_identifier(&self) -> InsertIdentifier;

    /// The long part of the preparation, during which the log is read. It may move [`Self::log_end`].
    async fn list_rows(&mut self) -> Result<(), SourceError> {
        Ok(())
    }

    /// `None` if the snapshot holds no lock for long.
    async fn watch_locks(&mut self) -> Result<Option<Box<dyn LockWatch>>, SourceError> {
        Ok(None)
    }

    /// Counts the remaining rows of each table.
    async fn count_rows(&mut self) -> Result<Vec<u64>, SourceError>;

    /// Gives the sender the remaining rows that it wants, in their order. Returns the number of all rows that were read.
    async fn read_table(&mut self, table: usize, sender: &mut RowSender<'_>) -> Result<u64, SourceError>;

    async fn close(self: Box<Self>) {}
}

/// A second connection that lets a snapshot give way to a migration. Writers would wait behind that migration.
#[async_trait]
pub(crate) trait LockWatch: Send {
    /// Returns when the snapshot must end. Cancel safe, if only `close` follows.
    async fn wait_until_blocking_others(&mut self) -> TableError;

    /// A server notices a closed connection only when it sends a row, and a sort sends none before its end.
    async fn cancel_watched_query(&mut self) -> Result<(), SourceError>;

    async fn close(self: Box<Self>) {}
}

/// Makes events of the newest rows of each selected table, so that `check` and `init` can try them. The outboxes come first.
#[async_trait]
pub trait RowSampler: Send {
    fn remaining_table_count(&self) -> usize;

    async fn sample_next_table(&mut self, wanted: WantedRows<'_>) -> Option<TableSample>;

    async fn close(self: Box<Self>) {}
}

/// Looks at a database for `tailpost init`. This needs no pipeline file, no privilege and no usable log.
#[async_trait]
pub trait DatabaseDiscovery: Send {
    /// `None` if the DSN names no database.
    fn database_name(&self) -> Option<&str>;

    fn preferred_schema(&self) -> Option<&str> {
        None
    }

    /// `None` for a database without SQL.
    fn dialect(&self) -> Option<SqlDialect>;

    /// Lists the tables without their samples. A partitioned table stands for its partitions.
    async fn list_tables(&mut self) -> Result<Vec<FoundTable>, SourceError>;

    /// Adds no samples if the server refuses the query.
    async fn read_sample_rows(&mut self, table: &mut FoundTable) -> Result<(), SourceError>;

    /// Counts the rows that meet a backfill's condition, by two columns. Gives no groups if the server refuses the query.
    async fn count_row_groups(
        &mut self,
        table: &FoundTable,
        status: Option<&str>,
        time: Option<&str>,
        condition: &str,
    ) -> Result<Vec<RowGroup>, SourceError>;

    /// The setup that lets the user see all of the table, or without it all tables. `None` if nothing is hidden.
    async fn plan_setup_if_read_access_denied(
        &mut self,
        _table: Option<&str>,
    ) -> Result<Option<ServerSetup>, SourceError> {
        Ok(None)
    }

    async fn query_source_settings(&mut self, outbox: &OutboxPlan) -> Result<DiscoveredSourceSettings, SourceError>;

    /// Lists only what is missing. `source` must have the DSN of this connection.
    async fn plan_setup(
        &mut self,
        source: &SourceConfig,
        outbox: &OutboxPlan,
        has_backfill: bool,
    ) -> Result<ServerSetup, SourceError>;

    async fn close(self: Box<Self>) {}
}
