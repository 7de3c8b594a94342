//! Decides how far one sink has got while it holds events, and which events it leaves out because an earlier session has
//! settled them. It does no I/O, and knows no keys.

use std::collections::VecDeque;
use std::sync::Arc;

use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Checkpoint, Frontier, HeldEvent, HeldEvents, Tally};
use tailpost_core::receipt::DeliveryReceipt;
use tailpost_core::skip::SkipCounts;
use tailpost_facts::progress::IntakeCount;

use crate::relay::standings::{Place, Standing, measure_log_bytes};

/// A log that is this much longer than the frontier says, and has not brought its events, does not have them.
const LOG_BYTES_TOLERANCE: u64 = 1 << 30;

/// The place of an event in the intake of its session.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::relay) struct EventMark {
    /// The number of events before it.
    pub(in crate::relay) ordinal: u64,
    check: u32,
    /// The intake up to this event, or up to its latest retry.
    pub(in crate::relay) intake: IntakeCount,
    pub(in crate::relay) is_retry: bool,
    /// Whether an earlier session has held the event.
    pub(in crate::relay) was_held: bool,
}

/// An event that a checkpoint must list, if its frontier lies after the event.
#[derive(Debug)]
struct Entry {
    ordinal: u64,
    /// Its `index` is set for each checkpoint.
    listed: HeldEvent,
    /// The start of the event's batch.
    before: Arc<Place>,
    /// The step in which the event is on its way; `None` while it is held. A boundary after that step settles it.
    step: Option<u64>,
}

/// The frontier of the session's first checkpoint, until a boundary has passed it.
#[derive(Debug)]
struct InheritedFrontier {
    tally: Tally,
    /// The held events that the source has not brought yet.
    to_come: VecDeque<HeldEvent>,
    has_left_out_events: bool,
}

/// The source brings other events than the frontier was made for, and some were left out already.
#[derive(Debug)]
pub(super) struct OtherEvents;

/// The ledger counts events and batches from the start of its relay.
#[derive(Debug)]
pub(super) struct FrontierLedger {
    intake: IntakeCount,
    /// The position of the last checkpoint. No later checkpoint lies before it.
    saved: Option<Arc<Place>>,
    /// The ends of the batches that are not settled, and of the last one that is.
    batch_ends: VecDeque<Arc<Place>>,
    /// In the log's order.
    entries: VecDeque<Entry>,
    inherited: Option<InheritedFrontier>,
    /// Whether the next session must send all events after `saved`.
    is_refuted: bool,
    /// The receipts of the events that the last batch has lost to the inherited frontier, with their ordinals.
    pub(super) left_out_rows: Vec<(u64, Arc<DeliveryReceipt>)>,
}

impl FrontierLedger {
    /// `from` is `None` if the pipeline has no checkpoint yet.
    pub(super) fn new(from: Option<&Standing>) -> Self {
        let start = from.map(|from| Arc::new(Place::at_start(&from.base.checkpoint)));
        let frontier = from.map(|from| &from.frontier);
        Self {
            intake: IntakeCount::default(),
            batch_ends: start.iter().cloned().collect(),
            saved: start,
            entries: VecDeque::new(),
            inherited: frontier
                .filter(|frontier| frontier.tally.events > 0)
                .map(|frontier| InheritedFrontier {
                    tally: frontier.tally,
                    to_come: frontier.held.0.iter().copied().collect(),
                    has_left_out_events: false,
                }),
            is_refuted: false,
            left_out_rows: Vec::new(),
        }
    }

    /// Counts the batch, and removes the events that the inherited frontier has settled. Returns a mark for each other event.
    pub(super) fn take_batch(&mut self, batch: &mut LogBatch) -> Result<VecDeque<EventMark>, OtherEvents> {
        let mut intake = self.intake;
        let mut marks = VecDeque::from_iter(batch.events.iter().map(|event| {
            let (ordinal, check) = (intake.tally.events, intake.tally.add_event(event));
            intake.steps += 1;
            EventMark {
                ordinal,
                check,
                intake,
                is_retry: false,
                was_held: false,
            }
        }));
        intake.tally.log_bytes += measure_log_bytes(self.last_batch_end(), batch);
        intake.batches += 1;
        if let Some(inherited) = &self.inherited
            && self.intake.tally.events < inherited.tally.events
        {
            if batch.end.backfill_position().is_none() && inherited.fits(&marks, intake.tally) {
                self.leave_out_settled_events(batch, &mut marks);
            } else if inherited.has_left_out_events {
                return Err(OtherEvents);
            } else {
                tracing::warn!(
                    "the log no longer has the events that were sent after the checkpoint; all its events are sent"
                );
                self.inherited = None;
            }
        }
        self.intake = intake;
        self.batch_ends
            .pop_back_if(|last| last.tally.events == intake.tally.events);
        self.batch_ends.push_back(Arc::new(Place {
            checkpoint: batch.end.clone(),
            tally: intake.tally,
            batches: intake.batches,
        }));
        Ok(marks)
    }

    fn leave_out_settled_events(&mut self, batch: &mut LogBatch, marks: &mut VecDeque<EventMark>) {
        let (Some(inherited), Some(before)) = (&mut self.inherited, self.batch_ends.back()) else {
            return;
        };
        let mut all_marks = std::mem::take(marks).into_iter();
        batch.events.retain_mut(|event| {
            let Some(mark) = all_marks.next() else { return true };
            let listed = inherited
                .to_come
                .pop_front_if(|held| u64::from(held.index) == mark.ordinal);
            self.entries.extend(listed.map(|listed| Entry {
                ordinal: mark.ordinal,
                listed,
                before: Arc::clone(before),
                step: Some(mark.intake.steps),
            }));
            let was_held = listed.is_some();
            let is_kept = was_held || mark.ordinal >= inherited.tally.events;
            inherited.has_left_out_events |= !is_kept;
            let receipt = event.receipt.take_if(|_| !is_kept);
            self.left_out_rows
                .extend(receipt.map(|receipt| (mark.ordinal, receipt)));
            marks.extend(is_kept.then_some(EventMark { was_held, ..mark }));
            is_kept
        });
        // An earlier session has counted them.
        batch.skipped = SkipCounts::default();
    }

    pub(super) fn intake(&self) -> IntakeCount {
        self.intake
    }

    /// The end of the last batch, or else the session's start.
    pub(super) fn last_batch_end(&self) -> Option<&Checkpoint> {
        self.batch_ends.back().map(|end| &end.checkpoint)
    }

    pub(super) fn has_inherited_frontier(&self) -> bool {
        self.inherited.is_some()
    }

    /// The number of events that are held, or on their way after a hold.
    pub(super) fn event_count(&self) -> usize {
        self.entries.len()
    }

    fn find(&self, mark: &EventMark) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&mark.ordinal, |entry| entry.ordinal)
    }

    pub(super) fn contains(&self, mark: &EventMark) -> bool {
        self.find(mark).is_ok()
    }

    /// Whether an event of the inherited frontier had another key. The events that were left out may then have overtaken it.
    pub(super) fn has_key_changed(&self, mark: &EventMark, key_check: u32) -> bool {
        self.inherited.is_some()
            && self
                .find(mark)
                .is_ok_and(|at| self.entries[at].listed.key_check != key_check)
    }

    /// Keeps the event in the log. Returns when it was first held; `None` if no position before it is known.
    pub(super) fn hold(&mut self, mark: &EventMark, key_check: u32, now: u32) -> Option<u32> {
        match self.find(mark) {
            Ok(at) => {
                let entry = &mut self.entries[at];
                (entry.step, entry.listed.key_check) = (None, key_check);
                Some(entry.listed.since)
            }
            Err(at) => {
                let before = self.batch_ends.iter().rfind(|end| end.tally.events <= mark.ordinal);
                let entry = Entry {
                    ordinal: mark.ordinal,
                    listed: HeldEvent {
                        index: 0,
                        check: mark.check,
                        key_check,
                        since: now,
                    },
                    before: Arc::clone(before.or(self.saved.as_ref())?),
                    step: None,
                };
                self.entries.insert(at, entry);
                Some(now)
            }
        }
    }

    /// Takes a step for another try of a held event, and returns the mark of that try.
    pub(super) fn begin_retry(&mut self, mark: &EventMark) -> EventMark {
        self.intake.steps += 1;
        if let Ok(at) = self.find(mark) {
            self.entries[at].step = Some(self.intake.steps);
        }
        EventMark {
            intake: self.intake,
            is_retry: true,
            ..*mark
        }
    }

    /// The size of the log from the first held event on.
    pub(super) fn held_log_bytes(&self) -> u64 {
        let first = self.entries.front();
        first.map_or(0, |first| self.intake.tally.since(first.before.tally).log_bytes)
    }

    /// Makes each further standing the last one's position without a frontier.
    pub(super) fn refute(&mut self) {
        self.is_refuted = true;
    }

    /// The sink's standing, now that each event before `position` is settled or held. `intake` belongs to that position.
    pub(super) fn standing_at(&mut self, position: Checkpoint, intake: IntakeCount) -> Standing {
        if let Some(saved) = self.saved.as_ref().filter(|_| self.is_refuted) {
            return Standing::at(Arc::clone(saved));
        }
        let tally = intake.tally;
        while self
            .batch_ends
            .get(1)
            .is_some_and(|end| end.tally.events <= tally.events)
        {
            self.batch_ends.pop_front();
        }
        self.entries
            .retain(|entry| entry.step.is_none_or(|step| step > intake.steps));
        self.inherited
            .take_if(|inherited| tally.events >= inherited.tally.events);
        let first_held = self.entries.front().filter(|first| first.ordinal < tally.events);
        let base = match (&self.saved, first_held) {
            // Until the frontier is proved, an event that was left out may still be needed.
            (Some(saved), _) if self.inherited.is_some() && tally.events > 0 => Arc::clone(saved),
            (Some(saved), Some(first)) if saved.tally.events >= first.before.tally.events => Arc::clone(saved),
            (_, Some(first)) => Arc::clone(&first.before),
            (_, None) => Arc::new(Place {
                checkpoint: position,
                tally,
                batches: intake.batches,
            }),
        };
        let frontier = self.frontier_between(base.tally, tally);
        self.saved = Some(Arc::clone(&base));
        Standing { base, frontier }
    }

    fn frontier_between(&self, base: Tally, reached: Tally) -> Frontier {
        let inherited = self.inherited.as_ref();
        let tally = inherited.map_or_else(|| reached.since(base), |inherited| inherited.tally);
        let indexed = self.entries.iter().map(|entry| (entry.ordinal - base.events, entry));
        let inside = indexed.take_while(|(index, _)| *index < tally.events);
        let met = inside.map(|(index, entry)| HeldEvent {
            // The limit of the held log keeps it far smaller. A wrong index would fail the event's check.
            index: index as u32,
            ..entry.listed
        });
        let to_come = inherited
            .into_iter()
            .flat_map(|inherited| inherited.to_come.iter().copied());
        Frontier {
            tally,
            held: HeldEvents(met.chain(to_come).collect()),
            ..Frontier::default()
        }
    }
}

impl InheritedFrontier {
    /// Whether the next events may be those of the frontier. `read` is the session's tally after them.
    fn fits(&self, marks: &VecDeque<EventMark>, read: Tally) -> bool {
        let Some(last) = marks.iter().rfind(|mark| mark.ordinal < self.tally.events) else {
            return read.log_bytes <= self.tally.log_bytes.saturating_add(LOG_BYTES_TOLERANCE);
        };
        let (first_ordinal, so_far) = (marks[0].ordinal, last.intake.tally);
        let has_its_check = |held: &HeldEvent| {
            let at = u64::from(held.index).checked_sub(first_ordinal);
            at.is_some_and(|at| marks.get(at as usize).is_none_or(|mark| mark.check == held.check))
        };
        so_far.newest_us <= self.tally.newest_us
            && (so_far.events < self.tally.events || so_far.digest == self.tally.digest)
            && self.to_come.iter().all(has_its_check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::tests::batch;

    /// The standing after the events 1 to 6, of which 2 and 5 are held.
    fn holding() -> Standing {
        let start = Standing::at(Arc::new(Place::at_start(&batch(0..=0, None).end)));
        let mut ledger = FrontierLedger::new(Some(&start));
        let mut all = batch(1..=6, None);
        let marks = ledger.take_batch(&mut all).unwrap();
        for held in [1, 4] {
            ledger.hold(&marks[held], 0, 0).unwrap();
        }
        ledger.standing_at(all.end, ledger.intake())
    }

    /// The ordinals of the events that the ledger leaves in the batch.
    fn taken(ledger: &mut FrontierLedger, mut batch: LogBatch) -> Option<Vec<u64>> {
        let marks = ledger.take_batch(&mut batch).ok()?;
        assert_eq!(marks.len(), batch.events.len());
        Some(Vec::from_iter(marks.iter().map(|mark| mark.ordinal)))
    }

    #[test]
    fn only_the_held_and_the_later_events_are_taken_again_in_batches_of_any_size() {
        for cut in 1..8 {
            let mut ledger = FrontierLedger::new(Some(&holding()));
            let parts = [1..=cut, cut + 1..=8].map(|numbers| taken(&mut ledger, batch(numbers, None)).unwrap());
            assert_eq!(parts.concat(), [1, 4, 6, 7]);
        }
    }

    #[test]
    fn a_released_event_leaves_the_list_while_the_position_waits_for_the_proof() {
        let saved = holding();
        let mut ledger = FrontierLedger::new(Some(&saved));
        taken(&mut ledger, batch(1..=3, None));
        let next = ledger.standing_at(batch(1..=3, None).end, ledger.intake());
        let [before, after] = [saved, next].map(|standing| standing.frontier);
        assert_eq!((after.tally, &after.held.0[..]), (before.tally, &before.held.0[1..]));
    }

    #[test]
    fn a_log_with_other_events_at_the_same_places_loses_none_of_them() {
        let newer = || {
            let mut newer = batch(4..=6, None);
            newer.events[2].commit_time_us = 1;
            newer
        };
        for other in [newer(), batch(5..=7, None)] {
            let mut ledger = FrontierLedger::new(Some(&holding()));
            taken(&mut ledger, batch(1..=3, None));
            assert_eq!(taken(&mut ledger, other), None);
            ledger.refute();
            let saved = ledger.standing_at(newer().end, ledger.intake());
            assert_eq!(saved.base.checkpoint, holding().base.checkpoint);
            assert_eq!(saved.frontier, Frontier::default());
        }
    }

    #[test]
    fn a_frontier_is_ignored_if_the_first_batch_differs() {
        let mut ledger = FrontierLedger::new(Some(&holding()));
        assert_eq!(taken(&mut ledger, batch(11..=13, None)).unwrap(), [0, 1, 2]);
    }
}
