//! Queries information_schema for the current definitions of tables.

use std::collections::{BTreeMap, BTreeSet};

use tailpost_binlog::rows::{DescribedColumn, DescribedTable};
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::mysql::{ER_LOCK_WAIT_TIMEOUT, MysqlClientError};
use tailpost_core::position::{BinlogCoordinates, KeptTable, LogCoordinates};
use tailpost_core::report::Failure;

use crate::assemble::tables::TableLookupResult;
use crate::connection::catalog::{CatalogQuery, open_tables};
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::{query_binlog_files, quote_literal};
use crate::error::MysqlError;
use crate::sql::ddl::split_schema_and_table;

/// The error codes `ER_BAD_DB_ERROR` and `ER_NO_SUCH_TABLE`.
const NOT_THERE: [u16; 2] = [1049, 1146];

const COLUMNS: CatalogQuery = CatalogQuery {
    action: "read a table's columns from information_schema",
    cells: "COLUMN_NAME, COLUMN_TYPE, CHARACTER_SET_NAME, COLUMN_KEY = 'PRI'",
    view: "COLUMNS",
    rest: "ORDER BY ORDINAL_POSITION",
};
const CHARSET_AND_TIME: CatalogQuery = CatalogQuery {
    action: COLUMNS.action,
    cells: "SUBSTRING_INDEX(TABLE_COLLATION, '_', 1), FLOOR(UNIX_TIMESTAMP(CREATE_TIME))",
    view: "TABLES",
    rest: "",
};

/// A connection for querying table definitions. Its methods take table names as `schema.table`.
#[derive(Debug)]
pub(crate) struct SchemaConnection(MysqlClient);

#[derive(Debug)]
pub(crate) enum TablePresence {
    There(PresentTable),
    Gone,
    /// The user may not see the table, so it is unknown whether the table exists.
    Hidden,
}

#[derive(Debug)]
pub(crate) struct PresentTable {
    pub(crate) table: KeptTable,
    /// The table's `CREATE_TIME` in seconds since 1970. Every ALTER TABLE updates it.
    pub(crate) changed_s: Option<i64>,
}

/// Table definitions that reflect all DDL up to the binlog position `from`, and no DDL after `to`.
#[derive(Debug)]
pub(crate) struct CatalogSnapshot {
    pub(crate) tables: BTreeMap<String, PresentTable>,
    pub(crate) from: LogCoordinates,
    pub(crate) to: LogCoordinates,
}

/// Looks up a table whose binlog description has column names but lacks a type. Uses a separate connection.
pub(crate) async fn describe_table(endpoint: &MysqlEndpoint, table: &str) -> Result<TableLookupResult, MysqlError> {
    let mut catalog = SchemaConnection::connect(endpoint).await?;
    let presence = catalog.query_table(table).await?;
    catalog.close().await;
    Ok(match presence {
        TablePresence::There(present) => TableLookupResult::Table(DescribedTable {
            columns: present.table.columns,
        }),
        TablePresence::Gone => TableLookupResult::Gone,
        TablePresence::Hidden => TableLookupResult::Hidden,
    })
}

impl SchemaConnection {
    pub(crate) async fn connect(endpoint: &MysqlEndpoint) -> Result<Self, MysqlError> {
        const ACTION: &str = "prepare the connection for reading table definitions";
        let mut client = endpoint.connect().await?;
        client
            .query(ACTION, "SET SESSION time_zone = '+00:00', lock_wait_timeout = 1")
            .await?;
        // Make MySQL show its generated invisible primary key, which the binlog always contains. Other servers reject
        // this setting, which is harmless.
        match client
            .query(
                ACTION,
                "SET SESSION show_gipk_in_create_table_and_information_schema = ON",
            )
            .await
        {
            Ok(_) | Err(MysqlClientError::Server { .. }) => Ok(Self(client)),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) async fn close(self) {
        self.0.close().await;
    }

    pub(crate) async fn query_binlog_files(&mut self) -> Result<Vec<BinlogCoordinates>, MysqlError> {
        query_binlog_files(&mut self.0).await
    }

    pub(crate) async fn query_table(&mut self, table: &str) -> Result<TablePresence, MysqlError> {
        let found = self.query_tables(&[split_schema_and_table(table)]).await?.pop();
        Ok(found.unwrap_or(TablePresence::Gone))
    }

    /// Like [`Self::query_table`], for each pair of a schema and a table.
    pub(crate) async fn query_tables(&mut self, names: &[(&str, &str)]) -> Result<Vec<TablePresence>, MysqlError> {
        let columns = COLUMNS.run(&mut self.0, names).await?;
        let details = CHARSET_AND_TIME.run(&mut self.0, names).await?;
        let mut tables = Vec::new();
        for ((columns, details), (schema, name)) in columns.into_iter().zip(details).zip(names) {
            let columns = columns.into_iter().filter_map(|row| {
                let mut cells = row.into_iter();
                Some(DescribedColumn {
                    name: cells.next()??,
                    column_type: cells.next()??,
                    charset: cells.next()?,
                    key: cells.next()?? == "1",
                })
            });
            let columns: Vec<_> = columns.collect();
            if columns.is_empty() {
                // A table that had no columns but can be opened now was only just created, so it counts as gone too.
                let absent = query_whether_table_is_gone_or_hidden(&mut self.0, &format!("{schema}.{name}")).await?;
                tables.push(absent.unwrap_or(TablePresence::Gone));
                continue;
            }
            let mut cells = details.into_iter().flatten();
            tables.push(TablePresence::There(PresentTable {
                table: KeptTable {
                    columns,
                    charset: cells.next().flatten(),
                    read_as: None,
                },
                changed_s: cells.next().flatten().and_then(|seconds| seconds.parse().ok()),
            }));
        }
        Ok(tables)
    }

    /// Returns the default charset of a table's schema.
    pub(crate) async fn query_schema_charset(&mut self, table: &str) -> Result<Option<String>, MysqlError> {
        let schema = quote_literal(split_schema_and_table(table).0);
        let statement =
            format!("SELECT DEFAULT_CHARACTER_SET_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = {schema}");
        let rows = self.0.query("read a schema's default charset", &statement).await?;
        Ok(rows.into_iter().flatten().flatten().next())
    }

    /// Returns `names` without the tables that another connection holds under an exclusive metadata lock.
    pub(crate) async fn leave_out_locked_tables(
        &mut self,
        names: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, MysqlError> {
        let quoted = Vec::from_iter(names.iter().map(|name| quoted_table_name(name)));
        let refusals = names.iter().zip(open_tables(&mut self.0, &quoted).await?);
        Ok(refusals
            .filter(|(_, code)| *code != Some(ER_LOCK_WAIT_TIMEOUT))
            .map(|(name, _)| name.clone())
            .collect())
    }

    /// Returns the definitions of the named tables that exist and that the user may read.
    pub(crate) async fn query_table_definitions(
        &mut self,
        names: &BTreeSet<String>,
    ) -> Result<CatalogSnapshot, MysqlError> {
        let from = self.query_log_end().await?;
        let split = Vec::from_iter(names.iter().map(|name| split_schema_and_table(name)));
        // An ALTER TABLE reaches the binlog and information_schema at different moments. Opening the table waits until
        // both show it.
        let is_locked = self.leave_out_locked_tables(names).await? != *names;
        let found = self.query_tables(&split).await?;
        if is_locked || self.leave_out_locked_tables(names).await? != *names {
            return Err(MysqlClientError::lock_timeout(COLUMNS.action).into());
        }
        let mut tables = BTreeMap::new();
        for (name, presence) in names.iter().zip(found) {
            if let TablePresence::There(present) = presence {
                tables.insert(name.clone(), present);
            }
        }
        Ok(CatalogSnapshot {
            tables,
            from,
            to: self.query_log_end().await?,
        })
    }

    async fn query_log_end(&mut self) -> Result<LogCoordinates, MysqlError> {
        self.query_binlog_files()
            .await?
            .last()
            .map(BinlogCoordinates::log_coordinates)
            .ok_or_else(|| MysqlError::Answer {
                what: "SHOW BINARY LOGS",
                found: String::new(),
                expected: "at least one binlog file",
            })
    }
}

/// Opens a table without reading a row. Returns `None` on success, or else whether the table is missing or hidden from
/// the user. information_schema alone cannot tell these two cases apart.
pub(crate) async fn query_whether_table_is_gone_or_hidden(
    client: &mut MysqlClient,
    table: &str,
) -> Result<Option<TablePresence>, MysqlError> {
    let statement = format!("SELECT 1 FROM {} LIMIT 0", quoted_table_name(table));
    match client.query("check whether a table exists", &statement).await {
        Ok(_) => Ok(None),
        Err(MysqlClientError::Server { source, .. }) if NOT_THERE.contains(&source.code) => {
            Ok(Some(TablePresence::Gone))
        }
        Err(MysqlClientError::Server { source, .. }) if !source.is_transient() => Ok(Some(TablePresence::Hidden)),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn quoted_table_name(table: &str) -> String {
    format!("`{}`", table.replace('`', "``").replacen('.', "`.`", 1))
}
