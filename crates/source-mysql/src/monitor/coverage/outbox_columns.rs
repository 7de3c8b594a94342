//! Reads the columns of the selected tables, and compares them with the pipeline file.

use tailpost_config::{ColumnProblem, OutboxFields, OutboxTable, Severity, UniqueIndex, UnsuitableColumn};
use tailpost_core::event::SelectedAs;
use tailpost_core::report::diagnosis;
use tailpost_core::row::NameCase;

use super::ListedTable;
use crate::connection::catalog::{CatalogQuery, CatalogRows};
use crate::history::schema::quoted_table_name;

/// A hash can fill a BINARY column of up to this many bytes. The values of a longer column are padded.
const MAX_HASH_BYTES: u32 = 64;

pub(super) const COLUMNS: CatalogQuery = CatalogQuery {
    action: "list the columns of an outbox table",
    cells: "COLUMN_NAME, IF(DATA_TYPE = 'binary', CHARACTER_OCTET_LENGTH, 0), IF(IS_NULLABLE = 'NO', 'NOT NULL', 'NULL')",
    view: "COLUMNS",
    rest: "ORDER BY ORDINAL_POSITION",
};

/// Notes the columns of all tables, and returns the problems of those that are no outboxes.
pub(super) fn compare_captured_tables(
    tables: &[(&ListedTable, &CatalogRows)],
    fields: &OutboxFields,
    name_case: NameCase,
) -> Vec<ColumnProblem> {
    let names = |rows: &CatalogRows| Vec::from_iter(rows.iter().filter_map(|row| row.first()?.clone()));
    let tables = Vec::from_iter(tables.iter().map(|(table, rows)| (table, names(rows))));
    let described = tables
        .iter()
        .filter(|(_, columns)| !columns.is_empty())
        .filter_map(|(table, columns)| {
            Some((
                OutboxTable::with_columns(name_case, &table.schema, &table.name, columns),
                table.selection?,
            ))
        });
    fields.note_selected_tables(described.clone());
    let captured = described.filter(|(_, selection)| *selection == SelectedAs::Table);
    captured
        .flat_map(|(table, _)| fields.captured_table_problems(table))
        .collect()
}

/// `rows` is the table's answer to [`COLUMNS`].
pub(super) fn find_column_problems(
    rows: CatalogRows,
    indexes: &[UniqueIndex],
    fields: &OutboxFields,
    name_case: NameCase,
    table: &ListedTable,
) -> Vec<ColumnProblem> {
    let schema = &table.schema;
    let name = &table.name;
    let mut columns = Vec::new();
    let mut unsuitable = Vec::new();
    for row in rows {
        let [Some(column), Some(fixed_bytes), Some(nullability)] = &row[..] else {
            continue;
        };
        let padded_bytes = fixed_bytes.parse().ok().filter(|bytes| *bytes > MAX_HASH_BYTES);
        unsuitable.extend(padded_bytes.map(|bytes| zero_padded_column_warning(table, column, bytes, nullability)));
        columns.push(column.clone());
    }
    // A table without columns was dropped just after it was listed.
    if columns.is_empty() {
        return Vec::new();
    }
    let outbox = OutboxTable {
        unsuitable: &unsuitable,
        ..OutboxTable::with_columns(name_case, schema, name, &columns)
    };
    [
        fields.column_problems(outbox),
        fields.unique_index_problems(outbox, indexes),
    ]
    .concat()
}

fn zero_padded_column_warning(table: &ListedTable, name: &str, bytes: u32, nullability: &str) -> UnsuitableColumn {
    let table = quoted_table_name(&table.full_name());
    let column = format!("`{}`", name.replace('`', "``"));
    UnsuitableColumn {
        name: name.to_owned(),
        severity: Severity::Warning,
        // The UPDATE cuts off only zeros, so the last statement fails if a value is longer than a UUID.
        description: diagnosis!(
            "of type BINARY({bytes}), which the server pads with zeros, so a key or an id from it has {} hexadecimal \
             digits",
            u64::from(bytes) * 2
        )
        .with_remedy(format!(
            "leave it if consumers accept these keys and ids. If it holds the UUIDs of Hibernate 5, and you want to \
             shorten them, run ALTER TABLE {table} MODIFY {column} VARBINARY({bytes}) {nullability}; UPDATE {table} \
             SET {column} = LEFT({column}, 16) WHERE {column} = RPAD(LEFT({column}, 16), {bytes}, X'00'); ALTER TABLE \
             {table} MODIFY {column} BINARY(16) {nullability}"
        )),
    }
}
