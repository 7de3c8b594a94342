//! Marks the rows that a replay has sent, or has found in the target.
//!
//! A dead letter names its row only by a digest. So a scan reads the rows that wait, and looks each of them up in the file
//! of replayed rows. The command scans when it ends, and the pipeline scans if the command could not.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_core::receipt::{RowOutcome, RowStatus};
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_source::SourceError;
use tailpost_table_access::{TableConnection, join_with_and};
use tokio::time::sleep;

use super::table::{BATCH_ROWS, TableToMark};
use super::usual_status::UsualStatuses;
use super::{MarkingConnection, MarksContext};
use crate::ReplayedRowsError;
use crate::table::{FoundRow, ScanPosition};
use crate::unnoted_rows::UnnotedRows;

#[derive(Debug, thiserror::Error, Failure)]
pub enum ReplayMarksError {
    #[error(transparent)]
    File(#[from] ReplayedRowsError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("{}", .0.cause())]
    Refused(Diagnosis),
    #[error("some rows are locked, or a trigger discards their UPDATE")]
    Unchanged,
    #[error(
        "the unmarked rows of `{0}` have several statuses, and tailpost has seen no new row that shows which of them wait"
    )]
    #[remedy("run this again when the pipeline has marked a new row")]
    UnknownStatus(String),
}

/// Returns whether none of the rows waits any more. The pipeline and a command may be marking the same rows at once.
async fn mark_with_retries(
    table: &TableToMark,
    connection: &mut TableConnection,
    mut rows: Vec<FoundRow>,
    statuses: &[RowStatus],
) -> Result<bool, SourceError> {
    const ATTEMPTS: u32 = 5;
    const PAUSE: Duration = Duration::from_millis(100);
    let columns = &table.stored.fingerprints;
    for attempt in 0..ATTEMPTS {
        let marks = Vec::from_iter(rows.into_iter().map(|row| (row, RowOutcome::Acknowledged)));
        let written = table.mark_rows(connection, columns, &marks).await?;
        written.refusal.map_or(Ok(()), Err)?;
        if written.count >= marks.len() as u64 {
            return Ok(true);
        }
        sleep(attempt * PAUSE).await;
        let keys = Vec::from_iter(marks.into_iter().map(|(row, _)| row.fingerprint));
        rows = table.stored.find_rows_by_key(connection, columns, &keys).await?;
        rows.retain(|row| keys.contains(&row.fingerprint) && table.is_waiting(row, statuses));
    }
    Ok(rows.is_empty())
}

impl MarksContext {
    /// Returns the number of rows that some sinks have, and that wait for the others.
    pub fn mark_replayed_rows(&self) -> BoxFuture<'_, Result<u64, ReplayMarksError>> {
        Box::pin(async move {
            let Some(scan) = self.replayed.find_due_scan().await? else {
                return Ok(0);
            };
            let mut marking = self.connect_and_wait_for_locks().await?;
            let marked = self.mark_listed_rows(&mut marking, scan).await;
            marking.connection.close().await;
            let waiting = marked?;
            self.replayed.finish_scan(scan).await?;
            Ok(waiting)
        })
    }

    async fn mark_listed_rows(&self, marking: &mut MarkingConnection, scan: i64) -> Result<u64, ReplayMarksError> {
        let (mut waiting, mut failure, usual) = (0, None, UsualStatuses::read(self).await?);
        for at in 0..marking.outboxes.len() {
            let table = marking.prepare_table(self, at).await?;
            let name = &table.stored.table.name;
            let statuses = usual.of_table(name);
            let (connection, unpublished) = (&mut marking.connection, table.unpublished_sql());
            let explain = |error| ReplayMarksError::Refused(table.explain(&error));
            let is_in_doubt = table
                .is_waiting_in_doubt(connection, &statuses)
                .await
                .map_err(explain)?;
            let mut position = ScanPosition::default();
            while let Some(mut rows) = table
                .stored
                .fetch_next_page(connection, &unpublished, &mut position)
                .await
                .map_err(explain)?
            {
                rows.retain(|row| table.is_waiting(row, &statuses));
                let choosing = self
                    .replayed
                    .choose_rows_to_mark(scan, name.clone(), rows, self.acknowledgements);
                let (mut complete, incomplete) = choosing.await?;
                if complete.extract_if(.., |row| is_in_doubt && row.mark == 0).count() > 0 {
                    failure = Some(ReplayMarksError::UnknownStatus(name.to_string()));
                }
                waiting += incomplete;
                for rows in complete.chunks(BATCH_ROWS) {
                    let marking = mark_with_retries(&table, connection, rows.to_vec(), &statuses);
                    if !marking.await.map_err(explain)? {
                        failure = Some(ReplayMarksError::Unchanged);
                    }
                }
            }
        }
        failure.map_or(Ok(waiting), Err)
    }

    /// Returns the rows that wait, unless the backfill's condition leaves them out.
    pub(crate) async fn scan_unmarked_rows(&self) -> Result<UnnotedRows, ReplayMarksError> {
        let usual = UsualStatuses::read(self).await?;
        let mut marking = self.connect_and_wait_for_locks().await?;
        let mut tables = Vec::new();
        for at in 0..marking.outboxes.len() {
            tables.push(marking.prepare_table(self, at).await?);
        }
        let mut rows = UnnotedRows::new(Vec::from_iter(tables.iter().map(|table| table.stored.clone())))
            .map_err(SourceError::from)?;
        let backfill = self.backfill.as_ref().filter(|backfill| backfill.tables.is_empty());
        for (at, table) in tables.iter().enumerate() {
            let statuses = usual.of_table(&table.stored.table.name);
            if table.is_waiting_in_doubt(&mut marking.connection, &statuses).await? {
                return Err(ReplayMarksError::UnknownStatus(table.stored.table.name.to_string()));
            }
            let chosen = backfill.and_then(|backfill| backfill.condition.clone());
            let condition = join_with_and([Some(table.unpublished_sql()), Some(table.stored.ours.clone()), chosen]);
            let mut scan = ScanPosition::default();
            while let Some(mut page) = table
                .stored
                .fetch_next_page(&mut marking.connection, &condition, &mut scan)
                .await?
            {
                page.retain(|row| table.is_waiting(row, &statuses));
                rows.add_rows(at, &page).map_err(SourceError::from)?;
            }
        }
        marking.connection.close().await;
        Ok(rows)
    }

    /// Ends the alert, after a replay has dealt with all unmarked rows.
    pub fn forget_dropped_marks(&self) -> BoxFuture<'_, Result<(), ReplayedRowsError>> {
        Box::pin(self.replayed.forget_dropped_marks())
    }
}
