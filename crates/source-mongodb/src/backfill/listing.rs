//! The keys of a collection's documents in their order. A temporary file keeps them, so nothing on the server can expire.

use bson::RawDocumentBuf;
use rusqlite::Connection;
use tailpost_backfill::temporary_database::open_temporary_database;
use tailpost_source::TableError;

/// The size that a chunk of documents aims at.
const CHUNK_BYTES: i64 = 4 << 20;
const MAX_DOCUMENTS: usize = 2048;

pub(super) struct KeyListing {
    database: Connection,
    /// The number of keys that were added, and of those that were taken.
    added: i64,
    taken: i64,
    /// The value of `added` at the end of each finished collection.
    ends: Vec<i64>,
}

impl KeyListing {
    pub(super) fn new() -> Result<Self, TableError> {
        Ok(Self {
            database: open_temporary_database("(number INTEGER PRIMARY KEY, key BLOB, bytes INTEGER)")?,
            added: 0,
            taken: 0,
            ends: Vec::new(),
        })
    }

    /// Forgets the keys since the last finished collection.
    pub(super) fn begin_collection(&mut self) {
        self.added = self.ends.last().copied().unwrap_or(0);
    }

    /// `bytes` is the size of the whole document.
    pub(super) fn add(&mut self, key: &[u8], bytes: i32) -> Result<(), TableError> {
        self.added += 1;
        let mut insert = self
            .database
            .prepare_cached("INSERT OR REPLACE INTO rows VALUES (?1, ?2, ?3)")?;
        insert.execute((self.added, key, bytes))?;
        Ok(())
    }

    pub(super) fn finish_collection(&mut self) {
        self.ends.push(self.added);
    }

    /// The number of keys of each collection.
    pub(super) fn counts(&self) -> Vec<u64> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        Vec::from_iter(self.ends.iter().zip(starts).map(|(end, start)| end.abs_diff(start)))
    }

    /// The next keys of this collection; none at its end.
    pub(super) fn take_chunk(&mut self, collection: usize) -> Result<Vec<RawDocumentBuf>, TableError> {
        let mut select = self
            .database
            .prepare_cached("SELECT key, bytes FROM rows WHERE number > ?1 AND number <= ?2 ORDER BY number")?;
        let mut rows = select.query([self.taken, self.ends[collection]])?;
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && keys.len() < MAX_DOCUMENTS
            && let Some(row) = rows.next()?
        {
            self.taken += 1;
            bytes += row.get::<_, i64>(1)?;
            keys.extend(RawDocumentBuf::from_bytes(row.get(0)?));
        }
        Ok(keys)
    }
}
