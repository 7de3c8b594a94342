//! The outcomes of settled events, as the in-flight window passes them on.

use std::collections::BTreeMap;

use crate::histogram::Histogram;
use tailpost_core::acks::Seq;
use tailpost_core::dead_letter::DeadLetterReason;
use tailpost_core::position::{Checkpoint, Tally};
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_core::skip::SkipCounts;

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
            RecordOutcome::Held | RecordOutcome::Position => {}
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

/// How much a relay has taken up to some point of its session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IntakeCount {
    /// The number of events, plus the number of times that a held event was tried again.
    pub steps: u64,
    /// The number of whole batches. It orders the places that have no event between them.
    pub batches: u64,
    pub tally: Tally,
}

/// Everything that the watermark has passed since it was last advanced.
#[derive(Debug, Default)]
pub struct WatermarkProgress {
    pub settled: SettledCounts,
    /// Events that the target has acknowledged in any order. `settled` counts them too, now or later.
    pub arrived: u64,
    /// Position of the last boundary that the watermark reached.
    pub position: Option<Checkpoint>,
    /// The relay's intake up to `position`.
    pub intake: IntakeCount,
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
        if next.position.is_some() {
            (self.position, self.intake) = (next.position, next.intake);
        }
        self.delivery.merge(&next.delivery);
        self.end_to_end.merge(&next.end_to_end);
        self.counted_before = self.counted_before.max(next.counted_before);
    }

    pub fn is_empty(&self) -> bool {
        self.position.is_none() && self.settled.is_empty() && self.delivery.count() == 0
    }
}
