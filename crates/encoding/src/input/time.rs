//! Reads dates and times in the forms of RFC 3339, PostgreSQL and MySQL.
//!
//! jiff's parsers would change values: they turn a leap second into second 59, and ignore the time after a date.

use std::ops::RangeInclusive;

use jiff::civil::{Date, date};

use super::Found;

const NANOS_PER_SECOND: i64 = 1_000_000_000;
pub(crate) const NANOS_PER_DAY: i64 = 86_400 * NANOS_PER_SECOND;
/// The years 1 to 9999, in nanoseconds since 1970. The date types of Python and .NET hold no others.
const NANOS_OF_USUAL_YEARS: RangeInclusive<i128> = -62_135_596_800_000_000_000..=253_402_300_799_999_999_999;

/// Reads a JSON number as a count of time units. A point or a distant year shows that the writer meant another unit.
pub(crate) fn parse_time_unit_count(number: &str, nanos_per_unit: i64) -> Result<i64, Found> {
    match number.parse::<i64>() {
        Ok(count) if NANOS_OF_USUAL_YEARS.contains(&(i128::from(count) * i128::from(nanos_per_unit))) => Ok(count),
        Err(_) if number.contains(['.', 'e', 'E']) => Err("a number with a point or an exponent"),
        _ => Err("a time out of range, perhaps in another unit"),
    }
}

pub(crate) fn parse_date(text: &str) -> Result<Date, Found> {
    TimeCursor::parse_whole_text(text, TimeCursor::read_date).ok_or("a string that is not a date")
}

/// Returns the nanoseconds since midnight.
pub(crate) fn parse_nanos_since_midnight(text: &str) -> Result<i64, Found> {
    TimeCursor::parse_whole_text(text, TimeCursor::read_nanos_since_midnight)
        .ok_or("a string that is not a time of day")
}

/// Returns the nanoseconds since 1970 in UTC.
pub(crate) fn parse_utc_epoch_nanos(text: &str) -> Result<i128, Found> {
    let timestamp = parse_timestamp(text)?;
    let offset_seconds = timestamp.offset_seconds.ok_or("a timestamp without an offset")?;
    Ok(timestamp.local_nanos - i128::from(offset_seconds * NANOS_PER_SECOND))
}

/// Returns the nanoseconds since 1970 on the same wall clock.
pub(crate) fn parse_local_epoch_nanos(text: &str) -> Result<i128, Found> {
    let timestamp = parse_timestamp(text)?;
    match timestamp.offset_seconds {
        None => Ok(timestamp.local_nanos),
        Some(_) => Err("a timestamp with an offset"),
    }
}

/// Counts up to the start of the day.
pub(crate) fn nanos_since_1970(day: Date) -> i128 {
    day.duration_since(const { date(1970, 1, 1) }).as_nanos()
}

struct ParsedTimestamp {
    local_nanos: i128,
    offset_seconds: Option<i64>,
}

fn parse_timestamp(text: &str) -> Result<ParsedTimestamp, Found> {
    TimeCursor::parse_whole_text(text, TimeCursor::read_timestamp).ok_or("a string that is not a timestamp")
}

/// The unread rest of a date or time. Each method consumes its part, or returns `None` if the text is invalid.
struct TimeCursor<'a>(&'a [u8]);

impl<'a> TimeCursor<'a> {
    fn parse_whole_text<T>(text: &'a str, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let mut cursor = Self(text.as_bytes());
        read(&mut cursor).filter(|_| cursor.0.is_empty())
    }

    fn consume_one_of(&mut self, allowed: &[u8]) -> Option<u8> {
        let (first, rest) = self.0.split_first().filter(|(first, _)| allowed.contains(first))?;
        self.0 = rest;
        Some(*first)
    }

    fn read_digit(&mut self) -> Option<i64> {
        let (first, rest) = self.0.split_first().filter(|(first, _)| first.is_ascii_digit())?;
        self.0 = rest;
        Some((first - b'0').into())
    }

    fn read_two_digits_below(&mut self, limit: i64) -> Option<i64> {
        Some(self.read_digit()? * 10 + self.read_digit()?).filter(|number| *number < limit)
    }

    fn read_date(&mut self) -> Option<Date> {
        let year = self.read_two_digits_below(100)? * 100 + self.read_two_digits_below(100)?;
        self.consume_one_of(b"-")?;
        let month = self.read_two_digits_below(13)?;
        self.consume_one_of(b"-")?;
        let day = self.read_two_digits_below(32)?;
        Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()
    }

    fn read_nanos_since_midnight(&mut self) -> Option<i64> {
        let hours = self.read_two_digits_below(24)?;
        self.consume_one_of(b":")?;
        let mut nanos = (hours * 60 + self.read_two_digits_below(60)?) * 60 * NANOS_PER_SECOND;
        // Java leaves the seconds out if they are zero.
        if self.consume_one_of(b":").is_some() {
            nanos += self.read_two_digits_below(60)? * NANOS_PER_SECOND;
            if self.consume_one_of(b".").is_some() {
                nanos += self.read_fraction_as_nanos()?;
            }
        }
        Some(nanos)
    }

    fn read_fraction_as_nanos(&mut self) -> Option<i64> {
        let first = self.read_digit()?;
        let nanos = (1..9).fold(first, |nanos, _| nanos * 10 + self.read_digit().unwrap_or(0));
        while self.consume_one_of(b"0").is_some() {}
        Some(nanos)
    }

    fn read_timestamp(&mut self) -> Option<ParsedTimestamp> {
        let day = self.read_date()?;
        self.consume_one_of(b"T t")?;
        Some(ParsedTimestamp {
            local_nanos: nanos_since_1970(day) + i128::from(self.read_nanos_since_midnight()?),
            offset_seconds: if self.0.is_empty() {
                None
            } else {
                Some(self.read_utc_offset_seconds()?)
            },
        })
    }

    fn read_utc_offset_seconds(&mut self) -> Option<i64> {
        // Ruby writes a space before the offset.
        self.consume_one_of(b" ");
        if matches!(self.0, b"Z" | b"z" | b"UTC") {
            self.0 = &[];
            return Some(0);
        }
        let sign = if self.consume_one_of(b"+-")? == b'-' { -1 } else { 1 };
        let mut seconds = self.read_two_digits_below(24)? * 3600;
        // PostgreSQL leaves out the minutes of a whole hour, and writes seconds for historical offsets.
        for unit in [60, 1] {
            if !self.0.is_empty() {
                self.consume_one_of(b":");
                seconds += self.read_two_digits_below(60)? * unit;
            }
        }
        Some(sign * seconds)
    }
}
