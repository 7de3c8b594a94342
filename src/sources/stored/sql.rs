//! Writes the SQL for stored rows, and reads the cells of its results. This module does no I/O.

use bytes::Bytes;
use jiff::Timestamp;

use super::{StoredTable, TableError};
use crate::config::pipeline::TimeUnit;
use crate::json;
use crate::model::row::{ColumnKind, Value};
use crate::sources::{mysql, postgres};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sources) enum Dialect {
    Postgres,
    Mysql,
}

/// The times from `since` up to but not including `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeRange {
    pub(crate) since: Option<Timestamp>,
    pub(crate) until: Timestamp,
}

impl TimeRange {
    pub(crate) fn contains(&self, micros: i64) -> bool {
        self.since.is_none_or(|since| since.as_microsecond() <= micros) && micros < self.until.as_microsecond()
    }

    /// The SQL condition for a value in this range. The session's time zone must be UTC.
    pub(in crate::sources) fn condition(&self, value: &str, kind: ColumnKind) -> String {
        if kind != ColumnKind::Integer {
            let bound = |sign, time: Timestamp| format!("{value} {sign} '{}'", time.strftime("%Y-%m-%d %H:%M:%S%.6f"));
            return all_of([self.since.map(|since| bound(">=", since)), Some(bound("<", self.until))]);
        }
        let ranges = TimeUnit::GUESSED.map(|(unit, counts)| {
            let (nanos, least, past) = (unit.nanos(), i128::from(counts.start), i128::from(counts.end));
            let since = self
                .since
                .map_or(least, |since| least.max(since.as_nanosecond() / nanos));
            let until = past.min(self.until.as_nanosecond() / nanos);
            format!("{value} >= {since} AND {value} < {until}")
        });
        ranges.join(" OR ")
    }
}

/// Joins conditions with AND. The line break ends a comment in a user's condition.
pub(in crate::sources) fn all_of(conditions: impl IntoIterator<Item = Option<String>>) -> String {
    let conditions = conditions.into_iter().flatten();
    let conditions: Vec<String> = conditions.map(|condition| format!("({condition}\n)")).collect();
    match conditions.is_empty() {
        true => "TRUE".to_owned(),
        false => conditions.join(" AND "),
    }
}

impl StoredTable {
    /// The quoted names of these columns, joined by commas.
    pub(in crate::sources) fn list(&self, columns: &[usize]) -> String {
        let names: Vec<&str> = columns.iter().map(|at| self.columns[*at].quoted.as_str()).collect();
        names.join(", ")
    }

    /// The start of a query for these columns.
    pub(in crate::sources) fn select(&self, columns: impl Iterator<Item = usize>) -> String {
        let values: Vec<&str> = columns.map(|at| self.columns[at].selected.as_str()).collect();
        format!("SELECT {} FROM {}", values.join(", "), self.quoted)
    }

    pub(in crate::sources) fn time_condition(&self, column: usize, range: TimeRange) -> String {
        range.condition(&self.columns[column].quoted, self.kind(column))
    }

    /// The condition for the rows that sort after a row with these values.
    pub(in crate::sources) fn after(&self, order: &[usize], values: &[String]) -> String {
        if self.dialect == Dialect::Postgres {
            return format!("({}) > ({})", self.list(order), self.literals(order, values));
        }
        // MySQL and MariaDB use no index range for a comparison of whole rows.
        let pairs = order.iter().zip(values).rev();
        pairs.fold(String::new(), |later, (at, value)| {
            let (name, value) = (&self.columns[*at].quoted, self.literal(*at, value));
            match later.is_empty() {
                true => format!("{name} > {value}"),
                false => format!("{name} > {value} OR {name} = {value} AND ({later})"),
            }
        })
    }

    /// The condition for the rows with these primary keys.
    pub(in crate::sources) fn among(&self, keys: &[Vec<String>]) -> String {
        let rows = keys.iter().map(|key| format!("({})", self.literals(&self.key, key)));
        format!(
            "({}) IN ({})",
            self.list(&self.key),
            rows.collect::<Vec<_>>().join(", ")
        )
    }

    fn literals(&self, columns: &[usize], values: &[String]) -> String {
        let literals = columns.iter().zip(values).map(|(at, value)| self.literal(*at, value));
        literals.collect::<Vec<_>>().join(", ")
    }

    fn literal(&self, column: usize, text: &str) -> String {
        match (self.dialect, self.kind(column)) {
            (Dialect::Postgres, ColumnKind::Binary) => postgres::quote_literal(&format!("\\x{text}")),
            (Dialect::Postgres, _) => postgres::quote_literal(text),
            // MySQL would compare a quoted number as a float.
            (Dialect::Mysql, ColumnKind::Integer | ColumnKind::Numeric) if json::is_number(text.as_bytes()) => {
                text.to_owned()
            }
            (Dialect::Mysql, ColumnKind::Binary) => format!("X'{}'", text.replace('\'', "")),
            // The connection's SQL mode lets a backslash escape.
            (Dialect::Mysql, _) => mysql::quote_escaped(text),
        }
    }

    /// Converts a cell of a query's result to the value that the log would have.
    pub(in crate::sources) fn value(&self, column: usize, cell: Option<Bytes>) -> Result<Value, TableError> {
        match (cell, self.kind(column), self.dialect) {
            (None, ..) => Ok(Value::Null),
            (Some(bytes), ColumnKind::Binary, Dialect::Mysql) => Ok(Value::Bytes(bytes)),
            (Some(text), ColumnKind::Binary, Dialect::Postgres) => {
                let bytes = postgres::parse_bytea(text).map(Value::Bytes);
                bytes.map_err(|_| self.unexpected("a bytea in hexadecimal digits"))
            }
            (Some(text), ..) => Ok(Value::Text(text)),
        }
    }

    /// The text of a value for [`Self::after`] and [`Self::among`].
    pub(in crate::sources) fn key_text(&self, value: &Value) -> Result<String, TableError> {
        let text = match value {
            Value::Text(text) => text.to_vec(),
            Value::Bytes(bytes) => {
                let mut digits = Vec::new();
                json::write_hex(&mut digits, bytes);
                digits
            }
            Value::Null | Value::Unchanged | Value::Absent => return Err(self.unexpected("a key without NULL")),
        };
        String::from_utf8(text).map_err(|_| self.unexpected("a key in UTF-8"))
    }

    pub(in crate::sources) fn unexpected(&self, expected: &'static str) -> TableError {
        let table = self.name.to_string();
        TableError::Answer { table, expected }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(since: Option<&str>) -> TimeRange {
        TimeRange {
            since: since.map(|since| since.parse().unwrap()),
            until: "2026-01-15T10:00:00.5Z".parse().unwrap(),
        }
    }

    #[test]
    fn a_range_of_times_includes_its_start_but_not_its_end() {
        let range = range(Some("2026-01-15T09:00:00Z"));
        assert_eq!(
            range.condition("t", ColumnKind::Text),
            "(t >= '2026-01-15 09:00:00.000000'\n) AND (t < '2026-01-15 10:00:00.500000'\n)"
        );
        let (since, until) = (1_768_467_600_000_000, 1_768_471_200_500_000);
        let found = [since - 1, since, until - 1, until].map(|micros| range.contains(micros));
        assert_eq!(found, [false, true, true, false]);
    }

    #[test]
    fn an_integer_is_compared_in_the_unit_that_its_size_suggests() {
        assert_eq!(
            range(None).condition("t", ColumnKind::Integer),
            "t >= 100000000 AND t < 1768471200 OR t >= 100000000000 AND t < 1768471200500 OR t >= 100000000000000 AND \
             t < 1768471200500000 OR t >= 100000000000000000 AND t < 1768471200500000000"
        );
    }
}
