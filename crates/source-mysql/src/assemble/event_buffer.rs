//! Buffers the events of a transaction until its end is read.
//!
//! A binlog can contain rows that were never committed. MariaDB keeps the rows before a `ROLLBACK TO` if the
//! transaction also did something that cannot be undone, such as a write to a non-transactional table. A server that
//! crashed may have written half of a transaction. So a transaction's events wait for its end. A transaction that is
//! too large to buffer is emitted as it arrives, perhaps after a [first reading](super::look_ahead).

use std::collections::VecDeque;

use tailpost_core::event::ChangeEvent;
use tailpost_core::skip::{SkipCounts, SkipReason};

use super::updates::{RowUpdate, UpdatableEvents};

/// Default limit on the bytes buffered for one transaction, including each event's memory overhead.
pub(crate) const MAX_HELD_BYTES: usize = 8 << 20;
/// Memory overhead of one event, in addition to its column values.
pub(super) const EVENT_BYTES: usize = 320;

/// The buffered events and the counters of the transaction that is being read.
#[derive(Debug, Default)]
pub(crate) struct TransactionEventBuffer {
    events: Vec<ChangeEvent>,
    bytes: usize,
    skipped: SkipCounts,
    savepoints: Vec<Savepoint>,
    /// Number of events that were emitted before the end of the transaction.
    emitted: u64,
    updates: UpdatableEvents,
}

#[derive(Debug, Default)]
struct Savepoint {
    name: String,
    /// The number of events before the savepoint.
    events: u64,
    /// The number of UPDATEs that have changed events before the savepoint.
    updates: usize,
    /// The part of the transaction that begins here.
    part: u64,
}

/// Returns the memory that an event uses, in bytes.
pub(crate) fn event_memory_bytes(event: &ChangeEvent) -> usize {
    event.byte_len() + EVENT_BYTES
}

impl TransactionEventBuffer {
    pub(crate) fn push(&mut self, event: ChangeEvent) {
        self.bytes += event_memory_bytes(&event);
        self.events.push(event);
    }

    pub(crate) fn events(&self) -> &[ChangeEvent] {
        &self.events
    }

    /// Applies an UPDATE to the event of its row. Returns false if the buffer has no such event.
    pub(super) fn apply_update(&mut self, update: &RowUpdate<'_>) -> bool {
        let added_bytes = self.updates.apply(&mut self.events, update);
        self.bytes += added_bytes.unwrap_or(0);
        added_bytes.is_some()
    }

    pub(crate) fn count_skipped(&mut self, reason: SkipReason, count: u64) {
        if count > 0 {
            self.skipped.add(reason, count);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether some of the transaction's events were emitted before its end.
    pub(crate) fn has_emitted_events(&self) -> bool {
        self.emitted > 0
    }

    /// Moves the buffered events to `events` and adds the skip counts to `skipped`.
    pub(crate) fn drain_into(&mut self, events: &mut VecDeque<ChangeEvent>, skipped: &mut SkipCounts) {
        self.emitted += self.events.len() as u64;
        (self.bytes, self.updates) = (0, UpdatableEvents::default());
        events.extend(self.events.drain(..));
        skipped.merge(std::mem::take(&mut self.skipped));
    }

    /// Ends the transaction and returns its buffered events and skip counts.
    pub(crate) fn take_events_and_skips(&mut self) -> (Vec<ChangeEvent>, SkipCounts) {
        let Self { events, skipped, .. } = std::mem::take(self);
        (events, skipped)
    }

    /// Ends the transaction and emits its buffered events. The buffer is kept for the next transaction.
    pub(crate) fn commit(&mut self, events: &mut VecDeque<ChangeEvent>, skipped: &mut SkipCounts) {
        self.drain_into(events, skipped);
        self.emitted = 0;
        self.savepoints.clear();
    }

    pub(crate) fn add_savepoint(&mut self, name: String, part: u64) {
        // Reusing a savepoint name replaces the earlier savepoint.
        self.savepoints.retain(|known| known.name != name);
        self.savepoints.push(Savepoint {
            name,
            events: self.emitted + self.events.len() as u64,
            updates: self.updates.count(),
            part,
        });
    }

    /// Discards the changes since a savepoint, and returns its part. An unknown savepoint counts as the start of the
    /// transaction.
    pub(crate) fn roll_back_to(&mut self, name: Option<&str>) -> u64 {
        let at = self.savepoints.iter().position(|known| Some(&*known.name) == name);
        // A rollback removes all later savepoints but keeps its target savepoint.
        self.savepoints.truncate(at.map_or(0, |at| at + 1));
        let start = Savepoint::default();
        let &Savepoint {
            events, updates, part, ..
        } = self.savepoints.last().unwrap_or(&start);
        self.updates.roll_back(&mut self.events, updates);
        let kept = usize::try_from(events.saturating_sub(self.emitted)).unwrap_or(usize::MAX);
        let discarded = self.events.len().saturating_sub(kept);
        self.events.truncate(kept);
        self.bytes = self.events.iter().map(event_memory_bytes).sum();
        self.count_skipped(SkipReason::RolledBack, discarded as u64);
        part
    }

    /// Drops the buffered events without counting them as skipped, and keeps the savepoints. Returns the number of events
    /// that were already emitted.
    pub(crate) fn drop_events(&mut self) -> u64 {
        let dropped = std::mem::take(self);
        self.savepoints = dropped.savepoints;
        dropped.emitted
    }
}
