//! Describes a selected table from the server's catalog.

use std::sync::Arc;

use tailpost_base::model::event::SelectedAs;
use tailpost_base::model::position::{DatabaseKind, DescribedColumn};
use tailpost_base::model::row::{Column, ColumnKind, Table};
use tailpost_io::clients::mysql::MysqlClientError;

use super::{MysqlTableConnection, READ};
use crate::mysql::connection::server::quote_literal;
use crate::mysql::error::MysqlError;
use crate::mysql::history::schema::quoted_table_name;
use crate::mysql::monitor::coverage::ListedTable;
use crate::sql::{CatalogColumn, ColumnUse, SqlDialect, TableDescription};
use crate::type_name::parse_declared_type;

impl MysqlTableConnection {
    pub(super) async fn describe_table(
        &mut self,
        listed: &ListedTable,
        selection: SelectedAs,
        described: &[DescribedColumn],
    ) -> Result<TableDescription, MysqlError> {
        let (columns, mut stored): (Vec<Column>, Vec<CatalogColumn>) = described.iter().map(describe_column).unzip();
        let of_table = format!(
            "TABLE_SCHEMA = {} AND TABLE_NAME = {}",
            quote_literal(&listed.schema),
            quote_literal(&listed.name)
        );
        let statement = format!("SELECT COLUMN_NAME, lower(EXTRA) FROM information_schema.COLUMNS WHERE {of_table}");
        for row in self
            .client
            .query("read the columns that the server fills", &statement)
            .await?
        {
            let [Some(name), Some(extra)] = &row[..] else { continue };
            let Some(at) = columns.iter().position(|column| column.name == *name) else {
                continue;
            };
            stored[at].follows_updates = extra.contains("on update");
            if extra.contains("auto_increment") && columns[at].kind == ColumnKind::Integer {
                stored[at].usable_as = ColumnUse::Counter { is_in_blocks: false };
            }
        }
        let statement = format!(
            "SELECT COLUMN_NAME FROM information_schema.STATISTICS WHERE {of_table} AND INDEX_NAME = 'PRIMARY' \
             ORDER BY SEQ_IN_INDEX"
        );
        let order = self.client.query("read a table's primary key", &statement).await?;
        let order: Vec<String> = order.into_iter().flatten().flatten().collect();
        let mut key: Vec<usize> = (0..columns.len()).filter(|at| columns[*at].key).collect();
        key.sort_by_key(|at| order.iter().position(|name| *name == columns[*at].name));
        let obstacle = format!(
            "its storage engine has no snapshots. Remedy: run ALTER TABLE {} ENGINE = InnoDB",
            quoted_table_name(&listed.full_name())
        );
        Ok(TableDescription {
            dialect: SqlDialect::Mysql,
            name: listed.full_name().into(),
            quoted: quoted_table_name(&listed.full_name()),
            partitions: Vec::new(),
            selection,
            table: Arc::new(Table {
                database: listed.schema.clone(),
                schema: listed.schema.clone(),
                name: listed.name.clone(),
                keyed: !key.is_empty(),
                id_restarts: false,
                name_case: self.selector.name_case(),
                columns,
            }),
            columns: stored,
            key,
            key_index: (!order.is_empty()).then_some("PRIMARY"),
            hides_rows: false,
            hides_columns: self.has_unreadable_columns(listed).await?,
            published: None,
            obstacle: (!has_engine(listed, "InnoDB")).then_some(obstacle),
        })
    }

    /// The catalog lists only the columns on which the user has a right. `*` needs the right on all of them.
    async fn has_unreadable_columns(&mut self, listed: &ListedTable) -> Result<bool, MysqlError> {
        const DENIED: [u16; 2] = [1142, 1143];
        let statement = format!("SELECT * FROM {} LIMIT 0", quoted_table_name(&listed.full_name()));
        match self.client.query(READ, &statement).await {
            Err(MysqlClientError::Server { source, .. }) if DENIED.contains(&source.code) => Ok(true),
            answer => Ok(answer.map(|_| false)?),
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
        is_widened: type_name == "float",
        follows_updates: false,
    };
    (column, stored)
}
