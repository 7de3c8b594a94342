//! The tables that the marks keep in the file of replayed rows. Their names are stored, so none may change.
//!
//! - `to_mark` has an entry for each row and each sink that has it. `is_new` says that the entry is worth a scan of the
//!   outboxes, and `seen_at` names the last scan that found the row waiting for other sinks.
//! - `dropped_marks` has the number of delivered rows that got no mark.
//! - `usual_status` has the status that most new rows of each outbox have.
//!
//! A command may have locked the file, so each `async` method works on another thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension, params};
use tailpost_core::receipt::RowDigest;

use super::{ReplayedRowsError, ReplayedRowsFile};
use crate::kept::run_blocking;
use crate::marks::StatusVote;
use crate::table::FoundRow;

/// Lists a row that this sink has. The entry asks for a scan if a replay has sent the row, or if another sink has it too.
pub(super) fn insert_row_to_mark(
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

impl ReplayedRowsFile {
    /// Returns the number of the last entry, which names the scan; `None` if no entry asks for a scan.
    pub(crate) async fn find_due_scan(&self) -> Result<Option<i64>, ReplayedRowsError> {
        const DUE: &str = "SELECT max(number) FROM to_mark HAVING max(is_new)";
        self.read(|file| file.query_row(DUE, [], |row| row.get(0)).optional())
            .await
    }

    /// Returns the rows that `needed` sinks have, in the order of their replay, and the number of rows that fewer sinks
    /// have. The entries of those other rows outlast the scan.
    pub(crate) async fn choose_rows_to_mark(
        &self,
        scan: i64,
        table: Arc<str>,
        rows: Vec<FoundRow>,
        needed: usize,
    ) -> Result<(Vec<FoundRow>, u64), ReplayedRowsError> {
        const KEEP: &str = "UPDATE to_mark SET seen_at = max(seen_at, ?2) WHERE digest = ?1";
        let replayed = self.clone();
        self.write(move |file| {
            let mut find = file.prepare("SELECT sink, number FROM to_mark WHERE digest = ?1")?;
            let (mut complete, mut incomplete) = (Vec::new(), 0);
            for row in rows {
                let RowDigest(digest) = row.fingerprint.digest(&table);
                let entries = find.query_map([&digest], |entry| Ok((entry.get(0)?, entry.get(1)?)))?;
                let mut entries: Vec<(String, i64)> = entries.collect::<Result<_, _>>()?;
                entries.retain(|(sink, _)| replayed.has_sink(sink));
                if entries.len() >= needed {
                    complete.push((entries[0].1, row));
                } else if !entries.is_empty() {
                    incomplete += 1;
                    file.execute(KEEP, params![digest, scan])?;
                }
            }
            complete.sort_by_key(|(number, _)| *number);
            Ok((complete.into_iter().map(|(_, row)| row).collect(), incomplete))
        })
        .await
    }

    /// Removes the entries that the scan has dealt with. The entries that were added during the scan ask for another one.
    pub(crate) async fn finish_scan(&self, scan: i64) -> Result<(), ReplayedRowsError> {
        self.write(move |file| {
            file.execute("DELETE FROM to_mark WHERE number <= ?1 AND seen_at < ?1", [scan])?;
            file.execute("UPDATE to_mark SET is_new = 0 WHERE number <= ?1", [scan])
                .map(drop)
        })
        .await
    }

    /// Adds to the number of delivered rows whose marks were dropped, and returns that number.
    pub(crate) async fn count_dropped_marks(&self, more: u64) -> Result<u64, ReplayedRowsError> {
        const ADD: &str = "INSERT OR REPLACE INTO dropped_marks (rowid, count) SELECT 1, ?1 + coalesce(max(count), 0) \
                           FROM dropped_marks";
        const COUNT: &str = "SELECT coalesce(max(count), 0) FROM dropped_marks";
        if let Ok(more @ 1..) = i64::try_from(more) {
            self.write(move |file| file.execute(ADD, [more])).await?;
        }
        self.read(|file| file.query_row(COUNT, [], |row| row.get(0)).map(i64::unsigned_abs))
            .await
    }

    pub(crate) async fn forget_dropped_marks(&self) -> Result<(), ReplayedRowsError> {
        self.write(|file| file.execute("DELETE FROM dropped_marks", []).map(drop))
            .await
    }

    /// Returns the vote of each outbox by the outbox's name.
    pub(crate) async fn read_status_votes(&self) -> Result<BTreeMap<String, StatusVote>, ReplayedRowsError> {
        self.read(|file| {
            let mut select = file.prepare("SELECT outbox, status, lead FROM usual_status")?;
            let votes = select.query_map([], |row| {
                let status = serde_json::from_str(&row.get::<_, String>(1)?).unwrap_or_default();
                let lead = row.get(2)?;
                Ok((row.get(0)?, StatusVote { status, lead }))
            })?;
            votes.collect()
        })
        .await
    }

    pub(crate) async fn save_status_vote(&self, table: &str, vote: &StatusVote) -> Result<(), ReplayedRowsError> {
        const SAVE: &str = "INSERT OR REPLACE INTO usual_status VALUES (?1, ?2, ?3)";
        let status = serde_json::to_string(&vote.status).expect("texts can be written as JSON");
        let values = (table.to_owned(), status, vote.lead);
        self.write(move |file| file.execute(SAVE, values).map(drop)).await
    }

    async fn read<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ReplayedRowsError> {
        let file = self.clone();
        run_blocking(move || file.if_file_exists(work)).await
    }

    async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ReplayedRowsError> {
        let file = self.clone();
        run_blocking(move || file.in_transaction(work)).await
    }
}
