//! The SQLite file that stores sequence numbers. Each pipeline has one file in the state directory.
//!
//! A write survives a process crash at once, but survives a machine crash only a moment later (`synchronous=NORMAL`).
//! If the stored numbers are older than the checkpoint, the pipeline notices this and learns them again.

use std::path::{Path, PathBuf};

use rusqlite::{Connection, OptionalExtension, Transaction, params};

use tailpost_sequence_rules::{RefusedAt, SequenceChanges};
use tailpost_state::atomic_file::parent_folder;
use tailpost_state::private_file;

/// The version of the file's format, stored in SQLite's `user_version`.
const VERSION: i64 = 1;

const SCHEMA: &str = "
CREATE TABLE numbers (
    sink TEXT NOT NULL,
    processor TEXT NOT NULL,
    aggregate TEXT NOT NULL,
    number INTEGER NOT NULL,
    PRIMARY KEY (sink, processor, aggregate)
) STRICT, WITHOUT ROWID;
CREATE TABLE marks (
    sink TEXT NOT NULL,
    processor TEXT NOT NULL,
    last TEXT,
    through TEXT,
    position TEXT NOT NULL,
    position_before TEXT,
    refused TEXT NOT NULL,
    PRIMARY KEY (sink, processor)
) STRICT, WITHOUT ROWID;
PRAGMA user_version = 1;
";

/// Why the file of sequence numbers cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum SequenceStoreError {
    #[error("cannot create the directory `{}` for sequence numbers", path.display())]
    Folder { path: PathBuf, source: std::io::Error },
    #[error("cannot use the file `{}` of sequence numbers", path.display())]
    Sqlite { path: PathBuf, source: rusqlite::Error },
    #[error("the file `{}` of sequence numbers has format version {found}, expected {VERSION}", path.display())]
    Version { path: PathBuf, found: i64 },
}

/// Identifies the owner of a set of numbers. Each sink has its own processors, which see only that sink's events.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RuleName {
    pub(super) sink: String,
    pub(super) processor: String,
}

/// Records up to which position a rule's stored numbers are valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RulePosition {
    /// The position of the last event that the stored numbers include.
    pub(super) last: Option<String>,
    /// A copy of `last` if that event comes after the checkpoint `position`; otherwise `None`.
    pub(super) through: Option<String>,
    /// The checkpoint that was to be saved after this write. `position_before` is the last checkpoint saved before the
    /// write.
    pub(super) position: String,
    pub(super) position_before: Option<String>,
    /// The rejected events that a restart would read again.
    pub(super) refused: Vec<RefusedAt>,
}

/// An open connection to the SQLite file of sequence numbers.
#[derive(Debug)]
pub(super) struct SequenceStore {
    connection: Connection,
    path: PathBuf,
}

impl SequenceStore {
    /// Opens the file. The file and its directory are created if they are missing.
    pub(super) fn open(path: &Path) -> Result<Self, SequenceStoreError> {
        let folder = parent_folder(path);
        private_file::create_folder(folder).map_err(|source| SequenceStoreError::Folder {
            path: folder.to_owned(),
            source,
        })?;
        // SQLite reports a file that cannot be opened.
        let _ = private_file::prepare_database(path);
        let failed = |source| SequenceStoreError::Sqlite {
            path: path.to_owned(),
            source,
        };
        let connection = Connection::open(path).map_err(failed)?;
        connection.pragma_update(None, "journal_mode", "wal").map_err(failed)?;
        connection
            .pragma_update(None, "synchronous", "normal")
            .map_err(failed)?;
        let found: i64 = connection
            .pragma_query_value(None, "user_version", |row| row.get(0))
            .map_err(failed)?;
        match found {
            VERSION => {}
            0 => connection
                .execute_batch(&format!("BEGIN; {SCHEMA} COMMIT;"))
                .map_err(failed)?,
            found => {
                return Err(SequenceStoreError::Version {
                    path: path.to_owned(),
                    found,
                });
            }
        }
        Ok(Self {
            connection,
            path: path.to_owned(),
        })
    }

    fn sqlite_error(&self, source: rusqlite::Error) -> SequenceStoreError {
        SequenceStoreError::Sqlite {
            path: self.path.clone(),
            source,
        }
    }

    pub(super) fn read_rule_positions(&self, rule: &RuleName) -> Result<Option<RulePosition>, SequenceStoreError> {
        let sql =
            "SELECT last, through, position, position_before, refused FROM marks WHERE sink = ?1 AND processor = ?2";
        let mark = self
            .connection
            .query_row(sql, params![rule.sink, rule.processor], |row| {
                Ok(RulePosition {
                    last: row.get(0)?,
                    through: row.get(1)?,
                    position: row.get(2)?,
                    position_before: row.get(3)?,
                    // An unreadable list of rejected events is treated as empty.
                    refused: serde_json::from_str(&row.get::<_, String>(4)?).unwrap_or_default(),
                })
            });
        mark.optional().map_err(|error| self.sqlite_error(error))
    }

    pub(super) fn read_sequence_numbers(&self, rule: &RuleName) -> Result<Vec<(String, i64)>, SequenceStoreError> {
        let read = || -> rusqlite::Result<Vec<_>> {
            let sql = "SELECT aggregate, number FROM numbers WHERE sink = ?1 AND processor = ?2";
            let mut statement = self.connection.prepare(sql)?;
            let rows = statement.query_map(params![rule.sink, rule.processor], |row| Ok((row.get(0)?, row.get(1)?)))?;
            rows.collect()
        };
        read().map_err(|error| self.sqlite_error(error))
    }

    /// Deletes all stored numbers of a rule.
    pub(super) fn delete_sequence_numbers(&mut self, rule: &RuleName) -> Result<(), SequenceStoreError> {
        let mut forget = || {
            let transaction = self.connection.transaction()?;
            for table in ["numbers", "marks"] {
                let sql = format!("DELETE FROM {table} WHERE sink = ?1 AND processor = ?2");
                transaction.execute(&sql, params![rule.sink, rule.processor])?;
            }
            transaction.commit()
        };
        forget().map_err(|source| SequenceStoreError::Sqlite {
            path: self.path.clone(),
            source,
        })
    }

    /// Writes the changes of several rules in one transaction.
    pub(super) fn write_changes(
        &mut self,
        all: &[(RuleName, SequenceChanges, RulePosition)],
    ) -> Result<(), SequenceStoreError> {
        let mut write = || {
            let transaction = self.connection.transaction()?;
            for (rule, changes, mark) in all {
                write_rule_changes(&transaction, rule, changes, mark)?;
            }
            transaction.commit()
        };
        write().map_err(|source| SequenceStoreError::Sqlite {
            path: self.path.clone(),
            source,
        })
    }
}

fn write_rule_changes(
    transaction: &Transaction<'_>,
    rule: &RuleName,
    changes: &SequenceChanges,
    mark: &RulePosition,
) -> rusqlite::Result<()> {
    let mut set = transaction.prepare_cached("INSERT OR REPLACE INTO numbers VALUES (?1, ?2, ?3, ?4)")?;
    let mut take_away =
        transaction.prepare_cached("DELETE FROM numbers WHERE sink = ?1 AND processor = ?2 AND aggregate = ?3")?;
    for (aggregate, number) in &changes.numbers {
        match number {
            Some(number) => set.execute(params![rule.sink, rule.processor, aggregate, number])?,
            None => take_away.execute(params![rule.sink, rule.processor, aggregate])?,
        };
    }
    transaction
        .prepare_cached("INSERT OR REPLACE INTO marks VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)")?
        .execute(params![
            rule.sink,
            rule.processor,
            mark.last,
            mark.through,
            mark.position,
            mark.position_before,
            serde_json::to_string(&mark.refused).unwrap_or_default()
        ])?;
    Ok(())
}
