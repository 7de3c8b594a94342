//! Finds the AUTO_INCREMENT columns that give different rows the same number. The binlog does not show them.

use tailpost_clients::mysql::client::MysqlClient;
use tailpost_core::row::Table;

use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::quote_literal;
use crate::error::MysqlError;
use crate::history::schema;
use crate::sql::ddl::split_schema_and_table;

const ACTION: &str = "read a table's AUTO_INCREMENT column from information_schema";

/// When an AUTO_INCREMENT column begins at 1 again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AutoIncrementRestart {
    /// BLACKHOLE keeps no row from which it could count on.
    InEachStatement,
    /// MEMORY loses its rows and its counter.
    WithTheServer,
    /// MyISAM and Aria count separately for each value of the columns that precede the counter in its index.
    ForEachGroup,
}

impl AutoIncrementRestart {
    /// Completes the words "the counter restarts".
    pub(crate) fn describe_when_counter_restarts(self) -> &'static str {
        match self {
            Self::InEachStatement => "in each statement",
            Self::WithTheServer => "with the server",
            Self::ForEachGroup => "for each value of the earlier columns of its index",
        }
    }
}

/// Whether the column [`Table::ID`] of this `schema.table` is a counter that restarts. False if the table is gone or
/// hidden from the user. Uses a separate connection.
pub(crate) async fn query_whether_id_counter_restarts(
    endpoint: &MysqlEndpoint,
    table: &str,
) -> Result<bool, MysqlError> {
    let mut client = endpoint.connect().await?;
    let restart = query_auto_increment_restart(&mut client, table, Table::ID).await;
    client.close().await;
    Ok(restart?.is_some())
}

/// `None` if the column is no counter, or a counter that never restarts.
pub(crate) async fn query_auto_increment_restart(
    client: &mut MysqlClient,
    table: &str,
    column: &str,
) -> Result<Option<AutoIncrementRestart>, MysqlError> {
    let (schema, name) = split_schema_and_table(table);
    let of_table = format!(
        "TABLE_SCHEMA = {} AND TABLE_NAME = {}",
        quote_literal(schema),
        quote_literal(name)
    );
    let of_column = format!("{of_table} AND COLUMN_NAME = {}", quote_literal(column));
    let mut engine = query_information_schema(client, "ENGINE", "TABLES", &of_table)
        .await?
        .pop();
    // MariaDB lists tables by their files, and ALTER TABLE briefly removes a table's file. Opening the table waits.
    if engine.is_none()
        && schema::query_whether_table_is_gone_or_hidden(client, table)
            .await?
            .is_none()
    {
        engine = query_information_schema(client, "ENGINE", "TABLES", &of_table)
            .await?
            .pop();
    }
    let restart = match engine.as_deref() {
        Some("BLACKHOLE") => AutoIncrementRestart::InEachStatement,
        Some("MEMORY") => AutoIncrementRestart::WithTheServer,
        Some("MyISAM" | "Aria") => {
            let places = query_information_schema(client, "SEQ_IN_INDEX", "STATISTICS", &of_column).await?;
            if places.iter().any(|place| place == "1") {
                return Ok(None);
            }
            AutoIncrementRestart::ForEachGroup
        }
        _ => return Ok(None),
    };
    let extras = query_information_schema(client, "EXTRA", "COLUMNS", &of_column).await?;
    Ok(extras
        .iter()
        .any(|extra| extra.contains("auto_increment"))
        .then_some(restart))
}

async fn query_information_schema(
    client: &mut MysqlClient,
    column: &str,
    view: &str,
    condition: &str,
) -> Result<Vec<String>, MysqlError> {
    let statement = format!("SELECT {column} FROM information_schema.{view} WHERE {condition}");
    let rows = client.query(ACTION, &statement).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}
