//! Gathers the facts about each sink, and acts on them: restarts the sink, sets it aside, gives it up, or ends the session.

use std::time::Duration;

use tailpost_config::CommitPolicy;
use tailpost_core::report::Failure;
use tokio::time::Instant;

use super::FanOut;
use super::lane::{Lane, LaneState};
use super::rules::{SinkFacts, SinkVerdict, judge_sink};
use crate::relay::holds::limits::{MAX_AGE, MAX_LOG_BYTES};
use crate::relay::standings::{SinkIndex, publish_checkpoint};
use crate::relay::window::now_unix_us;
use crate::relay::{RelayEnd, RelayOutcome};
use crate::supervisor::parts::PartsFactory;

const MAX_SILENCE: Duration = Duration::from_millis(500);
/// More events are known to follow then, unless the log has changed. It may only have a long part without events.
const MAX_SILENCE_BEFORE_FRONTIER: Duration = Duration::from_secs(30);

/// How far a sink is behind the one that has got furthest.
#[derive(Debug, Default)]
struct Lag {
    events: u64,
    log_bytes: u64,
    age: Duration,
}

impl<P: PartsFactory> FanOut<'_, P> {
    /// `period` is the time since the last call.
    pub(super) fn look_after_sinks(&mut self, period: Duration) {
        let is_paused = self.supervisor.handles.control.is_paused();
        self.must_all_wait = false;
        for sink in 0..self.lanes.len() {
            let unsettled = self.standings.lock().unsettled_among(sink, self.events_read());
            let only_holds = self.lanes[sink].failure.is_none() && self.has_reached(sink, self.events_read());
            self.lanes[sink].note_progress(unsettled == 0 || only_holds || is_paused);
            if self.signals.stop.is_cancelled() {
                continue;
            }
            if !is_paused {
                self.judge_and_act(sink, period);
            }
            if let LaneState::Resting(until) = self.lanes[sink].state {
                // A sink that lacks no event must not hold the log back.
                if self.lanes[sink].is_given_up || (unsettled == 0 && !self.has_unproved_frontier(sink)) {
                    self.move_to_head(sink);
                }
                if until <= Instant::now() {
                    self.restart(sink);
                }
            }
        }
        if !self.signals.stop.is_cancelled() && !is_paused && self.is_time_to_catch_up() {
            tracing::info!("the log is read again for a sink that is behind");
            self.end_session(0, RelayEnd::ReadAgain);
        }
        self.ask_for_commit_if_others_have_moved();
    }

    /// Whether the sink has settled or holds each of the session's first `events` events.
    fn has_reached(&self, sink: SinkIndex, events: u64) -> bool {
        (self.standings.lock().standing_of(sink)).is_some_and(|standing| standing.reached().events >= events)
    }

    fn has_unproved_frontier(&self, sink: SinkIndex) -> bool {
        (self.standings.lock().standing_of(sink)).is_some_and(|standing| standing.frontier.tally.events > 0)
    }

    fn measure_lag(&self, sink: SinkIndex) -> Lag {
        let table = self.standings.lock();
        let Some(standing) = table.standing_of(sink) else {
            return Lag::default();
        };
        let furthest = table.furthest();
        let log_bytes = furthest
            .log_bytes
            .max(self.head.as_ref().map_or(0, |head| head.tally.log_bytes));
        // The events of an old backlog can be days apart, so their times count only for a sink that is down.
        let lane = &self.lanes[sink];
        let queued_us = lane.queue.oldest_time_us().filter(|time| *time > 0 && lane.is_down());
        let queued_us = queued_us.map(|oldest| furthest.newest_us - oldest);
        let held = standing.frontier.held.0.iter();
        let held_us = held.map(|held| now_unix_us() - i64::from(held.since) * 1_000_000);
        Lag {
            events: furthest.events - standing.reached().events,
            log_bytes: log_bytes.saturating_sub(standing.base.tally.log_bytes),
            age: Duration::from_micros(held_us.chain(queued_us).fold(0, i64::max).cast_unsigned()),
        }
    }

    /// Whether the commit policy can be met without this sink.
    pub(super) fn is_dispensable(&self, sink: SinkIndex) -> bool {
        match self.supervisor.pipeline.commit_policy {
            CommitPolicy::Required => !self.lanes[sink].handles.required,
            CommitPolicy::Quorum(size) => {
                let table = self.standings.lock();
                let keeps_up = |lane: &Lane| !lane.is_set_aside && lane.failure.is_none();
                let others = self.lanes.iter().enumerate().filter(|(other, _)| *other != sink);
                others
                    .filter(|(other, lane)| keeps_up(lane) && table.is_complete(*other))
                    .count()
                    >= size
            }
        }
    }

    fn judge_and_act(&mut self, sink: SinkIndex, period: Duration) {
        let (lag, is_dispensable) = (self.measure_lag(sink), self.is_dispensable(sink));
        let others = || self.lanes.iter().enumerate().filter(|(other, _)| *other != sink);
        let has_working_neighbour =
            others().any(|(_, lane)| !lane.needs_person() && !matches!(lane.state, LaneState::Ended));
        let has_hungry_neighbour = others().any(|(_, lane)| lane.is_hungry());
        let is_catching_up = self.is_reading_again();
        let may_fall_behind = self.may_go_alone(sink) && self.standings.lock().may_fall_behind(sink);
        let lane = &mut self.lanes[sink];
        let is_stuck = lane.is_resting() || lane.is_stalled();
        let backlog_bytes = if is_stuck { 0 } else { lag.log_bytes };
        let is_too_slow = lane
            .kept_waiting
            .is_too_long_after(period, backlog_bytes, is_catching_up);
        let is_behind = is_stuck || is_catching_up || lane.is_set_aside;
        lane.handles
            .hold
            .set_events_behind(if is_behind { lag.events } else { 0 });
        let is_log_at_risk = lane.handles.hold.is_log_half_used();
        let has_events = lag.events > 0 || lane.handles.hold.is_holding();
        match judge_sink(SinkFacts {
            is_dispensable,
            may_fall_behind,
            is_beyond_limits: has_events && (lag.log_bytes >= MAX_LOG_BYTES || lag.age >= MAX_AGE || is_log_at_risk),
            is_set_aside: lane.is_set_aside,
            keeps_others_waiting: has_hungry_neighbour && (is_too_slow || (lane.is_resting() && lane.is_full())),
            is_down: lane.is_down(),
            needs_person: lane.needs_person(),
            has_working_neighbour,
        }) {
            SinkVerdict::GoOn => {}
            SinkVerdict::AllWait => self.must_all_wait = true,
            SinkVerdict::SetAside if lane.is_set_aside => {}
            SinkVerdict::SetAside => {
                lane.is_set_aside = true;
                let _entered = lane.span.enter();
                tracing::info!("the sink is behind; its further events wait in the log, and the other sinks go on");
            }
            SinkVerdict::GiveUp => {
                (lane.is_set_aside, lane.is_given_up) = (true, true);
                lane.abandon_relay();
            }
            SinkVerdict::Halt => {
                if let Some(failure) = lane.failure.take() {
                    self.end_session(sink, failure);
                }
            }
        }
    }

    /// Whether the sink can restart, or fall behind, without the session.
    fn may_go_alone(&self, sink: SinkIndex) -> bool {
        self.standings.lock().keeps_frontiers() && !(sink == 0 && self.is_transactional())
    }

    /// Whether a sink that is set aside has finished its queue, and the others have had their turn.
    fn is_time_to_catch_up(&self) -> bool {
        let has_finished_queue = |(sink, lane): (SinkIndex, &Lane)| {
            let is_behind = lane.is_set_aside && !lane.is_given_up;
            is_behind && lane.is_running() && self.has_reached(sink, lane.queue.events_at_end())
        };
        let uses_source = |lane: &Lane| lane.takes_batches() && lane.is_running() && !lane.is_stalled();
        let is_source_busy = self.is_source_in_backlog() && !self.has_source_ended && !self.must_all_wait;
        self.lanes.iter().enumerate().any(has_finished_queue) && !(is_source_busy && self.lanes.iter().any(uses_source))
    }

    /// A source can only guess that more follows, so its silence ends a backlog too.
    fn is_source_in_backlog(&self) -> bool {
        let max_silence = if self.is_reading_again() {
            MAX_SILENCE_BEFORE_FRONTIER
        } else {
            MAX_SILENCE
        };
        self.backlog_read_at
            .is_some_and(|at| at.elapsed() < max_silence || self.lanes.iter().any(Lane::is_full))
    }

    /// Whether a sink's frontier lies beyond the events that the source has handed over.
    fn is_reading_again(&self) -> bool {
        self.standings.lock().furthest().events > self.events_read()
    }

    /// Lets a sink without a relay go on at the source's position. It loses its unsettled events.
    fn move_to_head(&mut self, sink: SinkIndex) {
        let Some(head) = self.head.clone() else { return };
        let unsettled = self.standings.lock().unsettled_among(sink, head.tally.events);
        publish_checkpoint(&self.checkpoint_channel(sink), || {
            self.standings.lock().move_sink_to(sink, &head)
        });
        let lane = &mut self.lanes[sink];
        lane.queue.restart_at(&head);
        (lane.is_set_aside, lane.is_given_up) = (false, false);
        lane.kept_waiting = Default::default();
        if unsettled > 0 {
            lane.carry_over.search_state = Default::default();
            lane.report_loss(unsettled);
        }
    }

    fn restart(&mut self, sink: SinkIndex) {
        let base = self.standings.lock().standing_of(sink).map(|at| at.base.clone());
        let may_repeat = self.may_go_alone(sink) || self.events_read() == 0;
        let queue = &mut self.lanes[sink].queue;
        if !(may_repeat && queue.try_rewind_to(base.as_ref().map_or((0, 0), |base| base.order()))) {
            if !self.is_dispensable(sink) || self.standings.lock().may_fall_behind(sink) {
                self.lanes[sink]
                    .span
                    .in_scope(|| tracing::info!("the log is read again, to try the failed sink once more"));
                return self.end_session(sink, RelayEnd::ReadAgain);
            }
            self.move_to_head(sink);
        }
        if self.lanes[sink].queue.has_waiting_batch() {
            self.supervisor.handles.overlap.extend_to_now();
        }
        match self.supervisor.create_sink(sink) {
            Ok(new) => self.start_relay(new),
            Err(error) => self.handle_failure(sink, RelayEnd::SinkFailed(error)),
        }
    }

    pub(super) fn handle_relay_end(&mut self, sink: SinkIndex, outcome: RelayOutcome) {
        let end = self.supervisor.sinks[sink].with_retryable_denial(outcome.end);
        self.outcomes.unsettled = self.outcomes.unsettled.take().or(outcome.unsettled);
        let lane = &mut self.lanes[sink];
        lane.note_progress(false);
        lane.state = LaneState::Ended;
        let state = outcome.search_state;
        if lane.searches.update_if_any_search_advanced([&state]) {
            lane.carry_over.restart_delays.reset();
        }
        lane.span.in_scope(|| state.log_progress(&lane.carry_over.search_state));
        lane.carry_over.search_state = state;
        match end {
            RelayEnd::Drained | RelayEnd::Abandoned if lane.is_given_up => _ = lane.rest(),
            RelayEnd::Drained | RelayEnd::Abandoned => {}
            RelayEnd::Suspended { .. } => {
                self.lanes.iter().for_each(Lane::abandon_relay);
                self.end_session(sink, end);
            }
            RelayEnd::ReadAgain => self.end_session(sink, end),
            RelayEnd::SinkFailed(_) | RelayEnd::Halted(_) => self.handle_failure(sink, end),
        }
    }

    /// A fault of the target stops only its sink. A policy that says `halt` stops the pipeline, if the pipeline needs the sink.
    fn handle_failure(&mut self, sink: SinkIndex, end: RelayEnd) {
        let (reason, is_fault_of_target) = match &end {
            RelayEnd::SinkFailed(error) => (error.diagnosis(), error.is_transient() || error.is_access_denied()),
            RelayEnd::Halted(halt) => match halt.describe_limit_of_held_events() {
                Some(reason) => (reason, true),
                None => (halt.diagnosis(), false),
            },
            _ => return,
        };
        if self.is_dispensable(sink) || (is_fault_of_target && self.may_go_alone(sink)) {
            self.lanes[sink].rest_after_failure(end, reason);
        } else {
            self.lanes[sink].state = LaneState::Ended;
            self.lanes[sink].is_set_aside = true;
            self.end_session(sink, end);
        }
    }
}
