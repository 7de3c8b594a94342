//! Ends the lanes of a session. All sinks wait until the next session begins, so no sick sink may delay that.

use std::time::Duration;

use tailpost_core::batch::LogBatch;
use tailpost_core::skip::SkipCounts;
use tokio::time::Instant;

use super::FanOut;
use super::lane::{Lane, LaneState};
use crate::relay::RelayEnd;
use crate::relay::holds::limits::MAX_EVENTS;
use crate::relay::standings::SinkIndex;
use crate::supervisor::parts::PartsFactory;
use crate::supervisor::relays::RelayOutcomes;

/// For this long after a stop, a relay still gets the batches of its queue. The rest stays in the log.
const LAST_FEEDING: Duration = Duration::from_secs(1);
/// The longest time that a stop waits for a sink that is not required, or is behind anyway.
const SHORT_DRAIN: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Ending {
    stopped_at: Option<Instant>,
    /// Since when the source has ended, and the commit policy is met for all its events.
    complete_since: Option<Instant>,
    /// The progress of the other sinks when a transactional sink was last asked to commit it.
    committed: Vec<Option<(u64, usize)>>,
}

impl Ending {
    pub(super) fn has_begun(&self) -> bool {
        self.stopped_at.is_some()
    }
}

impl<P: PartsFactory> FanOut<'_, P> {
    pub(super) fn end_session(&mut self, sink: SinkIndex, end: RelayEnd) {
        self.outcomes.ends.push((sink, end));
        self.signals.stop.cancel();
    }

    pub(super) fn end_lanes_that_are_due(&mut self) {
        if self.signals.abandon.is_cancelled() || (self.has_source_ended && self.has_waited_for_optional_sinks()) {
            self.signals.stop.cancel();
        }
        if self.signals.stop.is_cancelled() {
            let waited = self.ending.stopped_at.get_or_insert_with(Instant::now).elapsed();
            (0..self.lanes.len()).for_each(|sink| self.cut_drain_short(sink, waited));
        }
        if !self.has_source_ended {
            return;
        }
        // The last commit of a transactional sink stores how far the other sinks have got.
        let waits_to_commit = self.is_transactional() && !self.lanes[1..].iter().all(has_ended);
        if self.is_transactional() && !waits_to_commit {
            self.ask_for_commit_if_others_have_moved();
            self.lanes[0].feed_relay();
        }
        for lane in self.lanes.iter_mut().skip(usize::from(waits_to_commit)) {
            // A relay with a full hold takes no further batch, so the rest of its queue must stay in the log.
            let has_full_hold = lane.is_stalled() && lane.handles.hold.event_count() >= MAX_EVENTS as u64;
            if has_full_hold || !(lane.queue.has_waiting_batch() || lane.is_set_aside) {
                lane.close_channel();
            }
        }
    }

    /// For a source that has ended by itself. The sinks that the commit policy does not need get the drain timeout.
    fn has_waited_for_optional_sinks(&mut self) -> bool {
        let table = self.standings.lock();
        let reached = table.value_by_policy(|sink| Some(table.standing_of(sink)?.reached().events));
        if reached.unwrap_or(0) < self.events_read() {
            return false;
        }
        let waited = self.ending.complete_since.get_or_insert_with(Instant::now).elapsed();
        let is_over = |lane: &Lane| has_ended(lane) || (lane.needs_person() && !lane.handles.required);
        let mut others = self.lanes.iter().skip(usize::from(self.is_transactional()));
        let is_only_hopeless_left = others.clone().all(is_over) && !others.all(has_ended);
        is_only_hopeless_left || waited >= self.supervisor.pipeline.delivery.drain_timeout
    }

    fn cut_drain_short(&mut self, sink: SinkIndex, waited: Duration) {
        let stays_in_log = self.standings.lock().may_fall_behind(sink) && !(sink == 0 && self.is_transactional());
        let is_dispensable = self.is_dispensable(sink);
        let lane = &mut self.lanes[sink];
        if lane.is_resting() {
            (lane.state, lane.is_set_aside) = (LaneState::Ended, true);
        }
        lane.is_set_aside |= stays_in_log && waited >= LAST_FEEDING && lane.queue.has_waiting_batch();
        if lane.is_set_aside {
            lane.close_channel();
        }
        let is_sick = stays_in_log && lane.is_stalled() && !lane.handles.obstacles.is_empty();
        if is_sick || (waited >= SHORT_DRAIN && (is_dispensable || lane.is_set_aside)) {
            lane.abandon_relay();
        }
    }

    /// A transactional sink commits only after a batch. So an empty one is made for it if no other comes.
    pub(super) fn ask_for_commit_if_others_have_moved(&mut self) {
        if !self.is_transactional() || self.lanes[0].queue.has_waiting_batch() {
            return;
        }
        let progress = |sink| {
            let table = self.standings.lock();
            (table.standing_of(sink)).map(|at| (at.reached().events, at.frontier.held.0.len()))
        };
        let progress = Vec::from_iter((1..self.lanes.len()).map(progress));
        let has_moved = std::mem::replace(&mut self.ending.committed, progress) != self.ending.committed;
        if let Some(head) = self.head.as_ref().filter(|head| has_moved && head.batches > 0) {
            self.queue_batch(LogBatch {
                events: Vec::new(),
                skipped: SkipCounts::default(),
                end: head.checkpoint.clone(),
                more_follows: false,
            });
        }
    }

    /// Counts the events that the checkpoint has passed without a sink.
    pub(super) fn finish(mut self) -> RelayOutcomes {
        for (sink, mut lane) in self.lanes.into_iter().enumerate() {
            let table = self.standings.lock();
            let unsettled = table.unsettled_among(sink, table.events_before_position());
            if unsettled > 0 {
                lane.report_loss(unsettled);
            }
            self.outcomes.carry_over.push(lane.carry_over);
        }
        self.outcomes
    }
}

fn has_ended(lane: &Lane) -> bool {
    matches!(lane.state, LaneState::Ended)
}
