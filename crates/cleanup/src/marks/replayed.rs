//! Marks the rows that a replay has sent, or has found in the target.
//!
//! A dead letter names its row only by a digest. So this reads the rows that are not marked as published, and looks
//! each of them up in the file of replayed rows. The command does that when it ends, and the pipeline if the command
//! could not.

use futures_util::future::BoxFuture;
use rusqlite::{Connection, params};
use tailpost_core::receipt::{RowDigest, RowOutcome};
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_source::SourceError;
use tailpost_sql::join_with_and;

use super::table::{BATCH_ROWS, RowToMark, TableToMark};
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
            let mut marking = self.connect().await?;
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
        let (mut waiting, mut are_all_marked) = (0, true);
        for at in 0..marking.outboxes.len() {
            let table = marking.prepare_table(self, at).await?;
            let (connection, unpublished) = (&mut marking.connection, table.unpublished_sql());
            let explain = |error| ReplayMarksError::Refused(table.explain(&error));
            let mut scan = ScanPosition::default();
            while let Some(rows) = table
                .stored
                .fetch_next_page(connection, &unpublished, &mut scan)
                .await
                .map_err(explain)?
            {
                let (complete, incomplete) = self.choose_listed_rows(&table, rows, last).await?;
                waiting += incomplete;
                for rows in complete.chunks(BATCH_ROWS) {
                    let batch = table
                        .mark_rows(connection, &table.stored.fingerprints, rows)
                        .await
                        .map_err(explain)?;
                    batch.refusal.map_or(Ok(()), |error| Err(explain(error)))?;
                    are_all_marked &= batch.unmarked.is_empty();
                }
            }
        }
        are_all_marked.then_some(waiting).ok_or(ReplayMarksError::Unchanged)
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

    /// The rows that are not marked as published, unless the backfill's condition leaves them out.
    pub(crate) async fn scan_unmarked_rows(&self) -> Result<UnnotedRows, SourceError> {
        let mut marking = self.connect().await?;
        let mut tables = Vec::new();
        for at in 0..marking.outboxes.len() {
            tables.push(marking.prepare_table(self, at).await?);
        }
        let mut rows = UnnotedRows::new(Vec::from_iter(tables.iter().map(|table| table.stored.clone())))?;
        let backfill = self.backfill.as_ref().filter(|backfill| backfill.tables.is_empty());
        for (at, table) in tables.iter().enumerate() {
            let chosen = backfill.and_then(|backfill| backfill.condition.clone());
            let condition = join_with_and([Some(table.unpublished_sql()), Some(table.stored.ours.clone()), chosen]);
            rows.scan_table(&mut marking.connection, at, &condition, drop).await?;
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
    async fn in_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ReplayedRowsError> {
        let file = self.replayed.clone();
        run_blocking(move || file.in_transaction(work)).await
    }
}
