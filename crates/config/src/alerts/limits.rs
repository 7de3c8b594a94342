//! The limits of alerts, as a file or the command line sets them.

use std::time::Duration;

/// The threshold at which a value raises an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlertLimit<T> {
    /// The alert is disabled.
    Off,
    At(T),
}

impl<T> AlertLimit<T> {
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> AlertLimit<U> {
        match self {
            Self::Off => AlertLimit::Off,
            Self::At(value) => AlertLimit::At(change(value)),
        }
    }
}

impl<T: PartialOrd> AlertLimit<T> {
    /// Returns the limit if `value` has reached it.
    pub fn limit_if_reached(self, value: T) -> Option<T> {
        match self {
            Self::At(limit) if value >= limit => Some(limit),
            Self::At(_) | Self::Off => None,
        }
    }
}

/// Replacements for the alert thresholds. A `None` keeps the existing threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AlertOverrides {
    pub dead_letters: Option<AlertLimit<u64>>,
    pub skipped: Option<AlertLimit<u64>>,
    pub restarts: Option<AlertLimit<u64>>,
    pub retrying: Option<AlertLimit<u64>>,
    pub pending_events: Option<AlertLimit<u64>>,
    pub oldest_unpublished: Option<AlertLimit<Duration>>,
    pub stalled: Option<AlertLimit<Duration>>,
    pub lag: Option<AlertLimit<u64>>,
}
