//! Prints dates and times as the servers do in UTC.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use tailpost_core::position::DatabaseKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeType {
    Date,
    TimeOfDay,
    /// A date and a time without a zone.
    Local,
    Instant,
}

/// `digits` is the number of decimals that the column keeps of a second. An error says what was expected.
pub(super) fn format_time(text: &str, kind: TimeType, digits: usize, database: DatabaseKind) -> Result<String, String> {
    let local = || {
        text.parse::<DateTime>()
            .map_err(|_| "a time such as `2026-01-31 12:00:00`")
    };
    let moment = match (kind, text.parse::<Timestamp>()) {
        (TimeType::Date, _) => {
            return Ok(text
                .parse::<Date>()
                .map_err(|_| "a date such as `2026-01-31`")?
                .to_string());
        }
        (TimeType::TimeOfDay, _) => {
            return format_time_of_day(text.parse().map_err(|_| "a time such as `12:00:00`")?, digits, database);
        }
        (TimeType::Local, Ok(_)) => return Err("a time without a zone, because the column has none".to_owned()),
        (TimeType::Instant, Ok(instant)) => TimeZone::UTC.to_datetime(instant),
        (TimeType::Local | TimeType::Instant, Err(_)) => local()?,
    };
    let has_offset = kind == TimeType::Instant && database == DatabaseKind::Postgres;
    let offset = if has_offset { "+00" } else { "" };
    Ok(format!(
        "{} {}{offset}",
        moment.date(),
        format_time_of_day(moment.time(), digits, database)?
    ))
}

fn format_time_of_day(time: Time, digits: usize, database: DatabaseKind) -> Result<String, String> {
    let shortest = time.to_string();
    match shortest.split_once('.') {
        Some((_, fraction)) if fraction.len() > digits => Err(format!("at most {digits} decimals of a second")),
        _ if database == DatabaseKind::Postgres => Ok(shortest),
        _ => Ok(format!("{time:.digits$}")),
    }
}
