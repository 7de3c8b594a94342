//! Notices that a table was replaced during a snapshot, as gh-ost and pt-online-schema-change do. The server shows the new
//! table in the old snapshot without an error, and without the rows that were copied since.
//!
//! A table's id needs the privilege PROCESS. But the server prepares a statement again when its table has changed, and counts
//! that. So each table gets a prepared statement before the snapshot.

use std::sync::Arc;

use tailpost_clients::mysql::client::MysqlClient;
use tailpost_core::report::sql::quote_mysql_literal;
use tailpost_table_access::TableDescription;

use crate::error::MysqlError;

const ACTION: &str = "look whether a table was replaced";
/// A table that falls out of the server's cache looks changed too. That cache holds at least 400 tables.
const MAX_PREPARED: usize = 300;

#[derive(Debug, Default)]
pub(crate) struct TableSwapDetector {
    /// The tables with a prepared statement. Empty if there are too many; then any migration on the server counts.
    prepared: Vec<Arc<str>>,
    counters: Vec<Vec<Option<String>>>,
}

impl TableSwapDetector {
    pub(crate) async fn begin(client: &mut MysqlClient, tables: &[&TableDescription]) -> Result<Self, MysqlError> {
        let mut watch = Self::default();
        for (number, table) in tables.iter().enumerate().filter(|_| tables.len() <= MAX_PREPARED) {
            let probe = quote_mysql_literal(&format!("SELECT 1 FROM {} LIMIT 0", table.quoted));
            client
                .query(ACTION, &format!("PREPARE table{number} FROM {probe}"))
                .await?;
            watch.prepared.push(Arc::clone(&table.name));
        }
        watch.counters = watch.query_schema_change_counters(client).await?;
        Ok(watch)
    }

    pub(crate) async fn is_table_unchanged(
        &self,
        client: &mut MysqlClient,
        table: &TableDescription,
    ) -> Result<bool, MysqlError> {
        if let Some(number) = self.prepared.iter().position(|name| *name == table.name) {
            client.query(ACTION, &format!("EXECUTE table{number}")).await?;
        }
        Ok(self.query_schema_change_counters(client).await? == self.counters)
    }

    async fn query_schema_change_counters(
        &self,
        client: &mut MysqlClient,
    ) -> Result<Vec<Vec<Option<String>>>, MysqlError> {
        let statement = if self.prepared.is_empty() {
            "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_alter_table', 'Com_rename_table')"
        } else {
            "SHOW SESSION STATUS LIKE 'Com_stmt_reprepare'"
        };
        Ok(client.query(ACTION, statement).await?)
    }
}
