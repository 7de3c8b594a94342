//! Reads the newest records of Kafka topics, to learn what their present producer sends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tailpost_config::{KafkaConfig, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::Record;
use tokio::task::block_in_place;

use super::ReadPurpose;
use super::kafka::KafkaReader;

/// All partitions of a read share these two limits.
const MAX_RECORDS: usize = 2_000;
const MAX_BYTES: usize = 12 << 20;
const MAX_TOPICS: usize = 20;

pub struct TopicSample {
    pub topic: Arc<str>,
    pub partitions: usize,
    /// The newest first. Each has its partition.
    pub records: Vec<Record>,
    /// The sample has each record with a later timestamp.
    pub complete_after_ms: i64,
}

pub struct TopicSampler(KafkaReader);

impl TopicSampler {
    pub fn connect(kafka: &KafkaConfig, pipeline: &Pipeline) -> Result<Self, DeliveryError> {
        block_in_place(|| KafkaReader::connect(kafka, pipeline, ReadPurpose::Following)).map(Self)
    }

    /// The topics with at least this many partitions, sorted by name.
    pub fn list_topics(&self, min_partitions: usize) -> Vec<Arc<str>> {
        let mut topics = self.0.topics();
        topics.retain(|topic| {
            self.0
                .partition_count(topic)
                .is_some_and(|count| count >= min_partitions)
        });
        topics.sort();
        topics
    }

    /// A small sample without values and headers. `None` if the topic cannot be read.
    pub fn read_newest_keys(&self, topic: &Arc<str>) -> Option<TopicSample> {
        const MAX_KEYS: usize = 200;
        let partitions = self.0.partition_count(topic)?;
        let mut records = Vec::new();
        let keep_key = |mut record: Record| {
            record.value = None;
            record.headers.clear();
            records.push(record);
        };
        block_in_place(|| {
            self.0
                .read_last_records(topic, MAX_KEYS.div_ceil(partitions) as i64, keep_key)
        })
        .ok()?;
        records.sort_by_key(|record| std::cmp::Reverse(record.timestamp_ms));
        Some(TopicSample {
            topic: Arc::clone(topic),
            partitions,
            records,
            complete_after_ms: i64::MAX,
        })
    }

    /// Leaves out the topics that do not exist, and those after the first twenty.
    pub fn read_newest_records(&self, topics: &[Arc<str>]) -> Result<Vec<TopicSample>, DeliveryError> {
        let existing = topics
            .iter()
            .filter_map(|topic| Some((topic, self.0.partition_count(topic)?)));
        let existing = Vec::from_iter(existing.take(MAX_TOPICS));
        let all_partitions = existing.iter().map(|(_, partitions)| partitions).sum();
        let read = |(topic, partitions): (&Arc<str>, usize)| {
            let mut kept = BTreeMap::<_, (VecDeque<Record>, usize)>::new();
            let count = MAX_RECORDS.div_ceil(all_partitions) as i64;
            let mut complete_after_ms = i64::MIN;
            let cut = self.0.read_last_records(topic, count, |record| {
                let (records, bytes) = kept.entry(record.partition).or_default();
                *bytes += record.byte_len();
                records.push_front(record);
                while *bytes > MAX_BYTES / all_partitions
                    && records.len() > 1
                    && let Some(oldest) = records.pop_back()
                {
                    *bytes -= oldest.byte_len();
                    complete_after_ms = complete_after_ms.max(oldest.timestamp_ms);
                }
            })?;
            for oldest in cut
                .into_iter()
                .filter_map(|partition| kept.get(&Some(partition))?.0.back())
            {
                complete_after_ms = complete_after_ms.max(oldest.timestamp_ms);
            }
            let mut records = Vec::from_iter(kept.into_values().flat_map(|(records, _)| records));
            records.sort_by_key(|record| std::cmp::Reverse(record.timestamp_ms));
            Ok(TopicSample {
                topic: Arc::clone(topic),
                partitions,
                records,
                complete_after_ms,
            })
        };
        block_in_place(|| existing.into_iter().map(read).collect())
    }
}
