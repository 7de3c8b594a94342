//! Marks the rows that a replay has sent, or has found in the target.
//!
//! A dead letter names its row only by a digest. So this reads the rows that wait, and looks
//! each of them up in the file of replayed rows. The command does that when it ends, and the pipeline if the command
//! could not.

use std::time::Duration;

use futures_util::future::BoxFuture;
use rusqlite::{Connection, params};
use tailpost_core::receipt::{RowDigest, RowOutcome, RowStatus};
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_source::SourceError;
use tailpost_table_access::{TableConnection, join_with_and};
use tokio::time::sleep;

use super::table::{BATCH_ROWS, RowToMark, TableToMark};
use super::usual_status::UsualStatuses;
use super::{MarkingConnection, MarksContext};
use crate::ReplayedRowsError;
use crate::kept::run_blocking;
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

/// Lists a row that this sink has. Only a replay's row is worth a scan, or one that completes a replay's.
pub(crate) fn insert_row_to_mark(
    file: &Connection,
    sink: &str,
    row: &RowDigest,
    is_replayed: bool,
) -> rusqlite::Result<()> {
    const INSERT: &str = "INSERT OR REPLACE INTO to_mark (digest, sink, is_new) \
                          VALUES (?1, ?2, ?3 OR EXISTS (SELECT 1 FROM to_mark WHERE digest = ?1))";
    file.prepare_cached(INSERT)?
        .execute(params![row.0, sink, is_replayed])
        .map(drop)
}

/// Returns whether none of the rows waits any more. The pipeline and a command may be marking the same rows at once.
async fn mark_with_retries(
    table: &TableToMark,
    connection: &mut TableConnection,
    mut rows: Vec<RowToMark>,
    statuses: &[RowStatus],
) -> Result<bool, SourceError> {
    const ATTEMPTS: u32 = 5;
    const PAUSE: Duration = Duration::from_millis(100);
    let columns = &table.stored.fingerprints;
    for attempt in 0..ATTEMPTS {
        let written = table.mark_rows(connection, columns, &rows).await?;
        written.refusal.map_or(Ok(()), Err)?;
        if written.count >= rows.len() as u64 {
            return Ok(true);
        }
        sleep(attempt * PAUSE).await;
        let keys = Vec::from_iter(rows.iter().map(|(row, _)| row.fingerprint.clone()));
        let mut left = table.stored.find_rows_by_key(connection, columns, &keys).await?;
        left.retain(|row| keys.contains(&row.fingerprint) && table.is_waiting(row, statuses));
        rows = Vec::from_iter(left.into_iter().map(|row| (row, RowOutcome::Acknowledged)));
    }
    Ok(rows.is_empty())
}

impl MarksContext {
    /// Returns the number of rows that some sinks have, and that wait for the others.
    pub fn mark_replayed_rows(&self) -> BoxFuture<'_, Result<u64, ReplayMarksError>> {
        Box::pin(async move {
            let last = self
                .query_number("SELECT max(number) FROM to_mark HAVING max(is_new)")
                .await?;
            if last == 0 {
                return Ok(0);
            }
            let mut marking = self.connect_and_wait_for_locks().await?;
            let marked = self.mark_listed_rows(&mut marking, last).await;
            marking.connection.close().await;
            let waiting = marked?;
            self.in_file(move |file| {
                file.execute("DELETE FROM to_mark WHERE number <= ?1 AND seen_at < ?1", [last])?;
                file.execute("UPDATE to_mark SET is_new = 0 WHERE number <= ?1", [last])
            })
            .await?;
            Ok(waiting)
        })
    }

    /// `last` is the number of the file's last entry before the scan.
    async fn mark_listed_rows(&self, marking: &mut MarkingConnection, last: i64) -> Result<u64, ReplayMarksError> {
        let (mut waiting, mut failure, usual) = (0, None, UsualStatuses::read(self).await?);
        for at in 0..marking.outboxes.len() {
            let table = marking.prepare_table(self, at).await?;
            let statuses = usual.of_table(&table.stored.table.name);
            let (connection, unpublished) = (&mut marking.connection, table.unpublished_sql());
            let explain = |error| ReplayMarksError::Refused(table.explain(&error));
            let is_in_doubt = table
                .is_waiting_in_doubt(connection, &statuses)
                .await
                .map_err(explain)?;
            let mut scan = ScanPosition::default();
            while let Some(mut rows) = table
                .stored
                .fetch_next_page(connection, &unpublished, &mut scan)
                .await
                .map_err(explain)?
            {
                rows.retain(|row| table.is_waiting(row, &statuses));
                let (mut complete, incomplete) = self.choose_listed_rows(&table, rows, last).await?;
                if complete.extract_if(.., |(row, _)| is_in_doubt && row.mark == 0).count() > 0 {
                    failure = Some(ReplayMarksError::UnknownStatus(table.stored.table.name.to_string()));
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

    /// The rows that enough sinks have, in the order of their replay, and the number of rows that too few sinks have.
    /// The entries of the latter outlast this scan.
    async fn choose_listed_rows(
        &self,
        table: &TableToMark,
        rows: Vec<FoundRow>,
        last: i64,
    ) -> Result<(Vec<RowToMark>, u64), ReplayedRowsError> {
        let (name, replayed, needed) = (
            table.stored.table.name.clone(),
            self.replayed.clone(),
            self.acknowledgements,
        );
        self.in_file(move |file| {
            let mut find = file.prepare("SELECT sink, number FROM to_mark WHERE digest = ?1")?;
            let (mut complete, mut incomplete) = (Vec::new(), 0);
            for row in rows {
                let RowDigest(digest) = row.fingerprint.digest(&name);
                let entries = find.query_map([&digest], |entry| Ok((entry.get(0)?, entry.get(1)?)))?;
                let mut entries: Vec<(String, i64)> = entries.collect::<Result<_, _>>()?;
                entries.retain(|(sink, _)| replayed.has_sink(sink));
                if entries.len() >= needed {
                    complete.push((entries[0].1, row));
                } else if !entries.is_empty() {
                    incomplete += 1;
                    file.execute(
                        "UPDATE to_mark SET seen_at = max(seen_at, ?2) WHERE digest = ?1",
                        params![digest, last],
                    )?;
                }
            }
            complete.sort_by_key(|(number, _)| *number);
            Ok((
                Vec::from_iter(complete.into_iter().map(|(_, row)| (row, RowOutcome::Acknowledged))),
                incomplete,
            ))
        })
        .await
    }

    /// The rows that wait, unless the backfill's condition leaves them out.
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

    /// Adds to the number of delivered rows whose marks were dropped, and returns that number.
    pub(super) async fn count_dropped_marks(&self, more: u64) -> Result<u64, ReplayedRowsError> {
        const ADD: &str = "INSERT OR REPLACE INTO dropped_marks (rowid, count) SELECT 1, ?1 + coalesce(max(count), 0) \
                           FROM dropped_marks";
        if let Ok(more @ 1..) = i64::try_from(more) {
            self.in_file(move |file| file.execute(ADD, [more])).await?;
        }
        Ok(self
            .query_number("SELECT count FROM dropped_marks")
            .await?
            .unsigned_abs())
    }

    /// Ends the alert, after a replay has dealt with all unmarked rows.
    pub fn forget_dropped_marks(&self) -> BoxFuture<'_, Result<(), ReplayedRowsError>> {
        Box::pin(self.in_file(|file| file.execute("DELETE FROM dropped_marks", []).map(drop)))
    }

    /// 0 if there is no file, or the query has no result.
    async fn query_number(&self, query: &'static str) -> Result<i64, ReplayedRowsError> {
        if !self.replayed.path.exists() {
            return Ok(0);
        }
        self.in_file(move |file| {
            file.prepare(query)?
                .query_map([], |row| row.get(0))?
                .next()
                .unwrap_or(Ok(0))
        })
        .await
    }

    /// A command may have locked the file, so it is used on another thread.
    pub(super) async fn in_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ReplayedRowsError> {
        let file = self.replayed.clone();
        run_blocking(move || file.in_transaction(work)).await
    }
}
