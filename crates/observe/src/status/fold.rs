//! Folds the facts that a pipeline reports into the fields of its status.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

use tailpost_core::position::DisplayPosition;
use tailpost_core::report::Diagnosis;
use tailpost_facts::events::{LISTED_EVENTS, ListedEvent, RecentEvents};
use tailpost_facts::progress::WatermarkProgress;
use tailpost_facts::{
    BusyKey, Counter, Fact, FailedAttempts, KeptRows, MarkProgress, Observer, PipelinePart, RetainedLog, State,
    WaitingEvent,
};

use super::failed_streams::FailedStreams;
use super::log_progress::LogProgress;
use super::rate::SlidingCounter;
use super::readiness::RestartWait;
use super::stall::ProgressEvidence;
use crate::report::Measurements;

#[derive(Debug)]
pub(super) struct FoldedFacts(Mutex<PipelineFacts>);

#[derive(Debug, Default)]
pub(super) struct PipelineFacts {
    pub(super) state: State,
    since: Option<SystemTime>,
    pub(super) paused_since: Option<SystemTime>,
    pub(super) last_error: Option<(Diagnosis, SystemTime)>,
    /// The latest wait before a restart. `attempts` counts the restarts in a row.
    pub(super) retry: Option<RestartWait>,
    attempts: u32,
    failed_streams: Option<FailedStreams>,
    pub(super) is_source_waiting_for_room: bool,
    pub(super) log: LogProgress,
    pub(super) retained_log: Option<(RetainedLog, Instant)>,
    pub(super) temporary_checkpoint: Option<Diagnosis>,
    pub(super) saved_at: Option<Instant>,
    pub(super) confirmed: Option<(DisplayPosition, Instant)>,
    pub(super) decoding_large_transaction: bool,
    pub(super) left_out_earlier: bool,
    pub(super) published: SlidingCounter,
    /// `None` unless a readiness limit needs the count.
    pub(super) recent_dead_letters: Option<SlidingCounter>,
    /// The open dead letters at the last count, and the dead letters of this process before that count.
    pub(super) counted_dead_letters: (u64, u64),
    pub(super) kept_rows: Option<KeptRows>,
    pub(super) marks: Option<MarkProgress>,
    pub(super) measured: Measurements,
    pub(super) sinks: Vec<FoldedSinkFacts>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FoldedSinkFacts {
    pub(super) counters: Counters,
    pub(super) is_sending: bool,
    /// When the sink last settled its oldest record.
    pub(super) settled_at: Option<Instant>,
    pub(super) oldest: Option<WaitingEvent>,
    pub(super) retried_events: Vec<Arc<FailedAttempts>>,
    pub(super) busy_key: Option<BusyKey>,
    pub(super) recent_events: Arc<RecentEvents>,
    of_earlier_sessions: Arc<RecentEvents>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Counters(pub(crate) BTreeMap<Counter, u64>);

impl Counters {
    pub(crate) fn of(&self, counter: &Counter) -> u64 {
        self.0.get(counter).copied().unwrap_or(0)
    }

    fn add(&mut self, counter: Counter, count: u64) {
        *self.0.entry(counter).or_default() += count;
    }
}

impl FoldedFacts {
    pub(super) fn new(sinks: usize) -> Self {
        Self(Mutex::new(PipelineFacts {
            since: Some(SystemTime::now()),
            sinks: vec![FoldedSinkFacts::default(); sinks],
            ..PipelineFacts::default()
        }))
    }

    /// The holder must not ask the lifecycle for its state, because the lifecycle reports under its own lock.
    pub(super) fn lock(&self) -> MutexGuard<'_, PipelineFacts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for FoldedFacts {
    fn observe(&self, sink: usize, fact: Fact<'_>) {
        self.lock().apply(sink, fact, Instant::now());
    }
}

impl PipelineFacts {
    fn apply(&mut self, sink_index: usize, fact: Fact<'_>, now: Instant) {
        let sink = &mut self.sinks[sink_index];
        match fact {
            Fact::Entered(state) => self.enter(state),
            Fact::Paused(paused) => self.paused_since = paused.then(SystemTime::now),
            Fact::Error(error) => self.last_error = Some((error.clone(), SystemTime::now())),
            Fact::Counted(counter, count) => sink.counters.add(counter, count),
            Fact::Restarting(part, wait) => {
                sink.counters.add(Counter::Restarts, 1);
                self.measured.retry_delays.observe(wait);
                self.attempts += 1;
                self.retry = Some(RestartWait {
                    part,
                    attempt: self.attempts,
                    at: SystemTime::now() + wait,
                });
            }
            Fact::RestartPlanned { attempt, wait } => {
                let (part, at) = (PipelinePart::Pipeline, SystemTime::now() + wait);
                self.retry = Some(RestartWait { part, attempt, at });
            }
            Fact::SessionStarted(from) => self.log.begin_session(from),
            Fact::StreamStarted => {
                self.log.record_stream_start(now);
                if self
                    .retry
                    .take()
                    .is_some_and(|retry| retry.part == PipelinePart::Source)
                {
                    self.attempts = 0;
                }
            }
            Fact::StreamFailed(error) => {
                self.failed_streams = Some(FailedStreams::add_failure(self.failed_streams.take(), error))
            }
            Fact::SourceWaitsForRoom => self.is_source_waiting_for_room = true,
            Fact::Evidence(evidence) => self.log.record_source_evidence(evidence, now),
            Fact::BatchRead(batch) => {
                let has_advanced = self.log.record_batch_read(batch, now);
                self.failed_streams.take_if(|_| has_advanced);
            }
            Fact::LogWithoutEvents => self.failed_streams = None,
            Fact::LogFiles(files) => {
                self.log.set_log_files(files);
                self.failed_streams.take_if(|_| self.log.has_read_everything());
            }
            Fact::RetainedLog(mut kept) => {
                if let Some((earlier, at)) = &self.retained_log {
                    kept.continue_from(earlier, at.elapsed());
                }
                self.retained_log = Some((kept, now));
            }
            Fact::ReplayLogBytes(bytes) => self.measured.replay_kept_bytes = bytes,
            Fact::Confirmed(place) => self.confirmed = Some((place, now)),
            Fact::DecodingLargeTransaction(is_decoding) => self.decoding_large_transaction = is_decoding,
            Fact::LeftOutEarlier(has_left_out) => self.left_out_earlier = has_left_out,
            Fact::RelayStarted => sink.of_earlier_sessions = Arc::clone(&sink.recent_events),
            Fact::BatchTaken(end) if sink_index == 0 => self.log.record_batch_dequeued(end),
            Fact::BatchTaken(_) => {}
            Fact::Settled { progress, published } => self.add_settled(sink_index == 0, progress, published, now),
            Fact::OldestRecordSettled => sink.settled_at = Some(now),
            Fact::Acked(position) => self.log.record_acked(position, now),
            Fact::SendingStopped(is_stopped) => sink.is_sending = !is_stopped,
            Fact::OldestEvent(event) => sink.oldest = event,
            Fact::RecentEvents(events) => {
                let earlier = &sink.of_earlier_sessions;
                sink.recent_events = Arc::new(RecentEvents {
                    last: with_earlier_events(events.last, &earlier.last),
                    dead_letters: with_earlier_events(events.dead_letters, &earlier.dead_letters),
                });
            }
            Fact::RetryDelay(wait) => self.measured.retry_delays.observe(wait),
            Fact::RetriedEvents(events) => sink.retried_events = events,
            Fact::BusyKey(key) => sink.busy_key = key,
            Fact::TemporaryCheckpoint(risk) => self.temporary_checkpoint = Some(risk),
            Fact::Saving => _ = self.log.evidence.unsaved_since.get_or_insert(now),
            Fact::Saved => (self.log.evidence.unsaved_since, self.saved_at) = (None, Some(now)),
            Fact::DeadLettersCounted { counts, made_before } => {
                self.measured.stored_dead_letters = counts;
                // A failure to count does not end the alert.
                self.counted_dead_letters =
                    counts.map_or(self.counted_dead_letters, |counts| (counts.open, made_before));
            }
            Fact::OutboxSizes(sizes) => self.measured.outbox_sizes = sizes,
            Fact::KeptRows(rows) => self.kept_rows = rows,
            Fact::Marks(marks) => self.marks = marks,
            Fact::DeliveryRecordBytes(bytes) => self.measured.notes_bytes = Some(bytes),
        }
    }

    fn enter(&mut self, state: &State) {
        if state.is_stopped_or_failed() || matches!(state, State::StandBy { .. }) {
            self.log.evidence = ProgressEvidence::default();
        }
        if let State::Waiting { reason } | State::StandBy { reason } | State::Failed { reason } = state {
            self.last_error = Some((reason.clone(), SystemTime::now()));
        }
        // Keep the state's start time if only the reason changes, or if a waiting source tries again.
        let is_down = |state: &State| matches!(state, State::Starting | State::Waiting { .. });
        if mem::discriminant(&self.state) != mem::discriminant(state) && !(is_down(&self.state) && is_down(state)) {
            self.since = Some(SystemTime::now());
        }
        self.retry.take_if(|_| state.is_stopped_or_failed());
        self.is_source_waiting_for_room &= self.state == *state;
        self.state = state.clone();
    }

    /// The rate and the latencies are those of the leading sink.
    fn add_settled(&mut self, is_leading: bool, progress: &WatermarkProgress, published: u64, now: Instant) {
        if let Some(recent) = &mut self.recent_dead_letters {
            recent.add(now, progress.settled.dead_lettered.values().sum());
        }
        if is_leading {
            if !progress.settled.is_empty() {
                self.attempts = 0;
            }
            self.published.add(now, published);
            self.measured.delivery.merge(&progress.delivery);
            self.measured.end_to_end.merge(&progress.end_to_end);
        }
    }

    /// The state without regard to a pause, and the time at which it began.
    pub(super) fn working_state(&self) -> (State, SystemTime) {
        let overruled = self
            .failed_streams
            .as_ref()
            .and_then(|failed| failed.overrule(&self.state));
        overruled.unwrap_or_else(|| (self.state.clone(), self.since.unwrap_or_else(SystemTime::now)))
    }

    /// The state to show to an operator, and the time at which it began.
    pub(super) fn displayed_state(&self) -> (State, SystemTime) {
        match (self.paused_since, &self.state) {
            (Some(since), State::Starting | State::Streaming | State::Waiting { .. }) => (State::Paused, since),
            _ => self.working_state(),
        }
    }
}

/// Unsettled events of `earlier` sessions are left out, because they are redelivered.
fn with_earlier_events(own: Vec<ListedEvent>, earlier: &[ListedEvent]) -> Vec<ListedEvent> {
    let earlier = earlier.iter().filter(|event| event.is_settled).cloned();
    own.into_iter().chain(earlier).take(LISTED_EVENTS).collect()
}
