//! Dates, times and intervals in Debezium's formats. Each input is the text that the server prints, in UTC.

use jiff::civil::Date;
use tailpost_config::pipeline::{IntervalMode, TimeMode};
use tailpost_core::row::SqlScalar;
use tailpost_json::ConnectSchema;

use super::ConnectValue;

const SECOND_US: i128 = 1_000_000;
const MINUTE_US: i128 = 60 * SECOND_US;
const HOUR_US: i128 = 60 * MINUTE_US;
const DAY_US: i128 = 24 * HOUR_US;
/// A twelfth of 365.25 days.
const MONTH_US: i128 = DAY_US * 1461 / 48;
/// Debezium's numbers for the timestamps `infinity` and `-infinity`.
const INFINITY_US: i128 = 9_223_372_036_825_200_000;
const NEGATIVE_INFINITY_US: i128 = -9_223_372_036_832_400_000;

/// The format of a date, a time or a timestamp without a zone.
pub(super) struct LocalTimeFormat {
    parts: TimeParts,
    notation: TimeNotation,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeParts {
    Date,
    Time,
    Both,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeNotation {
    Days,
    Millis,
    Micros,
    Nanos,
    Iso,
    /// Days or milliseconds in JSON, and ISO 8601 as text.
    Connect,
}

impl LocalTimeFormat {
    pub(super) fn new(scalar: SqlScalar, mode: TimeMode) -> Self {
        let notation = match (mode, scalar) {
            (TimeMode::Connect, _) => TimeNotation::Connect,
            (TimeMode::IsoString, _) => TimeNotation::Iso,
            (_, SqlScalar::Date) => TimeNotation::Days,
            (TimeMode::Nanoseconds, _) => TimeNotation::Nanos,
            (TimeMode::Adaptive, SqlScalar::TimeOfDay { digits: 0..=3 })
            | (TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds, SqlScalar::LocalTimestamp { digits: 0..=3 }) => {
                TimeNotation::Millis
            }
            _ => TimeNotation::Micros,
        };
        let parts = match scalar {
            SqlScalar::Date => TimeParts::Date,
            SqlScalar::LocalTimestamp { .. } => TimeParts::Both,
            _ => TimeParts::Time,
        };
        Self { parts, notation }
    }

    pub(super) fn to_connect_value(&self, text: &str) -> Option<ConnectValue<'static>> {
        let (date, micros) = match (self.parts, text) {
            (TimeParts::Time, _) => (None, parse_time_of_day_micros(text)?),
            (TimeParts::Both, "infinity") => (None, INFINITY_US),
            (TimeParts::Both, "-infinity") => (None, NEGATIVE_INFINITY_US),
            _ if is_zero_date(text) => return Some(ConnectValue::Null),
            _ => parse_iso_date_and_epoch_micros(text).map(|(date, micros)| (Some(date), micros))?,
        };
        let iso = |parts, digits| match (parts, &date) {
            (TimeParts::Time, _) if (0..=DAY_US).contains(&micros) => format_time_of_day(micros, digits),
            (TimeParts::Date, Some(date)) if self.notation == TimeNotation::Iso => format!("{date}Z"),
            (TimeParts::Date, Some(date)) => date.clone(),
            (_, Some(date)) => format!("{date}T{}", format_time_of_day(micros.rem_euclid(DAY_US), digits)),
            (_, None) => text.to_owned(),
        };
        let (days, millis) = (micros.div_euclid(DAY_US), micros.div_euclid(1000));
        let count = match self.notation {
            TimeNotation::Days => days,
            TimeNotation::Millis => millis,
            TimeNotation::Micros => micros,
            TimeNotation::Nanos => micros * 1000,
            TimeNotation::Iso => return Some(ConnectValue::from_text(iso(self.parts, None))),
            TimeNotation::Connect => {
                let is_midnight = date.is_some() && millis * 1000 == days * DAY_US;
                return Some(ConnectValue::Logical {
                    text: iso(if is_midnight { TimeParts::Date } else { self.parts }, Some(3)),
                    json: if self.parts == TimeParts::Date { days } else { millis }.to_string(),
                });
            }
        };
        i64::try_from(count).ok().map(ConnectValue::from_literal)
    }

    pub(super) fn schema(&self) -> ConnectSchema {
        let (name, coarse_type) = match self.parts {
            TimeParts::Date => ("Date", "int32"),
            TimeParts::Time => ("Time", "int32"),
            TimeParts::Both => ("Timestamp", "int64"),
        };
        let (type_name, prefix) = match self.notation {
            TimeNotation::Days | TimeNotation::Millis => (coarse_type, "io.debezium.time."),
            TimeNotation::Micros => ("int64", "io.debezium.time.Micro"),
            TimeNotation::Nanos => ("int64", "io.debezium.time.Nano"),
            TimeNotation::Iso => ("string", "io.debezium.time.Iso"),
            TimeNotation::Connect => (coarse_type, "org.apache.kafka.connect.data."),
        };
        ConnectSchema::logical_type(type_name, [prefix, name].concat())
    }
}

pub(super) fn convert_zoned_timestamp(text: &str, digits: u8) -> Option<ConnectValue<'static>> {
    Some(match text {
        "infinity" | "-infinity" => ConnectValue::from_text(text),
        _ if is_zero_date(text) => ConnectValue::Null,
        _ => {
            let (date, micros) = parse_iso_date_and_epoch_micros(text)?;
            ConnectValue::from_text(format!(
                "{date}T{}",
                format_time_of_day(micros.rem_euclid(DAY_US), Some(digits))
            ))
        }
    })
}

pub(super) fn convert_time_with_offset(text: &str) -> Option<ConnectValue<'static>> {
    let (clock, offset) = text.split_at(text.find(['+', '-'])?);
    let micros = parse_time_of_day_micros(clock)? - parse_time_of_day_micros(offset)?;
    Some(ConnectValue::from_text(format_time_of_day(
        micros.rem_euclid(DAY_US),
        None,
    )))
}

/// Reads an interval such as `1 year -2 days +03:04:05.6`.
pub(super) fn convert_interval(text: &str, mode: IntervalMode) -> Option<ConnectValue<'static>> {
    let [mut years, mut months, mut days, mut micros] = [0; 4];
    let mut words = text.split(' ');
    while let Some(word) = words.next() {
        let count = word.parse::<i32>().ok().map(i128::from);
        match words.next() {
            Some("year" | "years") => years = count?,
            Some("mon" | "mons") => months = count?,
            Some("day" | "days") => days = count?,
            Some(_) => return None,
            None => micros = parse_time_of_day_micros(word)?,
        }
    }
    if mode == IntervalMode::Numeric {
        let total = (years * 12 + months) * MONTH_US + days * DAY_US + micros;
        return i64::try_from(total).ok().map(ConnectValue::from_literal);
    }
    let (hours, minutes, rest) = (micros / HOUR_US, micros % HOUR_US / MINUTE_US, micros % MINUTE_US);
    let sign = if rest < 0 { "-" } else { "" };
    let (seconds, fraction) = (rest.abs() / SECOND_US, format_fractional_seconds(rest.abs(), None));
    Some(ConnectValue::from_text(format!(
        "P{years}Y{months}M{days}DT{hours}H{minutes}M{sign}{seconds}{fraction}S"
    )))
}

/// Whether the month or the day is 0, which stands for no date.
fn is_zero_date(text: &str) -> bool {
    text.contains("-00")
}

/// Returns the date in ISO 8601, and the microseconds since 1970. The time of day may be missing.
fn parse_iso_date_and_epoch_micros(text: &str) -> Option<(String, i128)> {
    const DAYS_IN_400_YEARS: i128 = 146_097;
    let without_era = text.strip_suffix(" BC").unwrap_or(text);
    let (date, clock) = without_era.split_once(' ').unwrap_or((without_era, "00"));
    let mut numbers = date.splitn(3, '-');
    let year = i128::from(numbers.next()?.parse::<u32>().ok()?);
    let year = if text.ends_with(" BC") { 1 - year } else { year };
    let (month, day) = (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
    // A database has more years than `Date`, but the calendar repeats every 400 years.
    let in_cycle = Date::new(i16::try_from(year.rem_euclid(400)).ok()?, month, day).ok()?;
    let micros = in_cycle.duration_since(Date::constant(1970, 1, 1)).as_micros()
        + year.div_euclid(400) * DAYS_IN_400_YEARS * DAY_US
        + parse_time_of_day_micros(clock.trim_end_matches("+00"))?;
    let iso = match year {
        0..=9999 => format!("{year:04}-{month:02}-{day:02}"),
        _ => format!("{year:+05}-{month:02}-{day:02}"),
    };
    Some((iso, micros))
}

/// Reads `[-]hours[:minutes[:seconds[.fraction]]]`.
fn parse_time_of_day_micros(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let number = |digits: &str| digits.parse::<u64>().ok().map(i128::from);
    let mut micros = number(&format!("{fraction:0<6}")).filter(|_| fraction.len() <= 6)?;
    for (digits, unit) in whole.splitn(3, ':').zip([HOUR_US, MINUTE_US, SECOND_US]) {
        micros += number(digits)? * unit;
    }
    Some(if text.starts_with('-') { -micros } else { micros })
}

fn format_time_of_day(micros: i128, digits: Option<u8>) -> String {
    let (hours, minutes, seconds) = (micros / HOUR_US, micros / MINUTE_US % 60, micros / SECOND_US % 60);
    format!(
        "{hours:02}:{minutes:02}:{seconds:02}{}Z",
        format_fractional_seconds(micros, digits)
    )
}

/// The decimals of a second with their point. Without `digits`, the zeros at the end are left out.
fn format_fractional_seconds(micros: i128, digits: Option<u8>) -> String {
    let mut fraction = format!(".{:06}", micros % SECOND_US);
    let length = digits.map_or(fraction.trim_end_matches('0').len(), |digits| usize::from(digits) + 1);
    fraction.truncate(if length > 1 { length } else { 0 });
    fraction
}
