//! The limits of alerts, as a file or the command line sets them.

use std::time::Duration;

/// The threshold at which a value raises an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit<T> {
    /// The alert is disabled.
    Off,
    At(T),
}

impl<T> Limit<T> {
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Limit<U> {
        match self {
            Self::Off => Limit::Off,
            Self::At(value) => Limit::At(change(value)),
        }
    }
}

impl<T: PartialOrd> Limit<T> {
    /// Returns the limit if `value` has reached it.
    pub(crate) fn limit_if_reached(self, value: T) -> Option<T> {
        match self {
            Self::At(limit) if value >= limit => Some(limit),
            Self::At(_) | Self::Off => None,
        }
    }
}

/// Replacements for the alert thresholds. A `None` keeps the existing threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Overrides {
    pub dead_letters: Option<Limit<u64>>,
    pub skipped: Option<Limit<u64>>,
    pub restarts: Option<Limit<u64>>,
    pub pending_events: Option<Limit<u64>>,
    pub oldest_unpublished: Option<Limit<Duration>>,
    pub stalled: Option<Limit<Duration>>,
    pub lag: Option<Limit<u64>>,
}
