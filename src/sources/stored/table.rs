//! The description of a table whose rows are read by queries.

use std::sync::Arc;

use super::{Dialect, TableError};
use crate::config::pipeline::is_same_column;
use crate::model::event::Selection;
use crate::model::row::{ColumnKind, Table};

/// A selected table, with the columns that the log has too.
#[derive(Debug, Clone)]
pub(in crate::sources) struct StoredTable {
    pub(in crate::sources) dialect: Dialect,
    /// The name as `schema.table`.
    pub(in crate::sources) name: Arc<str>,
    /// The name, quoted for SQL.
    pub(in crate::sources) quoted: String,
    /// The names of the table's partitions, under which the log may have its rows.
    pub(in crate::sources) partitions: Vec<String>,
    pub(in crate::sources) selection: Selection,
    pub(in crate::sources) table: Arc<Table>,
    /// One entry for each of the columns in `table`.
    pub(in crate::sources) columns: Vec<StoredColumn>,
    /// The indexes of the primary key's columns, in the key's order.
    pub(in crate::sources) key: Vec<usize>,
    /// The SQL condition without which the log leaves a row out.
    pub(in crate::sources) published: Option<String>,
    /// Why the rows cannot be read in a consistent order; `None` if they can.
    pub(in crate::sources) obstacle: Option<String>,
}

#[derive(Debug, Clone)]
pub(in crate::sources) struct StoredColumn {
    /// The name, quoted for SQL.
    pub(in crate::sources) quoted: String,
    /// The SQL expression that gives the same text as the log.
    pub(in crate::sources) selected: String,
    pub(in crate::sources) usable_as: ColumnUse,
}

/// The comparisons that a column's type allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sources) enum ColumnUse {
    Time,
    /// The column's text, used as a literal, compares as the column sorts.
    Order,
    Nothing,
}

impl StoredTable {
    /// Fails if the rows cannot be told apart and read in order.
    pub(in crate::sources) fn demand_fit(&self) -> Result<(), TableError> {
        let table = self.name.to_string();
        match &self.obstacle {
            Some(reason) => Err(TableError::Unfit {
                table,
                reason: reason.clone(),
            }),
            None if self.key.is_empty() => Err(TableError::NoKey { table }),
            None => self.demand_order(&self.key),
        }
    }

    pub(in crate::sources) fn demand_order(&self, order: &[usize]) -> Result<(), TableError> {
        let unordered = order
            .iter()
            .find(|at| self.columns[**at].usable_as == ColumnUse::Nothing);
        unordered.map_or(Ok(()), |at| {
            Err(TableError::Unordered {
                table: self.name.to_string(),
                column: self.table.columns[*at].name.clone(),
            })
        })
    }

    /// The index of the column with this name. `remedy` goes into the error.
    pub(in crate::sources) fn column(&self, name: &str, remedy: &'static str) -> Result<usize, TableError> {
        let mut columns = self.table.columns.iter();
        let similar = || columns.position(|column| is_same_column(&column.name, name));
        let found = self.table.column_index(name).or_else(similar);
        found.ok_or_else(|| TableError::NoColumn {
            table: self.name.to_string(),
            column: name.to_owned(),
            remedy,
        })
    }

    /// Like [`Self::column`], for a column that must hold a time.
    pub(in crate::sources) fn time_column(&self, name: &str, remedy: &'static str) -> Result<usize, TableError> {
        let at = self.column(name, remedy)?;
        match self.columns[at].usable_as == ColumnUse::Time || self.kind(at) == ColumnKind::Integer {
            true => Ok(at),
            false => Err(TableError::NoTime {
                table: self.name.to_string(),
                column: name.to_owned(),
                remedy,
            }),
        }
    }

    pub(in crate::sources) fn kind(&self, column: usize) -> ColumnKind {
        self.table.columns[column].kind
    }

    /// Whether the primary key consists of integers, which usually count the rows as they are written.
    pub(in crate::sources) fn has_counting_key(&self) -> bool {
        self.key.iter().all(|at| self.kind(*at) == ColumnKind::Integer)
    }

    pub(in crate::sources) fn names(&self, columns: &[usize]) -> Vec<String> {
        let names = columns.iter().map(|at| self.table.columns[*at].name.clone());
        names.collect()
    }
}
