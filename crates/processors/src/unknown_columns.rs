//! Reports columns that the pipeline file names but a table lacks. Otherwise a misspelt name would go unnoticed.

use std::collections::{BTreeSet, HashMap};

use tailpost_core::row::Table;

use super::field::{FieldRegistry, FieldSlot};

/// Collects missing columns, and reports each one only once for each table.
#[derive(Debug, Default)]
pub(super) struct UnknownColumns {
    /// The indexes of the rules or placeholders that were already reported, by schema and table name.
    noted: HashMap<String, HashMap<String, BTreeSet<usize>>>,
    unreported: Vec<UnknownColumn>,
}

/// A column that the pipeline file names but a table lacks.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownColumn {
    pub table: String,
    /// The column's name or path as written in the pipeline file.
    pub path: String,
    /// Whether the pipeline file expects the column in this particular table.
    pub is_meant: bool,
}

impl UnknownColumns {
    /// Records the columns in `asked` that the table lacks. Each item also says whether the column is expected in this
    /// table. The table must be the one that was looked up last in `names`.
    pub(super) fn note_missing_columns<'a, P: ToString + ?Sized + 'a>(
        &mut self,
        names: &FieldRegistry,
        table: &Table,
        asked: impl Iterator<Item = (FieldSlot, &'a P, bool)>,
    ) {
        // A change without row data has no column list, so nothing can be checked.
        if table.columns.is_empty() {
            return;
        }
        let of_schema = self.noted.get(&table.schema);
        let noted = of_schema.and_then(|of_schema| of_schema.get(&table.name));
        let is_new = |number: usize| noted.is_none_or(|noted| !noted.contains(&number));
        let missing = asked
            .enumerate()
            .filter(|(number, (slot, ..))| names.column_index(*slot).is_none() && is_new(*number));
        let new: Vec<_> = missing.collect();
        // This is the usual case, even when changes of several tables alternate.
        if new.is_empty() {
            return;
        }
        let of_schema = self.noted.entry(table.schema.clone()).or_default();
        let noted = of_schema.entry(table.name.clone()).or_default();
        noted.extend(new.iter().map(|(number, _)| *number));
        self.unreported
            .extend(new.into_iter().map(|(_, (_, path, is_meant))| UnknownColumn {
                table: format!("{}.{}", table.schema, table.name),
                path: path.to_string(),
                is_meant,
            }));
    }

    /// Returns the missing columns that were found since the last call.
    pub(super) fn take_unreported(&mut self) -> Vec<UnknownColumn> {
        std::mem::take(&mut self.unreported)
    }
}
