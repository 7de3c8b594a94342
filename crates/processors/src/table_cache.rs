//! Remembers a result for each table, until the table's columns change.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

use tailpost_core::row::Table;

/// An application that creates a table every day must not fill the memory.
const MAX_TABLES: usize = 10_000;

#[derive(Debug)]
pub(crate) struct TableCache<T> {
    last: Option<(Arc<Table>, T)>,
    /// The other tables, by the hash of their names.
    others: HashMap<u64, (Arc<Table>, T)>,
}

impl<T> Default for TableCache<T> {
    fn default() -> Self {
        Self {
            last: None,
            others: HashMap::new(),
        }
    }
}

impl<T> TableCache<T> {
    #[inline]
    pub(crate) fn find_or_compute(&mut self, table: &Arc<Table>, compute: impl FnOnce() -> T) -> &T {
        if !self.last.as_ref().is_some_and(|(last, _)| Arc::ptr_eq(last, table)) {
            self.switch_to(table);
        }
        &self.last.get_or_insert_with(|| (Arc::clone(table), compute())).1
    }

    /// Leaves `last` empty if the table is not known with these columns.
    fn switch_to(&mut self, table: &Arc<Table>) {
        if self.others.len() >= MAX_TABLES {
            self.others.clear();
        }
        if let Some(last) = self.last.take() {
            self.others.insert(self.hash_name(&last.0), last);
        }
        let known = self.others.remove(&self.hash_name(table));
        self.last = known
            .filter(|(known, _)| known == table)
            .map(|(_, result)| (Arc::clone(table), result));
    }

    fn hash_name(&self, table: &Table) -> u64 {
        self.others.hasher().hash_one((&table.schema, &table.name))
    }
}
