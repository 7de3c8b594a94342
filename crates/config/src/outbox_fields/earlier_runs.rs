//! Carries the columns that a run has seen to the next run, so that a restart does not hide a rename.

use std::sync::Arc;

use tailpost_core::position::CompanionColumns;

use super::OutboxFields;
use super::rule_columns::SeenTables;

/// The limit on column names in a checkpoint, which must stay small.
const MAX_NAMES: usize = 500;

impl SeenTables {
    fn list_companions(&self) -> CompanionColumns {
        let mut all = self.of_earlier_runs.clone();
        for ((schema, table), seen) in self.tables.iter().filter(|(_, seen)| !seen.companions.is_empty()) {
            let own = all.entry(format!("{schema}.{table}")).or_default();
            own.extend(seen.companions.clone());
        }
        let mut names = 0;
        all.retain(|_, own| {
            names += own.values().map(|companions| companions.len()).sum::<usize>();
            !own.is_empty() && names <= MAX_NAMES
        });
        all
    }
}

impl OutboxFields {
    /// Restores the column names that a checkpoint has saved. Skips the columns that the pipeline file no longer reads.
    pub fn restore_companion_columns(&self, saved: &CompanionColumns) {
        let mut named = self.field_names();
        named.extend(self.rules.expected_columns());
        let mut saved = saved.clone();
        for own in saved.values_mut() {
            own.retain(|name, _| named.contains(&name.as_str()));
        }
        let mut seen = self.rules.lock();
        (seen.of_earlier_runs, seen.for_checkpoint) = (saved, None);
    }

    /// Returns the column names to save in the checkpoint, so that the next run can notice a renamed column.
    pub fn companion_columns(&self) -> Arc<CompanionColumns> {
        let mut seen = self.rules.lock();
        let known = seen.for_checkpoint.take();
        let listed = known.unwrap_or_else(|| Arc::new(seen.list_companions()));
        Arc::clone(seen.for_checkpoint.insert(listed))
    }
}
