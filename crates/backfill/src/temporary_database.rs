//! Keeps a set of rows that may not fit in memory.

use tailpost_source::TableError;

/// A database in a temporary file, with the one table `rows`. SQLite writes the file only when its cache is full.
pub fn open_temporary_database(columns: &str) -> Result<rusqlite::Connection, TableError> {
    let database = rusqlite::Connection::open("")?;
    // Nothing has to survive, so one transaction stays open and has no journal.
    database.execute_batch(&format!(
        "PRAGMA journal_mode = OFF; PRAGMA cache_size = -8192; CREATE TABLE rows {columns} WITHOUT ROWID; BEGIN"
    ))?;
    Ok(database)
}
