//! The limits beyond which a pipeline holds no events. Those of the log also bound how far a sink may fall behind.

pub(crate) use tailpost_core::position::MAX_HOLD_AGE as MAX_AGE;

pub(crate) const MAX_EVENTS: usize = 1000;
/// A relay that waits at that limit must still hold events of its last batch, and of its records in flight.
pub(super) const MAX_EVENTS_WHEN_FULL: usize = 5 * MAX_EVENTS;
/// Only the first event of each key is in memory.
pub(super) const MAX_KEPT_BYTES: usize = 64 << 20;
pub(crate) const MAX_LOG_BYTES: u64 = 1 << 30;

/// Why an event is not held, or no longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HoldObstacle {
    #[error("its key cannot be read")]
    UnknownKey,
    #[error("no event can be held during a backfill or a refill")]
    Backfill,
    #[error("the pipeline has no checkpoint yet")]
    NoCheckpoint,
    #[error("{MAX_EVENTS} events are held")]
    TooManyEvents,
    #[error("the held events take {} MiB of memory", MAX_KEPT_BYTES >> 20)]
    TooMuchMemory,
    #[error("the database has written {} GiB of log since the hold began", MAX_LOG_BYTES >> 30)]
    TooMuchLog,
    #[error("the hold has lasted {} hours", MAX_AGE.as_secs() / 3600)]
    TooOld,
    #[error("less than half of the time or the room for which the database keeps its log is left")]
    LogAtRisk,
}
