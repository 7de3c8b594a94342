//! Tells which events an earlier session may already have sent.

use std::sync::Mutex;

use jiff::Timestamp;

use tailpost_core::position::Position;

use crate::lock;

/// How the last run with this state directory ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LastRun {
    #[default]
    Unknown,
    Interrupted,
    /// It sent nothing after the position with this text.
    DrainedAt(String),
}

/// The events of this session that an earlier session may have sent after its last checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SentBefore {
    /// There was no earlier session, it stopped cleanly, or a gap lies between it and this session.
    None,
    /// The session has a checkpoint, and does not stream yet. Another instance may still be sending.
    #[default]
    Open,
    /// The events up to this time, in milliseconds since 1970.
    Until(i64),
    /// Any event. A row of a backfill gets a new time on each delivery.
    Any,
}

#[derive(Debug, Default)]
pub struct ResendOverlap(Mutex<OverlapState>);

#[derive(Debug, Default)]
struct OverlapState {
    sent: SentBefore,
    /// How the last run or session ended.
    last_run: LastRun,
    knows_last_run: bool,
}

impl ResendOverlap {
    pub fn set_last_run(&self, last_run: LastRun) {
        lock(&self.0).last_run = last_run;
    }

    pub(crate) fn begin_session(&self, checkpoint: Option<&Position>) {
        let mut state = lock(&self.0);
        let last_run = std::mem::replace(&mut state.last_run, LastRun::Interrupted);
        state.knows_last_run = last_run != LastRun::Unknown;
        state.sent = match (checkpoint, last_run) {
            (None, LastRun::Unknown) => SentBefore::None,
            (Some(position), LastRun::DrainedAt(end)) if position.to_string() == end => SentBefore::None,
            (Some(position), _) if position.backfill_position().is_some() => SentBefore::Any,
            _ => SentBefore::Open,
        };
    }

    pub(crate) fn set(&self, sent: SentBefore) {
        lock(&self.0).sent = sent;
    }

    /// Notes that one sink restarts alone, and so may send again what this session has read.
    pub fn extend_to_now(&self) {
        let mut state = lock(&self.0);
        state.knows_last_run = true;
        if matches!(state.sent, SentBefore::None | SentBefore::Until(_)) {
            state.sent = SentBefore::Until(Timestamp::now().as_millisecond());
        }
    }

    /// Notes that the source streams, so that no other instance reads further events.
    pub(crate) fn end_now_if_open(&self) {
        let sent = &mut lock(&self.0).sent;
        if *sent == SentBefore::Open {
            *sent = SentBefore::Until(Timestamp::now().as_millisecond());
        }
    }

    /// Whether this session knows of an earlier one, which explains why a target has seen some events.
    pub fn knows_of_earlier_run(&self) -> bool {
        lock(&self.0).knows_last_run
    }

    /// Whether no earlier session can have sent the record with this timestamp.
    pub fn is_first_delivery(&self, timestamp_ms: i64) -> bool {
        match lock(&self.0).sent {
            SentBefore::None => true,
            SentBefore::Until(end_ms) => timestamp_ms > end_ms,
            SentBefore::Open | SentBefore::Any => false,
        }
    }
}
