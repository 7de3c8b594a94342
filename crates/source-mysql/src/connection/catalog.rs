//! Asks about many tables in few round trips. A table's name is its schema and its own name.

use std::collections::{BTreeSet, HashMap};

use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::mysql::{ER_LOCK_WAIT_TIMEOUT, MysqlClientError};
use tailpost_core::report::Failure;

use super::server::quote_literal;
use crate::error::MysqlError;

/// MariaDB reads a file for each table in a query of the catalog, and the query has a time limit.
const MAX_DESCRIBED: usize = 500;
/// A statement locks all its tables until it has opened the last one.
const MAX_OPENED: usize = 50;

/// The codes for a lock timeout, and for the time limits of MySQL and MariaDB.
const TIMEOUTS: [u16; 3] = [ER_LOCK_WAIT_TIMEOUT, 3024, 1969];

pub(crate) type CatalogRows = Vec<Vec<Option<String>>>;

/// A query of a view in information_schema.
pub(crate) struct CatalogQuery {
    pub(crate) action: &'static str,
    pub(crate) cells: &'static str,
    pub(crate) view: &'static str,
    /// The SQL after the condition for the tables.
    pub(crate) rest: &'static str,
}

impl CatalogQuery {
    /// Returns the rows of each table.
    pub(crate) async fn run(
        &self,
        client: &mut MysqlClient,
        tables: &[(&str, &str)],
    ) -> Result<Vec<CatalogRows>, MysqlError> {
        let mut answers = Vec::new();
        for chunk in tables.chunks(MAX_DESCRIBED) {
            let mut found = HashMap::<_, CatalogRows>::new();
            if chunk.len() > 1 {
                let statement = self.statement(", TABLE_NAME, TABLE_SCHEMA", chunk);
                for mut row in client.query(self.action, &statement).await? {
                    let table = row.pop().flatten().zip(row.pop().flatten());
                    found.entry(table.unwrap_or_default()).or_default().push(row);
                }
            }
            for &(schema, name) in chunk {
                answers.push(match found.remove(&(schema.to_owned(), name.to_owned())) {
                    Some(rows) => rows,
                    // The server may spell the name in another case, and MariaDB does not list a table during ALTER TABLE.
                    None => {
                        client
                            .query(self.action, &self.statement("", &[(schema, name)]))
                            .await?
                    }
                });
            }
        }
        Ok(answers)
    }

    fn statement(&self, more_cells: &str, tables: &[(&str, &str)]) -> String {
        let Self { cells, view, rest, .. } = self;
        let schemas = name_list_sql(tables.iter().map(|table| table.0));
        let names = name_list_sql(tables.iter().map(|table| table.1));
        format!(
            "SELECT {cells}{more_cells} FROM information_schema.{view} \
             WHERE TABLE_SCHEMA IN ({schemas}) AND TABLE_NAME IN ({names}) {rest}"
        )
    }
}

pub(crate) fn name_list_sql<'a>(names: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(quote_literal)).join(", ")
}

/// Opens the tables with all their columns, and reads no row. Returns the code with which the server refuses each table.
/// Waits only for an exclusive lock, which an ALTER TABLE takes to commit. If that lasts, the code is that of a lock timeout.
pub(crate) async fn open_tables(client: &mut MysqlClient, quoted: &[String]) -> Result<Vec<Option<u16>>, MysqlError> {
    let mut refusals = Vec::new();
    for chunk in quoted.chunks(MAX_OPENED) {
        let refusal = open_together(client, chunk).await?;
        for table in chunk.chunks(1) {
            let refusal = match refusal {
                Some(_) if chunk.len() > 1 => open_together(client, table).await?,
                _ => refusal,
            };
            refusals.push(match refusal {
                // This statement passes the locks that keep readers out. It too needs a privilege on the whole table.
                Some(code) if TIMEOUTS.contains(&code) => {
                    refusal_of(client, &format!("SHOW CREATE TABLE {}", table[0])).await?
                }
                _ => refusal,
            });
        }
    }
    Ok(refusals)
}

async fn open_together(client: &mut MysqlClient, quoted: &[String]) -> Result<Option<u16>, MysqlError> {
    let probe = |table: &String| format!("(SELECT 1 FROM (SELECT * FROM {table} LIMIT 0) opened)");
    let statement = format!(
        "/*M! SET STATEMENT lock_wait_timeout = 0 FOR */ SELECT /*+ MAX_EXECUTION_TIME(50) */ {}",
        Vec::from_iter(quoted.iter().map(probe)).join(", ")
    );
    refusal_of(client, &statement).await
}

async fn refusal_of(client: &mut MysqlClient, statement: &str) -> Result<Option<u16>, MysqlError> {
    match client.query("open the selected tables", statement).await {
        Ok(_) => Ok(None),
        Err(MysqlClientError::Server { source, .. }) if !source.is_transient() || TIMEOUTS.contains(&source.code) => {
            Ok(Some(source.code))
        }
        Err(error) => Err(error.into()),
    }
}
