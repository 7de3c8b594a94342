//! Describes the selected tables from the server's catalog.

use std::sync::Arc;

use tailpost_clients::mysql::ER_LOCK_WAIT_TIMEOUT;
use tailpost_core::event::SelectedAs;
use tailpost_core::position::{DatabaseKind, DescribedColumn};
use tailpost_core::report::diagnosis;
use tailpost_core::row::{Column, ColumnKind, Table};
use tailpost_source::SqlDialect;
use tailpost_table_access::type_name::parse_declared_type;
use tailpost_table_access::{CatalogColumn, ColumnUse, TableDescription};

use super::MysqlTableConnection;
use crate::connection::catalog::{CatalogQuery, CatalogRows, open_tables};
use crate::error::MysqlError;
use crate::history::schema::{SchemaConnection, TablePresence, quoted_table_name};
use crate::monitor::coverage::{ListedTable, list_tables_with_retries, require_known_engines};

const FILLED_COLUMNS: CatalogQuery = CatalogQuery {
    action: "read the columns that the server fills",
    cells: "COLUMN_NAME, lower(EXTRA), COLUMN_DEFAULT",
    view: "COLUMNS",
    rest: "",
};
/// The columns of the primary key in their order, and the first column of each other index.
const INDEXED_COLUMNS: CatalogQuery = CatalogQuery {
    action: "read a table's indexes",
    cells: "COLUMN_NAME, INDEX_NAME, SEQ_IN_INDEX",
    view: "STATISTICS",
    rest: "AND (INDEX_NAME = 'PRIMARY' OR SEQ_IN_INDEX = 1 AND INDEX_TYPE = 'BTREE') ORDER BY SEQ_IN_INDEX",
};
/// The catalog lists only the columns on which the user has a right. `*` needs the right on all of them.
const DENIED: [u16; 2] = [1142, 1143];

impl MysqlTableConnection {
    pub(super) async fn describe_tables(&mut self) -> Result<Vec<TableDescription>, MysqlError> {
        let mut listed = list_tables_with_retries(&mut self.client, &self.selector).await?;
        require_known_engines(&listed)?;
        listed.retain(|table| table.selection.is_some() && !has_engine(table, "BLACKHOLE"));
        let names = Vec::from_iter(listed.iter().map(ListedTable::schema_and_name));
        let quoted = Vec::from_iter(listed.iter().map(|table| quoted_table_name(&table.full_name())));
        let mut catalog = SchemaConnection::connect(&self.endpoint).await?;
        let found = catalog.query_tables(&names).await?;
        catalog.close().await;
        let filled = FILLED_COLUMNS.run(&mut self.client, &names).await?;
        let keys = INDEXED_COLUMNS.run(&mut self.client, &names).await?;
        let refusals = open_tables(&mut self.client, &quoted).await?;
        let mut tables = Vec::new();
        for (at, table) in listed.iter().enumerate() {
            match (&found[at], table.selection) {
                (TablePresence::There(present), Some(selection)) => {
                    let columns = &present.table.columns;
                    tables.push(self.describe_table(table, selection, columns, &filled[at], &keys[at], refusals[at]));
                }
                (TablePresence::Hidden, _) => {
                    return Err(MysqlError::ColumnsHidden {
                        table: table.full_name(),
                    });
                }
                _ => {}
            }
        }
        Ok(tables)
    }

    fn describe_table(
        &self,
        listed: &ListedTable,
        selection: SelectedAs,
        described: &[DescribedColumn],
        filled: &CatalogRows,
        indexed: &CatalogRows,
        refusal: Option<u16>,
    ) -> TableDescription {
        let (columns, mut stored): (Vec<Column>, Vec<CatalogColumn>) = described.iter().map(describe_column).unzip();
        for row in filled {
            let [Some(name), Some(extra), default] = &row[..] else {
                continue;
            };
            let Some(at) = columns.iter().position(|column| column.name == *name) else {
                continue;
            };
            stored[at].default.clone_from(default);
            stored[at].follows_updates = extra.contains("on update");
            if extra.contains("auto_increment") && columns[at].kind == ColumnKind::Integer {
                stored[at].usable_as = ColumnUse::Counter { is_in_blocks: false };
            }
        }
        let mut order: Vec<&String> = Vec::new();
        for row in indexed {
            let [Some(name), Some(index), Some(place)] = &row[..] else {
                continue;
            };
            order.extend((index == "PRIMARY").then_some(name));
            if let Some(at) = columns.iter().position(|column| column.name == *name) {
                stored[at].is_indexed |= place == "1";
            }
        }
        let mut key: Vec<usize> = (0..columns.len()).filter(|at| columns[*at].key).collect();
        key.sort_by_key(|at| order.iter().position(|name| **name == columns[*at].name));
        let obstacle = diagnosis!("its storage engine has no snapshots").with_remedy(format!(
            "run ALTER TABLE {} ENGINE = InnoDB",
            quoted_table_name(&listed.full_name())
        ));
        TableDescription {
            dialect: SqlDialect::Mysql,
            name: listed.full_name().into(),
            id: None,
            quoted: quoted_table_name(&listed.full_name()),
            partitions: Vec::new(),
            selection,
            table: Arc::new(Table {
                database: listed.schema.clone(),
                schema: listed.schema.clone(),
                name: listed.name.clone(),
                keyed: !key.is_empty(),
                id_restarts: false,
                id_generation: None,
                name_case: self.selector.name_case(),
                columns,
            }),
            columns: stored,
            key,
            hides_rows: false,
            hides_columns: refusal.is_some_and(|code| DENIED.contains(&code)),
            // The server checks the privilege before it waits.
            is_readable: refusal.is_none_or(|code| code == ER_LOCK_WAIT_TIMEOUT),
            published: None,
            obstacle: (!has_engine(listed, "InnoDB")).then_some(obstacle),
        }
    }
}

pub(super) fn has_engine(table: &ListedTable, name: &str) -> bool {
    table
        .engine
        .as_ref()
        .is_some_and(|engine| engine.eq_ignore_ascii_case(name))
}

/// Describes a column with the kind that the binlog's decoder gives it.
fn describe_column(described: &DescribedColumn) -> (Column, CatalogColumn) {
    let quoted = format!("`{}`", described.name.replace('`', "``"));
    let type_name = described.column_type.split(['(', ' ']).next().unwrap_or_default();
    let (kind, usable_as) = match type_name {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" => (ColumnKind::Integer, ColumnUse::Order),
        "bit" => (ColumnKind::Binary, ColumnUse::Nothing),
        "decimal" => (ColumnKind::Numeric, ColumnUse::Order),
        "float" | "double" => (ColumnKind::Float, ColumnUse::Nothing),
        "json" => (ColumnKind::Json, ColumnUse::Nothing),
        "uuid" => (ColumnKind::Uuid, ColumnUse::Order),
        "date" => (ColumnKind::Text, ColumnUse::Date),
        "datetime" => (ColumnKind::Text, ColumnUse::LocalTime),
        "timestamp" => (ColumnKind::Text, ColumnUse::Time),
        "time" | "inet4" | "inet6" => (ColumnKind::Text, ColumnUse::Order),
        // These sort by their number, and compare by their text.
        "enum" | "set" => (ColumnKind::Text, ColumnUse::Nothing),
        _ if described.charset.is_some() => (ColumnKind::Text, ColumnUse::Order),
        _ => (ColumnKind::Binary, ColumnUse::Order),
    };
    // Each byte of latin1 is a character.
    let has_gaps = |charset: &String| !charset.starts_with("utf") && charset != "latin1";
    let is_converted =
        usable_as == ColumnUse::Order && !described.key && described.charset.as_ref().is_some_and(has_gaps);
    // The binlog has no leading zeros, and all digits of a float.
    let selected = if kind == ColumnKind::Float {
        format!("{quoted} * 1e0")
    } else if described.column_type.ends_with("zerofill") {
        format!("{quoted} + 0")
    } else if is_converted {
        // The server would write `?` for a byte that is no character. Such a text comes as its bytes, after the byte FF.
        let text = format!("CONVERT({quoted} USING utf8mb4)");
        format!(
            "IF(CHAR_LENGTH(REPLACE({text}, '?', '')) < CHAR_LENGTH(REPLACE({quoted}, '?', '')), \
                 CONCAT(X'FF', CAST({quoted} AS BINARY)), CAST({text} AS BINARY))"
        )
    } else {
        quoted.clone()
    };
    let column = Column {
        name: described.name.clone(),
        kind,
        declared: parse_declared_type(&described.column_type, DatabaseKind::Mysql),
        key: described.key,
    };
    let stored = CatalogColumn {
        quoted,
        selected,
        usable_as,
        is_string: described.charset.is_some() && (type_name.ends_with("char") || type_name.ends_with("text")),
        is_widened: type_name == "float",
        follows_updates: false,
        is_indexed: false,
        default: None,
    };
    (column, stored)
}
