//! Finds the rows that are older than their table's counter. ALTER TABLE numbers those in the order of their storage.

use jiff::Timestamp;

use super::rows::before_bound_condition;
use crate::SourceError;
use crate::backfill::refill::bounds::RowBound;
use crate::sql::{SqlDialect, TableConnection, TableDescription, TimeColumn, TimeRange};

/// Whether several of the `wanted` rows may have got their value in the column `at` from a migration.
pub(crate) async fn has_rows_older_than_counter(
    connection: &mut TableConnection,
    table: &TableDescription,
    at: usize,
    time: Option<&TimeColumn>,
    wanted: &str,
) -> Result<bool, SourceError> {
    if !table.is_counter(at) || table.key.contains(&at) {
        return Ok(false);
    }
    let is_older = match (table.dialect, time) {
        // The transaction that adds the column writes every row anew. `ctid` is as old as the table.
        (SqlDialect::Postgres, _) => format!(
            "xmin IN (SELECT added.xmin FROM pg_attribute added JOIN pg_attribute first USING (attrelid) \
             WHERE attrelid = {}::regclass AND added.attname = {} AND first.attname = 'ctid' AND NOT added.xmin = first.xmin)",
            table.dialect.quote_literal(&table.quoted),
            table.dialect.quote_literal(&table.table.columns[at].name)
        ),
        (SqlDialect::Mysql, None) => "TRUE".to_owned(),
        // The server remembers only the second in which the table was last built.
        (SqlDialect::Mysql, Some(time)) => {
            let statement = format!(
                "SELECT coalesce(max(floor(UNIX_TIMESTAMP(CREATE_TIME))), 0) FROM information_schema.TABLES \
                 WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {}",
                table.dialect.quote_literal(&table.table.schema),
                table.dialect.quote_literal(&table.table.name)
            );
            let second = connection.query_number(table, &statement).await?;
            let until = Timestamp::from_second(second as i64).unwrap_or_default();
            let before_build = table.time_condition(time, TimeRange { since: None, until });
            if connection.count_rows_up_to(table, &before_build, 1).await? == 0 {
                return Ok(false);
            }
            let end_of_second = RowBound {
                time_us: Some(until.as_microsecond() + 1_000_000),
                key: None,
            };
            before_bound_condition(table, Some(time), Some(end_of_second))
        }
    };
    let older = format!("{wanted} AND {is_older}");
    Ok(connection.count_rows_up_to(table, &older, 2).await? == 2)
}
