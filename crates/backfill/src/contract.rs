//! The traits through which a backfill reads the stored rows of a database.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_config::SourceConfig;
use tailpost_core::event::Change;
use tailpost_core::position::{ComparedOutboxes, RowIdentity};
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::ownership::waiting_rows::OutboxWithRows;
use tailpost_source::{LogEnd, SourceError, TableError};

use super::Backfill;
use super::preflight::ExistingRowsCheck;
use super::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use super::row_sender::RowSender;
use super::sample::{TableSample, WantedRows};

/// Reads the rows that the selected tables store. `SqlRows` does that for every SQL database.
pub trait Rows: Send + Sync {
    /// Takes a snapshot that has every transaction before the position in `start`. Plans the rows after its cursor.
    fn take_snapshot<'a: 'b, 'b>(
        &'a self,
        plan: &'a BackfillPlan,
        start: &'b Backfill<'_>,
    ) -> BoxFuture<'b, Result<Box<dyn Snapshot + 'a>, SourceError>>;

    /// Lets the outboxes' present rows count as read, where the comparison with the log knows no row yet. Only the SQL
    /// databases have that comparison.
    fn take_baselines<'a>(
        &'a self,
        _source: &'a SourceConfig,
        _compared: &'a mut Arc<ComparedOutboxes>,
    ) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(async { Ok(()) })
    }

    /// The facts about the refill of the present gap. Fails if no refill is possible.
    fn survey_gap<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillSurvey, SourceError>>;

    /// The facts about the refill of a later gap. Fails if no refill would be possible.
    fn look_ahead<'a>(&'a self, past: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillOutlook, SourceError>>;

    /// Says what the next start does with the old rows of each table that is new to the pipeline.
    fn check_existing_rows<'a>(&'a self, check: ExistingRowsCheck<'a>) -> BoxFuture<'a, Result<(), SourceError>>;

    /// Lists the outboxes that have rows or cannot be read, and compares their rows with the time `since`. With
    /// `awaits_prepared`, it first waits for the prepared transactions, whose rows are already in the binlog.
    fn survey_outboxes<'a>(
        &'a self,
        source: &'a SourceConfig,
        since: Timestamp,
        awaits_prepared: bool,
    ) -> BoxFuture<'a, Result<Vec<OutboxWithRows>, SourceError>>;

    fn open_sampler<'a: 'b, 'b>(
        &'b self,
        source: &'a SourceConfig,
    ) -> BoxFuture<'b, Result<Box<dyn RowSampler + 'a>, SourceError>>;
}

/// Gives the identity of the row that a change of the log inserts. The same row must have it in [`Snapshot::read_table`].
pub type InsertIdentifier = Box<dyn Fn(&Change) -> Option<RowIdentity> + Send + Sync>;

/// The rows of a backfill, a refill or a replay, as they were at one moment.
#[async_trait]
pub trait Snapshot: Send {
    /// Every transaction in the snapshot is before this place.
    fn log_end(&self) -> &LogEnd;

    /// The number of tables that remain to be read.
    fn table_count(&self) -> usize;

    /// Whether one of these tables is no outbox.
    fn has_captured_tables(&self) -> bool {
        false
    }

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
pub trait LockWatch: Send {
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
