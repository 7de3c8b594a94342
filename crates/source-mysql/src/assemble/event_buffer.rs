//! Buffers the events of a transaction until its end is read.
//!
//! A binlog can contain rows that were never committed. MariaDB keeps the rows before a `ROLLBACK TO` if the
//! transaction also did something that cannot be undone, such as a write to a non-transactional table. A server that
//! crashed may have written half of a transaction. So a transaction's events wait for its end. A transaction that is
//! too large to buffer is emitted as it arrives.

use std::collections::VecDeque;

use tailpost_core::event::ChangeEvent;
use tailpost_core::skip::{SkipCounts, SkipReason};

/// Default limit on the bytes buffered for one transaction, including each event's memory overhead.
pub(crate) const MAX_HELD_BYTES: usize = 8 << 20;
/// Memory overhead of one event, in addition to its column values.
const EVENT_BYTES: usize = 320;

/// The buffered events and the counters of the transaction that is being read.
#[derive(Debug, Default)]
pub(crate) struct TransactionEventBuffer {
    events: Vec<ChangeEvent>,
    bytes: usize,
    skipped: SkipCounts,
    /// Each savepoint's name and the number of events before it.
    savepoints: Vec<(String, u64)>,
    /// Number of events that were emitted before the end of the transaction.
    emitted: u64,
    /// Number of rows that an earlier session processed. They all come before the events emitted in this session.
    processed_earlier: u64,
}

/// The error for a rollback that undoes events which were already emitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LateRollbackError {
    /// Number of undone events that this session emitted.
    pub(crate) emitted: u64,
    /// Number of undone rows that an earlier session processed. That session emitted later events, but may have
    /// discarded these rows.
    pub(crate) processed_earlier: u64,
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

    /// Counts rows that an earlier session already processed.
    pub(crate) fn add_already_processed_row_count(&mut self, rows: u64) {
        self.processed_earlier += rows;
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
        self.bytes = 0;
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
        self.processed_earlier = 0;
        self.savepoints.clear();
    }

    pub(crate) fn add_savepoint(&mut self, name: String) {
        let before = self.emitted_or_processed_row_count() + self.events.len() as u64;
        // Reusing a savepoint name replaces the earlier savepoint.
        self.savepoints.retain(|(known, _)| *known != name);
        self.savepoints.push((name, before));
    }

    /// Discards the events since a savepoint. An unknown savepoint counts as the start of the transaction.
    ///
    /// # Errors
    /// Fails if some of these events were already emitted. The others are still discarded.
    pub(crate) fn roll_back_to(&mut self, name: &str) -> Result<(), LateRollbackError> {
        let at = self.savepoints.iter().position(|(known, _)| known == name);
        let before = at
            .and_then(|at| self.savepoints.get(at))
            .map_or(0, |(_, before)| *before);
        // A rollback removes all later savepoints but keeps its target savepoint.
        self.savepoints.truncate(at.map_or(0, |at| at + 1));
        self.roll_back_to_event_count(before)
    }

    /// Discards all events of the transaction.
    ///
    /// # Errors
    /// Fails if some events were already emitted. The others are still discarded.
    pub(crate) fn roll_back(&mut self) -> Result<(), LateRollbackError> {
        self.roll_back_to_event_count(0)
    }

    fn roll_back_to_event_count(&mut self, before: u64) -> Result<(), LateRollbackError> {
        let out_of_reach = self.emitted_or_processed_row_count();
        let kept = usize::try_from(before.saturating_sub(out_of_reach)).unwrap_or(usize::MAX);
        let discarded = self.events.len().saturating_sub(kept);
        self.events.truncate(kept);
        self.bytes = self.events.iter().map(event_memory_bytes).sum();
        self.count_skipped(SkipReason::RolledBack, discarded as u64);
        match out_of_reach.saturating_sub(before) {
            0 => Ok(()),
            events => {
                let emitted = events.min(self.emitted);
                Err(LateRollbackError {
                    emitted,
                    processed_earlier: events - emitted,
                })
            }
        }
    }

    fn emitted_or_processed_row_count(&self) -> u64 {
        self.processed_earlier + self.emitted
    }

    /// Drops the buffered events without counting them as skipped. Returns the number of events that were already
    /// emitted.
    pub(crate) fn discard_without_counting_skips(&mut self) -> u64 {
        std::mem::take(self).emitted_or_processed_row_count()
    }
}
