//! The counters of a pipeline or of one of its sinks.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::sequence_fault::SequenceFault;
use crate::skip::SkipCounts;

/// Counts since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub received: u64,
    pub published: u64,
    /// The part of `published` that the position has not passed. A new session sends it again, and does not count it again.
    pub(crate) published_early: u64,
    /// The part of `published_early` that the present session has delivered.
    pub early_in_session: u64,
    pub skipped: SkipCounts,
    pub dead_lettered: BTreeMap<&'static str, u64>,
    /// Published events that the target says it dropped, because it had seen their ids.
    pub dropped_repeats: u64,
    /// Published events that the target dropped, because their topic has no reader.
    pub dropped_unread: u64,
    /// Deliveries that were reported failed, before any retry or policy.
    pub failed: u64,
    /// Connections to the target that could not be made, or that broke.
    pub network_errors: u64,
    /// Requests that the target did not answer in time.
    pub timeouts: u64,
    /// Number of events that each processor has handled, including events that were delivered again.
    pub processed: BTreeMap<Arc<str>, u64>,
    /// Number of events with an out-of-order sequence number, regardless of their outcome.
    pub sequence_faults: BTreeMap<SequenceFault, u64>,
    /// Events that reused an idempotency key for another payload.
    pub key_conflicts: u64,
    pub restarts: u64,
    pub accepted_gaps: u64,
    /// Events that an optional sink or a quorum member missed or may have missed.
    pub lost: u64,
    /// Number of dead letter notifications that the webhook accepted. `notices_failed` counts the failed requests.
    pub notices_taken: u64,
    pub notices_failed: u64,
    /// Outbox rows that the cleanup has deleted.
    pub cleaned_rows: u64,
    pub dropped_partitions: u64,
    pub cleanup_failures: u64,
}

impl Totals {
    /// Number of events that were published, skipped or stored as dead letters.
    pub fn finished_event_count(&self) -> u64 {
        self.published + self.skipped.total() + self.dead_lettered.values().sum::<u64>()
    }

    /// Counts events that have `arrived` in any order, and published events that the position has `passed`. Returns how
    /// many of them are new.
    pub(super) fn add_published_and_count_new(&mut self, arrived: u64, passed: u64) -> u64 {
        let all_passed = self.published - self.published_early + passed;
        self.early_in_session = (self.early_in_session + arrived).saturating_sub(passed);
        let new = (all_passed + self.early_in_session).saturating_sub(self.published);
        self.published += new;
        self.published_early = self.published - all_passed;
        new
    }

    /// Number of received events that a new session would get again.
    pub fn events_to_reread_on_restart(&self) -> u64 {
        (self.received + self.published_early).saturating_sub(self.finished_event_count() + self.lost)
    }

    /// Number of received events that are neither settled nor lost.
    pub fn in_flight_count(&self) -> u64 {
        self.received.saturating_sub(self.finished_event_count() + self.lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_published_out_of_order_is_counted_immediately_and_not_again_after_a_restart() {
        let mut totals = Totals {
            received: 101,
            ..Totals::default()
        };
        assert_eq!(totals.add_published_and_count_new(100, 0), 100);
        assert_eq!(
            (totals.in_flight_count(), totals.events_to_reread_on_restart()),
            (1, 101)
        );
        totals.early_in_session = 0;
        assert_eq!(totals.add_published_and_count_new(60, 0), 0);
        assert_eq!(totals.add_published_and_count_new(41, 101), 1);
        assert_eq!((totals.published, totals.events_to_reread_on_restart()), (101, 0));
    }
}
