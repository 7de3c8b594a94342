//! The counters of a pipeline or of one of its sinks.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::sequence_fault::SequenceFault;
use crate::model::skip::SkipCounts;

/// Counts since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub received: u64,
    pub published: u64,
    pub skipped: SkipCounts,
    pub dead_lettered: BTreeMap<&'static str, u64>,
    /// Published events that the target says it dropped, because it had seen their ids.
    pub dropped_repeats: u64,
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
    /// Outbox rows that the clean-up has deleted.
    pub cleaned_rows: u64,
    pub dropped_partitions: u64,
    pub cleanup_failures: u64,
}

impl Totals {
    /// Number of events that were published, skipped or stored as dead letters.
    pub fn settled(&self) -> u64 {
        self.published + self.skipped.total() + self.dead_lettered.values().sum::<u64>()
    }

    /// Number of received events that are neither settled nor lost.
    pub fn in_flight(&self) -> u64 {
        self.received.saturating_sub(self.settled() + self.lost)
    }
}
