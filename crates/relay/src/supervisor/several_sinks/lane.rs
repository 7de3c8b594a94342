//! The state of one sink among several: its queue, its relay, and its last failure.

use std::sync::Arc;
use std::time::Duration;

use tailpost_core::batch::LogBatch;
use tailpost_core::report::log_throttle::{LogThrottle, RetryLog};
use tailpost_core::report::{Diagnosis, log_failure};
use tailpost_facts::{Counter, Obstacle, SinkHandles};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::queue::BatchQueue;
use super::rules::KeptWaiting;
use crate::relay::{RefusalSearchProgress, RelayEnd};
use crate::supervisor::session::SinkCarryOver;

/// A sink that has events, and settles none for this long, is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// After this long, it is down.
const DOWN_AFTER: Duration = Duration::from_secs(30);

pub(super) enum LaneState {
    Running {
        /// `None` once the relay gets no further batch.
        batches: Option<mpsc::Sender<LogBatch>>,
        abandon: CancellationToken,
    },
    /// The sink has no relay until this time.
    Resting(Instant),
    Ended,
}

pub(super) struct Lane {
    pub(super) handles: Arc<SinkHandles>,
    pub(super) span: tracing::Span,
    pub(super) queue: BatchQueue,
    pub(super) state: LaneState,
    /// Whether the source's further batches pass this lane by.
    pub(super) is_set_aside: bool,
    /// Whether the sink moves to the source's position as soon as it has no relay.
    pub(super) is_given_up: bool,
    /// It stays until the sink has settled an event, or lacks none.
    pub(super) failure: Option<RelayEnd>,
    pub(super) kept_waiting: KeptWaiting,
    pub(super) carry_over: SinkCarryOver,
    pub(super) searches: RefusalSearchProgress,
    /// The number of settled events at the last look.
    settled: u64,
    progressed_at: Instant,
    failure_log: RetryLog,
    loss_log: LogThrottle,
}

impl Lane {
    pub(super) fn new(
        handles: &Arc<SinkHandles>,
        span: tracing::Span,
        queue: BatchQueue,
        carry_over: SinkCarryOver,
    ) -> Self {
        Self {
            handles: Arc::clone(handles),
            span,
            queue,
            state: LaneState::Resting(Instant::now()),
            is_set_aside: false,
            is_given_up: false,
            failure: None,
            kept_waiting: KeptWaiting::default(),
            carry_over,
            searches: RefusalSearchProgress::new(1),
            settled: handles.counts.totals().finished_event_count(),
            progressed_at: Instant::now(),
            failure_log: RetryLog::default(),
            loss_log: LogThrottle::default(),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state, LaneState::Running { .. })
    }

    pub(super) fn is_resting(&self) -> bool {
        matches!(self.state, LaneState::Resting(_))
    }

    pub(super) fn takes_batches(&self) -> bool {
        !self.is_set_aside && !matches!(self.state, LaneState::Ended)
    }

    /// Whether the source must wait for this lane.
    pub(super) fn is_full(&self) -> bool {
        self.takes_batches() && self.queue.is_full()
    }

    /// Whether the relay could use the source's next batch.
    pub(super) fn is_hungry(&self) -> bool {
        self.takes_batches() && self.is_running() && !self.queue.has_waiting_batch()
    }

    pub(super) fn needs_person(&self) -> bool {
        self.failure.as_ref().is_some_and(RelayEnd::is_halt)
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.progressed_at.elapsed() >= STALLED_AFTER
    }

    pub(super) fn is_down(&self) -> bool {
        self.progressed_at.elapsed() >= DOWN_AFTER
    }

    /// The relay's channel, if a batch waits for room in it.
    pub(super) fn blocked_channel(&self) -> Option<&mpsc::Sender<LogBatch>> {
        match &self.state {
            LaneState::Running { batches, .. } => batches.as_ref().filter(|_| self.queue.has_waiting_batch()),
            LaneState::Resting(_) | LaneState::Ended => None,
        }
    }

    /// Hands the relay as many batches as its channel takes.
    pub(super) fn feed_relay(&mut self) {
        let LaneState::Running { batches, .. } = &mut self.state else {
            return;
        };
        batches.take_if(|sender| sender.is_closed());
        while let Some(room) = batches.as_ref().and_then(|sender| sender.try_reserve().ok())
            && let Some(batch) = self.queue.give_next()
        {
            room.send(batch);
        }
    }

    /// The relay then settles what it has, and ends.
    pub(super) fn close_channel(&mut self) {
        if let LaneState::Running { batches, .. } = &mut self.state {
            *batches = None;
        }
    }

    pub(super) fn abandon_relay(&self) {
        if let LaneState::Running { abandon, .. } = &self.state {
            abandon.cancel();
        }
    }

    /// Looks whether the sink has settled an event. `is_idle` says that it has nothing to send.
    pub(super) fn note_progress(&mut self, is_idle: bool) {
        let settled = self.handles.counts.totals().finished_event_count();
        let has_settled = std::mem::replace(&mut self.settled, settled) != settled;
        if has_settled || is_idle {
            self.progressed_at = Instant::now();
        }
        if has_settled {
            self.carry_over.restart_delays.reset();
            self.searches = RefusalSearchProgress::new(1);
            self.failure_log = RetryLog::default();
        }
        if self.is_running() && (has_settled || (is_idle && self.queue.events_at_end() > 0)) {
            self.failure = None;
            self.handles.obstacles.set(Obstacle::SinkFailed, None);
        }
    }

    /// Returns the time until the sink's next start.
    pub(super) fn rest(&mut self) -> Duration {
        let wait = self.carry_over.restart_delays.next_delay();
        self.state = LaneState::Resting(Instant::now() + wait);
        wait
    }

    /// Shows the failure, and plans the restart.
    pub(super) fn rest_after_failure(&mut self, end: RelayEnd, reason: Diagnosis) {
        let wait_ms = self.rest().as_millis();
        self.handles.reporter.count(Counter::Restarts, 1);
        let _entered = self.span.enter();
        let is_new = self.failure_log.should_log(&reason.line(), Instant::now());
        if end.is_halt() {
            if is_new {
                log_failure!(
                    error,
                    error = reason,
                    "the sink has failed, and is tried again; the other sinks go on"
                );
            }
            self.handles.obstacles.set(Obstacle::Registry, None);
            self.handles.obstacles.set(Obstacle::SinkFailed, Some(reason));
        } else {
            if is_new {
                log_failure!(
                    warn,
                    error = reason,
                    wait_ms,
                    "sink is reconnecting; the other sinks go on"
                );
            }
            self.handles.obstacles.set(Obstacle::SinkDown, Some(reason));
        }
        self.failure = Some(end);
    }

    /// Counts and logs that the sink will never get this many unsettled events.
    pub(super) fn report_loss(&mut self, unsettled: u64) {
        let lost = self.handles.counts.count_as_lost(unsettled);
        self.handles.hold.replace(None);
        if lost > 0 && self.loss_log.suppressed_count_if_may_log("", Instant::now()).is_some() {
            let _entered = self.span.enter();
            let remedy = format!(
                "once the sink works, run `tailpost replay PIPELINE --sink {} --since TIME` before a cleanup deletes the rows",
                self.handles.id
            );
            let cause = Diagnosis::from("the sink is not required, and its events can no longer wait in the log");
            log_failure!(warn, error = cause.with_remedy(remedy), lost, "the sink misses events");
        }
    }
}
