//! How far each sink of a session has got, and the checkpoint that follows from that.
//!
//! The checkpoint's position is that of the last sink, and each sink gets a frontier that begins there. `table` decides that
//! without I/O. Each relay reaches the table through a [`SinkReporter`].

mod row_outcomes;
mod table;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) use table::StandingTable;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Checkpoint, Frontier, LogCoordinates, LogPosition, Position, Tally};
use tailpost_core::receipt::RowOutcome;
use tailpost_facts::progress::IntakeCount;
use tokio::sync::watch;

/// The index of a sink in its pipeline. The leading sink has index 0.
pub type SinkIndex = usize;

/// A position from which the log can be read again, with the events and the whole batches before it.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) tally: Tally,
    pub(crate) batches: u64,
}

impl Place {
    pub(crate) fn at_start(checkpoint: &Checkpoint) -> Self {
        Self {
            checkpoint: checkpoint.without_frontiers(),
            tally: Tally::default(),
            batches: 0,
        }
    }

    /// The place at the end of `batch`. `before` is the end of the previous batch, or the session's start.
    pub(crate) fn after_batch(before: Option<&Self>, batch: &LogBatch) -> Self {
        let mut tally = before.map(|before| before.tally).unwrap_or_default();
        batch.events.iter().for_each(|event| _ = tally.add_event(event));
        tally.log_bytes += measure_log_bytes(before.map(|before| &before.checkpoint), batch);
        Self {
            checkpoint: batch.end.clone(),
            tally,
            batches: before.map_or(0, |before| before.batches) + 1,
        }
    }

    /// Orders the places of one session.
    pub(crate) fn order(&self) -> (u64, u64) {
        (self.tally.events, self.batches)
    }
}

/// The approximate size of the log between `before` and the end of the batch.
pub(super) fn measure_log_bytes(before: Option<&Checkpoint>, batch: &LogBatch) -> u64 {
    let LogCoordinates { file, offset } = batch.end.log_coordinates();
    match (batch.end.log_position(), before.map(|before| before.log_coordinates())) {
        // The coordinates of an oplog are times.
        (LogPosition::Mongodb(_), _) => batch.events.iter().map(|event| event.byte_len() as u64).sum(),
        (_, Some(before)) if before.file == file => offset.saturating_sub(before.offset),
        _ => 0,
    }
}

/// How far one sink has got.
#[derive(Debug, Clone)]
pub(crate) struct Standing {
    /// The sink needs the log from here on.
    pub(crate) base: Arc<Place>,
    /// It begins at `base`.
    pub(crate) frontier: Frontier,
}

impl Standing {
    pub(crate) fn at(base: Arc<Place>) -> Self {
        Self {
            base,
            frontier: Frontier::default(),
        }
    }

    /// The session's events that the sink has settled or holds.
    pub(crate) fn reached(&self) -> Tally {
        self.base.tally.plus(self.frontier.tally)
    }

    /// How many of the session's first `events` events the sink has not settled.
    pub(crate) fn unsettled_among(&self, events: u64) -> u64 {
        let held = self.frontier.held.0.iter();
        let held = held.filter(|held| self.base.tally.events + u64::from(held.index) < events);
        held.count() as u64 + events.saturating_sub(self.reached().events)
    }
}

/// The table that the relays of one session share.
#[derive(Debug, Clone)]
pub(crate) struct Standings(Arc<Mutex<StandingTable>>);

impl Standings {
    pub(crate) fn new(table: StandingTable) -> Self {
        Self(Arc::new(Mutex::new(table)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, StandingTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The reporter for a new relay, which begins at the base of its sink.
    pub(crate) fn reporter_for(&self, sink: SinkIndex) -> SinkReporter {
        let table = self.lock();
        SinkReporter {
            standings: self.clone(),
            sink,
            start: table.standing_of(sink).cloned(),
            is_only_sink: table.sink_count() == 1,
            keeps_frontiers: table.keeps_frontiers(),
        }
    }
}

/// Reports one relay's progress. The relay counts from its own start, and the table from the session's.
#[derive(Debug, Clone)]
pub(crate) struct SinkReporter {
    standings: Standings,
    sink: SinkIndex,
    start: Option<Standing>,
    is_only_sink: bool,
    keeps_frontiers: bool,
}

impl SinkReporter {
    pub(super) fn sink_index(&self) -> SinkIndex {
        self.sink
    }

    pub(super) fn is_only_sink(&self) -> bool {
        self.is_only_sink
    }

    pub(super) fn resumes_at_own_boundary(&self) -> bool {
        self.is_only_sink || self.keeps_frontiers
    }

    /// `None` if the pipeline has no checkpoint yet.
    pub(crate) fn start(&self) -> Option<&Standing> {
        self.start.as_ref()
    }

    /// Whether the checkpoint had frontiers, and none that fits this sink. It is true only for the sink's first relay.
    pub(super) fn take_has_outdated_frontier(&self) -> bool {
        self.standings.lock().take_has_outdated_frontier(self.sink)
    }

    fn order_at_start(&self) -> (u64, u64) {
        self.start.as_ref().map_or((0, 0), |start| start.base.order())
    }

    /// Returns the pipeline's checkpoint; `None` while a required sink has no position yet.
    pub(super) fn report_standing(&self, mut standing: Standing) -> Option<Checkpoint> {
        if let Some(start) = self.start.as_ref().filter(|start| start.base.order() != (0, 0)) {
            standing.base = Arc::new(Place {
                checkpoint: standing.base.checkpoint.clone(),
                tally: start.base.tally.plus(standing.base.tally),
                batches: start.base.batches + standing.base.batches,
            });
        }
        self.standings.lock().set_standing(self.sink, standing)
    }

    /// Notes that the relay's watermark has passed `position`. Shows the position that satisfies the commit policy.
    pub(super) fn report_passed(&self, position: &Position, intake: IntakeCount, show: impl FnOnce(&Position)) {
        if self.is_only_sink {
            return show(position);
        }
        let (events, batches) = self.order_at_start();
        let order = (events + intake.tally.events, batches + intake.batches);
        if let Some(passed) = self.standings.lock().set_passed(self.sink, order, position) {
            show(passed);
        }
    }

    /// Notes that the sink settles the event without an acknowledgement, so that its row must stay.
    pub(super) fn report_unacknowledged(&self, ordinal: u64, outcome: &RowOutcome) {
        let ordinal = self.order_at_start().0 + ordinal;
        self.standings
            .lock()
            .row_outcomes_of(self.sink)
            .add_unacknowledged(ordinal, outcome);
    }

    pub(super) fn report_filtered_event(&self) {
        self.standings.lock().row_outcomes_of(self.sink).note_filtered_event();
    }

    /// Whether the rows of left-out events may have waited for a sink that the pipeline file no longer asks for.
    pub(super) fn completes_earlier_rows(&self) -> bool {
        self.standings.lock().row_outcomes_of(self.sink).completes_earlier_rows
    }

    /// The outcome of an event that the sink's frontier has settled; `None` if it is not known.
    pub(super) fn earlier_outcome(&self, ordinal: u64) -> Option<RowOutcome> {
        let ordinal = self.order_at_start().0 + ordinal;
        self.standings
            .lock()
            .row_outcomes_of(self.sink)
            .earlier_outcome(ordinal)
    }
}

/// Passes the new checkpoint on, if there is one. It is made under the channel's lock, so that the checkpoints of several
/// relays keep their order.
pub(crate) fn publish_checkpoint(acked: &watch::Sender<Option<Checkpoint>>, make: impl FnOnce() -> Option<Checkpoint>) {
    acked.send_if_modified(|last| make().map(|checkpoint| *last = Some(checkpoint)).is_some());
}
