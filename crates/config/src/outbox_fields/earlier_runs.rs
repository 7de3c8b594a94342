//! Carries the columns that a run has seen to the next run, so that a restart does not hide a rename.

use std::collections::BTreeMap;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tailpost_core::position::CompanionColumns;

use super::OutboxFields;
use super::rule_columns::SeenTables;

const HASH_DIGITS: usize = 8;

/// Stands for a table in the checkpoint, which must stay small with thousands of tenants.
pub(super) fn hash_table_name(full_name: &str) -> String {
    hex::encode(&Sha256::digest(full_name)[..HASH_DIGITS / 2])
}

/// The hashes in a key of [`CompanionColumns`]. Version 0.5.0 has one table's name there.
fn split_into_hashes(key: &str) -> Vec<String> {
    if key.contains('.') {
        return vec![hash_table_name(key)];
    }
    let hashes = key.as_bytes().chunks(HASH_DIGITS);
    hashes.map(|hash| String::from_utf8_lossy(hash).into_owned()).collect()
}

impl SeenTables {
    fn list_companions(&self) -> CompanionColumns {
        let mut by_table = self.of_earlier_runs.clone();
        for ((schema, table), seen) in &self.tables {
            let own = by_table.entry(hash_table_name(&format!("{schema}.{table}")));
            own.or_default().extend(seen.companions.clone());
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
    pub fn restore_companion_columns(&self, saved: &CompanionColumns) {
        let mut named = self.field_names();
        named.extend(self.rules.expected_columns());
        let mut by_table = CompanionColumns::new();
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
        seen.tables.values_mut().for_each(|table| table.companions.clear());
    }

    /// Returns the column names to save in the checkpoint, so that the next run can notice a renamed column.
    pub fn companion_columns(&self) -> Arc<CompanionColumns> {
        let mut seen = self.rules.lock();
        let known = seen.for_checkpoint.take();
        let listed = known.unwrap_or_else(|| Arc::new(seen.list_companions()));
        Arc::clone(seen.for_checkpoint.insert(listed))
    }
}
