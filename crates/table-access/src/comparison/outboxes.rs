//! The state of all outboxes of a stream, and the part of it that the positions carry. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tailpost_core::event::{Change, ChangeEvent, ChangeOrigin, SelectedAs};
use tailpost_core::position::{ComparedOutbox, ComparedOutboxes};
use tailpost_core::row::{NameCase, Table};
use tailpost_source::channel::read_rows::{fold_name, name_in_log};

use super::Tick;
use super::held::{Spans, widen};
use super::outbox::Outbox;
use super::queries::Listing;

/// A checkpoint must stay small. Beyond this number, it keeps only the outboxes with a gap.
const MAX_STORED_OUTBOXES: usize = 100;
/// The number of runs that all outboxes together may have before they are compared early.
const MAX_RUNS: usize = 100_000;
const MIN_RUNS_PER_OUTBOX: usize = 500;
const MAX_CACHED_NAMES: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct Outboxes {
    tables: BTreeMap<Arc<str>, Outbox>,
    /// The outbox of each partition, under whose name the log may have the rows.
    parents: HashMap<Arc<str>, Arc<str>>,
    /// The outbox of each table of the log, by the address of its description, which the entry keeps in use.
    names: HashMap<usize, (Arc<Table>, Arc<str>)>,
    stored: Arc<ComparedOutboxes>,
    changed: BTreeSet<Arc<str>>,
    /// The outboxes that have had rows since the last call of [`Self::take_crowded`], and need a comparison.
    crowded: Vec<Arc<str>>,
    /// Whether an outbox waits for a listing.
    pub(super) has_unlisted: bool,
}

fn must_be_stored(facts: &ComparedOutbox) -> bool {
    facts.missed.is_some() || facts.possible_loss.is_some() || facts.evidence.is_some() || facts.comeback.is_some()
}

impl Outboxes {
    pub(super) fn from_stored(stored: ComparedOutboxes) -> Self {
        let outbox = |(name, facts): (&Arc<str>, &Arc<ComparedOutbox>)| {
            (Arc::clone(name), Outbox::from_stored(ComparedOutbox::clone(facts)))
        };
        Self {
            tables: stored.tables.iter().map(outbox).collect(),
            stored: Arc::new(stored),
            ..Self::default()
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Outbox> {
        self.tables.get(name)
    }

    /// For a change that the checkpoint does not keep.
    pub(super) fn get_mut(&mut self, name: &str) -> Option<&mut Outbox> {
        self.tables.get_mut(name)
    }

    /// An outbox that is new here waits for a listing that begins after `now`.
    pub(super) fn change(&mut self, name: &Arc<str>, now: Tick) -> &mut Outbox {
        self.changed.insert(Arc::clone(name));
        self.tables.entry(Arc::clone(name)).or_insert_with(|| {
            self.has_unlisted = true;
            let mut outbox = Outbox::default();
            outbox.unlisted_since = Some(now);
            outbox
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Outbox)> {
        self.tables.iter()
    }

    /// The number of runs that one outbox may have.
    pub(super) fn share(&self) -> usize {
        (MAX_RUNS / self.tables.len().max(1)).max(MIN_RUNS_PER_OUTBOX)
    }

    /// The outbox of an event that inserts a row, or may do so. `None` for any other event.
    pub(super) fn name_of(&mut self, event: &ChangeEvent, case: NameCase) -> Option<Arc<str>> {
        let parent = |name: Arc<str>| self.parents.get(&name).cloned().unwrap_or(name);
        let table = match (event.change.inserted_row(), event.change.underlying_change()) {
            _ if event.selection != SelectedAs::Outbox => return None,
            (Some((table, _)), _) => table,
            (None, Change::Oversized(oversized)) => match &oversized.origin {
                ChangeOrigin::Table(name) => return Some(parent(fold_name(name, case))),
                ChangeOrigin::Prefix(_) => return None,
            },
            (None, _) => return None,
        };
        if self.names.len() > MAX_CACHED_NAMES {
            self.names.clear();
        }
        let known = self.names.entry(Arc::as_ptr(table).addr());
        let (_, name) = known.or_insert_with(|| (Arc::clone(table), parent(name_in_log(table))));
        Some(Arc::clone(name))
    }

    /// Notes the rows among these events as read. A row may be noted twice.
    pub(super) fn note_rows(&mut self, events: &[ChangeEvent], case: NameCase, now: Tick) -> Spans {
        let table_of = |event: &ChangeEvent| event.change.inserted_row().map(|(table, _)| Arc::as_ptr(table));
        let (mut spans, share) = (Spans::new(), self.share());
        for rows in events.chunk_by(|one, next| table_of(one).is_some_and(|table| Some(table) == table_of(next))) {
            let Some(name) = self.name_of(&rows[0], case) else {
                continue;
            };
            let outbox = match self.tables.get_mut(&name) {
                Some(outbox) => outbox,
                None => self.change(&name, now),
            };
            outbox.last_row_at = now.max(outbox.last_row_at);
            let run = outbox
                .unlisted_since
                .is_none()
                .then(|| outbox.note_rows(rows))
                .flatten();
            if outbox.is_crowded(share) {
                self.crowded.push(Arc::clone(&name));
            }
            widen(&mut spans, &name, run);
        }
        spans
    }

    pub(super) fn take_crowded(&mut self) -> Vec<Arc<str>> {
        std::mem::take(&mut self.crowded)
    }

    /// Takes over a listing that began at `asked_at`; `None` if it has failed.
    pub(super) fn apply_listing(&mut self, mut listing: Option<Listing>, asked_at: Tick) {
        if let Some(listing) = &listing {
            let partitions = listing.iter().flat_map(|(name, listed)| {
                let partitions = listed.partitions.iter();
                partitions.map(move |partition| (Arc::from(&**partition), Arc::clone(name)))
            });
            (self.parents, self.names) = (partitions.collect(), HashMap::new());
            self.tables.retain(|name, _| !self.parents.contains_key(name));
            for name in listing.keys() {
                self.tables.entry(Arc::clone(name)).or_default();
            }
        }
        self.has_unlisted = false;
        let outbox_ids = BTreeSet::from_iter(self.tables.values().filter_map(|outbox| outbox.facts.id));
        for (name, outbox) in &mut self.tables {
            outbox.unlisted_since.take_if(|since| *since < asked_at);
            self.has_unlisted |= outbox.unlisted_since.is_some();
            if let (Some(listing), None) = (&mut listing, outbox.unlisted_since) {
                outbox.apply_listing(listing.remove(name), &outbox_ids);
                self.changed.insert(Arc::clone(name));
            }
        }
    }

    /// Begins a periodic comparison. The checkpoint's room goes to the outboxes with the latest rows.
    pub(super) fn note_sweep(&mut self) {
        self.tables.values_mut().for_each(Outbox::note_sweep);
        let mut ranked = Vec::from_iter(self.tables.iter().map(|(name, outbox)| {
            let is_stored = self.stored.tables.contains_key(name);
            let rank = (
                must_be_stored(&outbox.facts),
                outbox.listed.is_some(),
                outbox.last_row_at,
                is_stored,
            );
            (std::cmp::Reverse(rank), Arc::clone(name))
        }));
        ranked.sort();
        for (std::cmp::Reverse((must_stay, is_listed, _, is_stored)), name) in
            ranked.split_off(ranked.len().min(MAX_STORED_OUTBOXES))
        {
            if is_stored && !must_stay {
                Arc::make_mut(&mut self.stored).tables.remove(&name);
            }
            if !is_listed && !must_stay {
                self.tables.remove(&name);
            }
        }
        self.changed = ranked.into_iter().map(|(_, name)| name).collect();
    }

    /// The facts that belong to no single outbox.
    pub(super) fn common(&self) -> &ComparedOutboxes {
        &self.stored
    }

    pub(super) fn common_mut(&mut self) -> &mut ComparedOutboxes {
        Arc::make_mut(&mut self.stored)
    }

    /// The state for the next position. It has the same address as long as nothing has changed.
    pub(super) fn store(&mut self) -> &Arc<ComparedOutboxes> {
        for name in std::mem::take(&mut self.changed) {
            let Some(outbox) = self.tables.get_mut(&name) else {
                continue;
            };
            let earlier = self.stored.tables.get(&name);
            let has_room = self.stored.tables.len() < MAX_STORED_OUTBOXES;
            if earlier.is_some() || has_room || must_be_stored(&outbox.facts) {
                let facts = outbox.describe_for_checkpoint();
                if earlier.is_none_or(|earlier| **earlier != facts) {
                    Arc::make_mut(&mut self.stored).tables.insert(name, Arc::new(facts));
                }
            }
        }
        &self.stored
    }
}
