//! Finds the columns that a table had when a row was written, where the binlog does not name them.
//!
//! information_schema shows a table only as it is now. So the position stores the columns of the selected tables, and
//! each DDL statement in the binlog updates them. If no columns are stored, tailpost undoes later DDL on the current
//! table, or replays earlier DDL. An uncertain column name is never guessed: the row is marked as unreadable instead.
//!
//! | module | its part |
//! |---|---|
//! | `apply_ddl`, `undo_ddl` | DDL applied to columns, and undone; pure |
//! | `tracker` | the columns that the stream carries along; pure |
//! | `choose_columns` | the choice between kept columns and the present ones; pure |
//! | `log_reader`, `scan`, `schema`, `resolver` | reading the rest of the binlog and information_schema |

mod apply_ddl;
mod choose_columns;
pub(crate) mod log_reader;
mod resolver;
mod scan;
pub(crate) mod schema;
#[cfg(test)]
mod tests;
mod tracker;
mod undo_ddl;

pub(crate) use resolver::ColumnNameResolver;
use tailpost_binlog::rows::TableMap;
use tailpost_core::event::UnreadableReason;
use tailpost_core::position::{BinlogCoordinates, DescribedColumn, KeptTable};
use tailpost_core::report::diagnosis;
pub(crate) use tracker::{InitialTableDefinition, SchemaTracker};

/// A table description (table map) without column names, and its position in the binlog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MapWithoutColumnNames {
    /// The table's name as `schema.table`, normalized by [`ddl::fold_name_case`](super::sql::ddl::fold_name_case).
    pub(crate) table: String,
    pub(crate) id: u64,
    pub(crate) map: TableMap,
    /// The start of the transaction that contains the table map.
    pub(crate) start: BinlogCoordinates,
    /// The table map's file offset. DDL that ends at or before this offset came before the map.
    pub(crate) pos: u64,
    pub(crate) commit_time_us: i64,
}

/// The columns that were found for a [`MapWithoutColumnNames`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResolvedColumns {
    pub(crate) table: KeptTable,
    /// Set if the names of some columns could not be determined.
    pub(crate) unreadable_reason: Option<UnreadableReason>,
}

impl From<KeptTable> for ResolvedColumns {
    fn from(table: KeptTable) -> Self {
        Self {
            table,
            unreadable_reason: None,
        }
    }
}

impl ResolvedColumns {
    /// Builds a result in which each unknown (`None`) column is named by its number. `uncertain` lists the possible
    /// names of those columns; `None` means any name.
    fn with_unknown_columns(
        columns: Vec<Option<DescribedColumn>>,
        uncertain: Option<Vec<String>>,
        cause: &str,
    ) -> Self {
        let which = uncertain.as_ref().map_or_else(
            || "the table's columns".to_owned(),
            |names| format!("the columns `{}`", names.join("`, `")),
        );
        let reason = diagnosis!("{which} cannot be told apart, because the binlog has no column names and {cause}")
            .with_remedy(
                "skip such rows with the `start` position that `tailpost check` prints, and set \
                 binlog_row_metadata=FULL for new rows",
            );
        let numbered = columns
            .into_iter()
            .zip(1..)
            .map(|(column, number)| column.unwrap_or_else(|| DescribedColumn::untyped(format!("@{number}"))));
        Self {
            table: KeptTable {
                columns: numbered.collect(),
                ..KeptTable::default()
            },
            unreadable_reason: Some(UnreadableReason {
                columns: uncertain,
                reason,
                is_layout_mismatch: false,
            }),
        }
    }
}
