//! The range of times that a replay or a cleanup covers.

use jiff::Timestamp;

/// The times from `since` up to but not including `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeRange {
    pub since: Option<Timestamp>,
    pub until: Timestamp,
}

impl TimeRange {
    pub fn contains(&self, micros: i64) -> bool {
        self.since.is_none_or(|since| since.as_microsecond() <= micros) && micros < self.until.as_microsecond()
    }
}
