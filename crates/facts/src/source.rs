//! The handle through which a source reports, and the state that outlasts its connections.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Diagnosis, log_failure};

use crate::overlap::SentBefore;
use crate::{Fact, Obstacle, PipelineHandles, RequiredAccess, RetainedLog, SourceEvidence, State, lock};

#[derive(Debug, Default)]
pub(crate) struct SourceState {
    is_dev: AtomicBool,
    streams: AtomicU64,
    /// When this process made a slot for replays that lacks earlier events, in microseconds since 1970; otherwise 0.
    replay_slot_made_us: AtomicI64,
    retained_log_seen_at: Mutex<Option<Instant>>,
    not_captured: Mutex<Vec<Diagnosis>>,
    left_out: Mutex<Option<Diagnosis>>,
}

impl PipelineHandles {
    pub fn mark_as_dev(&self) {
        self.source.is_dev.store(true, Ordering::Relaxed);
    }

    pub fn is_dev(&self) -> bool {
        self.source.is_dev.load(Ordering::Relaxed)
    }

    /// Number of times that the source has started streaming.
    pub fn stream_start_count(&self) -> u64 {
        self.source.streams.load(Ordering::Relaxed)
    }

    /// The time since the source last said how much log the server retains.
    pub fn retained_log_age(&self) -> Duration {
        lock(&self.source.retained_log_seen_at).map_or(Duration::MAX, |at| at.elapsed())
    }

    /// One message for each selected table whose changes do not arrive as the pipeline file specifies.
    pub fn uncaptured_tables(&self) -> Vec<Diagnosis> {
        lock(&self.source.not_captured).clone()
    }

    /// Names the tables and prefixes that the checkpoint selects but the pipeline file no longer does, with the remedy.
    pub fn left_out(&self) -> Option<Diagnosis> {
        lock(&self.source.left_out).clone()
    }

    /// Notes that the slot for replays is new, and so lacks the events that were published before.
    pub fn record_replay_slot_created(&self) {
        self.source
            .replay_slot_made_us
            .store(jiff::Timestamp::now().as_microsecond(), Ordering::Relaxed);
    }
}

/// A source's part of the pipeline's handles.
#[derive(Debug, Clone)]
pub struct SourceHandle(Arc<PipelineHandles>);

/// Keeps [`Obstacle::Start`] until it is dropped.
#[must_use]
pub struct StartObstacle<'v>(&'v SourceHandle);

impl Drop for StartObstacle<'_> {
    fn drop(&mut self) {
        self.0.0.obstacles.set(Obstacle::Start, None);
    }
}

impl SourceHandle {
    pub fn new(handles: Arc<PipelineHandles>) -> Self {
        Self(handles)
    }

    pub fn report(&self, fact: Fact<'_>) {
        self.0.reporter.report(fact);
    }

    pub fn is_dev(&self) -> bool {
        self.0.is_dev()
    }

    pub fn delivered_position(&self) -> Option<Checkpoint> {
        self.0.delivered.position()
    }

    /// Notes that the log has no events from one position to the other.
    pub fn record_range_without_events(&self, from: Checkpoint, to: Checkpoint) {
        *lock(&self.0.delivered.without_events) = Some((from, to));
        self.report(Fact::LogWithoutEvents);
    }

    pub fn record_stream_start(&self) {
        self.0.source.streams.fetch_add(1, Ordering::Relaxed);
        self.0.access.record_success(RequiredAccess::Source);
        self.0.overlap.end_now_if_open();
        self.report(Fact::StreamStarted);
        self.0.lifecycle.enter(State::Streaming);
    }

    pub fn stream_start_count(&self) -> u64 {
        self.0.stream_start_count()
    }

    /// Ignores the evidence while the source itself names an obstacle: a query that polls or waits looks like work.
    pub fn record_evidence(&self, evidence: SourceEvidence) {
        if !self.0.obstacles.has(Obstacle::Source) && !self.0.obstacles.has(Obstacle::Start) {
            self.report(Fact::Evidence(evidence));
        }
    }

    /// Notes that this instance holds the source's lock and is waiting for the position to start from.
    pub fn set_starting(&self) {
        self.0.lifecycle.enter(State::Starting);
    }

    /// Enters the standby state, and logs it only if the state or its reason is new.
    pub fn enter_stand_by(&self, reason: Diagnosis) {
        // A standby instance writes nothing, so it would never learn that these refusals have ended.
        for history in self.0.access_histories() {
            for access in [
                RequiredAccess::SinkLogin,
                RequiredAccess::SinkWrite,
                RequiredAccess::Checkpoint,
            ] {
                history.set_denial(access, None);
            }
        }
        // The state comes first: a script that has read the log line may ask for it at once.
        if self.0.lifecycle.enter(State::StandBy { reason: reason.clone() }) {
            log_failure!(warn, reason = reason, "standing by");
        }
    }

    /// Logs why a step of the start waits. The pipeline is not ready for that reason while the result lives.
    pub fn report_why_start_waits(&self, reason: Diagnosis) -> StartObstacle<'_> {
        self.0.obstacles.set(Obstacle::Start, Some(reason.clone()));
        log_failure!(warn, reason);
        StartObstacle(self)
    }

    /// Notes that the source has closed its connection until the relay has room.
    pub fn set_waiting(&self, reason: Diagnosis) {
        self.0.lifecycle.enter(State::Waiting { reason });
        self.report(Fact::SourceWaitsForRoom);
    }

    /// Sets or clears [`Obstacle::Source`]. Returns true if it has changed.
    pub fn set_stall_reason(&self, cause: Option<Diagnosis>) -> bool {
        self.0.obstacles.set(Obstacle::Source, cause)
    }

    pub fn set_uncaptured_tables(&self, lines: Vec<Diagnosis>) {
        *lock(&self.0.source.not_captured) = lines;
    }

    /// Sets or clears the warning that the pipeline file selects less than the checkpoint did. Returns true if it has
    /// changed. `has_left_out` says whether an earlier connection has skipped such events.
    pub fn set_removed_patterns_warning(&self, warning: Option<Diagnosis>, has_left_out: bool) -> bool {
        self.report(Fact::LeftOutEarlier(has_left_out));
        std::mem::replace(&mut *lock(&self.0.source.left_out), warning.clone()) != warning
    }

    pub fn set_retained_log(&self, kept: RetainedLog) {
        *lock(&self.0.source.retained_log_seen_at) = Some(Instant::now());
        for sink in &self.0.sinks {
            sink.hold.set_log_half_used(kept.is_half_used());
        }
        self.report(Fact::RetainedLog(kept));
    }

    /// Notes whether the server is decoding a large transaction, which delays all later events.
    pub fn set_decoding_large_transaction(&self, is_decoding: bool) {
        self.report(Fact::DecodingLargeTransaction(is_decoding));
        if is_decoding {
            self.record_evidence(SourceEvidence::Working);
        }
    }

    /// Counts a gap in the log that an operator has accepted.
    pub fn record_accepted_gap(&self) {
        self.0.leading().counts.update(|totals| totals.accepted_gaps += 1);
        // A restored database gives its new events the numbers of lost ones.
        self.0.overlap.set(SentBefore::None);
    }

    /// Notes that a refill begins, any of whose rows may be a duplicate.
    pub fn record_refill_start(&self) {
        self.0.overlap.set(SentBefore::Any);
    }

    /// Notes that the duplicates of a refill end when the next stream starts.
    pub fn record_refill_end(&self) {
        self.0.overlap.set(SentBefore::Open);
    }

    pub fn record_replay_slot_created(&self) {
        self.0.record_replay_slot_created();
    }

    pub fn replay_slot_created_at_us(&self) -> i64 {
        self.0.source.replay_slot_made_us.load(Ordering::Relaxed)
    }
}
