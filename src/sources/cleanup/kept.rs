//! The old rows that have no note: the running pipeline counts them, `tailpost replay --kept` sends them, and
//! `tailpost cleanup` deletes them.

use std::sync::{Arc, Mutex, PoisonError};

use tokio_util::sync::CancellationToken;

use super::replayed_rows::{ReplayedRowsError, ReplayedRowsFile, ReplayedSink, UnsentRowCounts};
use super::table::TableToClean;
use super::unmarked_rows::RowsNotMarkedDelivered;
use super::{CleanupContext, OutboxCleaner, table_index, timestamp_ago};
use crate::model::batch::LogBatch;
use crate::model::position::{Position, ReaderIdentity};
use crate::model::receipt::{DeliveryReceipt, SchemaStamps};
use crate::model::record::Record;
use crate::model::report::error_text::error_chain;
use crate::sources::SourceError;
use crate::sources::table_access::{TableConnection, TableDescription};
use crate::status::KeptRows;

/// The most old rows of a table that are compared with the notes one by one.
const MOST_COMPARED: u64 = 100_000;
const MOST_NAMED_TABLES: usize = 5;

impl OutboxCleaner {
    pub(super) async fn count_and_report_old_undelivered_rows(
        &mut self,
        connection: &mut TableConnection,
        tables: &[TableToClean],
    ) -> Result<(), SourceError> {
        let (mut unnoted, mut old_rows) = (RowsNotMarkedDelivered::new(tables.to_vec())?, Vec::new());
        let until = timestamp_ago(self.context.cleanup.after);
        for (at, cleaned) in tables.iter().enumerate() {
            let condition = cleaned.old_rows_sql_filter(until);
            let count = connection.count_rows(&cleaned.table, &condition).await?;
            if count > 0 {
                let clauses = format!("{condition} LIMIT {MOST_COMPARED}");
                unnoted.add_rows(at, &cleaned.select_rows(connection, &cleaned.prints, &clauses).await?.0)?;
            }
            old_rows.push(count);
        }
        if old_rows.iter().any(|count| *count > 0) {
            if !connection.list_tables_awaiting_copy().await?.is_empty()
                || !self.wait_for_checkpoint_at_log_end(connection).await?
            {
                return Ok(());
            }
            unnoted.latest_us = unnoted.latest_us.max(until.as_microsecond());
            unnoted.exclude_delivered_rows(&mut self.context).await?;
        }
        let counts = old_rows.iter().enumerate().map(|(at, old)| match *old > MOST_COMPARED {
            true => unnoted.counts[at].max(old.saturating_sub(unnoted.noted[at])),
            false => unnoted.counts[at],
        });
        self.report_undeleted_row_counts(&nonzero_counts_by_table(tables, counts));
        Ok(())
    }

    fn report_undeleted_row_counts(&self, counts: &[(Arc<str>, u64)]) {
        let (rows, arguments) = (counts.iter().map(|(_, count)| count).sum(), &self.arguments);
        let tables = counts
            .iter()
            .take(MOST_NAMED_TABLES)
            .map(|(name, count)| format!("{count} in `{name}`"));
        let text = (rows > 0).then(|| {
            format!(
                "the clean-up keeps {rows} old rows, because nothing shows that they were delivered ({}). Remedy: if the \
                 target lacks them or their schema is lost, send them with `tailpost replay {arguments} --kept`. \
                 Once that succeeds, run `tailpost cleanup {arguments}`, which counts them, and deletes them with --yes",
                tables.collect::<Vec<_>>().join(", ")
            )
        });
        let before = self.context.status.replace_undeleted_row_counts(Some(KeptRows {
            rows,
            text: text.clone(),
        }));
        if let Some(text) = text.filter(|_| before.is_none_or(|before| before.rows == 0)) {
            tracing::warn!("{text}");
        }
    }
}

/// The name and the count of each table whose count is not 0.
fn nonzero_counts_by_table(tables: &[TableToClean], counts: impl Iterator<Item = u64>) -> Vec<(Arc<str>, u64)> {
    let names = tables.iter().map(|cleaned| Arc::clone(&cleaned.table.name));
    names.zip(counts).filter(|(_, count)| *count > 0).collect()
}

/// The work of `tailpost cleanup`. Its methods are called in their order.
pub(crate) struct ManualCleanup {
    context: CleanupContext,
    connection: TableConnection,
    rows: RowsNotMarkedDelivered,
    /// The tables whose rows were not yet copied into PostgreSQL's log before the scan.
    awaiting_copy: Vec<String>,
}

impl ManualCleanup {
    /// Reads the old rows of the tables that `is_wanted` accepts by their names. `report` gets the number so far.
    pub(crate) async fn scan_old_rows(
        context: CleanupContext,
        is_wanted: impl Fn(&str) -> bool,
        mut report: impl FnMut(u64),
    ) -> Result<Self, SourceError> {
        let mut connection = TableConnection::connect(&context.source).await?;
        let tables = TableToClean::load_all(&mut connection, &context.source, &context.cleanup).await?;
        let mut tables: Vec<TableToClean> = tables.into_iter().collect::<Result<_, _>>()?;
        tables.retain(|cleaned| is_wanted(&cleaned.table.name));
        let awaiting_copy = connection.list_tables_awaiting_copy().await?;
        let (mut rows, until) = (
            RowsNotMarkedDelivered::new(tables)?,
            timestamp_ago(context.cleanup.after),
        );
        for at in 0..rows.tables.len() {
            rows.scan_table(
                &mut connection,
                at,
                &rows.tables[at].old_rows_sql_filter(until),
                &mut report,
            )
            .await?;
        }
        Ok(Self {
            context,
            connection,
            rows,
            awaiting_copy,
        })
    }

    pub(crate) fn has_table(&self, name: &str) -> bool {
        table_index(&self.rows.tables, name).is_some()
    }

    /// A table whose old rows the pipeline may still publish, although the log does not have them.
    pub(crate) fn find_table_that_may_need_backfill(&self, checkpoint: &Position) -> Option<&str> {
        let is_new = |TableDescription { table, name, .. }: &&TableDescription| {
            let is_unknown = |read_by: &ReaderIdentity| {
                !read_by
                    .last_run_patterns()
                    .selects_table(table.name_case, &table.schema, &table.name)
            };
            checkpoint.reader_identity().map(AsRef::as_ref).is_some_and(is_unknown)
                || self.awaiting_copy.iter().any(|copied| **copied == **name)
        };
        let mut tables = self.rows.tables.iter().map(|cleaned| &cleaned.table);
        tables.find(is_new).map(|table| &*table.name)
    }

    /// Leaves the rows of a batch alone, because the pipeline will deliver them.
    pub(crate) fn exclude_batch_rows_from_deletion(&mut self, batch: &LogBatch) -> Result<(), SourceError> {
        for receipt in batch.events.iter().filter_map(|event| event.receipt.as_ref()) {
            if let Some(at) = table_index(&self.rows.tables, &receipt.table.name) {
                self.rows.remove(at, &receipt.print)?;
            }
        }
        Ok(())
    }

    /// Each table that has rows without a note, with their number.
    pub(crate) async fn count_rows_not_marked_delivered(&mut self) -> Result<Vec<(Arc<str>, u64)>, SourceError> {
        self.rows.exclude_delivered_rows(&mut self.context).await?;
        Ok(nonzero_counts_by_table(
            &self.rows.tables,
            self.rows.counts.iter().copied(),
        ))
    }

    /// With `spare`, those rows are not deleted.
    pub(crate) fn count_rows_not_replayed(
        &mut self,
        file: &ReplayedRowsFile,
        sinks: &[ReplayedSink],
        spare: bool,
    ) -> Result<UnsentRowCounts, ReplayedRowsError> {
        file.count_and_optionally_exclude_unsent_rows(&mut self.rows, sinks, spare)
    }

    /// Deletes the counted rows, except those that were locked or changed since. Returns their number, and reports it as it grows.
    pub(crate) async fn delete_scanned_old_rows(
        &mut self,
        stop: &CancellationToken,
        mut report: impl FnMut(u64),
    ) -> Result<u64, SourceError> {
        let mut deleted = 0;
        for at in 0..self.rows.tables.len() {
            while self.rows.counts[at] > 0 && !stop.is_cancelled() {
                let (rows, table) = (
                    self.rows.take_rows(at, self.context.max_rows_per_statement())?,
                    &self.rows.tables[at],
                );
                let batch = table
                    .delete_unchanged_rows(&mut self.connection, &table.prints, &rows, self.context.rows_per_second)
                    .await?;
                if let Some(error) = &batch.obstacle {
                    tracing::warn!(error = error_chain(error), "some rows cannot be deleted");
                }
                deleted += batch.rows;
                report(deleted);
            }
        }
        Ok(deleted)
    }

    pub(crate) async fn close(self) {
        self.connection.close().await;
    }
}

/// The rows without a note, whatever their age.
#[derive(Debug)]
pub(crate) struct KeptRowSet {
    rows: Mutex<RowsNotMarkedDelivered>,
    sent_schemas: Mutex<SchemaStamps>,
    /// Whether a row that a filter drops counts as replayed.
    pub(crate) accepts_filtered: bool,
}

impl KeptRowSet {
    /// The set also has the rows that the pipeline has still to publish.
    pub(crate) async fn read(mut context: CleanupContext) -> Result<Self, SourceError> {
        (context.cleanup.after, context.cleanup.drop_partitions) = (std::time::Duration::ZERO, false);
        // Nothing is deleted here.
        (context.cleanup.cascade, context.cleanup.on_replica) = (true, true);
        let mut manual_cleanup = ManualCleanup::scan_old_rows(context, |_| true, drop).await?;
        manual_cleanup.count_rows_not_marked_delivered().await?;
        manual_cleanup.connection.close().await;
        Ok(Self {
            rows: Mutex::new(manual_cleanup.rows),
            sent_schemas: Mutex::default(),
            accepts_filtered: false,
        })
    }

    pub(crate) fn count_rows_not_replayed(
        &self,
        file: &ReplayedRowsFile,
        sinks: &[ReplayedSink],
    ) -> Result<UnsentRowCounts, ReplayedRowsError> {
        file.count_and_optionally_exclude_unsent_rows(
            &mut self.rows.lock().unwrap_or_else(PoisonError::into_inner),
            sinks,
            false,
        )
    }

    pub(crate) fn is_empty(&self) -> bool {
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        rows.counts.iter().all(|count| *count == 0)
    }

    /// Call this only if the sink has acknowledged every marked row.
    pub(crate) fn save_replayed_rows(
        &self,
        file: &ReplayedRowsFile,
        sink: &ReplayedSink,
    ) -> Result<(), ReplayedRowsError> {
        let schemas = self.sent_schemas.lock().unwrap_or_else(PoisonError::into_inner);
        file.add_rows(
            &self.rows.lock().unwrap_or_else(PoisonError::into_inner),
            sink,
            &schemas,
        )
    }

    pub(crate) fn remember_schemas_of_sent_record(&self, record: &Record) {
        self.sent_schemas
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .add_schemas_of(record);
    }

    pub(crate) fn mark_as_not_replayed(&self, receipt: &DeliveryReceipt) {
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        let at = table_index(&rows.tables, &receipt.table.name);
        if at.is_some_and(|at| rows.set_replayed(at, &receipt.print, false).is_err()) {
            rows.has_wrong_replay_mark = true;
        }
    }

    /// In doubt, a row is sent once more.
    pub(in crate::sources) fn mark_as_replayed_if_kept(&self, receipt: &DeliveryReceipt) -> bool {
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        table_index(&rows.tables, &receipt.table.name)
            .is_some_and(|at| rows.set_replayed(at, &receipt.print, true).unwrap_or(true))
    }
}
