//! Remembers the rows that `tailpost replay --kept` has sent to each sink, so that `tailpost cleanup` deletes no others.
//!
//! The pipeline can keep further rows between the two commands.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rusqlite::{Connection, params};

use super::unmarked_rows::RowsNotMarkedDelivered;
use crate::config::LoadedPipeline;
use crate::model::receipt::SchemaStamps;

#[derive(Debug, thiserror::Error)]
#[error(
    "cannot use `{path}`, the list of the rows that `replay --kept` has sent. Remedy: check --state-dir and its rights. \
     If the file is damaged, delete it and replay again"
)]
pub(crate) struct ReplayedRowsError {
    path: PathBuf,
    source: io::Error,
}

/// A sink with the settings of its file. A replay with other settings may have sent other records, or sent them elsewhere.
pub(crate) struct ReplayedSink {
    pub(crate) id: String,
    settings_checksum: u32,
    /// The schemas with which the replays encoded their records.
    pub(super) schemas: SchemaStamps,
    /// The listed rows count as sent only if the registry still has those schemas.
    pub(super) are_schemas_confirmed: bool,
}

impl ReplayedSink {
    pub(crate) fn new(file: &LoadedPipeline, id: &str) -> Self {
        let settings = format!("{} {id}", file.digest_with_placeholder_values());
        Self {
            id: id.to_owned(),
            settings_checksum: crc32fast::hash(settings.as_bytes()),
            schemas: SchemaStamps::default(),
            are_schemas_confirmed: false,
        }
    }
}

/// The numbers of rows that no replay has sent.
pub(crate) struct UnsentRowCounts {
    pub(crate) for_any_sink: u64,
    pub(crate) by_sink: Vec<u64>,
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

    /// Each sink of the pipeline, with the schemas of its replays.
    pub(crate) fn read_sinks(&self, loaded: &LoadedPipeline) -> Result<Vec<ReplayedSink>, ReplayedRowsError> {
        let mut sinks = Vec::from_iter(loaded.pipeline.sinks().map(|sink| ReplayedSink::new(loaded, sink.id())));
        if !self.path.exists() {
            return Ok(sinks);
        }
        self.in_transaction(|file| {
            let mut select = file.prepare("SELECT stamps FROM schemas WHERE sink = ?1")?;
            for sink in &mut sinks {
                for stamps in select.query_map([sink.settings_checksum], |row| row.get::<_, Vec<u8>>(0))? {
                    sink.schemas.0.extend(stamps?);
                }
            }
            Ok(sinks)
        })
    }

    pub(crate) fn forget_rows_of_sink(&self, sink: &ReplayedSink) -> Result<(), ReplayedRowsError> {
        self.in_transaction(|file| {
            file.execute("DELETE FROM schemas WHERE sink = ?1", [sink.settings_checksum])?;
            file.execute("DELETE FROM replayed WHERE sink = ?1", [sink.settings_checksum])
                .map(drop)
        })
    }

    /// Adds the rows that are marked as replayed.
    pub(super) fn add_rows(
        &self,
        rows: &RowsNotMarkedDelivered,
        sink: &ReplayedSink,
        schemas: &SchemaStamps,
    ) -> Result<(), ReplayedRowsError> {
        self.in_transaction(|file| {
            file.execute(
                "INSERT INTO schemas VALUES (?1, ?2)",
                params![sink.settings_checksum, schemas.0],
            )?;
            let mut insert = file.prepare("INSERT OR IGNORE INTO replayed VALUES (?1, ?2, ?3, ?4)")?;
            rows.for_each_replayed_row(|table, print| {
                let (checksum, key) = print.checksum_and_key();
                insert
                    .execute(params![sink.settings_checksum, table, key, checksum])
                    .map(drop)
            })
        })
    }

    /// With `take_out`, the rows that a sink lacks leave `rows`.
    pub(super) fn count_and_optionally_exclude_unsent_rows(
        &self,
        rows: &mut RowsNotMarkedDelivered,
        sinks: &[ReplayedSink],
        take_out: bool,
    ) -> Result<UnsentRowCounts, ReplayedRowsError> {
        let mut unsent = UnsentRowCounts {
            for_any_sink: 0,
            by_sink: vec![0; sinks.len()],
        };
        let mut compare = |file: Option<&Connection>| {
            let query = "SELECT 1 FROM replayed WHERE (sink, outbox, key, checksum) = (?1, ?2, ?3, ?4)";
            let mut find = file.map(|file| file.prepare(query)).transpose()?;
            rows.retain(|table, print| {
                let ((checksum, key), mut is_unsent) = (print.checksum_and_key(), false);
                for (sink, count) in sinks.iter().zip(&mut unsent.by_sink) {
                    let row = params![sink.settings_checksum, table, key, checksum];
                    if !sink.are_schemas_confirmed || !find.as_mut().map_or(Ok(false), |find| find.exists(row))? {
                        *count += 1;
                        is_unsent = true;
                    }
                }
                unsent.for_any_sink += u64::from(is_unsent);
                Ok(!(is_unsent && take_out))
            })
        };
        match self.path.exists() {
            true => self.in_transaction(|file| compare(Some(file)))?,
            false => compare(None).map_err(|error| self.to_error(io::Error::other(error)))?,
        }
        Ok(unsent)
    }

    fn in_transaction<T>(&self, work: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, ReplayedRowsError> {
        const BEGIN: &str = "BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS replayed (sink INT, outbox TEXT, key BLOB, \
                             checksum BLOB, PRIMARY KEY (sink, outbox, key, checksum)) WITHOUT ROWID; \
                             CREATE TABLE IF NOT EXISTS schemas (sink INT, stamps BLOB)";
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
