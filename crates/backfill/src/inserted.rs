//! The rows that the log inserts after a backfill's position. Their number has no bound, so SQLite keeps them in a
//! temporary file once they exceed its cache.

use rusqlite::Connection;
use sha2::{Digest, Sha256};
use tailpost_core::position::RowIdentity;
use tailpost_core::row::CellValue;
use tailpost_source::TableError;

use super::temporary_database::open_temporary_database;

#[derive(Debug)]
pub struct InsertedRows {
    database: Connection,
    pub(crate) count: u64,
}

impl InsertedRows {
    pub fn new() -> Result<Self, TableError> {
        Ok(Self {
            database: open_temporary_database("(identity BLOB PRIMARY KEY)")?,
            count: 0,
        })
    }

    pub fn add(&mut self, identity: RowIdentity) -> Result<(), TableError> {
        let mut insert = self.database.prepare_cached("INSERT OR IGNORE INTO rows VALUES (?1)")?;
        insert.execute([identity.0.to_be_bytes()])?;
        self.count += 1;
        Ok(())
    }

    pub fn contains(&self, identity: RowIdentity) -> Result<bool, TableError> {
        if self.count == 0 {
            return Ok(false);
        }
        let mut find = self.database.prepare_cached("SELECT 1 FROM rows WHERE identity = ?1")?;
        Ok(find.exists([identity.0.to_be_bytes()])?)
    }
}

/// The identity of the row with this primary key in `schema.table`. Event ids are derived from it, so it must never change.
pub fn identity_of_key<'a>(table: &str, key: impl IntoIterator<Item = &'a CellValue>) -> RowIdentity {
    let mut hash = Sha256::new_with_prefix(table.as_bytes());
    for value in key {
        if let CellValue::Text(bytes) | CellValue::Bytes(bytes) = value {
            hash.update((bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        }
    }
    let hash: [u8; 32] = hash.finalize().into();
    RowIdentity(u128::from_be_bytes(std::array::from_fn(|at| hash[at])))
}
