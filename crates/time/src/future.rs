//! Finds the columns of an outbox that have times in the future. A poller may hold such rows back, and tailpost cannot.

use jiff::{SignedDuration, Timestamp};

use super::time_format::TimeFormat;

/// Two clocks may differ by this much.
pub const MARGIN: SignedDuration = SignedDuration::from_mins(1);
/// No local time is further from UTC.
pub const EASTMOST: SignedDuration = SignedDuration::from_hours(14);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeColumnType {
    Instant,
    /// A time without a zone.
    Local,
    /// The column may count from 1970, or hold any other number.
    Integer,
}

pub struct SampledTimes<'a> {
    pub name: &'a str,
    pub kind: TimeColumnType,
    /// One cell for each row, in the same order for all columns.
    pub cells: Vec<Option<&'a [u8]>>,
}

impl SampledTimes<'_> {
    fn time_in_row(&self, row: usize) -> Option<Timestamp> {
        let is_named_as_time = ["_at", "At", "time", "Time", "after"]
            .iter()
            .any(|ending| self.name.ends_with(ending));
        let cell = (*self.cells.get(row)?).filter(|_| self.kind != TimeColumnType::Integer || is_named_as_time)?;
        Timestamp::from_microsecond(TimeFormat::default().parse_epoch_micros(cell)?).ok()
    }
}

pub fn columns_with_future_times<'a>(columns: &[SampledTimes<'a>], now: Timestamp) -> Vec<&'a str> {
    let rows = 0..columns.first().map_or(0, |column| column.cells.len());
    // A row's earliest time tells when it was written. That shows how far the application's local time is ahead.
    let written = rows
        .clone()
        .filter_map(|row| columns.iter().filter_map(|column| column.time_in_row(row)).min());
    let local_now = written.max().unwrap_or(now).clamp(now, now + EASTMOST);
    let is_ahead = |column: &&SampledTimes<'_>| {
        let present = if column.kind == TimeColumnType::Local {
            local_now
        } else {
            now
        };
        rows.clone().any(|row| column.time_in_row(row) > Some(present + MARGIN))
    };
    columns.iter().filter(is_ahead).map(|column| column.name).collect()
}

#[cfg(test)]
mod tests {
    use super::TimeColumnType::{Instant, Integer, Local};
    use super::*;

    #[test]
    fn a_future_time_is_found_under_any_name_and_a_local_clock_gives_no_alarm() {
        let now = "2026-01-01T12:00:00Z".parse().unwrap();
        for (columns, expected) in [
            (vec![("x", Instant, "2026-01-01 13:00:00+00")], vec!["x"]),
            (vec![("x", Instant, "2026-01-01 13:00:30+01")], vec![]),
            (
                vec![("a", Local, "2026-01-01 20:00:00"), ("b", Local, "2026-01-01 20:00:01")],
                vec![],
            ),
            (
                vec![("a", Local, "2026-01-01 20:00:00"), ("b", Local, "2026-01-01 21:00:00")],
                vec!["b"],
            ),
            (vec![("a", Local, "2026-01-03 12:00:00")], vec!["a"]),
            (
                vec![("due_at", Integer, "1800000000"), ("id", Integer, "1800000000")],
                vec!["due_at"],
            ),
            (vec![("x", Instant, "infinity")], vec![]),
        ] {
            let columns = Vec::from_iter(columns.into_iter().map(|(name, kind, text)| SampledTimes {
                name,
                kind,
                cells: vec![None, Some(text.as_bytes())],
            }));
            assert_eq!(columns_with_future_times(&columns, now), expected);
        }
    }
}
