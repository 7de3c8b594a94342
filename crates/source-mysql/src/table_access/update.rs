//! Marks rows without harm to the application's own transactions, and reads the rules that a table has for an UPDATE.

use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::writer::{MysqlParameter, MysqlWriter};
use tailpost_source::SqlDialect;
use tailpost_sql::{RowUpdate, SqlValue, TableDescription, UpdateRules, WriteOutcome};

use super::delete::GAVE_WAY;
use super::{MysqlTableConnection, SETTINGS};
use crate::connection::server::{Flavor, quote_literal};
use crate::error::MysqlError;

const ACTION: &str = "mark delivered rows";
/// Without a strict mode, the server would store another value in place of one that does not fit.
const STRICT: &str = "SET SESSION sql_mode = 'STRICT_ALL_TABLES'";
/// A NULL, a duplicate, a number, a text or a character that does not fit; a foreign key; a trigger's SIGNAL; and the
/// CHECK of MySQL and of MariaDB.
const ROW_REFUSES: [u16; 12] = [1048, 1062, 1264, 1265, 1366, 1406, 3988, 1216, 1452, 1644, 3819, 4025];

const COLUMNS: &str = "SELECT COLUMN_NAME, IS_NULLABLE, CHARACTER_MAXIMUM_LENGTH, NUMERIC_PRECISION, COLUMN_TYPE \
                       FROM information_schema.COLUMNS";

impl MysqlTableConnection {
    async fn connect_writer(&self) -> Result<MysqlWriter, MysqlClientError> {
        let mut writer = self.endpoint.connect_writer(self.client.is_tls()).await?;
        for statement in SETTINGS.into_iter().chain([STRICT]) {
            writer.execute(ACTION, statement, Vec::new()).await?;
        }
        Ok(writer)
    }

    /// Waits for no row's lock, for the reason that [`Self::delete_in_transaction`] gives. MySQL can still wait a second for
    /// a locked gap in an index of a marked column, because no statement can test such a gap.
    pub(super) async fn update_in_transaction(
        &mut self,
        table: &TableDescription,
        updates: &[RowUpdate],
    ) -> Result<WriteOutcome, MysqlError> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.connect_writer().await?,
        };
        let locks_first = self.facts.flavor == Flavor::Mysql;
        let updating = async {
            let mut rows = 0;
            writer.execute(ACTION, "BEGIN", Vec::new()).await?;
            for update in updates {
                if locks_first {
                    let (table, condition) = (table.quoted_with_key_index(), &update.condition);
                    let lock = format!("SELECT count(*) FROM {table} WHERE {condition} FOR UPDATE NOWAIT");
                    writer.execute(ACTION, &lock, Vec::new()).await?;
                }
                let parameters = Vec::from_iter(update.values.iter().map(|(_, value)| match value {
                    SqlValue::Null => MysqlParameter::NULL,
                    SqlValue::Integer(number) => MysqlParameter::Int(*number),
                    SqlValue::Text(text) => text.into(),
                }));
                rows += writer
                    .execute(ACTION, &update.to_sql(table, |_| "?".to_owned()), parameters)
                    .await?;
            }
            writer.execute(ACTION, "COMMIT", Vec::new()).await.map(|_| rows)
        };
        let outcome = match updating.await {
            Ok(rows) => Ok(WriteOutcome::Rows(rows)),
            Err(MysqlClientError::Server { action, source }) => {
                writer.execute(ACTION, "ROLLBACK", Vec::new()).await?;
                let (code, error) = (
                    source.code,
                    MysqlError::from(MysqlClientError::Server { action, source }),
                );
                if GAVE_WAY.contains(&code) {
                    Ok(WriteOutcome::GaveWay)
                } else if ROW_REFUSES.contains(&code) {
                    Ok(WriteOutcome::Refused(Box::new(error.into())))
                } else {
                    Err(error)
                }
            }
            Err(error) => return Err(error.into()),
        };
        self.writer = Some(writer);
        outcome
    }

    /// The catalog shows a trigger only to a user with the privilege TRIGGER.
    pub(super) async fn query_update_rules(&mut self, table: &TableDescription) -> Result<UpdateRules, MysqlError> {
        const ACTION: &str = "read a table's constraints";
        let (schema, name) = (quote_literal(&table.table.schema), quote_literal(&table.table.name));
        let of_table = format!("WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {name}");
        let mut rules = UpdateRules::default();
        for row in self.client.query(ACTION, &format!("{COLUMNS} {of_table}")).await? {
            let [Some(column), Some(is_nullable), length, digits, Some(column_type)] = &row[..] else {
                continue;
            };
            let quoted = SqlDialect::Mysql.quote_name(column);
            if is_nullable == "NO" {
                rules
                    .constraints
                    .push(("NOT NULL".to_owned(), format!("{quoted} IS NOT NULL")));
            }
            if let Some(labels) = column_type.strip_prefix("enum") {
                rules
                    .constraints
                    .push((column_type.clone(), format!("{quoted} IN {labels}")));
            } else if let Some(digits) = digits {
                rules
                    .constraints
                    .push((column_type.clone(), format!("abs({quoted}) < 1e{digits}")));
            } else if let Some(length) = length.as_ref().and_then(|length| length.parse().ok()) {
                rules.lengths.push((column.clone(), length));
            }
        }
        let checks = match self.facts.flavor {
            Flavor::Mysql => format!(
                "SELECT CONSTRAINT_NAME, CHECK_CLAUSE FROM information_schema.CHECK_CONSTRAINTS JOIN \
                 information_schema.TABLE_CONSTRAINTS USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME) {of_table} AND \
                 ENFORCED = 'YES'"
            ),
            Flavor::Mariadb => format!(
                "SELECT CONSTRAINT_NAME, CHECK_CLAUSE FROM information_schema.CHECK_CONSTRAINTS \
                 WHERE CONSTRAINT_SCHEMA = {schema} AND TABLE_NAME = {name}"
            ),
        };
        // MySQL has had that view since 8.0.16, and writes a backslash before each quote there.
        for mut row in self.client.query(ACTION, &checks).await.unwrap_or_default() {
            let clause = row.pop().flatten().map(|clause| clause.replace("\\'", "'"));
            rules.constraints.extend(row.pop().flatten().zip(clause));
        }
        let partitioning = format!(
            "SELECT DISTINCT PARTITION_EXPRESSION, SUBPARTITION_EXPRESSION FROM information_schema.PARTITIONS {of_table}"
        );
        rules.partitioning.extend(
            self.client
                .query(ACTION, &partitioning)
                .await?
                .into_iter()
                .flatten()
                .flatten(),
        );
        let triggers = format!(
            "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {schema} \
             AND EVENT_OBJECT_TABLE = {name} AND EVENT_MANIPULATION = 'UPDATE'"
        );
        rules.triggers.extend(
            self.client
                .query(ACTION, &triggers)
                .await?
                .into_iter()
                .flatten()
                .flatten(),
        );
        Ok(rules)
    }
}
