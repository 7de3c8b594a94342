//! Tells whether a replayed record would erase a newer record of its key in a compacted Kafka topic.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::record::Record;
use tokio::task::block_in_place;

use super::ReadPurpose;
use super::kafka::KafkaReader;

/// A topic is read from this much earlier than needed, so that a slightly older record needs no further read.
const READ_MARGIN_MS: i64 = 3_600_000;
/// This many keys take about 100 MB.
const MAX_KEYS: usize = 3_500_000;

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
    identify_event: IdentifyEvent,
    /// By the checksum of the topic and the key.
    newest: HashMap<u64, NewestRecord>,
}

struct NewestRecord {
    timestamp_ms: i64,
    event_checksum: u64,
}

/// Gives the same checksum for all records of one event.
type IdentifyEvent = Box<dyn Fn(&Record) -> u64 + Send>;

impl NewestRecordsByKey {
    /// `None` unless the pipeline's leading sink is Kafka.
    pub fn for_kafka_sink(pipeline: &Pipeline, newer_if: NewerIf, identify_event: IdentifyEvent) -> Option<Self> {
        pipeline.sink.as_kafka()?;
        Some(Self {
            pipeline: pipeline.clone(),
            reader: None,
            has_tried_to_connect: false,
            newer_if,
            known_since_ms: HashMap::new(),
            identify_event,
            newest: HashMap::new(),
        })
    }

    /// False if the topic or its settings cannot be read. Blocks while it reads a topic.
    pub(crate) fn may_erase_newer_record(&mut self, record: &Record) -> bool {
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
            .get(&self.newest.hasher().hash_one((&record.topic, &record.key)))
            .is_some_and(|newest| {
                newest.timestamp_ms >= earliest_ms && newest.event_checksum != (self.identify_event)(record)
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
            let key = self.newest.hasher().hash_one((&record.topic, &record.key));
            if self.newest.len() < MAX_KEYS || self.newest.contains_key(&key) {
                let timestamp_ms = record.timestamp_ms;
                let event_checksum = (self.identify_event)(&record);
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
