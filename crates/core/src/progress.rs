//! The outcomes of settled events, as the in-flight window passes them on.

use std::collections::BTreeMap;

use crate::acks::Seq;
use crate::dead_letter::DeadLetterReason;
use crate::histogram::Histogram;
use crate::position::Position;
use crate::skip::{SkipCounts, SkipReason};

/// Counts of settled events, by outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SettledCounts {
    pub published: u64,
    pub dead_lettered: BTreeMap<DeadLetterReason, u64>,
    pub skipped: SkipCounts,
}

impl SettledCounts {
    pub fn add(&mut self, outcome: RecordOutcome) {
        match outcome {
            RecordOutcome::Published => self.published += 1,
            RecordOutcome::DeadLettered(reason) => *self.dead_lettered.entry(reason).or_default() += 1,
            RecordOutcome::Skipped(reason) => self.skipped.add(reason, 1),
            RecordOutcome::Position => {}
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.published += other.published;
        for (reason, count) in other.dead_lettered {
            *self.dead_lettered.entry(reason).or_default() += count;
        }
        self.skipped.merge(other.skipped);
    }

    pub fn is_empty(&self) -> bool {
        self.published == 0 && self.dead_lettered.is_empty() && self.skipped.is_empty()
    }
}

/// The outcome under which a record is counted once it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordOutcome {
    Published,
    DeadLettered(DeadLetterReason),
    /// The target refused the record, and the error policy skips it.
    Skipped(SkipReason),
    /// The checkpoint record that is committed in one transaction with the events before it. It is not an event.
    Position,
}

/// Everything that the watermark has passed since it was last advanced.
#[derive(Debug, Default)]
pub struct WatermarkProgress {
    pub settled: SettledCounts,
    /// Events that the target has acknowledged in any order. `settled` counts them too, now or later.
    pub arrived: u64,
    /// Position of the last boundary that the watermark reached.
    pub position: Option<Position>,
    pub delivery: Histogram,
    pub end_to_end: Histogram,
    /// The records that `settled` counts have sequence numbers below this one.
    pub counted_before: Seq,
}

impl WatermarkProgress {
    /// Adds later progress to this progress.
    pub fn merge(&mut self, next: Self) {
        self.settled.merge(next.settled);
        self.arrived += next.arrived;
        self.position = next.position.or(self.position.take());
        self.delivery.merge(&next.delivery);
        self.end_to_end.merge(&next.end_to_end);
        self.counted_before = self.counted_before.max(next.counted_before);
    }

    pub fn is_empty(&self) -> bool {
        self.position.is_none() && self.settled.is_empty() && self.delivery.count() == 0
    }
}
