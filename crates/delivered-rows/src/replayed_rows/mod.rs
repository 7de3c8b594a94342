//! The file of the rows that have no delivery record, but that a sink is known to have: a replay has sent them, or has
//! found them in the target. The pipeline adds the rows that only some sinks have refused, for the other sinks.
//!
//! The running pipeline turns these rows into delivery records once all sinks have them, and `tailpost cleanup` deletes
//! them. A command cannot write delivery records itself, for three reasons:
//!
//! - A delivery record says that all sinks have a row, but a replay sends to one sink, and with its own settings.
//! - A delivery record has the row's key, but a dead letter knows its row only by a digest.
//! - Only the running pipeline writes delivery records, and it lists them once in a session. It would not see a command's.

mod for_marks;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use for_marks::insert_row_to_mark;
use rusqlite::{Connection, params};
use tailpost_config::{Pipeline, SinkConfig};
use tailpost_core::receipt::{DeliveryReceipt, RowDigest, RowFingerprint, SchemaRefs};
use tailpost_core::report::shell::quote_for_shell;
use tailpost_core::report::{Failure, log_failure};
use tailpost_state::StateFileKind;
use tailpost_stores::delivered::DeliveryNote;
use tokio::sync::mpsc;

use super::kept::run_blocking;
use super::unnoted_rows::{UnnotedRow, UnnotedRows};

#[derive(Debug, thiserror::Error, Failure)]
#[error("cannot use `{path}`, the list of the rows that replays have sent")]
#[remedy("check --state-dir and its permissions. If the file is damaged, delete it and replay again")]
pub struct ReplayedRowsError {
    path: PathBuf,
    source: io::Error,
}

/// A sink with the settings of its file. A replay with other settings may have sent other records, or sent them elsewhere.
#[derive(Clone)]
pub struct ReplayedSink {
    pub id: String,
    settings_checksum: u32,
    /// This checksum stands for the sink in the rows that it has acknowledged to the pipeline. Like a delivery record, those
    /// rows outlast an edit of the pipeline file.
    id_checksum: u32,
    /// The schemas with which the replays encoded their records.
    pub(crate) schemas: SchemaRefs,
    /// The listed rows count as sent only if the registry still has those schemas.
    pub are_schemas_confirmed: bool,
}

impl ReplayedSink {
    /// The pipeline's leading sink; `None` if no rows are marked or deleted, or the sink's acknowledgements prove nothing.
    pub fn leading(pipeline: &Pipeline) -> Option<Self> {
        (pipeline.tracks_delivered_rows() && pipeline.sink.confirms_arrival())
            .then(|| Self::new(pipeline, &pipeline.sink))
    }

    fn checksums(&self) -> [u32; 2] {
        [self.settings_checksum, self.id_checksum]
    }

    fn new(pipeline: &Pipeline, sink: &SinkConfig) -> Self {
        let settings = format!("{} {}", pipeline.settings_checksum, sink.id());
        Self {
            id: sink.id().to_owned(),
            settings_checksum: crc32fast::hash(settings.as_bytes()),
            id_checksum: crc32fast::hash(format!("acknowledged by {}", sink.id()).as_bytes()),
            schemas: SchemaRefs::default(),
            are_schemas_confirmed: false,
        }
    }
}

/// The numbers of rows that no replay has sent.
pub struct UnsentRowCounts {
    pub for_any_sink: u64,
    /// A filter has dropped this many rows of `for_any_sink`.
    pub filtered: u64,
    /// These counts leave out the filtered rows.
    pub by_sink: Vec<u64>,
}

#[derive(Clone)]
pub struct ReplayedRowsFile {
    pub(crate) path: PathBuf,
    /// The sinks that must have a row before it is deleted.
    sinks: Vec<ReplayedSink>,
    /// Whether the pipeline has several sinks, including the optional ones.
    has_several_sinks: bool,
    has_cleanup: bool,
    pub(crate) has_marks: bool,
}

impl ReplayedRowsFile {
    pub fn new(state_dir: &Path, pipeline: &Pipeline) -> Self {
        let sinks = pipeline.sinks_counted_by_cleanup();
        Self {
            path: StateFileKind::ReplayedRows.path(state_dir, &pipeline.name),
            sinks: sinks.map(|sink| ReplayedSink::new(pipeline, sink)).collect(),
            has_several_sinks: !pipeline.further_sinks.is_empty(),
            has_cleanup: pipeline.cleanup.is_some(),
            has_marks: pipeline.marks.is_some(),
        }
    }

    /// The commands that send the kept rows to each sink that must have them. One sink needs no `--sink`.
    pub(crate) fn replay_commands(&self, arguments: &str) -> String {
        let option = |sink: &ReplayedSink| {
            self.has_several_sinks
                .then(|| format!(" --sink {}", quote_for_shell(&sink.id)))
        };
        let commands = self.sinks.iter().map(|sink| {
            format!(
                "`tailpost replay {arguments} --kept{}`",
                option(sink).unwrap_or_default()
            )
        });
        Vec::from_iter(commands).join(" and ")
    }

    fn has_sink(&self, id: &str) -> bool {
        self.sinks.iter().any(|sink| sink.id == id)
    }

    /// Returns each sink that must have a row, with the schemas of its replays.
    pub fn read_sinks(&self) -> Result<Vec<ReplayedSink>, ReplayedRowsError> {
        let mut sinks = self.sinks.clone();
        self.if_file_exists(|file| {
            let mut select = file.prepare("SELECT stamps FROM schemas WHERE sink IN (?1, ?2)")?;
            for sink in &mut sinks {
                for schema_refs in select.query_map(sink.checksums(), |row| row.get::<_, Vec<u8>>(0))? {
                    sink.schemas.0.extend(schema_refs?);
                }
            }
            Ok(())
        })?;
        Ok(sinks)
    }

    pub fn forget_rows_of_sink(&self, sink: &ReplayedSink) -> Result<(), ReplayedRowsError> {
        self.in_transaction(|file| {
            ["schemas", "replayed", "arrived"].into_iter().try_for_each(|table| {
                file.execute(&format!("DELETE FROM {table} WHERE sink IN (?1, ?2)"), sink.checksums())
                    .map(drop)
            })
        })
    }

    /// Adds rows whose records the target has. `schema_refs` has the stored [`SchemaRefs`] of those records.
    pub fn add_rows<'a>(
        &self,
        sink: &ReplayedSink,
        rows: &[RowDigest],
        schema_refs: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), ReplayedRowsError> {
        if rows.is_empty() {
            return Ok(());
        }
        self.in_transaction(|file| {
            if self.has_marks {
                rows.iter()
                    .try_for_each(|row| insert_row_to_mark(file, &sink.id, row, true))?;
            }
            if self.has_cleanup {
                insert_rows(file, sink.settings_checksum, rows, schema_refs)?;
            }
            Ok(())
        })
    }

    /// Adds the rows that the target has acknowledged to a replay. With `accepts_filtered`, the cleanup may also delete the
    /// rows that a filter has dropped, but those get no mark.
    pub fn add_notes(
        &self,
        sink: &ReplayedSink,
        notes: &[DeliveryNote],
        accepts_filtered: bool,
    ) -> Result<(), ReplayedRowsError> {
        let (mut delivered, mut filtered) = (Vec::new(), Vec::new());
        for section in notes.iter().flat_map(|note| &note.sections) {
            let digest = |row: RowFingerprint| row.digest(&section.table.name);
            delivered.extend(section.row_fingerprints().map(digest));
            filtered.extend(section.filtered_fingerprints().map(digest));
        }
        if accepts_filtered && !filtered.is_empty() {
            self.in_transaction(|file| insert_rows(file, sink.settings_checksum, &filtered, []))?;
        }
        self.add_rows(
            sink,
            &delivered,
            notes.iter().flat_map(DeliveryNote::distinct_schema_refs),
        )
    }

    /// Lists each row for the sinks that have not refused it. A replay of its dead letters then completes the evidence.
    pub(crate) async fn list_partly_delivered_rows(self, mut receipts: mpsc::Receiver<Arc<DeliveryReceipt>>) {
        let mut taken = Vec::new();
        while receipts.recv_many(&mut taken, usize::MAX).await > 0 {
            let (file, taken) = (self.clone(), std::mem::take(&mut taken));
            if let Err(error) = run_blocking(move || file.add_partly_delivered_rows(&taken)).await {
                log_failure!(
                    warn,
                    error = error,
                    "the rows of some dead letters will stay as they are after their replay"
                );
            }
        }
    }

    fn add_partly_delivered_rows(&self, receipts: &[Arc<DeliveryReceipt>]) -> Result<(), ReplayedRowsError> {
        self.in_transaction(|file| {
            for receipt in receipts {
                let (refused_by, schema_refs) = (
                    receipt.lock_refusing_sinks().clone(),
                    receipt.lock_schema_refs().clone(),
                );
                let row = [receipt.fingerprint.digest(&receipt.table.name)];
                let has_no_skip = receipt.lock_outcomes().acknowledged + refused_by.len() == self.sinks.len();
                for sink in self.sinks.iter().filter(|sink| !refused_by.contains(&sink.id)) {
                    if self.has_marks && has_no_skip {
                        insert_row_to_mark(file, &sink.id, &row[0], false)?;
                    }
                    if self.has_cleanup {
                        insert_rows(file, sink.id_checksum, &row, [schema_refs.0.as_slice()])?;
                    }
                }
            }
            Ok(())
        })
    }

    /// With `removes_unsent`, the rows that a sink lacks are also removed from `rows`.
    pub(crate) fn count_unsent_rows(
        &self,
        rows: &mut UnnotedRows,
        sinks: &[ReplayedSink],
        removes_unsent: bool,
    ) -> Result<UnsentRowCounts, ReplayedRowsError> {
        let mut unsent = UnsentRowCounts {
            for_any_sink: 0,
            filtered: 0,
            by_sink: vec![0; sinks.len()],
        };
        self.retain_rows(rows, sinks, |row, lacking| {
            let is_unsent = lacking.contains(&true);
            unsent.for_any_sink += u64::from(is_unsent);
            unsent.filtered += u64::from(is_unsent && row.is_filtered);
            for (count, lacks_row) in unsent.by_sink.iter_mut().zip(lacking) {
                *count += u64::from(*lacks_row && !row.is_filtered);
            }
            !(is_unsent && removes_unsent)
        })?;
        Ok(unsent)
    }

    /// `keeps` gets each row, and for each of the sinks whether it lacks the row.
    pub(crate) fn retain_rows(
        &self,
        rows: &mut UnnotedRows,
        sinks: &[ReplayedSink],
        mut keeps: impl FnMut(UnnotedRow<'_>, &[bool]) -> bool,
    ) -> Result<(), ReplayedRowsError> {
        // Earlier versions of tailpost wrote the table `replayed`.
        const FIND: &str = "SELECT 1 FROM arrived WHERE sink IN (?1, ?6) AND digest = ?2 UNION ALL \
                            SELECT 1 FROM replayed WHERE (sink, outbox, key, checksum) = (?1, ?3, ?4, ?5)";
        let mut compare = |file: Option<&Connection>| {
            let mut find = file.map(|file| file.prepare(FIND)).transpose()?;
            rows.retain(|row| {
                let table = &*row.table.table.name;
                let (checksum, key) = row.fingerprint.checksum_and_key();
                let RowDigest(digest) = row.fingerprint.digest(table);
                let lacks_row = |sink: &ReplayedSink| match find.as_mut().filter(|_| sink.are_schemas_confirmed) {
                    Some(find) => Ok(!find.exists(params![
                        sink.settings_checksum,
                        digest,
                        table,
                        key,
                        checksum,
                        sink.id_checksum
                    ])?),
                    None => Ok(true),
                };
                let lacking = sinks.iter().map(lacks_row).collect::<rusqlite::Result<Vec<_>>>()?;
                Ok(keeps(row, &lacking))
            })
        };
        if self.path.exists() {
            self.in_transaction(|file| compare(Some(file)))
        } else {
            compare(None).map_err(|error| self.to_error(io::Error::other(error)))
        }
    }

    /// Returns the default without a file, so that reading does not create the file.
    fn if_file_exists<T: Default>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> Result<T, ReplayedRowsError> {
        if self.path.exists() {
            self.in_transaction(work)
        } else {
            Ok(T::default())
        }
    }

    fn in_transaction<T>(&self, work: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, ReplayedRowsError> {
        const BEGIN: &str = "BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS replayed (sink INT, outbox TEXT, key BLOB, \
                             checksum BLOB, PRIMARY KEY (sink, outbox, key, checksum)) WITHOUT ROWID; \
                             CREATE TABLE IF NOT EXISTS arrived (sink INT, digest TEXT, PRIMARY KEY (sink, digest)) \
                             WITHOUT ROWID; CREATE TABLE IF NOT EXISTS schemas (sink INT, stamps BLOB); \
                             CREATE TABLE IF NOT EXISTS to_mark (number INTEGER PRIMARY KEY AUTOINCREMENT, \
                             digest TEXT, sink TEXT, is_new INT, seen_at INT DEFAULT 0, UNIQUE (digest, sink)); \
                             CREATE TABLE IF NOT EXISTS dropped_marks (count INT); \
                             CREATE TABLE IF NOT EXISTS usual_status (outbox TEXT PRIMARY KEY, status TEXT, lead INT)";
        let transact = || {
            let file = Connection::open(&self.path)?;
            file.execute_batch(BEGIN)?;
            let result = work(&file)?;
            file.execute_batch("COMMIT").map(|()| result)
        };
        let result = tailpost_state::private_file::prepare_database(&self.path)
            .and_then(|()| transact().map_err(io::Error::other));
        result.map_err(|source| self.to_error(source))
    }

    fn to_error(&self, source: io::Error) -> ReplayedRowsError {
        ReplayedRowsError {
            path: self.path.clone(),
            source,
        }
    }
}

fn insert_rows<'a>(
    file: &Connection,
    sink: u32,
    rows: &[RowDigest],
    schema_refs: impl IntoIterator<Item = &'a [u8]>,
) -> rusqlite::Result<()> {
    let mut insert = file.prepare_cached("INSERT INTO schemas SELECT ?1, ?2 EXCEPT SELECT * FROM schemas")?;
    for schema_refs in schema_refs {
        insert.execute(params![sink, schema_refs])?;
    }
    let mut insert = file.prepare_cached("INSERT OR IGNORE INTO arrived VALUES (?1, ?2)")?;
    rows.iter()
        .try_for_each(|RowDigest(row)| insert.execute(params![sink, row]).map(drop))
}
