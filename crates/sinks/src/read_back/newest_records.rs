//! Tells whether a replayed record would erase a newer record of its key in a compacted Kafka topic.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use tailpost_base::config::{Pipeline, ProcessorConfig};
use tailpost_base::model::record::Record;
use tailpost_base::model::record::envelope_version::split_around_version;
use tokio::task::block_in_place;

use super::ReadPurpose;
use super::kafka::KafkaReader;

/// A topic is read from this much earlier than needed, so that a slightly older record needs no further read.
const READ_MARGIN_MS: i64 = 3_600_000;
/// This many keys take about 100 MB.
const MOST_KEYS: usize = 3_500_000;

/// When a key's last record counts as newer than a replayed one.
#[derive(Clone, Copy)]
pub enum NewerIf {
    /// This is safe, because timestamps need not have the order of the commits.
    OtherEvent,
    /// This keeps the replays working that earlier versions of tailpost got right.
    LaterTimestamp,
}

/// The last record of each key, as of the time at which its topic was read.
pub struct NewestRecordsByKey {
    pipeline: Pipeline,
    /// `None` until Kafka has answered.
    reader: Option<KafkaReader>,
    has_tried_to_connect: bool,
    newer_if: NewerIf,
    /// For each topic, the timestamp from which a record needs no further read.
    known_since_ms: HashMap<Arc<str>, i64>,
    checksums: RecordChecksums,
    newest: HashMap<u64, NewestRecord>,
}

struct NewestRecord {
    timestamp_ms: i64,
    event_checksum: u64,
}

struct RecordChecksums {
    hasher: RandomState,
    id_headers: Vec<String>,
}

impl RecordChecksums {
    fn topic_and_key_checksum(&self, record: &Record) -> u64 {
        self.hasher.hash_one((&record.topic, &record.key))
    }

    /// The value stands in for a missing id.
    fn event_id_or_value_checksum(&self, record: &Record) -> u64 {
        let id = record
            .headers
            .iter()
            .find(|header| self.id_headers.iter().any(|name| **name == *header.name));
        match id {
            Some(id) => self.hasher.hash_one(&id.value),
            None => self.hasher.hash_one(record.value.as_deref().map(split_around_version)),
        }
    }
}

impl NewestRecordsByKey {
    /// `None` unless the pipeline's leading sink is Kafka.
    pub fn for_kafka_sink(pipeline: &Pipeline, newer_if: NewerIf) -> Option<Self> {
        pipeline.sink.as_kafka()?;
        let outboxes = pipeline.processors.iter().filter_map(ProcessorConfig::as_outbox);
        let id_headers = outboxes.filter_map(|outbox| outbox.header_names.event_id.as_deref());
        Some(Self {
            pipeline: pipeline.clone(),
            reader: None,
            has_tried_to_connect: false,
            newer_if,
            known_since_ms: HashMap::new(),
            checksums: RecordChecksums {
                hasher: RandomState::new(),
                id_headers: id_headers.map(str::to_owned).collect(),
            },
            newest: HashMap::new(),
        })
    }

    /// False if the topic or its settings cannot be read. Blocks while it reads a topic.
    pub fn may_erase_newer_record(&mut self, record: &Record) -> bool {
        let earliest_ms = match self.newer_if {
            NewerIf::OtherEvent => 0,
            NewerIf::LaterTimestamp => record.timestamp_ms.saturating_add(1).max(0),
        };
        match self.known_since_ms.get(&record.topic) {
            None => {
                block_in_place(|| self.load_newest_records_if_compacted(&record.topic, earliest_ms - READ_MARGIN_MS));
            }
            Some(since_ms) if earliest_ms < *since_ms => {
                block_in_place(|| self.load_newest_records_if_compacted(&record.topic, i64::MIN));
            }
            Some(_) => {}
        }
        self.newest
            .get(&self.checksums.topic_and_key_checksum(record))
            .is_some_and(|newest| {
                newest.timestamp_ms >= earliest_ms
                    && newest.event_checksum != self.checksums.event_id_or_value_checksum(record)
            })
    }

    fn load_newest_records_if_compacted(&mut self, topic: &Arc<str>, since_ms: i64) {
        if !std::mem::replace(&mut self.has_tried_to_connect, true) {
            // The sink itself reports a failed connection.
            let connect = |kafka| KafkaReader::connect(kafka, &self.pipeline, ReadPurpose::Following).ok();
            self.reader = self.pipeline.sink.as_kafka().and_then(connect);
        }
        let reader = self
            .reader
            .as_mut()
            .filter(|reader| reader.is_compacted(topic) == Some(true));
        self.known_since_ms
            .insert(Arc::clone(topic), if reader.is_some() { since_ms } else { i64::MIN });
        let Some(reader) = reader else { return };
        reader.rewind_for_skipped_records();
        reader.read_to_end(&[(Arc::clone(topic), since_ms)].into(), &mut |record, _| {
            let key = self.checksums.topic_and_key_checksum(&record);
            if self.newest.len() < MOST_KEYS || self.newest.contains_key(&key) {
                let timestamp_ms = record.timestamp_ms;
                let event_checksum = self.checksums.event_id_or_value_checksum(&record);
                self.newest.insert(
                    key,
                    NewestRecord {
                        timestamp_ms,
                        event_checksum,
                    },
                );
            }
        });
    }
}
