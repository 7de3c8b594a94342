//! Queries that stay cheap on a table of any size: its newest rows, and a rough count.

use std::time::Duration;

use tailpost_backfill::sample::{RowChoice, WantedRows};
use tailpost_core::report::ACCOUNT;
use tailpost_core::report::plural::count_of;
use tailpost_source::{SourceError, SqlDialect};

use super::{ColumnUse, PlannedSort, QueryRow, SqlConnection, TableDescription, join_with_and};

const QUERY_TIME_LIMIT: Duration = Duration::from_secs(3);
/// A table with this many rows is not sorted without an index.
const MAX_SORTED: u64 = 10_000;
pub(crate) const MAX_COUNTED: u64 = 100_000;
/// The number of pages that are read at the end of a PostgreSQL table.
const LAST_PAGES: u64 = 128;
impl dyn SqlConnection {
    /// Makes the server end each later query that takes long, or that waits for a migration's lock.
    pub(crate) async fn limit_query_time(&mut self) -> Result<(), SourceError> {
        self.set_lock_timeout(QUERY_TIME_LIMIT).await?;
        self.set_query_time_limit(QUERY_TIME_LIMIT).await
    }

    /// Passes on up to `count` rows with all their columns, the newest first. `time` is the column with a row's age.
    pub(crate) async fn for_each_newest_row(
        &mut self,
        table: &TableDescription,
        time: Option<usize>,
        wanted: WantedRows<'_>,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<RowChoice, SourceError> {
        let select = table.select_sql(&Vec::from_iter(0..table.columns.len()), &[]);
        let query = |condition: Option<String>, order: &str| {
            let condition = join_with_and([table.published.clone(), wanted.condition.map(str::to_owned), condition]);
            format!("{select} WHERE {condition} {order} LIMIT {}", wanted.max)
        };
        let is_small = self.count_rows_up_to(table, "TRUE", MAX_SORTED).await? < MAX_SORTED;
        let mut queries = Vec::new();
        for at in table.increasing_columns(time) {
            let column = &table.columns[at].quoted;
            let sorted = query(
                Some(format!("{column} IS NOT NULL")),
                &format!("ORDER BY {column} DESC"),
            );
            if is_small || self.query_sort_plan(&sorted).await? == PlannedSort::Nothing {
                queries.push((sorted, RowChoice::Newest));
            }
        }
        match table.dialect {
            SqlDialect::Postgres if is_small => {
                queries.push((query(None, "ORDER BY age(xmin), ctid DESC"), RowChoice::Newest));
            }
            SqlDialect::Postgres if table.partitions.is_empty() => {
                let pages = format!(
                    "SELECT pg_relation_size({}) / current_setting('block_size')::int",
                    table.dialect.quote_literal(&table.quoted)
                );
                let first_page = self.query_number(table, &pages).await?.saturating_sub(LAST_PAGES);
                let at_end = query(Some(format!("ctid >= '({first_page},0)'")), "ORDER BY ctid DESC");
                queries.push((
                    format!("SET LOCAL enable_seqscan = off; {at_end}"),
                    RowChoice::StoredLast,
                ));
            }
            SqlDialect::Postgres | SqlDialect::Mysql => {}
        }
        for (query, choice) in queries {
            let mut has_rows = false;
            let mut take_and_note = |cells| {
                has_rows = true;
                take(cells);
            };
            match self.for_each_row(&query, &mut take_and_note).await {
                Err(error) if self.is_failed_sort(&error) => {}
                result => result?,
            }
            if has_rows {
                return Ok(choice);
            }
        }
        self.for_each_row(&query(None, ""), take).await?;
        Ok(RowChoice::Any)
    }

    /// The number of rows in words, such as "about 20 rows". `None` if the table is empty, or nothing is known.
    pub(crate) async fn describe_row_count(&mut self, table: &TableDescription) -> Option<String> {
        match (self.count_rows_up_to(table, "TRUE", MAX_COUNTED).await, table.dialect) {
            (Ok(rows), _) => describe_count(rows),
            // The statistics need no right on the table.
            (Err(_), SqlDialect::Postgres) => {
                let names = table.partitions.iter().map(String::as_str).chain([&*table.name]);
                let estimate = format!(
                    "SELECT sum(n_live_tup) FROM pg_stat_user_tables WHERE schemaname || '.' || relname IN ({})",
                    Vec::from_iter(names.map(|name| table.dialect.quote_literal(name))).join(", ")
                );
                let rows = self.query_number(table, &estimate).await.ok()?;
                (rows > 0).then(|| format!("about {}", count_of(rows, "rows")))
            }
            (Err(_), SqlDialect::Mysql) => None,
        }
    }
}

/// A count that stops at [`MAX_COUNTED`], in words; `None` for no rows.
pub(crate) fn describe_count(rows: u64) -> Option<String> {
    let precision = if rows == MAX_COUNTED { "at least " } else { "" };
    (rows > 0).then(|| format!("{precision}{}", count_of(rows, "rows")))
}

impl TableDescription {
    /// The columns whose values grow with each new row, the most reliable first.
    fn increasing_columns(&self, time: Option<usize>) -> Vec<usize> {
        let first = |is_wanted: fn(ColumnUse) -> bool| {
            self.columns
                .iter()
                .position(|column| is_wanted(column.usable_as) && !column.follows_updates)
        };
        let counter = first(|usable| matches!(usable, ColumnUse::Counter { .. }));
        let time = time.filter(|at| self.columns[*at].usable_as != ColumnUse::Nothing);
        let key = self
            .key
            .first()
            .copied()
            .filter(|_| self.key.len() == 1 && self.has_integer_key());
        let any_time = first(|usable| matches!(usable, ColumnUse::Time | ColumnUse::LocalTime));
        [counter, time, key, any_time].into_iter().flatten().collect()
    }

    /// The SQL that lets the DSN's user read all rows.
    pub(crate) fn grant_select_sql(&self) -> String {
        let select = format!("GRANT SELECT ON {} TO {ACCOUNT}", self.quoted);
        let bypass = if self.hides_rows {
            format!("; ALTER ROLE {ACCOUNT} BYPASSRLS")
        } else {
            String::new()
        };
        match self.dialect {
            SqlDialect::Postgres => {
                let schema = self.dialect.quote_name(&self.table.schema);
                format!("GRANT USAGE ON SCHEMA {schema} TO {ACCOUNT}; {select}{bypass}")
            }
            SqlDialect::Mysql => select,
        }
    }
}
