//! Takes a stream's moments and batches, and decides when a batch may go on to the relay.

use std::sync::Arc;

use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Checkpoint, Comeback, GapEvidence, LogCoordinates};
use tailpost_source::TableError;
use tailpost_source::channel::read_rows::fold_name;
use tokio::time::Instant;

use super::held::HeldBatch;
use super::{Comparison, Moment, restore};

const CATALOG_CHANGED: &str = "the publication or a selected table was changed";
const DELETED_BEFORE_JOINING: &str = "its first rows were deleted before it joined the publication";
const TABLE_REPLACED: &str = "the table was replaced";

/// Why the first held batch cannot pass.
pub(super) enum ComparisonObstacle {
    /// A missed row may lie before the batch's rows of this outbox.
    Outbox(Arc<str>),
    /// The batch lies behind a gap, or behind evidence that is not judged yet.
    Barrier,
}

impl Comparison {
    /// `sent` is the position after the last batch that was handed over.
    pub(super) fn note(&mut self, moment: Moment, sent: Option<&Checkpoint>) {
        let now = self.tick();
        let case = self.name_case;
        match moment {
            Moment::Doubt(cause) => self.doubt(cause),
            Moment::Catalog(checksum) => {
                let earlier = self.outboxes.common().catalog;
                if earlier != Some(checksum) {
                    self.outboxes.common_mut().catalog = Some(checksum);
                }
                if earlier.is_some_and(|earlier| earlier != checksum) {
                    self.doubt(CATALOG_CHANGED.into());
                    self.reopen_evidence();
                    self.schedule.compare_all_after_listing(now);
                }
            }
            Moment::Evidence { table, evidence, place } => {
                self.note_evidence(&fold_name(&table, case), evidence, place)
            }
            Moment::Created {
                table,
                id,
                renamed_ids,
                place,
            } => self.note_creation(&fold_name(&table, case), (id, &renamed_ids), place, sent),
            Moment::DeletedBeforeJoining { table, place } => {
                let name = fold_name(&table, case);
                // The deleted rows of an older table were never this pipeline's events.
                if self.outboxes.change(&name, now).facts.awaits_first_event
                    && Some(place) > self.outboxes.common().answered_until
                {
                    self.note_rows_deleted_before_joining(&name);
                }
            }
            Moment::Replaced { table } => {
                self.outboxes.change(&fold_name(&table, case), now).forget_rows();
                self.schedule.outdate_listing(now);
            }
            Moment::Emptied { table, place } => {
                let common = self.outboxes.common();
                if Some(place) > common.first_log_end.max(common.answered_until) {
                    self.outboxes.change(&fold_name(&table, case), now).note_emptied();
                }
            }
            // A halt saves the state of the position at which it stops.
            Moment::Loading { table, is_loading } if self.has_comeback && !self.is_halting => {
                let outbox = self.outboxes.change(&fold_name(&table, case), now);
                if let Some(comeback) = &mut outbox.facts.comeback {
                    comeback.is_loading = is_loading && !comeback.follows_rename;
                }
            }
            Moment::Loading { .. } => {}
        }
    }

    pub(super) fn note_rows_deleted_before_joining(&mut self, name: &Arc<str>) {
        self.outboxes.change(name, self.clock).facts.possible_loss = Some(DELETED_BEFORE_JOINING.into());
        self.is_alert_outdated = true;
    }

    fn doubt(&mut self, cause: Arc<str>) {
        self.doubt_at = self.clock;
        if self.outboxes.common().doubt.as_ref() != Some(&cause) {
            self.outboxes.common_mut().doubt = Some(cause);
        }
    }

    /// Evidence waits while its table is outside the log. That table may be back now.
    pub(super) fn reopen_evidence(&mut self) {
        for (name, _) in self
            .outboxes
            .iter()
            .filter(|(_, outbox)| outbox.facts.evidence.is_some())
        {
            self.unjudged.entry(Arc::clone(name)).or_insert(self.clock);
        }
    }

    fn note_evidence(&mut self, name: &Arc<str>, evidence: GapEvidence, place: Option<LogCoordinates>) {
        if place.is_some() && place <= self.outboxes.common().answered_until {
            return;
        }
        self.doubt(Arc::clone(&evidence.cause));
        let outbox = self.outboxes.change(name, self.clock);
        if let Some(id) = outbox.facts.id.filter(|_| outbox.facts.awaits_first_event) {
            self.schedule.late_tables.watch(name, id);
        }
        if !outbox.halts() {
            let earlier = outbox.facts.evidence.take().filter(|earlier| earlier.is_certain);
            outbox.facts.evidence = earlier.or(Some(evidence));
            self.unjudged.entry(Arc::clone(name)).or_insert(self.clock);
        }
    }

    fn note_creation(
        &mut self,
        name: &Arc<str>,
        (id, renamed_ids): (Option<u32>, &[u32]),
        place: Option<LogCoordinates>,
        sent: Option<&Checkpoint>,
    ) {
        if place.is_some() && place <= self.outboxes.common().first_log_end {
            return;
        }
        let now = self.clock;
        let read_by = self.start.as_ref().or(sent).and_then(Checkpoint::reader_identity);
        let first_run = read_by.and_then(|read_by| read_by.retention.first_run.as_ref());
        let is_in_history = first_run.is_some_and(|run| run.outboxes.contains_key(&**name));
        self.schedule.outdate_listing(now);
        let outbox = self.outboxes.change(name, now);
        let facts = &mut outbox.facts;
        // A restart reports the same creation again.
        let is_known = match &facts.comeback {
            _ if id.is_some() => facts.id == id && (facts.awaits_first_event || facts.comeback.is_some()),
            Some(comeback) => place <= comeback.decided_at,
            None => false,
        };
        let is_comeback = facts.has_had_rows || is_in_history || facts.id.is_some_and(|earlier| Some(earlier) != id);
        if is_known || !is_comeback && id.is_none() {
            return;
        }
        let earlier_id = facts.id.filter(|earlier| Some(*earlier) != id).or(outbox.former_id);
        let follows_rename = earlier_id.is_some_and(|earlier| renamed_ids.contains(&earlier));
        (facts.id, facts.awaits_first_event, facts.evidence) = (id, !is_comeback, None);
        if is_comeback {
            facts.comeback = Some(restore::expect_dump(Comeback {
                follows_rename,
                ..Comeback::default()
            }));
            outbox.note_comeback();
        } else {
            outbox.forget_rows();
            outbox.has_baseline = true;
        }
        outbox.unlisted_since = Some(now);
        self.outboxes.has_unlisted = true;
        self.has_comeback |= is_comeback;
        self.unjudged.remove(name);
        self.schedule.due.insert(Arc::clone(name));
        if is_comeback {
            self.doubt(TABLE_REPLACED.into());
        }
    }

    pub(super) fn push(&mut self, batch: LogBatch) {
        let at = self.tick();
        let spans = self.outboxes.note_rows(&batch.events, self.name_case, at);
        self.schedule.due.extend(self.outboxes.take_crowded());
        self.count_rows_of_late_tables(&batch);
        if self.has_comeback && self.barrier.is_none() {
            self.sort_rows_into_loads(&batch, at);
        } else if !self.has_comeback {
            self.read_rows.note(&batch.events);
        }
        if !batch.events.is_empty() {
            self.backlog_seen = batch.more_follows.then(Instant::now);
        }
        self.read_to = Some(batch.end.clone());
        self.held.push(HeldBatch {
            batch: Some(batch),
            spans,
            at,
            doubt_at: self.doubt_at,
        });
    }

    /// `None` if the first held batch may pass, or if there is none.
    pub(super) fn find_obstacle(&mut self) -> Option<ComparisonObstacle> {
        let held = self.held.first()?;
        if self
            .unjudged
            .values()
            .chain(&self.barrier)
            .chain(self.loads.values().map(|load| &load.since))
            .any(|since| held.at >= *since)
        {
            return Some(ComparisonObstacle::Barrier);
        }
        held.spans.iter().find_map(|(name, span)| {
            let outbox = self.outboxes.get_mut(name)?;
            let is_in_doubt = outbox.settled_at < held.doubt_at;
            if is_in_doubt && outbox.halts() {
                return Some(ComparisonObstacle::Barrier);
            }
            let top = span.map(|(_, top)| top);
            let waits =
                outbox.unlisted_since.is_some() || is_in_doubt && !outbox.lets_pass(top, held.at, held.doubt_at);
            waits.then(|| ComparisonObstacle::Outbox(Arc::clone(name)))
        })
    }

    /// Takes the first held batch. If its events were dropped, the stream ends, so that the next one reads them again.
    pub(super) fn release(&mut self) -> Option<LogBatch> {
        let mut held = self.held.pop()?;
        if let Some(batch) = held.batch.as_mut().filter(|_| self.has_comeback) {
            self.skip_old_rows(batch);
        }
        for (name, span) in &held.spans {
            let outbox = self.outboxes.change(name, self.clock);
            outbox.note_sent(span.map(|(_, top)| top));
            if held.batch.is_some() {
                (outbox.facts.has_had_rows, outbox.facts.awaits_first_event) = (true, false);
            }
        }
        if held.batch.is_none() {
            self.ending = Some(TableError::ReadAhead.into());
        }
        held.batch
    }
}
