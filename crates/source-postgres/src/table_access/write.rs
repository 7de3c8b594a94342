//! Marks and deletes rows without harm to the application's own transactions, and reads the rules that a table has for
//! an UPDATE.

use jiff::tz::Offset;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_source::{DatabaseError, SqlDialect};
use tailpost_table_access::{
    HIDDEN_MESSAGE, QueryRow, RowWrite, TableDescription, UpdateRules, WriteOutcome, zone_literal,
};

use super::PostgresTableConnection;
use crate::connection::control::column_value;
use crate::error::PostgresError;
use crate::lock_free_sql::expression_sql;

pub(super) const MARK: &str = "mark delivered rows";

const VALUE_ERRORS: &str = "22";
/// Their messages have only names. The row is in the detail.
const CONSTRAINT_ERRORS: &str = "23";

/// Each row is a kind of rule, a name, a text and the place of its table, from 1. A partition can have rules of its own. 16 is the bit of UPDATE in a
/// trigger's type.
fn update_rules_sql() -> String {
    format!("
SELECT rules.*, place FROM unnest($1::text[]) WITH ORDINALITY wanted(name, place), LATERAL (
WITH RECURSIVE family(id) AS (SELECT wanted.name::regclass::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id),
    columns AS (SELECT * FROM pg_attribute WHERE attrelid = wanted.name::regclass AND attnum > 0 AND NOT attisdropped)
SELECT 'length', attname::text, (greatest(atttypmod, typtypmod) - 4)::text FROM columns JOIN pg_type t ON t.oid = atttypid
    WHERE ARRAY[atttypid, typbasetype] && '{{varchar,bpchar}}'::regtype[]::oid[] AND greatest(atttypmod, typtypmod) > 4
UNION SELECT 'constraint', 'NOT NULL', quote_ident(attname) || ' IS NOT NULL' FROM columns WHERE attnotnull
UNION SELECT 'constraint', conname::text, {check} FROM pg_constraint
    WHERE contype = 'c' AND conrelid = wanted.name::regclass
UNION SELECT 'partitioning', '', concat_ws(', ', {partition_key}, (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
    WHERE attrelid = id AND attnum = ANY (partattrs::int2[]))) FROM pg_partitioned_table JOIN family ON partrelid = id
UNION SELECT 'trigger', tgname::text, '' FROM pg_trigger JOIN family ON tgrelid = id
    WHERE NOT tgisinternal AND tgenabled IN ('O', 'A') AND tgtype & 16 <> 0
UNION SELECT 'publication', pubname::text, '' FROM pg_publication WHERE pubname <> $2
    AND (puballtables OR oid IN (SELECT prpubid FROM pg_publication_rel JOIN family ON prrelid = id))
) rules",
        check = expression_sql("conbin", "conrelid"),
        partition_key = expression_sql("partexprs", "partrelid"),
    )
}

/// A DELETE cannot skip locked rows, because that needs the privilege UPDATE.
pub(super) fn write_sql(table: &TableDescription, write: &RowWrite) -> String {
    let (name, key, condition) = (&table.quoted, table.column_list_sql(&table.key), &write.condition);
    if write.values.is_empty() {
        return format!("DELETE FROM {name} WHERE {condition}");
    }
    format!(
        "UPDATE {name} SET {} WHERE ({key}) IN (SELECT {key} FROM {name} WHERE {condition} FOR NO KEY UPDATE SKIP LOCKED) \
         RETURNING 1",
        write.assignments_sql(table, |value| value.to_literal(SqlDialect::Postgres))
    )
}

/// Whether one of the rows is the cause. If so, this removes the texts that can show its values.
fn hide_row_in_refusal(error: &mut PostgresError) -> bool {
    let PostgresError::Client(PostgresClientError::Server { source, .. }) = error else {
        return false;
    };
    let is_from_trigger = source.routine == "exec_stmt_raise";
    if is_from_trigger || source.code.starts_with(VALUE_ERRORS) {
        HIDDEN_MESSAGE.clone_into(&mut source.message);
    } else if !source.code.starts_with(CONSTRAINT_ERRORS) {
        return false;
    }
    (source.detail, source.hint) = (None, None);
    true
}

impl PostgresTableConnection {
    /// One request without BEGIN is one transaction, which the server ends by itself. Returns the last statement's count of rows.
    pub(super) async fn run_write(
        &self,
        action: &'static str,
        statements: impl Iterator<Item = String>,
        zone: Offset,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<u64, PostgresError> {
        // The lock timeout is below the default `deadlock_timeout`, so no deadlock ends a statement of the application.
        let request = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {}; SET LOCAL TIME ZONE INTERVAL {} HOUR TO MINUTE; \
             SET LOCAL lock_timeout = '100ms'; SET LOCAL synchronous_commit = local; SET CONSTRAINTS ALL IMMEDIATE; {}",
            self.settings_sql(),
            zone_literal(zone),
            Vec::from_iter(statements).join("; ")
        );
        self.control.for_each_row(action, &request, take).await
    }

    pub(super) async fn write_and_commit(
        &self,
        table: &TableDescription,
        writes: &[RowWrite],
        zone: Offset,
    ) -> Result<WriteOutcome, PostgresError> {
        let is_delete = writes.iter().any(|write| write.values.is_empty());
        let (action, mut updated) = (if is_delete { "delete delivered rows" } else { MARK }, 0);
        let statements = writes.iter().map(|write| write_sql(table, write));
        let written = self.run_write(action, statements, zone, &mut |_| updated += 1).await;
        match written {
            Ok(deleted) => Ok(WriteOutcome::Rows(if is_delete { deleted } else { updated })),
            Err(error) if error.fault().is_lock_timeout => Ok(WriteOutcome::GaveWay),
            Err(mut error) => {
                if hide_row_in_refusal(&mut error) {
                    return Ok(WriteOutcome::Refused(Box::new(error.into())));
                }
                Err(error)
            }
        }
    }

    pub(super) async fn query_update_rules(
        &self,
        tables: &[&TableDescription],
    ) -> Result<Vec<UpdateRules>, PostgresError> {
        const ACTION: &str = "read a table's constraints";
        let names = Vec::from_iter(tables.iter().map(|table| table.quoted.as_str()));
        let mut all = vec![UpdateRules::default(); tables.len()];
        for row in self
            .control
            .query_rows(ACTION, &update_rules_sql(), &[&names, &self.starter.config.publication])
            .await?
        {
            let index = usize::try_from(column_value::<i64>(&row, 3, ACTION)? - 1).ok();
            let Some(rules) = index.and_then(|index| all.get_mut(index)) else {
                continue;
            };
            let (name, text): (String, String) = (column_value(&row, 1, ACTION)?, column_value(&row, 2, ACTION)?);
            match column_value::<String>(&row, 0, ACTION)?.as_str() {
                "length" => rules.lengths.extend(text.parse().ok().map(|length| (name, length))),
                "constraint" => rules.constraints.push((name, text)),
                "partitioning" => rules.partitioning.push(text),
                "trigger" => rules.triggers.push(name),
                _ => rules.publications.push(name),
            }
        }
        Ok(all)
    }
}
