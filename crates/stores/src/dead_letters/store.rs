//! The SQLite file that stores dead letters.
//!
//! Several pipelines and operator commands may have the file open at once. SQLite's write-ahead log lets them read
//! during a write, and a writer waits some seconds for another writer. A dead letter is on disk when
//! [`DeadLetterStore::insert`] returns (`synchronous=FULL`).

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, Row, params};
use serde::{Deserialize, Serialize};
use tailpost_config::DeadLetterFile;
use tailpost_core::record::{Header, HeaderList};
use tailpost_core::report::Failure;
use tailpost_facts::DeadLetterCounts;
use tailpost_state::atomic_file::parent_folder;
use tailpost_state::private_file;
use tailpost_time::calendar::format_rfc3339_millis;

use super::{DeadLetterId, LastReplay, ListedDeadLetter, StoredDeadLetter};

/// The schema version of the dead-letter file, stored as SQLite's `user_version`.
const VERSION: i64 = 1;
/// How long a write waits while another process holds SQLite's write lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum interval between two purges of dead letters that are past their retention.
const PURGE_EVERY: Duration = Duration::from_secs(60 * 60);

const EXISTING_FILE: OpenFlags = OpenFlags::SQLITE_OPEN_READ_WRITE.union(OpenFlags::SQLITE_OPEN_NO_MUTEX);

const SCHEMA: &str = "
CREATE TABLE letters (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    pipeline TEXT NOT NULL,
    source TEXT NOT NULL,
    sink TEXT NOT NULL,
    position TEXT NOT NULL,
    event_id TEXT NOT NULL,
    event_type TEXT,
    aggregate_type TEXT,
    aggregate_id TEXT,
    reason TEXT NOT NULL,
    detail TEXT NOT NULL,
    error TEXT NOT NULL,
    attempts INTEGER NOT NULL,
    target TEXT,
    parked_at TEXT NOT NULL,
    record_timestamp_ms INTEGER NOT NULL,
    key BLOB,
    value BLOB,
    headers TEXT NOT NULL,
    notes TEXT NOT NULL,
    replayed_at TEXT,
    replay_outcome TEXT,
    UNIQUE (pipeline, source, sink, position, event_id)
) STRICT;
CREATE INDEX letters_parked_at ON letters (parked_at);
PRAGMA user_version = 1;
";

/// Names the pipelines and counts their dead letters without a read of the rows. A file may lack this index.
const INDEX_OF_PIPELINES: &str = "CREATE INDEX IF NOT EXISTS letters_pipeline ON letters (pipeline, replay_outcome)";

const COLUMNS: &str = "id, pipeline, source, sink, position, event_id, event_type, aggregate_type, aggregate_id, reason, detail, \
                       error, attempts, target, parked_at, record_timestamp_ms, key, value, headers, notes, replayed_at, \
                       replay_outcome";

/// Why the SQLite file of dead letters cannot be used.
#[derive(Debug, thiserror::Error, Failure)]
pub enum DeadLetterStoreError {
    #[error("cannot create the directory `{}` for dead letters", path.display())]
    Folder { path: PathBuf, source: std::io::Error },
    #[error("there is no file `{}` with dead letters", path.display())]
    #[remedy("check that `--state-dir` is the pipeline's state directory")]
    Missing { path: PathBuf },
    #[error("cannot {what} `{}`, which stores the dead letters", path.display())]
    #[retry(is_temporary(source))]
    Sqlite {
        what: &'static str,
        path: PathBuf,
        source: rusqlite::Error,
    },
    #[error("the dead-letter file `{}` has format version {found}, expected {VERSION}", path.display())]
    #[remedy("use the version of tailpost that created it, or a newer version")]
    Version { path: PathBuf, found: i64 },
    #[error("`{}` is an SQLite database with other content: expected a dead-letter file of tailpost, or a path that does \
         not exist yet", path.display())]
    Foreign { path: PathBuf },
}

fn is_temporary(error: &rusqlite::Error) -> bool {
    matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked | ErrorCode::DiskFull | ErrorCode::SystemIoFailure)
    )
}

fn columns_sql(needs_values: bool) -> String {
    COLUMNS.replace(
        "value, headers",
        if needs_values { "value, headers" } else { "NULL, '[]'" },
    )
}

/// Counts the dead letters of one pipeline, again only after a change of the file.
#[derive(Debug, Default)]
pub(super) struct FileCounter {
    /// The connection, with its file's inode.
    opened: Option<(DeadLetterStore, u64)>,
    /// The counts, with SQLite's `data_version` before them.
    last: Option<(i64, DeadLetterCounts)>,
}

impl FileCounter {
    /// Takes no write lock, and does not create the file.
    pub(super) fn count(&mut self, path: &Path, pipeline: &str) -> Result<DeadLetterCounts, DeadLetterStoreError> {
        let Self { opened, last } = std::mem::take(self);
        let Ok(inode) = path.metadata().map(|file| file.ino()) else {
            return Ok(DeadLetterCounts::default());
        };
        let (store, last) = match opened.filter(|(_, known)| *known == inode) {
            Some((store, _)) => (store, last),
            None => (DeadLetterStore::connect(path, EXISTING_FILE)?, None),
        };
        let failed = sqlite_error_mapper("read the file", path);
        let version = store.connection.query_row("PRAGMA data_version", [], |row| row.get(0));
        let version = version.map_err(failed)?;
        let counts = match last.filter(|(known, _)| *known == version) {
            Some((_, counts)) => counts,
            None => {
                let sql = "SELECT (SELECT count(*) FROM letters WHERE pipeline = ?1), \
                           (SELECT count(*) FROM letters WHERE pipeline = ?1 AND replay_outcome = 'published')";
                let counted = store.connection.query_row(sql, [pipeline], |row| {
                    let count = |index| row.get(index).map(i64::unsigned_abs);
                    let (open, replayed) = (count(0)? - count(1)?, count(1)?);
                    Ok(DeadLetterCounts { open, replayed })
                });
                counted.map_err(failed)?
            }
        };
        (self.opened, self.last) = (Some((store, inode)), Some((version, counts)));
        Ok(counts)
    }
}

/// A connection to the SQLite file that stores dead letters.
#[derive(Debug)]
pub struct DeadLetterStore {
    connection: Connection,
    path: PathBuf,
    /// A pipeline's name, and how long its dead letters are kept. Other pipelines in the file have their own retention.
    retention: Option<(String, Duration)>,
    purged: Option<Instant>,
}

impl DeadLetterStore {
    /// Opens the dead-letter file, and creates the file and its directory if they are missing. The file's retention
    /// applies to the dead letters of `pipeline`.
    ///
    /// # Errors
    /// The file cannot be opened, or it is not a dead-letter file.
    pub fn open(file: &DeadLetterFile, pipeline: &str) -> Result<Self, DeadLetterStoreError> {
        let folder = parent_folder(&file.path);
        private_file::create_folder(folder).map_err(|source| DeadLetterStoreError::Folder {
            path: folder.to_owned(),
            source,
        })?;
        // SQLite reports a file that cannot be opened.
        let _ = private_file::prepare_database(&file.path);
        let mut store = Self::connect(&file.path, EXISTING_FILE | OpenFlags::SQLITE_OPEN_CREATE)?;
        store.retention = file.retention.map(|retention| (pipeline.to_owned(), retention));
        store.initialise_database()?;
        let indexed = store.connection.execute_batch(INDEX_OF_PIPELINES);
        indexed.map_err(sqlite_error_mapper("prepare the file", &file.path))?;
        Ok(store)
    }

    /// Opens a dead-letter file that must already exist.
    ///
    /// # Errors
    /// The file is missing, cannot be opened, or is not a dead-letter file.
    pub fn open_existing(path: &Path) -> Result<Self, DeadLetterStoreError> {
        if !path.exists() {
            return Err(DeadLetterStoreError::Missing { path: path.to_owned() });
        }
        let mut store = Self::connect(path, EXISTING_FILE)?;
        store.initialise_database()?;
        Ok(store)
    }

    /// A further connection to the same file.
    pub(super) fn connect_again(&self) -> Result<Self, DeadLetterStoreError> {
        Self::connect(&self.path, EXISTING_FILE)
    }

    fn connect(path: &Path, flags: OpenFlags) -> Result<Self, DeadLetterStoreError> {
        let failed = sqlite_error_mapper("open the file", path);
        let mut connection = Connection::open_with_flags(path, flags).map_err(failed)?;
        connection.busy_timeout(BUSY_TIMEOUT).map_err(failed)?;
        // A transaction that has begun by reading would fail at once if another sink writes, instead of waiting.
        connection.set_transaction_behavior(rusqlite::TransactionBehavior::Immediate);
        Ok(Self {
            connection,
            path: path.to_owned(),
            retention: None,
            purged: None,
        })
    }

    /// Sets the durability options, creates the table if the SQLite file is empty, and checks the schema version.
    fn initialise_database(&mut self) -> Result<(), DeadLetterStoreError> {
        let path = self.path.clone();
        let failed = sqlite_error_mapper("prepare the file", &path);
        self.connection
            .pragma_update(None, "journal_mode", "WAL")
            .map_err(failed)?;
        self.connection
            .pragma_update(None, "synchronous", "FULL")
            .map_err(failed)?;
        // Take the write lock first. If two processes find an empty file, the second waits here and then sees the first
        // one's table.
        let transaction = self.connection.transaction().map_err(failed)?;
        let number = |sql| {
            transaction
                .query_row(sql, [], |row| row.get::<_, i64>(0))
                .map_err(failed)
        };
        let (version, tables) = (
            number("PRAGMA user_version")?,
            number("SELECT count(*) FROM sqlite_schema")?,
        );
        match (version, tables) {
            (VERSION, _) => {}
            (0, 0) => transaction.execute_batch(SCHEMA).map_err(failed)?,
            (0, _) => return Err(DeadLetterStoreError::Foreign { path }),
            (found, _) => return Err(DeadLetterStoreError::Version { path, found }),
        }
        transaction.commit().map_err(failed)
    }

    /// Stores dead letters in one transaction. An existing dead letter is updated, because its event can come again
    /// after a restart.
    ///
    /// # Errors
    /// The write failed. Either all of the dead letters are stored, or none.
    pub fn insert(&mut self, letters: &[StoredDeadLetter]) -> Result<(), DeadLetterStoreError> {
        self.purge_expired_if_due()?;
        let failed = sqlite_error_mapper("write to the file", &self.path);
        let transaction = self.connection.transaction().map_err(failed)?;
        {
            let mut insert = transaction
                .prepare_cached(
                    "INSERT INTO letters (pipeline, source, sink, position, event_id, event_type, aggregate_type, aggregate_id, \
                     reason, detail, error, attempts, target, parked_at, record_timestamp_ms, key, value, headers, notes) \
                     VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19) \
                     ON CONFLICT (pipeline, source, sink, position, event_id) DO UPDATE SET reason = excluded.reason, \
                     detail = excluded.detail, error = excluded.error, attempts = excluded.attempts, \
                     target = excluded.target, parked_at = excluded.parked_at, key = excluded.key, value = excluded.value, \
                     headers = excluded.headers, notes = excluded.notes",
                )
                .map_err(failed)?;
            for letter in letters {
                rekey_colliding_dead_letter(&transaction, letter).map_err(failed)?;
                let parameters = params![
                    letter.pipeline,
                    letter.source,
                    letter.sink,
                    letter.position,
                    letter.event_id,
                    letter.event_type,
                    letter.aggregate_type,
                    letter.aggregate_id,
                    letter.reason,
                    letter.detail,
                    letter.error,
                    letter.attempts,
                    letter.target,
                    letter.parked_at,
                    letter.record_timestamp_ms,
                    letter.key.as_deref(),
                    letter.value.as_deref(),
                    headers_to_json(&letter.headers),
                    annotations_to_json(&letter.notes),
                ];
                insert.execute(parameters).map_err(failed)?;
            }
        }
        transaction.commit().map_err(failed)
    }

    /// Deletes the replayed dead letters that are past their retention, at most once in each `PURGE_EVERY`.
    fn purge_expired_if_due(&mut self) -> Result<(), DeadLetterStoreError> {
        let Some((pipeline, retention)) = &self.retention else {
            return Ok(());
        };
        if self.purged.is_some_and(|purged| purged.elapsed() < PURGE_EVERY) {
            return Ok(());
        }
        self.purged = Some(Instant::now());
        let Some(limit) = SystemTime::now().checked_sub(*retention) else {
            return Ok(());
        };
        let sql = "DELETE FROM letters WHERE pipeline = ?1 AND parked_at < ?2 AND replay_outcome = ?3";
        let purged = self
            .connection
            .execute(sql, [pipeline, &format_rfc3339_millis(limit), super::PUBLISHED]);
        let count = purged.map_err(|source| DeadLetterStoreError::Sqlite {
            what: "purge the file",
            path: self.path.clone(),
            source,
        })?;
        if count > 0 {
            tracing::info!(
                count,
                "purged replayed dead letters that were older than their retention period"
            );
        }
        Ok(())
    }

    /// Passes the dead letters of `owner`, or of all pipelines, to `take` for as long as it returns true. They come with
    /// their row ids, in the order in which they were first stored.
    pub(super) fn scan_without_values(
        &self,
        owner: Option<&str>,
        mut take: impl FnMut(i64, ListedDeadLetter) -> bool,
    ) -> Result<(), DeadLetterStoreError> {
        // The index of the names would make SQLite sort all rows first.
        let columns = columns_sql(false);
        let sql = format!("SELECT {columns} FROM letters NOT INDEXED WHERE ?1 IS NULL OR pipeline = ?1 ORDER BY id");
        let mut scan = || {
            let mut statement = self.connection.prepare(&sql)?;
            let mut rows = statement.query([owner])?;
            while let Some(row) = rows.next()?
                && take(row.get(0)?, decode_row(row)?)
            {}
            Ok(())
        };
        scan().map_err(sqlite_error_mapper("read the file", &self.path))
    }

    /// `None` if the file has no dead letter with this row id.
    pub(super) fn read(&self, id: i64, needs_values: bool) -> Result<Option<ListedDeadLetter>, DeadLetterStoreError> {
        let sql = format!("SELECT {} FROM letters WHERE id = ?1", columns_sql(needs_values));
        let statement = self.connection.prepare_cached(&sql);
        let read = statement.and_then(|mut statement| statement.query_row([id], decode_row).optional());
        read.map_err(sqlite_error_mapper("read the file", &self.path))
    }

    /// The pipelines that have dead letters here. It takes one look at the index for each.
    pub(super) fn pipeline_names(&self) -> Result<BTreeSet<String>, DeadLetterStoreError> {
        let sql = "WITH RECURSIVE names(name) AS (SELECT min(pipeline) FROM letters UNION ALL \
                   SELECT (SELECT min(pipeline) FROM letters WHERE pipeline > name) FROM names WHERE name IS NOT NULL) \
                   SELECT name FROM names WHERE name IS NOT NULL";
        let statement = self.connection.prepare(sql);
        let names = statement.and_then(|mut statement| statement.query_map([], |row| row.get(0))?.collect());
        names.map_err(sqlite_error_mapper("read the file", &self.path))
    }

    /// Records the time and outcome of each dead letter's replay.
    pub(super) fn record_replays<'a>(
        &mut self,
        replays: impl Iterator<Item = (i64, &'a LastReplay)>,
    ) -> Result<(), DeadLetterStoreError> {
        self.execute_for_each(
            "UPDATE letters SET replayed_at = ?2, replay_outcome = ?3 WHERE id = ?1",
            replays.map(|(id, replay)| (id, &replay.at, &replay.outcome)),
        )
    }

    pub(super) fn remove(&mut self, ids: &[i64]) -> Result<(), DeadLetterStoreError> {
        self.execute_for_each("DELETE FROM letters WHERE id = ?1", ids.iter().map(|id| [id]))
    }

    /// Uses one transaction, because each commit syncs to disk.
    fn execute_for_each(
        &mut self,
        sql: &str,
        mut parameters: impl Iterator<Item = impl rusqlite::Params>,
    ) -> Result<(), DeadLetterStoreError> {
        let written = self.connection.transaction().and_then(|transaction| {
            let mut statement = transaction.prepare_cached(sql)?;
            parameters.try_for_each(|parameters| statement.execute(parameters).map(drop))?;
            drop(statement);
            transaction.commit()
        });
        written.map_err(sqlite_error_mapper("write to the file", &self.path))
    }
}

/// Keeps `letter` from replacing the dead letter of another event. The unique key of version 1 has no column that tells them
/// apart, so the earlier one gets its row id as a second line of its source.
fn rekey_colliding_dead_letter(connection: &Connection, letter: &StoredDeadLetter) -> rusqlite::Result<()> {
    let sql = format!(
        "SELECT {COLUMNS} FROM letters WHERE (pipeline, source, sink, position, event_id) = (?1, ?2, ?3, ?4, ?5)"
    );
    let key = [
        &letter.pipeline,
        &letter.source,
        &letter.sink,
        &letter.position,
        &letter.event_id,
    ];
    let earlier = connection.prepare_cached(&sql)?.query_row(key, decode_row).optional()?;
    if let Some(earlier) = earlier.filter(|earlier| letter.is_different_event_from(&earlier.letter)) {
        connection.execute(
            "UPDATE letters SET source = source || char(10) || id WHERE id = ?1",
            [earlier.id.as_row()],
        )?;
    }
    Ok(())
}

/// Returns a function that wraps an SQLite error with the attempted action and the file's path.
fn sqlite_error_mapper(what: &'static str, path: &Path) -> impl Fn(rusqlite::Error) -> DeadLetterStoreError + Copy {
    move |source| DeadLetterStoreError::Sqlite {
        what,
        path: path.to_owned(),
        source,
    }
}

fn decode_row(row: &Row<'_>) -> rusqlite::Result<ListedDeadLetter> {
    let bytes = |index| Ok::<_, rusqlite::Error>(row.get::<_, Option<Vec<u8>>>(index)?.map(Bytes::from));
    let (replayed_at, outcome): (Option<String>, Option<String>) = (row.get(20)?, row.get(21)?);
    Ok(ListedDeadLetter {
        id: DeadLetterId::Row(row.get(0)?),
        letter: StoredDeadLetter {
            pipeline: row.get(1)?,
            source: row.get::<_, String>(2)?.lines().next().unwrap_or_default().to_owned(),
            sink: row.get(3)?,
            position: row.get(4)?,
            event_id: row.get(5)?,
            event_type: row.get(6)?,
            aggregate_type: row.get(7)?,
            aggregate_id: row.get(8)?,
            reason: row.get(9)?,
            detail: row.get(10)?,
            error: row.get(11)?,
            attempts: row.get(12)?,
            target: row.get(13)?,
            parked_at: row.get(14)?,
            record_timestamp_ms: row.get(15)?,
            key: bytes(16)?,
            value: bytes(17)?,
            headers: headers_from_json(&row.get::<_, String>(18)?),
            notes: serde_json::from_str(&row.get::<_, String>(19)?).unwrap_or_default(),
        },
        replay: replayed_at.zip(outcome).map(|(at, outcome)| LastReplay { at, outcome }),
    })
}

/// Bytes as JSON: UTF-8 as `text`, anything else as `base64`, and null as neither.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredBytes {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

impl StoredBytes {
    pub(super) fn new(bytes: Option<&[u8]>) -> Self {
        let text = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok());
        Self {
            base64: bytes.filter(|_| text.is_none()).map(|bytes| STANDARD.encode(bytes)),
            text: text.map(str::to_owned),
        }
    }

    pub(super) fn into_bytes(self) -> Option<Bytes> {
        let decoded = || self.base64.and_then(|base64| STANDARD.decode(base64).ok());
        self.text.map(String::into_bytes).or_else(decoded).map(Bytes::from)
    }
}

/// A record header as it is stored with a dead letter.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredHeader {
    name: String,
    #[serde(flatten)]
    value: StoredBytes,
}

impl From<&Header> for StoredHeader {
    fn from(header: &Header) -> Self {
        Self {
            name: header.name.to_string(),
            value: StoredBytes::new(header.value.as_deref()),
        }
    }
}

impl From<StoredHeader> for Header {
    fn from(stored: StoredHeader) -> Self {
        Self {
            name: Arc::from(stored.name),
            value: stored.value.into_bytes(),
        }
    }
}

fn headers_to_json(headers: &[Header]) -> String {
    let stored: Vec<_> = headers.iter().map(StoredHeader::from).collect();
    // Serializing plain strings to JSON cannot fail.
    serde_json::to_string(&stored).unwrap_or_default()
}

fn headers_from_json(text: &str) -> HeaderList {
    let stored: Vec<StoredHeader> = serde_json::from_str(text).unwrap_or_default();
    stored.into_iter().map(Header::from).collect()
}

fn annotations_to_json(notes: &[(String, String)]) -> String {
    serde_json::to_string(notes).unwrap_or_default()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    fn file(folder: &Path) -> DeadLetterFile {
        DeadLetterFile {
            path: folder.join("letters/dead.sqlite"),
            retention: None,
        }
    }

    pub(in crate::dead_letters) fn letter(position: &str) -> StoredDeadLetter {
        StoredDeadLetter {
            pipeline: "orders".to_owned(),
            source: "pg1".to_owned(),
            sink: "k".to_owned(),
            position: position.to_owned(),
            event_id: "7f".to_owned(),
            event_type: Some("created".to_owned()),
            aggregate_type: Some("Order".to_owned()),
            aggregate_id: None,
            reason: "permanent_failure".to_owned(),
            detail: "refused".to_owned(),
            error: "no".to_owned(),
            attempts: 5,
            target: Some("http://h/in".to_owned()),
            parked_at: "2026-11-28T05:17:01.124Z".to_owned(),
            record_timestamp_ms: 5,
            key: Some(Bytes::from_static(b"\xff")),
            value: None,
            headers: thin_vec::thin_vec![
                Header {
                    name: Arc::from("a"),
                    value: Some(Bytes::from_static(b"text")),
                },
                Header {
                    name: Arc::from("b"),
                    value: Some(Bytes::from_static(b"\xfe")),
                },
                Header {
                    name: Arc::from("c"),
                    value: None,
                },
            ],
            notes: vec![("tailpost-dlq-prefix".to_owned(), "outbox".to_owned())],
        }
    }

    fn all(store: &DeadLetterStore) -> Vec<ListedDeadLetter> {
        (0..10).filter_map(|id| store.read(id, true).unwrap()).collect()
    }

    fn publish(store: &mut DeadLetterStore, ids: std::ops::RangeInclusive<i64>) -> LastReplay {
        let (at, outcome) = (
            "1970-01-01T00:00:00.000Z".to_owned(),
            super::super::PUBLISHED.to_owned(),
        );
        let replay = LastReplay { at, outcome };
        store.record_replays(ids.map(|id| (id, &replay))).unwrap();
        replay
    }

    #[test]
    fn the_count_follows_each_change_and_a_new_file() {
        let folder = tempfile::tempdir().unwrap();
        let (file, mut counter) = (file(folder.path()), FileCounter::default());
        let mut count = || {
            let counts = counter.count(&file.path, "orders").unwrap();
            (counts.open, counts.replayed)
        };
        assert_eq!(count(), (0, 0));
        let mut store = DeadLetterStore::open(&file, "orders").unwrap();
        store.insert(&[letter("0/1"), letter("0/2"), letter("0/3")]).unwrap();
        assert_eq!([count(), count()], [(3, 0); 2]);
        publish(&mut store, 1..=2);
        assert_eq!(count(), (1, 2));
        store.remove(&[1]).unwrap();
        assert_eq!(count(), (1, 1));
        drop(store);
        std::fs::remove_dir_all(parent_folder(&file.path)).unwrap();
        let mut store = DeadLetterStore::open(&file, "orders").unwrap();
        store.insert(&[letter("0/1")]).unwrap();
        assert_eq!(count(), (1, 0));
    }

    #[test]
    fn dead_letters_round_trip_and_are_stored_once_per_event() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = DeadLetterStore::open(&file(folder.path()), "orders").unwrap();
        let (one, mut two) = (letter("0/1"), letter("0/2"));
        store.insert(&[one.clone(), two.clone()]).unwrap();
        two.error = "still no".to_owned();
        let replayed = Some(publish(&mut store, 1..=1));
        store.insert(std::slice::from_ref(&two)).unwrap();
        drop(store);

        let mut store = DeadLetterStore::open_existing(&file(folder.path()).path).unwrap();
        let kept = all(&store);
        assert_eq!(kept.iter().map(|kept| &kept.letter).collect::<Vec<_>>(), [&one, &two]);
        assert_eq!((kept[0].replay.clone(), kept[1].replay.clone()), (replayed, None));
        store.remove(&[1]).unwrap();
        assert_eq!(all(&store).len(), 1);
    }

    #[test]
    fn retention_deletes_only_the_expired_and_replayed_dead_letters_of_this_pipeline() {
        let folder = tempfile::tempdir().unwrap();
        let file = DeadLetterFile {
            retention: Some(Duration::from_secs(24 * 60 * 60)),
            ..file(folder.path())
        };
        let mut store = DeadLetterStore::open(&file, "orders").unwrap();
        let fresh = StoredDeadLetter {
            parked_at: format_rfc3339_millis(SystemTime::now()),
            ..letter("0/2")
        };
        let foreign = StoredDeadLetter {
            pipeline: "payments".to_owned(),
            ..letter("0/1")
        };
        store.insert(&[letter("0/1"), fresh.clone(), foreign.clone()]).unwrap();
        publish(&mut store, 1..=3);
        store.insert(&[letter("0/3")]).unwrap();
        drop(store);
        let mut store = DeadLetterStore::open(&file, "orders").unwrap();
        store.insert(&[]).unwrap();
        assert_eq!(
            all(&store).iter().map(|kept| &kept.letter).collect::<Vec<_>>(),
            [&fresh, &foreign, &letter("0/3")]
        );
    }

    #[test]
    fn a_file_that_is_not_a_dead_letter_store_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.sqlite");
        assert!(matches!(
            DeadLetterStore::open_existing(&path),
            Err(DeadLetterStoreError::Missing { .. })
        ));
        let other = Connection::open(&path).unwrap();
        other.execute_batch("CREATE TABLE accounts (id INTEGER)").unwrap();
        assert!(matches!(
            DeadLetterStore::open_existing(&path),
            Err(DeadLetterStoreError::Foreign { .. })
        ));
        other.execute_batch("PRAGMA user_version = 9").unwrap();
        assert!(matches!(
            DeadLetterStore::open_existing(&path),
            Err(DeadLetterStoreError::Version { found: 9, .. })
        ));
        let path = folder.path().join("b.sqlite");
        std::fs::write(
            &path,
            "no database at all, and longer than a header of one hundred bytes, which SQLite looks at first",
        )
        .unwrap();
        let error = DeadLetterStore::open_existing(&path).unwrap_err();
        assert!(
            matches!(error, DeadLetterStoreError::Sqlite { .. }) && !error.is_transient(),
            "{error:?}"
        );
    }
}
