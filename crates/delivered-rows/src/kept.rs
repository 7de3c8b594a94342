//! The old rows that have no note: the running pipeline counts them, `tailpost replay --kept` sends them, and
//! `tailpost cleanup` deletes them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Checkpoint, ReaderIdentity};
use tailpost_core::receipt::{DeliveryReceipt, RowFingerprint, RowTimes};
use tailpost_core::report::plural::{agree, count_of};
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_facts::{Fact, KeptRows};
use tailpost_source::SourceError;
use tailpost_source::replay::KeptRowLookup;
use tailpost_table_access::{TableConnection, TableDescription};
use tokio_util::sync::CancellationToken;

use super::replayed_rows::{ReplayedRowsError, ReplayedRowsFile, ReplayedSink, UnsentRowCounts};
use super::table::StoredOutbox;
use super::unnoted_rows::UnnotedRows;
use super::{CleanupContext, MarksContext, OutboxCleaner, table_index, timestamp_ago};

/// The most old rows of a table that are compared with the notes one by one.
const MAX_COMPARED: u64 = 100_000;
const MAX_NAMED_TABLES: usize = 5;

impl OutboxCleaner {
    pub(crate) async fn count_and_report_old_undelivered_rows(
        &mut self,
        connection: &mut TableConnection,
        tables: &[StoredOutbox],
    ) -> Result<(), SourceError> {
        let mut unnoted = UnnotedRows::new(tables.to_vec())?;
        let mut old_rows = Vec::new();
        let until = timestamp_ago(self.context.cleanup.after);
        for (at, cleaned) in tables.iter().enumerate() {
            let condition = cleaned.old_rows_sql_filter(until);
            let count = connection.count_rows(&cleaned.table, &condition).await?;
            if count > 0 {
                let clauses = format!("{condition} LIMIT {MAX_COMPARED}");
                unnoted.add_rows(
                    at,
                    &cleaned
                        .select_rows(connection, &cleaned.fingerprints, &clauses)
                        .await?
                        .0,
                )?;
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
            if unnoted.counts.iter().any(|count| *count > 0) && self.context.replayed.path.exists() {
                unnoted = self.turn_replayed_rows_into_notes(unnoted, until).await?;
            }
        }
        let mut counts = Vec::new();
        for (at, old) in old_rows.into_iter().enumerate() {
            let beyond_compared = old.saturating_sub(unnoted.noted[at]) * u64::from(old > MAX_COMPARED);
            counts.push(unnoted.count_unfiltered(at)?.max(beyond_compared));
        }
        self.report_undeleted_row_counts(&nonzero_counts_by_table(tables, counts.into_iter()));
        Ok(())
    }

    /// Returns the other rows. All rows are older than `until`, or have no time.
    async fn turn_replayed_rows_into_notes(
        &mut self,
        mut rows: UnnotedRows,
        until: Timestamp,
    ) -> Result<UnnotedRows, SourceError> {
        // A command may have locked the file, so it is read on another thread.
        let file = self.context.replayed.clone();
        let sinks = run_blocking(move || file.read_sinks()).await;
        let Ok(mut sinks) = sinks.inspect_err(|error| self.remember_failure(error)) else {
            return Ok(rows);
        };
        self.context.confirm_schemas_of_replays(&mut sinks).await?;
        let file = self.context.replayed.clone();
        let notes = Arc::clone(&self.context.notes);
        let times = RowTimes {
            earliest_us: until.as_microsecond(),
            committed_us: Timestamp::now().as_microsecond(),
        };
        let (rows, result) = run_blocking(move || {
            let result = file.retain_rows(&mut rows, &sinks, |row, lacking| {
                let is_unsent = lacking.contains(&true);
                if !is_unsent {
                    notes.note_row_as_deletable(&row.table.fingerprints.named, times, row.fingerprint);
                }
                is_unsent
            });
            (rows, result)
        })
        .await;
        let _ = result.inspect_err(|error| self.remember_failure(error));
        Ok(rows)
    }

    fn report_undeleted_row_counts(&mut self, counts: &[(Arc<str>, u64)]) {
        let rows = counts.iter().map(|(_, count)| count).sum();
        let replays = self.context.replayed.replay_commands(&self.arguments);
        let tables = counts
            .iter()
            .take(MAX_NAMED_TABLES)
            .map(|(name, count)| format!("{count} in `{name}`"));
        let text = (rows > 0).then(|| {
            diagnosis!(
                "the cleanup keeps {rows}, because nothing shows that {they_were} delivered ({})",
                tables.collect::<Vec<_>>().join(", "),
                rows = count_of(rows, "old rows"),
                they_were = agree(rows, "it was", "they were")
            )
            .with_remedy(if self.context.replayed.has_marks {
                format!(
                    "replay any open dead letters, and run {replays} for the unmarked rows. Then `cleanup --also-unsent` \
                     deletes the rest, such as the rows that a former poller has marked"
                )
            } else {
                format!(
                    "replay any open dead letters. Then run {replays}, which sends the rows that it does not find in \
                     the target, even those that a former poller has sent. `cleanup --also-unsent` gives rows up"
                )
            })
        });
        self.context.handles.reporter.report(Fact::KeptRows(Some(KeptRows {
            rows,
            text: text.clone(),
        })));
        if let (false, Some(text)) = (std::mem::replace(&mut self.has_kept_rows, rows > 0), text) {
            log_failure!(warn, text);
        }
    }
}

pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is ending.
        Err(_) => std::future::pending().await,
    }
}

/// The name and the count of each table whose count is not 0.
fn nonzero_counts_by_table(tables: &[StoredOutbox], counts: impl Iterator<Item = u64>) -> Vec<(Arc<str>, u64)> {
    let names = tables.iter().map(|cleaned| Arc::clone(&cleaned.table.name));
    names.zip(counts).filter(|(_, count)| *count > 0).collect()
}

/// The work of `tailpost cleanup`. Its methods are called in their order.
pub struct ManualCleanup {
    context: CleanupContext,
    connection: TableConnection,
    rows: UnnotedRows,
    /// The tables whose rows were not yet copied into PostgreSQL's log before the scan.
    awaiting_copy: Vec<String>,
}

impl ManualCleanup {
    /// Reads the old rows of the tables that `is_wanted` accepts by their names. `report` gets the number so far.
    pub async fn scan_old_rows(
        context: CleanupContext,
        is_wanted: impl Fn(&str) -> bool,
        mut report: impl FnMut(u64),
    ) -> Result<Self, SourceError> {
        let mut connection = context.database.connect_and_wait_for_locks().await?;
        let tables = StoredOutbox::load_all(&mut connection, &context.source, &context.cleanup).await?;
        let mut tables: Vec<StoredOutbox> = tables.into_iter().collect::<Result<_, _>>()?;
        tables.retain(|cleaned| is_wanted(&cleaned.table.name));
        let awaiting_copy = connection.list_tables_awaiting_copy().await?;
        let mut rows = UnnotedRows::new(tables)?;
        let until = timestamp_ago(context.cleanup.after);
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

    pub fn has_table(&self, name: &str) -> bool {
        table_index(&self.rows.tables, name).is_some()
    }

    /// A table whose old rows the pipeline may still publish, although the log does not have them.
    pub fn find_table_that_may_need_backfill(&self, checkpoint: &Checkpoint) -> Option<&str> {
        let may_need_backfill = |TableDescription { table, name, .. }: &&TableDescription| {
            let is_unknown = |read_by: &ReaderIdentity| {
                !read_by
                    .last_run_patterns()
                    .selects_table(table.name_case, &table.schema, &table.name)
            };
            checkpoint.reader_identity().map(AsRef::as_ref).is_some_and(is_unknown)
                || self.awaiting_copy.iter().any(|copied| **copied == **name)
        };
        let mut tables = self.rows.tables.iter().map(|cleaned| &cleaned.table);
        tables.find(may_need_backfill).map(|table| &*table.name)
    }

    /// Leaves the rows of a batch alone, because the pipeline will deliver them.
    pub fn exclude_batch_rows_from_deletion(&mut self, batch: &LogBatch) -> Result<(), SourceError> {
        for receipt in batch.events.iter().filter_map(|event| event.receipt.as_ref()) {
            if let Some(at) = table_index(&self.rows.tables, &receipt.table.name) {
                self.rows.remove(at, &receipt.fingerprint)?;
            }
        }
        Ok(())
    }

    /// Each table that has rows without a note, with their number.
    pub async fn count_unnoted_rows(&mut self) -> Result<Vec<(Arc<str>, u64)>, SourceError> {
        self.rows.exclude_delivered_rows(&mut self.context).await?;
        Ok(nonzero_counts_by_table(
            &self.rows.tables,
            self.rows.counts.iter().copied(),
        ))
    }

    /// With `keeps_unsent`, the counted rows are not deleted later.
    pub fn count_rows_not_replayed(
        &mut self,
        file: &ReplayedRowsFile,
        sinks: &[ReplayedSink],
        keeps_unsent: bool,
    ) -> Result<UnsentRowCounts, ReplayedRowsError> {
        file.count_unsent_rows(&mut self.rows, sinks, keeps_unsent)
    }

    /// Deletes the counted rows, except those that were locked or changed since. Returns their number, and reports it as it grows.
    pub async fn delete_scanned_old_rows(
        &mut self,
        stop: &CancellationToken,
        mut report: impl FnMut(u64),
    ) -> Result<u64, SourceError> {
        let mut deleted = 0;
        for at in 0..self.rows.tables.len() {
            while self.rows.counts[at] > 0 && !stop.is_cancelled() {
                let rows = self.rows.take_rows(at, self.context.max_rows_per_statement())?;
                let table = &self.rows.tables[at];
                let batch = table
                    .delete_unchanged_rows(
                        &mut self.connection,
                        &table.fingerprints,
                        &rows,
                        self.context.rows_per_second,
                    )
                    .await?;
                if let Some(error) = &batch.obstacle {
                    log_failure!(warn, error = error, "some rows cannot be deleted");
                }
                deleted += batch.rows;
                report(deleted);
            }
        }
        Ok(deleted)
    }

    pub async fn close(self) {
        self.connection.close().await;
    }
}

/// The rows without a note of their delivery, whatever their age.
#[derive(Debug)]
pub struct KeptRowSet(Mutex<UnnotedRows>);

impl KeptRowSet {
    /// The set also has the rows that the pipeline has still to publish.
    pub fn read(mut context: CleanupContext) -> BoxFuture<'static, Result<Self, SourceError>> {
        Box::pin(async move {
            (context.cleanup.after, context.cleanup.drop_partitions) = (std::time::Duration::ZERO, false);
            // Nothing is deleted here.
            (context.cleanup.cascade, context.cleanup.on_replica) = (true, true);
            let mut manual_cleanup = ManualCleanup::scan_old_rows(context, |_| true, drop).await?;
            manual_cleanup.count_unnoted_rows().await?;
            manual_cleanup.connection.close().await;
            Ok(Self(Mutex::new(manual_cleanup.rows)))
        })
    }

    /// With marks, a replay must send no row that is marked as published, although a poller's mark is no proof for the cleanup.
    pub fn read_unmarked(marks: &MarksContext) -> BoxFuture<'_, Result<Self, crate::ReplayMarksError>> {
        Box::pin(async move { Ok(Self(Mutex::new(marks.scan_unmarked_rows().await?))) })
    }

    fn lock_rows(&self) -> MutexGuard<'_, UnnotedRows> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn count_rows_not_replayed(
        &self,
        file: &ReplayedRowsFile,
        sinks: &[ReplayedSink],
    ) -> Result<UnsentRowCounts, ReplayedRowsError> {
        file.count_unsent_rows(&mut self.lock_rows(), sinks, false)
    }

    pub fn count(&self) -> u64 {
        self.lock_rows().counts.iter().sum()
    }

    /// Takes out the rows that all of these sinks are known to have.
    pub fn remove_replayed_rows(
        &self,
        file: &ReplayedRowsFile,
        sinks: &[ReplayedSink],
    ) -> Result<(), ReplayedRowsError> {
        file.retain_rows(&mut self.lock_rows(), sinks, |_, lacking| lacking.contains(&true))
    }

    /// After a failure the row stays in the set, and is sent once more.
    pub fn remove(&self, table: &str, fingerprint: &RowFingerprint) {
        let mut rows = self.lock_rows();
        if let Some(at) = table_index(&rows.tables, table) {
            let _ = rows.remove(at, fingerprint);
        }
    }
}

impl KeptRowLookup for KeptRowSet {
    /// In doubt, a row is sent once more.
    fn contains(&self, receipt: &DeliveryReceipt) -> bool {
        let rows = self.lock_rows();
        table_index(&rows.tables, &receipt.table.name)
            .is_some_and(|at| rows.has_key(at, &receipt.fingerprint).unwrap_or(true))
    }
}
