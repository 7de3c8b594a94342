//! The loop that hands each batch of the source to the lanes, and starts their relays.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_facts::{Fact, Obstacle};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};
use tracing::Instrument;

use super::ending::Ending;
use super::lane::{Lane, LaneState};
use super::queue::{BatchQueue, QueuedBatch};
use crate::relay::standings::{Place, SinkIndex, Standings};
use crate::relay::{RelayEnd, RelayOutcome};
use crate::supervisor::Supervisor;
use crate::supervisor::parts::PartsFactory;
use crate::supervisor::relays::{NewSink, RelayOutcomes, SessionRelays};
use crate::supervisor::session::{CHANNEL, SessionSignals, SinkCarryOver};

/// How often the lanes are judged.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

pub(in crate::supervisor) struct FanOut<'a, P> {
    pub(super) supervisor: &'a Supervisor<P>,
    pub(super) signals: &'a SessionSignals,
    pub(super) standings: Standings,
    pub(super) lanes: Vec<Lane>,
    relays: JoinSet<(SinkIndex, RelayOutcome)>,
    acked: watch::Sender<Option<Checkpoint>>,
    is_shared: bool,
    /// The end of the last batch, or else the session's start.
    pub(super) head: Option<Arc<Place>>,
    /// When the last batch came, if it said that more follows.
    pub(super) backlog_read_at: Option<Instant>,
    pub(super) has_source_ended: bool,
    /// Whether a sink that the commit policy needs is as far behind as it may be.
    pub(super) must_all_wait: bool,
    pub(super) ending: Ending,
    pub(super) outcomes: RelayOutcomes,
}

impl<'a, P: PartsFactory> FanOut<'a, P> {
    /// Relays the batches until the session ends. `required` has the sinks that exist already.
    pub(in crate::supervisor) async fn run(
        supervisor: &'a Supervisor<P>,
        session: SessionRelays<'a>,
        required: Vec<NewSink<P::Sink>>,
        carry_over: Vec<SinkCarryOver>,
    ) -> Result<RelayOutcomes, JoinError> {
        let SessionRelays {
            mut batches, standings, ..
        } = session;
        let lanes = supervisor.sinks.iter().zip(carry_over).map(|(sink, carry_over)| {
            let queue = BatchQueue::new(supervisor.pipeline.delivery.max_in_flight_bytes);
            Lane::new(&sink.handles, supervisor.sink_span(sink), queue, carry_over)
        });
        let head = standings.lock().standing_of(0).map(|start| Arc::clone(&start.base));
        let mut fan_out = Self {
            supervisor,
            signals: session.signals,
            standings,
            lanes: lanes.collect(),
            relays: JoinSet::new(),
            acked: session.acked,
            is_shared: session.is_shared,
            head,
            backlog_read_at: Some(Instant::now()),
            has_source_ended: false,
            must_all_wait: false,
            ending: Ending::default(),
            outcomes: RelayOutcomes::default(),
        };
        required.into_iter().for_each(|sink| fan_out.start_relay(sink));
        fan_out.hand_over_batches(&mut batches).await?;
        Ok(fan_out.finish())
    }

    async fn hand_over_batches(&mut self, batches: &mut mpsc::Receiver<LogBatch>) -> Result<(), JoinError> {
        let (mut looked_at, mut look_at) = (Instant::now(), Instant::now());
        loop {
            let now = Instant::now();
            if now >= look_at {
                self.look_after_sinks(now - looked_at);
                (looked_at, look_at) = (now, now + LOOK_INTERVAL);
            }
            self.feed_relays();
            self.end_lanes_that_are_due();
            if self.lanes.iter().all(|lane| matches!(lane.state, LaneState::Ended)) {
                return Ok(());
            }
            let wants_batch = self.wants_batch();
            let is_keeping_waiting = !wants_batch && !batches.is_empty() && self.lanes.iter().any(Lane::is_hungry);
            tokio::select! {
                biased; // a relay's end can make room, and room comes before the next batch
                Some(ended) = self.relays.join_next() => {
                    let (sink, outcome) = ended?;
                    self.handle_relay_end(sink, outcome);
                }
                () = wait_for_room(&self.lanes) => {}
                batch = batches.recv(), if wants_batch => match batch {
                    Some(batch) => self.take_batch(batch),
                    None => self.has_source_ended = true,
                },
                () = self.signals.stop.cancelled(), if !self.ending.has_begun() => {}
                () = sleep_until(look_at) => {}
            }
            for lane in self
                .lanes
                .iter_mut()
                .filter(|lane| is_keeping_waiting && lane.is_full())
            {
                lane.kept_waiting.add(now.elapsed());
            }
        }
    }

    fn wants_batch(&self) -> bool {
        let has_room = self.lanes.iter().any(Lane::takes_batches) && !self.lanes.iter().any(Lane::is_full);
        has_room && !self.has_source_ended && (!self.must_all_wait || self.ending.has_begun())
    }

    fn feed_relays(&mut self) {
        for (sink, lane) in self.lanes.iter_mut().enumerate() {
            let settled = self.standings.lock().standing_of(sink).map(|at| at.base.batches);
            lane.queue.forget_up_to(settled.unwrap_or(0));
            lane.feed_relay();
        }
    }

    fn take_batch(&mut self, batch: LogBatch) {
        self.supervisor.handles.reporter.report(Fact::BatchTaken(&batch.end));
        self.backlog_read_at = batch.more_follows.then(Instant::now);
        // A refill must begin at the checkpoint's position, and not where the source has got to.
        let is_needed_and_behind = |sink: SinkIndex| self.lanes[sink].is_set_aside && !self.is_dispensable(sink);
        if batch.end.backfill_position().is_some() && (0..self.lanes.len()).any(is_needed_and_behind) {
            tracing::info!("the refill begins again, at the position of the sink that is behind");
            self.has_source_ended = true;
            return self.end_session(0, RelayEnd::ReadAgain);
        }
        self.queue_batch(batch);
    }

    pub(super) fn queue_batch(&mut self, batch: LogBatch) {
        let end = Arc::new(Place::after_batch(self.head.as_deref(), &batch));
        self.standings.lock().note_batch_end(&end);
        let queued = QueuedBatch::new(batch, &end);
        for lane in self.lanes.iter_mut().filter(|lane| lane.takes_batches()) {
            lane.queue.push(queued.clone());
        }
        self.head = Some(end);
    }

    /// The number of events that the source has handed over.
    pub(super) fn events_read(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.tally.events)
    }

    /// Whether the leading sink stores the checkpoint in its transactions.
    pub(super) fn is_transactional(&self) -> bool {
        self.supervisor.pipeline.sink.is_exactly_once()
    }

    /// The channel for the checkpoints that follow from this sink's progress. Beside a transactional sink, they go nowhere,
    /// because only that sink's commit saves one.
    pub(super) fn checkpoint_channel(&self, sink: SinkIndex) -> watch::Sender<Option<Checkpoint>> {
        if sink > 0 && self.is_transactional() {
            watch::Sender::new(None)
        } else {
            self.acked.clone()
        }
    }

    pub(super) fn start_relay(&mut self, new: NewSink<P::Sink>) {
        let (sink, acked) = (new.sink_index, self.checkpoint_channel(new.sink_index));
        let lane = &mut self.lanes[sink];
        let search_state = lane.carry_over.search_state.clone();
        let relay = lane
            .span
            .in_scope(|| (self.supervisor).build_relay(new, search_state, &self.standings, self.is_shared));
        let (sender, batches) = mpsc::channel(CHANNEL);
        let abandon = self.signals.abandon.child_token();
        let run = relay.run(batches, acked, self.signals.stop.clone(), abandon.clone());
        self.relays
            .spawn(async move { (sink, run.await) }.instrument(lane.span.clone()));
        lane.handles.obstacles.set(Obstacle::SinkDown, None);
        lane.state = LaneState::Running {
            batches: Some(sender),
            abandon,
        };
    }
}

/// Waits until a relay can take a batch that waits for it. Cancel safe.
fn wait_for_room(lanes: &[Lane]) -> impl Future<Output = ()> + Send + use<> {
    let blocked = Vec::from_iter(lanes.iter().filter_map(Lane::blocked_channel).cloned());
    async move {
        if blocked.is_empty() {
            return pending().await;
        }
        let _ = select_all(blocked.iter().map(|sender| Box::pin(sender.reserve()))).await;
    }
}
