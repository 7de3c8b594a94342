//! The rows that the log inserts after a backfill's position. Their number has no bound, so SQLite keeps them in a
//! temporary file once they exceed its cache.

use rusqlite::Connection;
use sha2::{Digest, Sha256};
use tailpost_base::model::batch::LogBatch;
use tailpost_base::model::event::Change;
use tailpost_base::model::position::RowIdentity;
use tailpost_base::model::row::CellValue;

use crate::sql::{TableDescription, TableError, open_temporary_database};

#[derive(Debug)]
pub(crate) struct InsertedRows {
    database: Connection,
    pub(crate) count: u64,
}

impl InsertedRows {
    pub(crate) fn new() -> Result<Self, TableError> {
        Ok(Self {
            database: open_temporary_database("(identity BLOB PRIMARY KEY)")?,
            count: 0,
        })
    }

    /// Notes the rows that a batch inserts into these tables.
    pub(crate) fn add_from_batch(&mut self, batch: &LogBatch, tables: &[&TableDescription]) -> Result<(), TableError> {
        let mut identities = batch
            .events
            .iter()
            .filter_map(|event| inserted_row_identity(&event.change, tables));
        identities.try_for_each(|identity| self.add(identity))
    }

    pub(crate) fn add(&mut self, identity: RowIdentity) -> Result<(), TableError> {
        let mut insert = self.database.prepare_cached("INSERT OR IGNORE INTO rows VALUES (?1)")?;
        insert.execute([identity.0.to_be_bytes()])?;
        self.count += 1;
        Ok(())
    }

    pub(crate) fn contains(&self, identity: RowIdentity) -> Result<bool, TableError> {
        if self.count == 0 {
            return Ok(false);
        }
        let mut find = self.database.prepare_cached("SELECT 1 FROM rows WHERE identity = ?1")?;
        Ok(find.exists([identity.0.to_be_bytes()])?)
    }
}

/// `None` unless the change inserts a row into one of the tables, and the log has the row's key.
fn inserted_row_identity(change: &Change, tables: &[&TableDescription]) -> Option<RowIdentity> {
    let (in_log, row) = change.inserted_row()?;
    let logged = format!("{}.{}", in_log.schema, in_log.name);
    let table = tables.iter().find(|table| table.matches_name_in_log(&logged))?;
    let key = table.key.iter().map(|at| {
        let logged_at = in_log.column_index(&table.table.columns[*at].name)?;
        row.values.get(logged_at)
    });
    Some(row_identity(table, key.collect::<Option<Vec<_>>>()?))
}

/// The identity of the row with this primary key. Event ids are derived from it, so it must never change.
pub(crate) fn row_identity<'a>(table: &TableDescription, key: impl IntoIterator<Item = &'a CellValue>) -> RowIdentity {
    identity_of_key(&table.name, key)
}

/// `table` is `schema.table`.
pub(crate) fn identity_of_key<'a>(table: &str, key: impl IntoIterator<Item = &'a CellValue>) -> RowIdentity {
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
