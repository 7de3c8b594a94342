//! Tells which events an earlier session may already have sent.

use jiff::Timestamp;

use crate::position::Position;

/// How the last run with this state directory ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LastRun {
    Unknown,
    Interrupted,
    /// It sent nothing after the position with this text.
    DrainedAt(String),
}

/// The events of this session that an earlier session may have sent after its last checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResendOverlap {
    /// There was no earlier session, it stopped cleanly, or a gap lies between it and this session.
    None,
    /// The session has a checkpoint, and does not stream yet. Another instance may still be sending.
    Open,
    /// The events up to this time, in milliseconds since 1970.
    Until(i64),
    /// Any event. A row of a backfill gets a new time on each delivery.
    Any,
}

impl ResendOverlap {
    pub(super) fn from_checkpoint(checkpoint: Option<&Position>, last_run: &LastRun) -> Self {
        match (checkpoint, last_run) {
            (None, LastRun::Unknown) => Self::None,
            (Some(position), LastRun::DrainedAt(end)) if position.to_string() == *end => Self::None,
            (Some(position), _) if position.backfill_position().is_some() => Self::Any,
            _ => Self::Open,
        }
    }

    /// Notes that the source streams, so that no other instance reads further events.
    pub(super) fn set_end_to_now_if_unbounded(&mut self) {
        if *self == Self::Open {
            *self = Self::Until(Timestamp::now().as_millisecond());
        }
    }

    pub(super) fn may_have_been_sent(self, timestamp_ms: i64) -> bool {
        match self {
            Self::None => false,
            Self::Until(end_ms) => timestamp_ms <= end_ms,
            Self::Open | Self::Any => true,
        }
    }
}
