//! Counts a producer's records that wait for their reports, and tells how long the oldest one has waited.
//!
//! Each record belongs to one of two generations. New records join the young one, and the generations swap when the old one is
//! empty. So a single partition that stands still is noticed while the others go on, without a clock reading for each record.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// Flag in a message's opaque value: the message is the checkpoint of a transaction.
pub(crate) const POSITION: usize = 1 << (usize::BITS - 1);
/// Flag in a message's opaque value: the record belongs to the second generation.
const SECOND: usize = 1 << (usize::BITS - 2);
/// Flag in a message's opaque value: the record is the last one of its group. See the module `partition_queues`.
pub(crate) const GROUP_END: usize = 1 << (usize::BITS - 3);
/// Flag in a message's opaque value: the record is within a size limit that is only assumed, and so is its batch.
pub(crate) const ASSUMED_TO_FIT: usize = 1 << (usize::BITS - 4);
/// The bits of a message's opaque value that hold the sequence number.
pub(crate) const SEQ: usize = ASSUMED_TO_FIT - 1;

/// Counters and flags that show whether a producer makes progress.
#[derive(Debug, Default)]
pub(crate) struct ProducerActivity {
    generations: [OutstandingRecords; 2],
    is_second_young: AtomicBool,
    /// Total number of delivery reports received.
    pub(crate) reports: AtomicU64,
    /// Whether the brokers are considered unreachable.
    pub(crate) unreachable: AtomicBool,
    /// Set when a transaction call is slow, so that the probe checks whether the brokers answer.
    pub(crate) doubted: AtomicBool,
    /// Whether a record or a transaction call has waited for seconds.
    pub(crate) stalled: AtomicBool,
}

#[derive(Debug, Default)]
struct OutstandingRecords {
    outstanding: AtomicUsize,
    /// Size in bytes of the largest record that was passed to `note_large_record_size`.
    largest: AtomicU64,
}

impl ProducerActivity {
    /// Counts a record that is about to be sent. Returns the opaque value to send it with.
    pub(crate) fn track_outstanding_record(&self, opaque: usize) -> usize {
        let opaque = if self.is_second_young.load(Ordering::Relaxed) {
            opaque | SECOND
        } else {
            opaque
        };
        self.counters_for_record(opaque)
            .outstanding
            .fetch_add(1, Ordering::AcqRel);
        opaque
    }

    /// Notes the size of a record that is so large that it may be the cause of a stall.
    pub(crate) fn note_large_record_size(&self, opaque: usize, bytes: u64) {
        self.counters_for_record(opaque)
            .largest
            .fetch_max(bytes, Ordering::Relaxed);
    }

    /// Stops counting a record, because its report arrived or the producer did not accept it.
    pub(crate) fn untrack_outstanding_record(&self, opaque: usize) {
        self.counters_for_record(opaque)
            .outstanding
            .fetch_sub(1, Ordering::AcqRel);
    }

    /// Records that were sent and not reported yet.
    pub(crate) fn outstanding_record_count(&self) -> usize {
        let counts = self.generations.iter();
        counts
            .map(|generation| generation.outstanding.load(Ordering::Acquire))
            .sum()
    }

    /// Whether a record from before the last swap still waits. If none does, the generations swap.
    pub(crate) fn detect_stall_or_swap_generations(&self) -> bool {
        let old = self.old_generation_counters();
        if old.outstanding.load(Ordering::Acquire) > 0 {
            return true;
        }
        old.largest.store(0, Ordering::Relaxed);
        self.is_second_young.fetch_not(Ordering::Relaxed);
        false
    }

    /// Bytes of the largest noted record in the old generation; 0 if there is none.
    pub(crate) fn max_record_bytes_in_old_generation(&self) -> u64 {
        self.old_generation_counters().largest.load(Ordering::Relaxed)
    }

    /// Bytes of the largest noted record in either generation; 0 if there is none.
    pub(crate) fn max_record_bytes(&self) -> u64 {
        let [first, second] = &self.generations;
        (first.largest.load(Ordering::Relaxed)).max(second.largest.load(Ordering::Relaxed))
    }

    fn old_generation_counters(&self) -> &OutstandingRecords {
        &self.generations[usize::from(!self.is_second_young.load(Ordering::Relaxed))]
    }

    fn counters_for_record(&self, opaque: usize) -> &OutstandingRecords {
        &self.generations[usize::from(opaque & SECOND != 0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stalled_record_is_detected_while_other_records_are_delivered() {
        let activity = ProducerActivity::default();
        let stuck = activity.track_outstanding_record(0);
        activity.note_large_record_size(stuck, 2_000_000);
        assert!(!activity.detect_stall_or_swap_generations());
        for seq in 1..5 {
            let opaque = activity.track_outstanding_record(seq);
            assert_eq!((opaque & SEQ, activity.outstanding_record_count()), (seq, 2));
            activity.untrack_outstanding_record(opaque);
            assert!(activity.detect_stall_or_swap_generations());
        }
        assert_eq!(activity.max_record_bytes_in_old_generation(), 2_000_000);
        activity.untrack_outstanding_record(stuck);
        assert!(!activity.detect_stall_or_swap_generations() && !activity.detect_stall_or_swap_generations());
        assert_eq!(
            (
                activity.outstanding_record_count(),
                activity.max_record_bytes_in_old_generation()
            ),
            (0, 0)
        );
    }

    #[test]
    fn a_steadily_delivered_stream_is_not_seen_as_stalled() {
        let activity = ProducerActivity::default();
        let mut before = activity.track_outstanding_record(0);
        for seq in 1..5 {
            assert!(!activity.detect_stall_or_swap_generations());
            let next = activity.track_outstanding_record(seq);
            activity.untrack_outstanding_record(std::mem::replace(&mut before, next));
        }
    }
}
