//! Sends a producer's first record for each partition alone.
//!
//! A broker keeps a producer's batches in order by their sequence numbers, but accepts any number from a producer that
//! has not written to the partition yet. If the broker refused the first batch, the second one would overtake it.

use std::collections::HashMap;
use std::sync::Arc;

use crate::clients::kafka::native::calls::partition_for_key;
use crate::model::record::Record;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PartitionUse {
    Unused,
    FirstInFlight,
    Written,
}

/// The partitions that one producer has written to.
#[derive(Debug, Default)]
pub(super) struct FirstRecords {
    /// Only the topics that have a partition which is not written yet.
    topics: HashMap<Arc<str>, Vec<PartitionUse>>,
    /// The number of partitions of every known topic.
    counts: HashMap<Arc<str>, usize>,
}

impl FirstRecords {
    pub(super) fn set_partition_count(&mut self, topic: &Arc<str>, partitions: usize) {
        if self.counts.insert(Arc::clone(topic), partitions) != Some(partitions) {
            self.topics
                .insert(Arc::clone(topic), vec![PartitionUse::Unused; partitions]);
        }
    }

    /// Starts again, for a new producer.
    pub(super) fn reset(&mut self) {
        for (topic, partitions) in std::mem::take(&mut self.counts) {
            self.set_partition_count(&topic, partitions);
        }
    }

    /// Whether the first record of this record's partition may still be in flight.
    pub(super) fn must_hold_back(&mut self, record: &Record) -> bool {
        self.partition_use_mut(record)
            .is_some_and(|used| *used == PartitionUse::FirstInFlight)
    }

    pub(super) fn note_record_sent(&mut self, record: &Record) {
        if let Some(used @ PartitionUse::Unused) = self.partition_use_mut(record) {
            *used = PartitionUse::FirstInFlight;
        }
    }

    /// Called when no record is in flight. A record that failed ends the session, so all others are written.
    pub(super) fn note_all_reported(&mut self) {
        self.topics.retain(|_, partitions| {
            for used in partitions
                .iter_mut()
                .filter(|used| **used == PartitionUse::FirstInFlight)
            {
                *used = PartitionUse::Written;
            }
            partitions.contains(&PartitionUse::Unused)
        });
    }

    /// `None` if the whole topic is written, or the record goes to a random partition.
    fn partition_use_mut(&mut self, record: &Record) -> Option<&mut PartitionUse> {
        let partitions = self.topics.get_mut(&record.topic)?;
        let index = match record.partition {
            Some(named) => usize::try_from(named).ok()?,
            None if partitions.len() == 1 => 0,
            None => partition_for_key(record.key.as_ref()?, partitions.len())?,
        };
        partitions.get_mut(index)
    }
}
