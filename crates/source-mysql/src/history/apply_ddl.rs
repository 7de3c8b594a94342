//! Applies DDL statements to the known columns of tables.

use tailpost_core::position::{CheckpointTables, DescribedColumn, KeptTable};

use crate::sql::ddl::{AlterClause, ColumnPosition, Ddl, ParsedColumn};

/// Applies one DDL statement to the known tables. Removes a table if its new columns cannot be determined.
pub(super) fn apply_ddl(tables: &mut CheckpointTables, ddl: &Ddl) {
    let (name, table) = match ddl {
        Ddl::Create { table, clauses } => (table, table_after_alter(&KeptTable::default(), clauses)),
        Ddl::CreateLike { table, source } => (table, tables.get(source).cloned()),
        Ddl::Alter { table, clauses } => (
            table,
            tables.get(table).and_then(|before| table_after_alter(before, clauses)),
        ),
        Ddl::Rename { from, to } => (to, tables.remove(from)),
        Ddl::CopyTrigger { .. } => return,
        Ddl::Forget { .. } | Ddl::Drop { .. } | Ddl::DropSchema { .. } => {
            return tables.retain(|name, _| !ddl.changes_table(name));
        }
    };
    match table {
        Some(table) => tables.insert(name.clone(), KeptTable { read_as: None, ..table }),
        None => tables.remove(name),
    };
}

/// Returns a table's columns after the clauses, or `None` if the clauses cannot have run on these columns. Like the
/// server, applies drops and changes first, using the old names. Additions and moves follow, using the new names.
fn table_after_alter(before: &KeptTable, clauses: &[AlterClause]) -> Option<KeptTable> {
    // A new default charset applies to all clauses, wherever it appears in the statement.
    let charset = clauses
        .iter()
        .rev()
        .find_map(default_charset_set_by)
        .or(before.charset.as_ref());
    let defined = |definition: &ParsedColumn| column_with_default_charset(definition, charset.map(String::as_str));
    let keeps_key = !clauses.contains(&AlterClause::DropPrimaryKey);
    let mut slots: Vec<_> = before
        .columns
        .iter()
        .map(|column| {
            Some(DescribedColumn {
                key: column.key && keeps_key,
                ..column.clone()
            })
        })
        .collect();
    let redefines_added = |clause: &AlterClause| redefines_added_column(clause, clauses, &before.columns);
    for clause in clauses.iter().filter(|clause| !redefines_added(clause)) {
        let (AlterClause::Drop { name, if_exists }
        | AlterClause::Redefine { name, if_exists, .. }
        | AlterClause::Rename { name, if_exists, .. }) = clause
        else {
            continue;
        };
        let slot = match column_index(&before.columns, name) {
            Some(index) => slots.get_mut(index)?,
            None if *if_exists => continue,
            None => return None,
        };
        *slot = match clause {
            AlterClause::Redefine { definition, .. } => Some(DescribedColumn {
                key: slot.as_ref()?.key || definition.column.key,
                ..defined(definition)
            }),
            AlterClause::Rename { to, .. } => Some(DescribedColumn {
                name: to.clone(),
                ..slot.take()?
            }),
            _ => None,
        };
    }
    let mut columns: Vec<_> = slots.into_iter().flatten().collect();
    for clause in clauses {
        let (column, place) = match clause {
            AlterClause::Add { definition, if_missing } => {
                let is_in = |columns| column_index(columns, &definition.column.name).is_some();
                match (is_in(&columns), *if_missing) {
                    (true, false) => return None,
                    (is_there, true) if is_there || is_in(&before.columns) => continue,
                    _ => (defined(definition), &definition.place),
                }
            }
            AlterClause::Redefine { definition, .. } if redefines_added(clause) => {
                columns.remove(column_index(&columns, &definition.column.name)?);
                (defined(definition), &definition.place)
            }
            AlterClause::Redefine { name, definition, .. }
                if definition.place.is_some() && column_index(&before.columns, name).is_some() =>
            {
                (
                    columns.remove(column_index(&columns, &definition.column.name)?),
                    &definition.place,
                )
            }
            _ => continue,
        };
        let index = insertion_index(&columns, place.as_ref())?;
        columns.insert(index, column);
    }
    for column in &mut columns {
        apply_table_wide_clauses_to_column(column, clauses);
    }
    Some(KeptTable {
        columns,
        charset: charset.cloned(),
        read_as: None,
    })
}

/// Returns the table's default charset after the clause, or `None` if the clause does not set it.
fn default_charset_set_by(clause: &AlterClause) -> Option<&String> {
    match clause {
        AlterClause::DefaultCharset(charset) | AlterClause::ConvertTo(charset) => Some(charset),
        _ => None,
    }
}

/// Returns the column of a definition. A text column without its own charset gets the table's default charset.
fn column_with_default_charset(definition: &ParsedColumn, default_charset: Option<&str>) -> DescribedColumn {
    let mut column = definition.column.clone();
    if column.lacks_charset() && !column.lacks_type() && default_charset.is_some() {
        column.charset = default_charset.map(str::to_owned);
    }
    column
}

/// Returns the index for an added or moved column, or `None` if AFTER names a column that does not exist.
fn insertion_index(columns: &[DescribedColumn], place: Option<&ColumnPosition>) -> Option<usize> {
    match place {
        None => Some(columns.len()),
        Some(ColumnPosition::First) => Some(0),
        Some(ColumnPosition::After(name)) => Some(column_index(columns, name)? + 1),
    }
}

/// Whether the clause redefines a column that the same statement adds. MariaDB allows this, and the clause then
/// replaces the ADD.
fn redefines_added_column(clause: &AlterClause, clauses: &[AlterClause], before: &[DescribedColumn]) -> bool {
    let AlterClause::Redefine {
        name,
        definition,
        if_exists: false,
        ..
    } = clause
    else {
        return false;
    };
    let old = before.iter().find(|column| column.is_named(name));
    let adds_it = |other: &AlterClause| matches!(other, AlterClause::Add { definition: added, .. } if added.column.is_named(&definition.column.name));
    clauses.iter().any(adds_it)
        && old.is_none_or(|old| {
            clauses
                .iter()
                .any(|other| matches!(other, AlterClause::Drop { name, .. } if old.is_named(name)))
        })
}

fn apply_table_wide_clauses_to_column(column: &mut DescribedColumn, clauses: &[AlterClause]) {
    for clause in clauses {
        match clause {
            AlterClause::AddPrimaryKey(names) => column.key |= names.iter().any(|name| column.is_named(name)),
            AlterClause::ConvertTo(charset) if column.charset.as_ref().is_some_and(|own| own != "binary") => {
                column.charset = Some(charset.clone());
            }
            _ => {}
        }
    }
}

fn column_index(columns: &[DescribedColumn], name: &str) -> Option<usize> {
    columns.iter().position(|column| column.is_named(name))
}
