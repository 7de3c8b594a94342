//! Chooses the rows of a refill: the first row that may be missing, and every row after it.
//!
//! The later rows come again even if they were delivered. So no event overtakes a missing one.

use jiff::{SignedDuration, Timestamp};
use tailpost_backfill::refill::bounds::RowBound;
use tailpost_core::position::RowsBeforeGap;
use tailpost_core::row::CellValue;
use tailpost_source::channel::read_rows::name_in_log;
use tailpost_source::{SourceError, TableError, TimeRange};
use tailpost_time::future::EASTMOST;

use crate::backfill::plan::TableToBackfill;
use crate::comparison::column::sql_literal;
use crate::{ColumnUse, TableConnection, TableDescription, TableMarks, TimeColumn, join_with_and};

/// The application's clock may be this far ahead of ours.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);

/// Whether the log has all rows of the table, so that the refill leaves it alone.
pub(crate) fn is_complete(table: &TableDescription, before: &RowsBeforeGap) -> bool {
    before.has_whole_log && !before.missed.contains_key(&name_in_log(&table.table))
}

/// The SQL condition for the rows that may be missing; `None` if any row may be missing.
pub(crate) fn uncertain_rows_condition(
    table: &TableDescription,
    time: Option<&TimeColumn>,
    marks: Option<&TableMarks>,
    before: &RowsBeforeGap,
) -> Result<Option<String>, TableError> {
    let after_horizon = after_horizon_condition(table, time, marks, before);
    let missed = before.missed.get(&name_in_log(&table.table));
    let Some((column, first)) = missed.and_then(|missed| missed.first.as_ref()) else {
        return Ok(after_horizon.filter(|_| missed.is_none_or(|missed| !missed.has_had_no_event)));
    };
    let quoted = &table.columns[table.column_index(&column.name, "restore that column")?].quoted;
    let from_first = format!("{quoted} >= {}", sql_literal(column, *first));
    Ok(if before.has_whole_log {
        Some(from_first)
    } else {
        after_horizon.map(|lost| format!("({lost}) OR {from_first}"))
    })
}

/// PostgreSQL's condition for the rows of this transaction and of later ones. A row has only the lower 32 bits of its transaction id.
pub(crate) fn written_since_sql(xid: u64) -> String {
    format!("age(xmin) BETWEEN 0 AND age('{}'::xid)", xid as u32)
}

fn after_horizon_condition(
    table: &TableDescription,
    time: Option<&TimeColumn>,
    marks: Option<&TableMarks>,
    before: &RowsBeforeGap,
) -> Option<String> {
    let by_key = higher_keys_condition(table, before.keys.of(|name| table.matches_name_in_log(name)));
    if let Some(xid) = before.xid {
        // A marked row has the transaction id of its mark, which also shows that the row was read.
        let is_unmarked_or_new = marks.map(|marks| {
            format!(
                "NOT {} OR {}",
                marks.marked_sql(table),
                by_key.as_deref().unwrap_or("FALSE")
            )
        });
        return Some(join_with_and([Some(written_since_sql(xid)), is_unmarked_or_new]));
    }
    let since = before
        .time_us
        .and_then(|micros| Timestamp::from_microsecond(micros).ok());
    let Some((since, time)) = since.zip(time) else {
        return by_key;
    };
    let column = &table.columns[time.at];
    let since = match column.usable_as {
        ColumnUse::Time => since,
        ColumnUse::LocalTime if by_key.is_none() => since.saturating_sub(EASTMOST).unwrap_or_default(),
        _ => return by_key,
    };
    if !is_dated_by_server(table, time) {
        return by_key;
    }
    // The application can set the key or the time itself, so a row is in doubt unless both show that it was read.
    Some(format!(
        "{0} >= TIMESTAMP '{1}' OR {0} IS NULL OR {2}",
        column.quoted,
        since.strftime("%Y-%m-%d %H:%M:%S"),
        by_key.as_deref().unwrap_or("FALSE")
    ))
}

/// `None` unless a counter gives the table's keys.
fn higher_keys_condition(table: &TableDescription, key: Option<i64>) -> Option<String> {
    Some(format!("{} > {}", table.columns[table.counter_key()?].quoted, key?))
}

/// The SQL condition for the rows that may lie before the bound.
pub(crate) fn before_bound_condition(
    table: &TableDescription,
    time: Option<&TimeColumn>,
    bound: Option<RowBound>,
) -> String {
    let Some(bound) = bound else {
        return "FALSE".to_owned();
    };
    let by_time = time.and_then(|time| {
        let zone = if table.lacks_time_zone(time) {
            EASTMOST
        } else {
            SignedDuration::ZERO
        };
        let since = Timestamp::from_microsecond(bound.time_us?).ok()?;
        let range = TimeRange {
            since: Some(since.checked_add(zone).ok()?),
            until: Timestamp::now() + zone + CLOCK_SKEW,
        };
        Some(table.time_condition(time, range))
    });
    let [by_time, by_key] =
        [by_time, higher_keys_condition(table, bound.key)].map(|condition| condition.unwrap_or("FALSE".to_owned()));
    format!("({by_time} OR {by_key}) IS NOT TRUE")
}

pub(crate) fn is_dated_by_server(table: &TableDescription, time: &TimeColumn) -> bool {
    table.columns[time.at].default.as_deref().is_some_and(is_present_time)
}

/// Whether a column's default is a time within the transaction that inserts the row.
fn is_present_time(default: &str) -> bool {
    let function = default.trim_end_matches(|last: char| last.is_ascii_digit() || "()".contains(last));
    let clocks = [
        "now",
        "current_timestamp",
        "localtimestamp",
        "clock_timestamp",
        "statement_timestamp",
        "transaction_timestamp",
    ];
    clocks.iter().any(|clock| clock.eq_ignore_ascii_case(function))
}

impl TableToBackfill {
    /// Widens `wanted` from the uncertain rows to all rows from the first of them on.
    pub(crate) async fn want_rows_from_first_uncertain(
        &mut self,
        connection: &mut TableConnection,
    ) -> Result<(), SourceError> {
        let table = &self.table;
        // A random key says nothing about which rows are later.
        let has_order = self.order.telling != Some(0) || table.has_integer_key();
        let Some(&at) = self.order.columns.first().filter(|_| has_order) else {
            return Ok(());
        };
        if !self.after.is_empty() {
            self.wanted = join_with_and([table.published.clone()]);
            return Ok(());
        }
        let column = &table.columns[at].quoted;
        let statement = format!(
            "{} WHERE {} AND {column} IS NOT NULL ORDER BY {} LIMIT 1",
            table.select_sql(&[at], &[]),
            self.wanted,
            table.order_by_sql(&[at])
        );
        let mut first = None;
        connection
            .for_each_row(&statement, &mut |mut cells| first = cells.pop().flatten())
            .await?;
        let (CellValue::Text(first) | CellValue::Bytes(first)) = table.decode_cell(at, first)? else {
            return Ok(());
        };
        let mut later = table.at_least_condition(at, &table.key_text(at, &first)?);
        if !table.key.contains(&at) {
            // An uncertain row without a place in the order must stop the refill.
            later = format!("{later} OR {column} IS NULL AND {}", self.wanted);
        }
        self.wanted = join_with_and([Some(later), table.published.clone()]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_clock_counts_as_the_servers_time() {
        for default in [
            "now()",
            "CURRENT_TIMESTAMP",
            "current_timestamp(6)",
            "clock_timestamp()",
        ] {
            assert!(is_present_time(default), "{default}");
        }
        for default in [
            "NULL",
            "'2020-01-01 00:00:00'",
            "(now() - '1 day'::interval)",
            "date_trunc('day', now())",
        ] {
            assert!(!is_present_time(default), "{default}");
        }
    }
}
