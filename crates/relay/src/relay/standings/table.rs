//! Decides which checkpoint follows from the standings of all sinks.

use std::sync::Arc;

use tailpost_config::{CommitPolicy, Pipeline};
use tailpost_core::position::{Checkpoint, Frontier, Frontiers, HeldEvent, HeldEvents, Position, Tally};

use super::row_outcomes::RowOutcomes;
use super::{Place, SinkIndex, Standing};

#[derive(Debug)]
pub(crate) struct StandingTable {
    sinks: Vec<SinkRow>,
    policy: CommitPolicy,
    selection: u32,
    keeps_frontiers: bool,
    /// The number of the last batch that had rows of a backfill. A new session would read other rows, so no frontier may
    /// include that batch.
    last_backfill_batch: u64,
    /// The first place in the log after that batch, or after a start without a checkpoint. The position waits there for a sink
    /// that the commit policy does not need, and that has not settled the earlier events.
    first_log_place: Option<Arc<Place>>,
    /// The checkpoint's position. It never goes back, because the database may have forgotten the log before it.
    position: Option<Arc<Place>>,
}

#[derive(Debug)]
struct SinkRow {
    id: String,
    is_required: bool,
    /// `None` until the sink has a position, in a pipeline without a checkpoint.
    standing: Option<Standing>,
    has_outdated_frontier: bool,
    /// The sink was given up, and lacks some of the session's events before this ordinal.
    lost_before: u64,
    row_outcomes: RowOutcomes,
    /// The last boundary of the sink's watermark, and its order.
    passed: Option<((u64, u64), Position)>,
}

impl StandingTable {
    /// For a session that begins at `from`. `is_durable` is false if no later session can read the log from a checkpoint.
    pub(crate) fn new(pipeline: &Pipeline, from: Option<&Checkpoint>, is_durable: bool) -> Self {
        let scope = pipeline.source.selection_patterns();
        let settings =
            [&scope.prefixes, &scope.outboxes, &scope.tables].map(|set| Vec::from_iter(set.iter().cloned()).join("\0"));
        let selection = crc32fast::hash(settings.join("\n").as_bytes());
        // The rules `sequence` and `unique` keep their numbers as of the position, so they must see each event after it.
        let keeps_frontiers = is_durable && !pipeline.has_stateful_validation_rules();
        let position = from.map(|from| Arc::new(Place::at_start(from)));
        let stored = from.and_then(|from| from.history.frontiers.as_deref());
        let is_usable = keeps_frontiers && stored.is_some_and(|stored| stored.selection == selection);
        let required = pipeline.further_sinks.iter().map(|further| further.required);
        let sinks = pipeline.sinks().zip(std::iter::once(true).chain(required));
        let sinks = sinks.map(|(sink, is_required)| {
            let own = stored.and_then(|stored| stored.sinks.get(sink.id()));
            let frontier = own.filter(|_| is_usable).cloned().unwrap_or_default();
            SinkRow {
                id: sink.id().to_owned(),
                is_required,
                has_outdated_frontier: stored.is_some() && own.is_none_or(|own| own.tally.events > 0 && !is_usable),
                lost_before: 0,
                row_outcomes: RowOutcomes::new(pipeline, sink, &frontier),
                standing: position.clone().map(|base| Standing { base, frontier }),
                passed: None,
            }
        });
        Self {
            sinks: sinks.collect(),
            policy: pipeline.commit_policy,
            selection,
            keeps_frontiers,
            last_backfill_batch: 0,
            first_log_place: None,
            position,
        }
    }

    pub(super) fn sink_count(&self) -> usize {
        self.sinks.len()
    }

    pub(crate) fn keeps_frontiers(&self) -> bool {
        self.keeps_frontiers
    }

    pub(crate) fn standing_of(&self, sink: SinkIndex) -> Option<&Standing> {
        self.sinks[sink].standing.as_ref()
    }

    pub(super) fn take_has_outdated_frontier(&mut self, sink: SinkIndex) -> bool {
        std::mem::take(&mut self.sinks[sink].has_outdated_frontier)
    }

    /// Call this before any sink gets the batch.
    pub(crate) fn note_batch_end(&mut self, end: &Arc<Place>) {
        if end.checkpoint.backfill_position().is_some() {
            (self.last_backfill_batch, self.first_log_place) = (end.batches, None);
        } else {
            self.first_log_place.get_or_insert_with(|| Arc::clone(end));
        }
    }

    /// The number of the session's events before the checkpoint's position.
    pub(crate) fn events_before_position(&self) -> u64 {
        self.position.as_ref().map_or(0, |position| position.tally.events)
    }

    /// The events of the sink that has got furthest.
    pub(crate) fn furthest(&self) -> Tally {
        let reached = self.standings().map(Standing::reached);
        reached
            .max_by_key(|tally| (tally.events, tally.log_bytes))
            .unwrap_or_default()
    }

    fn standings(&self) -> impl Iterator<Item = &Standing> {
        self.sinks.iter().filter_map(|row| row.standing.as_ref())
    }

    fn may_frontier_begin_at(&self, place: &Place) -> bool {
        self.keeps_frontiers
            && place.batches >= self.last_backfill_batch
            && place.checkpoint.backfill_position().is_none()
    }

    /// Whether the log keeps the sink's unsettled events, so that the other sinks can go on without duplicates.
    pub(crate) fn may_fall_behind(&self, sink: SinkIndex) -> bool {
        self.log_kept_for(sink).is_some()
    }

    /// The place from which the log is kept for this sink.
    fn log_kept_for(&self, sink: SinkIndex) -> Option<&Arc<Place>> {
        let base = self.standing_of(sink).map(|standing| &standing.base);
        let is_met_by_policy = |place: &&Arc<Place>| self.events_by_policy() >= Some(place.tally.events);
        let first_log_place = || self.first_log_place.as_ref().filter(is_met_by_policy);
        let place = base
            .filter(|base| self.may_frontier_begin_at(base))
            .or_else(first_log_place)?;
        (self.keeps_frontiers && place.tally.events >= self.events_before_position()).then_some(place)
    }

    /// The number of the session's events that the commit policy lets the position pass.
    fn events_by_policy(&self) -> Option<u64> {
        self.value_by_policy(|sink| Some(self.standing_of(sink)?.base.tally.events))
    }

    /// Whether the sink has lost none of the events after the position.
    pub(crate) fn is_complete(&self, sink: SinkIndex) -> bool {
        self.sinks[sink].lost_before <= self.events_before_position()
    }

    /// The highest of the sinks' values that satisfies the commit policy. `None` is lower than any value.
    pub(crate) fn value_by_policy<T: Ord>(&self, value_of: impl Fn(SinkIndex) -> Option<T>) -> Option<T> {
        let all = 0..self.sinks.len();
        match self.policy {
            CommitPolicy::Required => all.filter(|sink| self.sinks[*sink].is_required).map(value_of).min()?,
            CommitPolicy::Quorum(size) => {
                let mut values = Vec::from_iter(all.filter(|sink| self.is_complete(*sink)).filter_map(value_of));
                values.sort_unstable();
                values.into_iter().nth_back(size - 1)
            }
        }
    }

    /// Returns the pipeline's checkpoint; `None` while a required sink has no position yet.
    pub(super) fn set_standing(&mut self, sink: SinkIndex, standing: Standing) -> Option<Checkpoint> {
        self.sinks[sink].standing = Some(standing);
        self.advance_position();
        self.make_checkpoint()
    }

    /// Moves a sink without a relay to `head`. It loses its unsettled events before that place.
    pub(crate) fn move_sink_to(&mut self, sink: SinkIndex, head: &Arc<Place>) -> Option<Checkpoint> {
        if self.unsettled_among(sink, head.tally.events) > 0 {
            self.sinks[sink].lost_before = head.tally.events;
        }
        self.set_standing(sink, Standing::at(Arc::clone(head)))
    }

    /// How many of the session's first `events` events the sink has not settled.
    pub(crate) fn unsettled_among(&self, sink: SinkIndex, events: u64) -> u64 {
        (self.standing_of(sink)).map_or(events, |standing| standing.unsettled_among(events))
    }

    fn advance_position(&mut self) {
        let Some(by_policy) = self.events_by_policy() else {
            return;
        };
        let kept = (0..self.sinks.len()).filter_map(|sink| self.log_kept_for(sink));
        let events = kept.clone().map(|place| place.tally.events).fold(by_policy, u64::min);
        // Places without an event between them are equally safe, and the last of them frees the most log.
        let places = self.standings().map(|standing| &standing.base).chain(kept);
        let candidates = self
            .position
            .iter()
            .chain(places.filter(|place| place.tally.events == events));
        let next = candidates.max_by_key(|place| place.order());
        self.position = next.cloned();
        let events = self.events_before_position();
        for row in &mut self.sinks {
            row.row_outcomes.forget_before(events);
        }
    }

    fn make_checkpoint(&self) -> Option<Checkpoint> {
        let position = self.position.as_ref()?;
        let mut checkpoint = position.checkpoint.clone();
        let frontiers = (0..self.sinks.len()).map(|sink| self.frontier_at(sink, position));
        if frontiers.clone().any(|frontier| frontier.is_some()) {
            let ids = self.sinks.iter().map(|row| row.id.clone());
            checkpoint.history.frontiers = Some(Arc::new(Frontiers {
                selection: self.selection,
                sinks: ids.zip(frontiers.map(Option::unwrap_or_default)).collect(),
            }));
        }
        Some(checkpoint)
    }

    /// `None` if the next session must give the sink all events after the position.
    fn frontier_at(&self, sink: SinkIndex, position: &Place) -> Option<Frontier> {
        let (row, first) = (&self.sinks[sink], position.tally.events);
        let standing = row
            .standing
            .as_ref()
            .filter(|standing| standing.reached().events > first)?;
        let shift = u32::try_from(standing.base.tally.events.checked_sub(first)?).ok()?;
        let may_begin = self.may_frontier_begin_at(position) || (shift == 0 && !standing.frontier.held.0.is_empty());
        if !may_begin || !self.is_complete(sink) {
            return None;
        }
        let held = standing.frontier.held.0.iter().map(|held| HeldEvent {
            index: held.index.saturating_add(shift),
            ..*held
        });
        Some(Frontier {
            tally: standing.reached().since(position.tally),
            held: HeldEvents(held.collect()),
            cause: standing.frontier.cause.clone(),
            rows: row.row_outcomes.evidence_from(first),
        })
    }

    /// Returns the last boundary that satisfies the commit policy.
    pub(super) fn set_passed(&mut self, sink: SinkIndex, order: (u64, u64), position: &Position) -> Option<&Position> {
        self.sinks[sink].passed = Some((order, position.clone()));
        let (_, by_policy) = self.value_by_policy(|sink| Some((self.sinks[sink].passed.as_ref()?.0, sink)))?;
        self.sinks[by_policy].passed.as_ref().map(|(_, position)| position)
    }

    pub(super) fn row_outcomes_of(&mut self, sink: SinkIndex) -> &mut RowOutcomes {
        &mut self.sinks[sink].row_outcomes
    }
}
