//! The columns that a run has seen in the selected tables. The checkpoint carries them to the next run, so that a restart
//! does not hide a rename.
//!
//! This state changes while the pipeline runs, but it is no setting. The source writes it, and the processors of each sink
//! read and write it. Those parts share nothing but the settings, so the settings carry it behind a lock, like a `ClientCache`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tailpost_core::position::CoexistingColumns;

use super::{OutboxFields, OutboxTable};

const HASH_DIGITS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct SeenTables {
    /// The key is the schema and the name.
    pub(super) tables: BTreeMap<(String, String), SeenTable>,
    /// The column names from the checkpoint, by the hash of each table's name. They tell a renamed column from a dropped one.
    pub(super) of_earlier_runs: CoexistingColumns,
    /// The cached result of `coexisting_columns`; `None` after a change of `tables` or `of_earlier_runs`.
    pub(super) for_checkpoint: Option<Arc<CoexistingColumns>>,
    /// The columns that the log lacked when the source last looked, by schema and name.
    pub(super) unlogged: BTreeMap<(String, String), Vec<String>>,
    /// Whether a source has noted all selected tables.
    pub(super) is_complete: bool,
}

#[derive(Debug, Default)]
pub(super) struct SeenTable {
    /// Maps each expected column that the table has had to all columns that it had at the same time.
    pub(super) coexisting_columns: BTreeMap<String, BTreeSet<String>>,
    pub(super) unlogged: BTreeSet<String>,
    /// Whether the table had the key's default column when the source last looked.
    pub(super) has_key_in_catalog: bool,
    /// Whether an event has had that column since the source last started.
    pub(super) had_event_with_key: bool,
}

/// The hash stands for a table in the checkpoint, which must stay small with thousands of tenants.
pub(super) fn hash_table_name(full_name: &str) -> String {
    hex::encode(&Sha256::digest(full_name)[..HASH_DIGITS / 2])
}

/// Returns the hashes in a key of [`CoexistingColumns`]. Version 0.5.0 has one table's name there.
fn split_into_hashes(key: &str) -> Vec<String> {
    if key.contains('.') {
        return vec![hash_table_name(key)];
    }
    let hashes = key.as_bytes().chunks(HASH_DIGITS);
    hashes.map(|hash| String::from_utf8_lossy(hash).into_owned()).collect()
}

impl SeenTables {
    pub(super) fn find_table(&self, table: OutboxTable<'_>) -> Option<&SeenTable> {
        self.tables.get(&(table.schema.to_owned(), table.name.to_owned()))
    }

    /// Returns the columns that the table has had together with `name`; `None` if it never had `name`.
    pub(super) fn find_coexisting_columns(&self, name: &str, table: OutboxTable<'_>) -> Option<&BTreeSet<String>> {
        let of_this_run = self.find_table(table).and_then(|own| own.coexisting_columns.get(name));
        of_this_run.or_else(|| {
            self.of_earlier_runs
                .get(&hash_table_name(&table.full_name()))?
                .get(name)
        })
    }

    /// Returns a column that the table never had together with `name`; `None` also if it never had `name`.
    pub(super) fn find_column_in_place_of<'t>(&self, name: &str, table: OutboxTable<'t>) -> Option<&'t String> {
        let coexisting = self.find_coexisting_columns(name, table)?;
        let mut columns = table.columns.iter();
        columns.find(|column| !table.unlogged.contains(column) && !coexisting.contains(*column))
    }

    fn list_coexisting_columns(&self) -> CoexistingColumns {
        let mut by_table = self.of_earlier_runs.clone();
        for ((schema, table), seen) in &self.tables {
            let own = by_table.entry(hash_table_name(&format!("{schema}.{table}")));
            own.or_default().extend(seen.coexisting_columns.clone());
        }
        let mut by_shape = BTreeMap::<_, String>::new();
        for (hash, own) in by_table.into_iter().filter(|(_, own)| !own.is_empty()) {
            by_shape.entry(own).or_default().push_str(&hash);
        }
        by_shape.into_iter().map(|(own, hashes)| (hashes, own)).collect()
    }
}

impl OutboxFields {
    /// Restores the column names that a checkpoint has saved. Skips the columns that the pipeline file no longer reads.
    pub fn restore_coexisting_columns(&self, saved: &CoexistingColumns) {
        let mut named = self.field_names();
        named.extend(self.rules.expected_columns());
        let mut by_table = CoexistingColumns::new();
        for (tables, own) in saved {
            let mut own = own.clone();
            own.retain(|name, _| named.contains(&name.as_str()));
            by_table.extend(split_into_hashes(tables).into_iter().map(|hash| (hash, own.clone())));
        }
        let mut seen = self.rules.lock();
        (seen.of_earlier_runs, seen.for_checkpoint) = (by_table, None);
        // The log is read again from the checkpoint, which can lie before the migration that added the key's column.
        for own in seen.tables.values_mut() {
            own.had_event_with_key = false;
        }
    }

    /// After a reset of the database, a missing column is no lost one.
    pub fn forget_earlier_columns(&self) {
        let mut seen = self.rules.lock();
        seen.tables
            .values_mut()
            .for_each(|table| table.coexisting_columns.clear());
    }

    /// Returns the column names to save in the checkpoint, so that the next run can notice a renamed column.
    pub fn coexisting_columns(&self) -> Arc<CoexistingColumns> {
        let mut seen = self.rules.lock();
        let known = seen.for_checkpoint.take();
        let listed = known.unwrap_or_else(|| Arc::new(seen.list_coexisting_columns()));
        Arc::clone(seen.for_checkpoint.insert(listed))
    }
}
