//! Deletes rows without harm to the application's own rows and transactions.

use tailpost_clients::mysql::MysqlClientError;
use tailpost_sql::{TableDescription, WriteOutcome};

use super::MysqlTableConnection;
use super::lock_watch::ER_LOCK_WAIT_TIMEOUT;
use crate::connection::catalog::name_list_sql;
use crate::connection::server::{Flavor, parse_first_row_cell, quote_literal};
use crate::error::MysqlError;

const ER_LOCK_DEADLOCK: u16 = 1213;
const ER_LOCK_NOWAIT: u16 = 3572;
pub(super) const GAVE_WAY: [u16; 3] = [ER_LOCK_WAIT_TIMEOUT, ER_LOCK_DEADLOCK, ER_LOCK_NOWAIT];
/// A foreign key's error with and without its name, and a trigger's SIGNAL.
const ROW_MUST_STAY: [u16; 3] = [1451, 1217, 1644];

impl MysqlTableConnection {
    /// MariaDB shows a key's rule only to a user who may change its table, so a key without a rule counts too. It opens each
    /// table that the query may concern, so only the outboxes' own databases are searched there.
    pub(super) async fn search_foreign_keys(
        &mut self,
        tables: &[TableDescription],
    ) -> Result<Vec<Option<String>>, MysqlError> {
        const ACTION: &str = "list the foreign keys that refer to an outbox";
        let mut keys = vec![None; tables.len()];
        if tables.is_empty() {
            return Ok(keys);
        }
        let schemas = name_list_sql(tables.iter().map(|stored| stored.table.schema.as_str()));
        let names = name_list_sql(tables.iter().map(|stored| stored.table.name.as_str()));
        let searched = match self.facts.flavor {
            Flavor::Mysql => "TRUE".to_owned(),
            Flavor::Mariadb => format!("TABLE_SCHEMA IN ({schemas})"),
        };
        let statement = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, CONCAT(REFERENCED_TABLE_SCHEMA, '.', REFERENCED_TABLE_NAME) \
             FROM information_schema.KEY_COLUMN_USAGE \
             WHERE {searched} AND REFERENCED_TABLE_SCHEMA IN ({schemas}) AND REFERENCED_TABLE_NAME IN ({names})"
        );
        for row in self.client.query(ACTION, &statement).await? {
            let [Some(schema), Some(name), Some(key), Some(referred)] = &row[..] else {
                continue;
            };
            let Some(at) = tables.iter().position(|table| table.matches_name_in_log(referred)) else {
                continue;
            };
            let is_harmless = format!(
                "SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = {} AND TABLE_NAME = {} \
                 AND CONSTRAINT_NAME = {} AND DELETE_RULE IN ('RESTRICT', 'NO ACTION')",
                quote_literal(schema),
                quote_literal(name),
                quote_literal(key)
            );
            if keys[at].is_none() && self.client.query(ACTION, &is_harmless).await?.is_empty() {
                keys[at] = Some(format!("{name}.{key}"));
            }
        }
        Ok(keys)
    }

    /// Locks the rows, and their entries in each unique index. An INSERT of the same value locks such an entry alone.
    async fn lock_rows_without_waiting(&mut self, table: &TableDescription, condition: &str) -> Result<(), MysqlError> {
        const ACTION: &str = "lock delivered rows";
        let name = &table.quoted;
        let rows = format!("{} WHERE {condition}", table.quoted_with_key_index());
        self.client
            .query(ACTION, &format!("SELECT count(*) FROM {rows} FOR UPDATE NOWAIT"))
            .await?;
        let unique = format!(
            "SELECT replace(INDEX_NAME, '`', '``'), group_concat('`', replace(COLUMN_NAME, '`', '``'), '`') \
             FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND NON_UNIQUE = 0 \
             AND IS_VISIBLE = 'YES' AND INDEX_NAME <> 'PRIMARY' GROUP BY INDEX_NAME HAVING count(COLUMN_NAME) = count(*)",
            quote_literal(&table.table.schema),
            quote_literal(&table.table.name)
        );
        for row in self.client.query(ACTION, &unique).await? {
            let [Some(index), Some(columns)] = &row[..] else {
                continue;
            };
            let lock = format!(
                "SELECT STRAIGHT_JOIN count(*) FROM (SELECT {columns} FROM {rows} LIMIT {}) old_rows \
                 JOIN {name} entries FORCE INDEX (`{index}`) USING ({columns}) FOR UPDATE OF entries NOWAIT",
                u32::MAX
            );
            self.client.query(ACTION, &lock).await?;
        }
        Ok(())
    }

    /// A DELETE that waits for a lock holds other locks, and InnoDB ends a deadlock by rolling back the smaller transaction,
    /// which is the application's. MariaDB is told never to wait. MySQL first locks all rows without waiting.
    pub(super) async fn delete_in_transaction(
        &mut self,
        table: &TableDescription,
        condition: &str,
    ) -> Result<WriteOutcome, MysqlError> {
        const ACTION: &str = "delete delivered rows";
        let deleting = async {
            self.client.query(ACTION, "BEGIN").await?;
            if self.facts.flavor == Flavor::Mysql {
                self.lock_rows_without_waiting(table, condition).await?;
            }
            self.client.query(ACTION, &table.delete_sql(condition)).await?;
            let count = self.client.query(ACTION, "SELECT ROW_COUNT()").await?;
            self.client.query(ACTION, "COMMIT").await?;
            parse_first_row_cell(&count, 0, "ROW_COUNT()", "a number")
        };
        let error: MysqlError = match deleting.await {
            Ok(rows) => return Ok(WriteOutcome::Rows(rows)),
            Err(error) => error,
        };
        self.client.query(ACTION, "ROLLBACK").await?;
        match &error {
            MysqlError::Client(MysqlClientError::Server { source, .. }) if GAVE_WAY.contains(&source.code) => {
                Ok(WriteOutcome::GaveWay)
            }
            MysqlError::Client(MysqlClientError::Server { source, .. }) if ROW_MUST_STAY.contains(&source.code) => {
                Ok(WriteOutcome::Refused(Box::new(error.into())))
            }
            _ => Err(error),
        }
    }
}
