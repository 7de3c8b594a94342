//! A table of a test file, and the rows that the log has of its changes.

use std::sync::Arc;

use tailpost_config::test_file::{TestCell, TestFile, TestRow, TestTable};
use tailpost_core::event::{Operation, RowChange};
use tailpost_core::position::DatabaseKind;
use tailpost_core::row::{CellValue, Column, NameCase, Row, Table};
use tailpost_table_access::type_name::parse_declared_type;

use super::sql_type::SqlType;

pub(super) struct DeclaredTable {
    table: Arc<Table>,
    types: Vec<SqlType>,
    database: DatabaseKind,
    logs_whole_old_rows: bool,
}

impl DeclaredTable {
    pub(super) fn new(
        full_name: &str,
        written: &TestTable,
        file: &TestFile,
        database: DatabaseKind,
    ) -> Result<Self, String> {
        let is_postgres = database == DatabaseKind::Postgres;
        let given_database = file.suite.database.as_deref();
        let default_schema = if is_postgres { Some("public") } else { given_database };
        let (schema, name) = full_name
            .split_once('.')
            .or(default_schema.map(|schema| (schema, full_name)))
            .ok_or("the table has no database: write `DATABASE.TABLE`, or set the key `database`")?;
        let keyed = !written.primary_key.is_empty();
        let mut columns = Vec::new();
        let mut types = Vec::new();
        for (name, type_name) in &written.columns {
            let sql_type = SqlType::parse(type_name, database).ok_or_else(|| {
                format!(
                    "column `{name}`: the type `{type_name}` is not known for this database: correct it, or declare the \
                     column as `text` and write its values as the server prints them"
                )
            })?;
            columns.push(Column {
                name: name.clone(),
                kind: sql_type.column_kind(),
                declared: parse_declared_type(type_name, database),
                key: written.primary_key.contains(name) || (is_postgres && written.has_full_identity && !keyed),
            });
            types.push(sql_type);
        }
        let database_name = given_database
            .filter(|_| is_postgres)
            .or(file.pipeline.source.database_for_schema(schema));
        let table = Arc::new(Table {
            database: database_name.unwrap_or_default().to_owned(),
            schema: schema.trim_matches(['"', '`']).to_owned(),
            name: name.trim_matches(['"', '`']).to_owned(),
            columns,
            keyed,
            name_case: NameCase::Sensitive,
            id_restarts: written.id_restarts,
            id_generation: None,
        });
        let declared = Self {
            table,
            types,
            database,
            logs_whole_old_rows: written.has_full_identity || !is_postgres,
        };
        for name in &written.primary_key {
            declared.find_column(name)?;
        }
        Ok(declared)
    }

    pub(super) fn build_change(&self, written: &TestRow) -> Result<RowChange, String> {
        let nulls = Row {
            values: vec![CellValue::Null; self.types.len()],
        };
        let row = self.with_cells(nulls, &written.row)?;
        let (before, after) = match written.operation {
            Operation::Insert => (None, Some(row)),
            Operation::Delete => (Some(self.logged_part_of_old_row(&row)), None),
            Operation::Truncate => (None, None),
            Operation::Update => {
                let old = self.logged_part_of_old_row(&row);
                let new = self.with_cells(row, &written.set)?;
                // PostgreSQL logs the old key only if it has changed.
                let is_logged = self.logs_whole_old_rows || old != self.logged_part_of_old_row(&new);
                (is_logged.then_some(old), Some(new))
            }
        };
        Ok(RowChange {
            operation: written.operation,
            table: Arc::clone(&self.table),
            before,
            after,
        })
    }

    fn with_cells(&self, mut row: Row, cells: &[(String, TestCell)]) -> Result<Row, String> {
        for (name, cell) in cells {
            let index = self.find_column(name)?;
            let value = self.types[index].cell_value_as_in_log(cell, self.database);
            row.values[index] = value.map_err(|expected| format!("column `{name}`: expected {expected}"))?;
        }
        Ok(row)
    }

    fn logged_part_of_old_row(&self, row: &Row) -> Row {
        let cells = row.values.iter().zip(&self.table.columns);
        let values = cells.map(|(value, column)| {
            if self.logs_whole_old_rows || column.key {
                value.clone()
            } else {
                CellValue::Absent
            }
        });
        Row {
            values: values.collect(),
        }
    }

    fn find_column(&self, name: &str) -> Result<usize, String> {
        self.table.column_index(name).ok_or_else(|| {
            let names: Vec<&str> = self.table.columns.iter().map(|column| column.name.as_str()).collect();
            format!("the table has no column `{name}`: expected one of {}", names.join(", "))
        })
    }
}
