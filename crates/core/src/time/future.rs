//! Finds the columns of an outbox that have times in the future. A poller may hold such rows back, and tailpost cannot.

use jiff::{SignedDuration, Timestamp};

use super::time_format::TimeFormat;

/// Two clocks may differ by this much.
const MARGIN: SignedDuration = SignedDuration::from_mins(1);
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

/// The text of a field with a time.
#[derive(Debug, Clone, Copy)]
pub struct TimeText<'a> {
    pub text: &'a [u8],
    /// Whether the column's type says that a text without a zone is in UTC, as MySQL's `TIMESTAMP` does.
    pub is_instant: bool,
}

impl TimeText<'_> {
    fn is_local(self) -> bool {
        let has_offset = || str::from_utf8(self.text).is_ok_and(|text| text.parse::<Timestamp>().is_ok());
        !self.is_instant && !self.text.iter().all(u8::is_ascii_digit) && !has_offset()
    }

    fn parse(self, form: &TimeFormat) -> Option<Timestamp> {
        let utc = TimeFormat::default();
        Timestamp::from_microsecond(if self.is_instant { &utc } else { form }.parse_epoch_micros(self.text)?).ok()
    }
}

/// Whether a row that was committed at `committed_us` is still to wait. If no zone is known, only a local time in `written`
/// shows how far the application's clock is ahead. `now` is called only for a time after the commit.
pub fn is_due_later(
    due: TimeText<'_>,
    written: Option<TimeText<'_>>,
    form: &TimeFormat,
    committed_us: i64,
    now: impl FnOnce() -> Timestamp,
) -> bool {
    let committed = Timestamp::from_microsecond(committed_us).unwrap_or_default();
    let Some(time) = due.parse(form).filter(|time| time.duration_since(committed) > MARGIN) else {
        return due.text == b"infinity";
    };
    let ahead = match written
        .filter(|written| written.is_local())
        .and_then(|written| written.parse(form))
    {
        _ if form.zone.is_some() || !due.is_local() => SignedDuration::ZERO,
        Some(written) => written.duration_since(committed).clamp(SignedDuration::ZERO, EASTMOST),
        None => EASTMOST,
    };
    time.duration_since(now().max(committed)) > ahead + MARGIN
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

    /// ` utc` at the end stands for a type in UTC.
    fn time(text: &str) -> TimeText<'_> {
        TimeText {
            text: text.trim_end_matches(" utc").as_bytes(),
            is_instant: text.ends_with(" utc"),
        }
    }

    #[test]
    fn a_row_is_due_later_only_if_no_local_clock_explains_its_time() {
        let committed: Timestamp = "2026-01-01T12:00:00Z".parse().unwrap();
        for (due, written, expected) in [
            ("2026-01-01 12:05:00+00", None, true),
            ("2026-01-01 12:00:30+00", None, false),
            ("2026-01-01 20:00:00", None, false),
            ("2026-01-02 12:00:00", None, true),
            ("2026-01-01 20:00:00", Some("2026-01-01 20:00:00"), false),
            ("2026-01-01 12:05:00", Some("2026-01-01 12:00:00"), true),
            ("2026-01-01 20:00:00", Some("2026-01-01 12:00:00+00"), false),
            ("2026-01-01 20:00:00", Some("2026-01-01 12:00:00 utc"), false),
            ("2026-01-01 12:05:00 utc", None, true),
            ("infinity", None, true),
            ("1800000000", None, true),
            ("30", None, false),
        ] {
            let written = written.map(time);
            assert_eq!(
                is_due_later(
                    time(due),
                    written,
                    &TimeFormat::default(),
                    committed.as_microsecond(),
                    || committed
                ),
                expected,
                "{due}"
            );
        }
    }

    #[test]
    fn a_row_is_not_due_later_once_its_time_has_come() {
        let now = || "2026-01-02T12:00:00Z".parse().unwrap();
        assert!(!is_due_later(
            time("2026-01-02 11:00:00+00"),
            None,
            &TimeFormat::default(),
            0,
            now
        ));
    }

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
