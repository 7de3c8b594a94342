//! Remembers the rows that `tailpost replay --kept` has sent to each sink, so that `tailpost cleanup` deletes no others.
//!
//! The pipeline can keep further rows between the two commands.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rusqlite::{Connection, params};

use super::unmarked_rows::RowsNotMarkedDelivered;

#[derive(Debug, thiserror::Error)]
#[error(
    "cannot use `{path}`, the list of the rows that `replay --kept` has sent. Remedy: check --state-dir and its rights. \
     If the file is damaged, delete it and replay again"
)]
pub(crate) struct ReplayedRowsError {
    path: PathBuf,
    source: io::Error,
}

pub(crate) struct ReplayedRowsFile {
    pub(crate) path: PathBuf,
}

impl ReplayedRowsFile {
    pub(crate) fn new(state_dir: &Path, pipeline: &str) -> Self {
        Self {
            path: state_dir.join(format!("{pipeline}.replayed-rows.sqlite")),
        }
    }

    pub(crate) fn forget_rows_of_sink(&self, sink: &str) -> Result<(), ReplayedRowsError> {
        self.in_transaction(|file| file.execute("DELETE FROM replayed WHERE sink = ?1", [sink]).map(drop))
    }

    /// Adds the rows that are marked as replayed.
    pub(super) fn add_rows(&self, rows: &RowsNotMarkedDelivered, sink: &str) -> Result<(), ReplayedRowsError> {
        self.in_transaction(|file| {
            let mut insert = file.prepare("INSERT OR IGNORE INTO replayed VALUES (?1, ?2, ?3, ?4)")?;
            rows.for_each_replayed_row(|table, print| {
                let (checksum, key) = print.checksum_and_key();
                insert.execute(params![sink, table, key, checksum]).map(drop)
            })
        })
    }

    /// Takes out the rows that this sink lacks, and returns their number.
    pub(super) fn exclude_rows_not_sent_to(
        &self,
        rows: &mut RowsNotMarkedDelivered,
        sink: &str,
    ) -> Result<u64, ReplayedRowsError> {
        if matches!(self.path.try_exists(), Ok(false)) {
            return rows
                .retain(|_, _| Ok(false))
                .map_err(|error| self.to_error(io::Error::other(error)));
        }
        self.in_transaction(|file| {
            let mut find =
                file.prepare("SELECT 1 FROM replayed WHERE (sink, outbox, key, checksum) = (?1, ?2, ?3, ?4)")?;
            rows.retain(|table, print| {
                let (checksum, key) = print.checksum_and_key();
                find.exists(params![sink, table, key, checksum])
            })
        })
    }

    fn in_transaction<T>(&self, work: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, ReplayedRowsError> {
        const BEGIN: &str = "BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS replayed (sink TEXT, outbox TEXT, key BLOB, \
                             checksum BLOB, PRIMARY KEY (sink, outbox, key, checksum)) WITHOUT ROWID";
        let transact = || {
            let file = Connection::open(&self.path)?;
            file.execute_batch(BEGIN)?;
            let result = work(&file)?;
            file.execute_batch("COMMIT").map(|()| result)
        };
        let result = self
            .create_private_file()
            .and_then(|()| transact().map_err(io::Error::other));
        result.map_err(|source| self.to_error(source))
    }

    fn to_error(&self, source: io::Error) -> ReplayedRowsError {
        ReplayedRowsError {
            path: self.path.clone(),
            source,
        }
    }

    /// The keys of the rows are not masked.
    fn create_private_file(&self) -> io::Result<()> {
        self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
        OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&self.path)
            .map(drop)
    }
}
