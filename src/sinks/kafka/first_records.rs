//! Sends a producer's first record for each partition alone.
//!
//! A broker keeps a producer's batches in order by their sequence numbers, but accepts any number from a producer that
//! has not written to the partition yet. If the broker refused the first batch, the second one would overtake it.
//! The partition's next records wait in the sink, and other partitions go on.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rdkafka::error::KafkaError;

use super::client::SinkContext;
use super::diagnosis::pulse::{FIRST, SEQ};
use crate::clients::kafka::native::calls::partition_for_key;
use crate::clients::kafka::native::topic_handle::TopicHandle;
use crate::model::delivery::DeliveryError;
use crate::model::record::Record;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PartitionUse {
    Unused,
    FirstSent { seq: usize },
    Written,
}

/// One producer's way to one topic.
pub(super) struct TopicWriter {
    handle: Arc<TopicHandle>,
    partitions: Vec<PartitionUse>,
}

/// The records that wait for the first record of their partition, by its sequence number. The in-flight window bounds them.
#[derive(Default)]
pub(super) struct HeldRecords(Mutex<HashMap<usize, HeldPartition>>);

struct HeldPartition {
    handle: Arc<TopicHandle>,
    /// Each record with its opaque value.
    records: Vec<(Record, usize)>,
}

impl TopicWriter {
    pub(super) fn new(handle: TopicHandle, partitions: usize) -> Self {
        Self {
            handle: Arc::new(handle),
            partitions: vec![PartitionUse::Unused; partitions],
        }
    }

    pub(super) fn add_new_partitions(&mut self, total: usize) {
        self.partitions.resize(total, PartitionUse::Unused);
    }

    /// Gives the record to the producer, or keeps a copy in `held`. With `None`, no record is held back.
    pub(super) fn send_or_hold(
        &mut self,
        record: &Record,
        opaque: usize,
        held: Option<&HeldRecords>,
    ) -> Result<(), KafkaError> {
        let partition = self.choose_partition(record);
        if let Some(held) = held
            && let Some(used) = partition.and_then(|index| self.partitions.get_mut(usize::try_from(index).ok()?))
        {
            match *used {
                PartitionUse::Written => {}
                PartitionUse::Unused => {
                    self.handle.send(record, partition, opaque | FIRST)?;
                    let (seq, handle, records) = (opaque & SEQ, Arc::clone(&self.handle), Vec::new());
                    held.lock().insert(seq, HeldPartition { handle, records });
                    *used = PartitionUse::FirstSent { seq };
                    return Ok(());
                }
                PartitionUse::FirstSent { seq } => {
                    if let Some(waiting) = held.lock().get_mut(&seq) {
                        waiting.records.push((
                            Record {
                                partition,
                                ..record.clone()
                            },
                            opaque,
                        ));
                        return Ok(());
                    }
                    // A first record that failed has ended the session, so this one is written.
                    *used = PartitionUse::Written;
                }
            }
        }
        self.handle.send(record, partition, opaque)
    }

    /// `None` if the record goes to a random partition.
    ///
    /// The sink places a key itself. librdkafka would move the key whenever its metadata changes, past earlier records
    /// that have failed, and each producer would do so at another time.
    pub(super) fn choose_partition(&self, record: &Record) -> Option<i32> {
        match record.partition {
            Some(named) => Some(named),
            None if self.partitions.len() == 1 => Some(0),
            None => partition_for_key(record.key.as_ref()?, self.partitions.len()),
        }
    }
}

impl HeldRecords {
    fn lock(&self) -> MutexGuard<'_, HashMap<usize, HeldPartition>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the records whose first record is reported. After any failure they fail too, so that none overtakes.
    pub(super) fn release_after_first_reports(&self, context: &SinkContext) {
        let reported = context.take_reported_first_records().into_iter();
        for HeldPartition { handle, records } in reported.filter_map(|seq| self.lock().remove(&seq)) {
            for (record, opaque) in records {
                let sent: Result<(), DeliveryError> = context.check_no_record_failed().and_then(|()| {
                    handle
                        .send(&record, record.partition, opaque)
                        .map_err(|error| context.delivery_error(&error, &record.topic))
                });
                if let Err(error) = sent {
                    context.pulse.untrack_record(opaque);
                    context.report_failed_record(opaque, error);
                }
            }
        }
    }
}
