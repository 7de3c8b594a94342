//! Reads the committed records of Kafka topics. All calls block.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::consumer::{PartitionConsumer, create_consumer, is_transient, record_from_message};
use tailpost_clients::kafka::metadata::{REQUEST_TIMEOUT, first_broker_id, retry_until_leader_answers};
use tailpost_clients::kafka::native::calls::partition_for_key;
use tailpost_clients::kafka::remedies::explain_client_error;
use tailpost_clients::kafka::settings::{SettingsResource, fetch_settings};
use tailpost_config::PrefixPattern;
use tailpost_config::{KafkaConfig, Pipeline, ProcessorConfig};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::{REPLAYED_AT, Record};
use tailpost_core::report::diagnosis;

use super::earlier_compaction::{TopicAndPartition, find_partitions_with_removed_records};
use super::{
    READ_TIMEOUT, ReadPurpose, RecordCallback, RecordPlace, StartTimeByTopic, UnverifiableCause, UnverifiableRange,
    UnverifiableRangesByTopic, unverifiable_ranges_from_result,
};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(3);
const TOPIC_LIST_LIFETIME: Duration = Duration::from_secs(2);
/// Only the pipeline's own commit times have an order. Of other timestamps, the newest of this many dates a partition's start.
const UNORDERED_TIMESTAMPS: usize = 100;
/// Kafka does not tell when a topic was created. A topic counts as this much older than its oldest record.
const EMPTY_TOPIC_MS: i64 = 60_000;
/// librdkafka unpacks a whole answer at once, so answers must be small. A larger batch still arrives, alone.
pub(super) const SMALL_FETCHES: [(&str, &str); 7] = [
    ("message.max.bytes", "262144"),
    ("fetch.max.bytes", "262144"),
    ("queued.max.messages.kbytes", "8192"),
    ("queued.min.messages", "10000"),
    ("fetch.queue.backoff.ms", "2"),
    ("fetch.wait.max.ms", "10"),
    ("allow.auto.create.topics", "false"),
];

type OffsetByPartition = BTreeMap<i32, i64>;

pub(super) struct KafkaReader {
    admin: KafkaAdmin,
    consumer: PartitionConsumer,
    /// Sees the end of a partition behind an open transaction.
    uncommitted: PartitionConsumer,
    purpose: ReadPurpose,
    /// The id headers that mark a record as the pipeline's own. Empty if the application chooses the timestamps.
    commit_time_headers: Vec<String>,
    config: KafkaConfig,
    /// The ranges that were read and have empty offsets, although their topic is not compacted today.
    with_empty_offsets: BTreeMap<TopicAndPartition, Range<i64>>,
    has_skipped_records: bool,
    cluster: TopicList,
    next_offsets: HashMap<Arc<str>, OffsetByPartition>,
}

struct TopicList {
    partition_counts: HashMap<Arc<str>, usize>,
    broker: i32,
    fetched_at: Instant,
}

impl TopicList {
    fn fetch(admin: &KafkaAdmin) -> Result<Self, DeliveryError> {
        // Fetch the metadata of all topics: asking for one may create it.
        let metadata = admin.fetch_metadata(None)?;
        let topics = metadata
            .topics()
            .iter()
            .map(|topic| (Arc::from(topic.name()), topic.partitions().len()));
        Ok(Self {
            partition_counts: topics.filter(|(_, count)| *count > 0).collect(),
            broker: first_broker_id(&metadata, admin.brokers())?,
            fetched_at: Instant::now(),
        })
    }
}

impl KafkaReader {
    pub(super) fn connect(
        kafka: &KafkaConfig,
        pipeline: &Pipeline,
        purpose: ReadPurpose,
    ) -> Result<Self, DeliveryError> {
        let admin =
            KafkaAdmin::new(kafka).map_err(|error| DeliveryError::refused(explain_client_error(&error, kafka)))?;
        let outboxes = || pipeline.processors.iter().filter_map(ProcessorConfig::as_outbox);
        let has_commit_times = outboxes().all(|outbox| outbox.columns.timestamp.is_none());
        let id_headers = outboxes().filter_map(|outbox| outbox.header_names.event_id.as_deref());
        let uncommitted = [
            ("isolation.level", "read_uncommitted"),
            ("allow.auto.create.topics", "false"),
        ];
        Ok(Self {
            cluster: TopicList::fetch(&admin)?,
            admin,
            consumer: create_consumer(kafka, &SMALL_FETCHES).map_err(DeliveryError::refused)?,
            uncommitted: create_consumer(kafka, &uncommitted).map_err(DeliveryError::refused)?,
            purpose,
            commit_time_headers: id_headers.filter(|_| has_commit_times).map(str::to_owned).collect(),
            config: kafka.clone(),
            with_empty_offsets: BTreeMap::new(),
            has_skipped_records: false,
            next_offsets: HashMap::new(),
        })
    }

    pub(super) fn topics(&self) -> Vec<Arc<str>> {
        self.cluster.partition_counts.keys().cloned().collect()
    }

    pub(super) fn predict_partition(&self, record: &Record) -> Option<i32> {
        let partitions = self.cluster.partition_counts.get(&record.topic);
        let by_key = || partition_for_key(self.config.key_hash(), record.key.as_ref()?, *partitions?);
        record.partition.or_else(by_key)
    }

    pub(super) fn rewind_for_skipped_records(&mut self) -> bool {
        self.next_offsets.clear();
        self.has_skipped_records
    }

    pub(super) fn read_to_end(
        &mut self,
        topics: &StartTimeByTopic,
        take: RecordCallback<'_>,
    ) -> UnverifiableRangesByTopic {
        let mut listed = Ok(());
        if self.purpose == ReadPurpose::Proof || self.cluster.fetched_at.elapsed() > TOPIC_LIST_LIFETIME {
            listed = TopicList::fetch(&self.admin).map(|cluster| self.cluster = cluster);
        }
        let mut spots = UnverifiableRangesByTopic::new();
        // One topic at a time, because the client reports the end of a partition without its topic.
        for (topic, since_ms) in topics {
            let read = |()| {
                self.read_topic(topic, *since_ms, take)
                    .map_err(|error| explain_read_error(topic, &error))
            };
            spots.insert(
                Arc::clone(topic),
                unverifiable_ranges_from_result(listed.clone().and_then(read)),
            );
        }
        spots
    }

    fn read_topic(
        &mut self,
        topic: &Arc<str>,
        since_ms: i64,
        take: RecordCallback<'_>,
    ) -> KafkaResult<Vec<UnverifiableRange>> {
        if !self.cluster.partition_counts.contains_key(topic) {
            return Ok(vec![UnverifiableCause::NoTopic.into_unverifiable_range_until(None)]);
        }
        let (ends, mut spots) = self.wait_for_committed_end_offsets(topic)?;
        let starts = match self.next_offsets.get(topic) {
            Some(next) => next.clone(),
            None => self.find_start_offsets(topic, since_ms, &ends)?,
        };
        let ranges = nonempty_offset_ranges(&starts, &ends);
        let is_whole_topic = starts.values().all(|start| *start == 0);
        let mut oldest_ms = i64::MAX;
        let mut counts = BTreeMap::<i32, i64>::new();
        self.read_offset_ranges(topic, ranges.clone(), |record, partition, offset| {
            *counts.entry(partition).or_default() += 1;
            if record.timestamp_ms < oldest_ms && record.headers.iter().all(|header| &*header.name != REPLAYED_AT) {
                oldest_ms = record.timestamp_ms;
            }
            take(
                record,
                RecordPlace {
                    partition: Some(partition),
                    number: offset.unsigned_abs(),
                    counter: None,
                },
            );
            true
        })?;
        if self.purpose == ReadPurpose::Proof {
            // Retention goes on during the read, so look for its traces afterwards.
            spots.extend(self.find_ranges_lost_to_retention(topic, &ends)?);
            if is_whole_topic && oldest_ms < i64::MAX {
                spots.push(
                    UnverifiableCause::CreatedLater
                        .into_unverifiable_range_until(Some(oldest_ms.saturating_sub(EMPTY_TOPIC_MS))),
                );
            }
            // Compaction leaves offsets without a record. Transactions do that too.
            let mut with_holes = ranges;
            with_holes.retain(|partition, range| counts.get(partition) != Some(&(range.end - range.start)));
            if !with_holes.is_empty() && self.may_be_compacted(topic) {
                spots.extend(
                    with_holes
                        .into_keys()
                        .map(|partition| unverifiable_partition_range(partition, UnverifiableCause::Compaction, None)),
                );
            } else {
                let ranges = with_holes
                    .into_iter()
                    .map(|(partition, range)| ((Arc::clone(topic), partition), range));
                self.with_empty_offsets.extend(ranges);
            }
        }
        self.next_offsets.insert(Arc::clone(topic), ends);
        Ok(spots)
    }

    pub(super) fn have_topics_always_been_empty(&self, pattern: &PrefixPattern) -> Result<bool, DeliveryError> {
        // Kafka and its tools begin the names of their own topics with an underscore.
        let is_wanted = |topic: &&Arc<str>| pattern.matches(topic) && (pattern.is_literal() || !topic.starts_with('_'));
        for topic in self.cluster.partition_counts.keys().filter(is_wanted) {
            let ends = self.list_offsets(&self.uncommitted, topic, Offset::End);
            let ends = ends.map_err(|error| explain_read_error(topic, &error))?;
            if ends.values().any(|end| *end > 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// `None` if the topic does not exist, or is hidden from the user.
    pub(super) fn partition_count(&self, topic: &str) -> Option<usize> {
        self.cluster.partition_counts.get(topic).copied()
    }

    /// Reads the last `count` offsets of each partition.
    /// Returns the partitions that have, or once had, older records.
    pub(super) fn read_last_records(
        &self,
        topic: &str,
        count: i64,
        mut take: impl FnMut(Record),
    ) -> Result<Vec<i32>, DeliveryError> {
        let mut read = || {
            let ends = self.list_offsets(&self.consumer, topic, Offset::End)?;
            let starts = self.list_offsets(&self.consumer, topic, Offset::Beginning)?;
            let mut ranges = nonempty_offset_ranges(&starts, &ends);
            for range in ranges.values_mut() {
                range.start = range.start.max(range.end - count);
            }
            let cut = Vec::from_iter(
                ranges
                    .iter()
                    .filter(|(_, range)| range.start > 0)
                    .map(|(partition, _)| *partition),
            );
            self.read_offset_ranges(topic, ranges, |record, _, _| {
                take(record);
                true
            })
            .map(|()| cut)
        };
        read().map_err(|error| explain_read_error(topic, &error))
    }

    pub(super) fn add_ranges_of_earlier_compaction(&mut self, spots: &mut UnverifiableRangesByTopic) {
        let ranges = std::mem::take(&mut self.with_empty_offsets);
        for (topic, partition) in find_partitions_with_removed_records(&self.config, ranges) {
            let spot = unverifiable_partition_range(partition, UnverifiableCause::Compaction, None);
            spots.entry(topic).or_default().push(spot);
        }
    }

    /// Waits a little for the transactions that are open now. A committed record may lie behind one of them.
    fn wait_for_committed_end_offsets(&self, topic: &str) -> KafkaResult<(OffsetByPartition, Vec<UnverifiableRange>)> {
        let written = match self.purpose {
            ReadPurpose::Proof => self.list_offsets(&self.uncommitted, topic, Offset::End)?,
            ReadPurpose::Following => OffsetByPartition::new(),
        };
        let deadline = Instant::now() + TRANSACTION_TIMEOUT;
        loop {
            let committed = self.list_offsets(&self.consumer, topic, Offset::End)?;
            let hidden = nonempty_offset_ranges(&committed, &written);
            if hidden.is_empty() || Instant::now() >= deadline {
                let spots = hidden
                    .into_keys()
                    .map(|partition| unverifiable_partition_range(partition, UnverifiableCause::OpenTransaction, None));
                return Ok((committed, spots.collect()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Starts one offset early, so that a hole just before the first wanted record shows.
    fn find_start_offsets(
        &mut self,
        topic: &str,
        since_ms: i64,
        ends: &OffsetByPartition,
    ) -> KafkaResult<OffsetByPartition> {
        let by_time = self.list_offsets(&self.consumer, topic, Offset::Offset(since_ms.max(0)))?;
        let mut starts = self.list_offsets(&self.consumer, topic, Offset::Beginning)?;
        for (partition, start) in &mut starts {
            let wanted = by_time.get(partition).or(ends.get(partition));
            let early = wanted.map_or(0, |wanted| wanted - 1);
            self.has_skipped_records |= early > *start;
            *start = early.max(*start);
        }
        Ok(starts)
    }

    /// Dates the oldest record of each partition that has lost its start.
    fn find_ranges_lost_to_retention(
        &self,
        topic: &str,
        ends: &OffsetByPartition,
    ) -> KafkaResult<Vec<UnverifiableRange>> {
        let mut starts = self.list_offsets(&self.consumer, topic, Offset::Beginning)?;
        starts.retain(|_, start| *start > 0);
        let mut ranges = nonempty_offset_ranges(&starts, ends);
        ranges.retain(|partition, _| starts.contains_key(partition));
        let mut times = BTreeMap::<i32, Vec<i64>>::new();
        let mut dates = BTreeMap::new();
        self.read_offset_ranges(topic, ranges, |record, partition, _| {
            let has_header = |name: &str| record.headers.iter().any(|header| &*header.name == name);
            // A replayed record is older than its neighbours.
            if has_header(REPLAYED_AT) {
                return true;
            }
            let times = times.entry(partition).or_default();
            times.push(record.timestamp_ms);
            if times.len() == UNORDERED_TIMESTAMPS || self.commit_time_headers.iter().any(|name| has_header(name)) {
                dates.extend(times.iter().max().map(|newest| (partition, *newest)));
            }
            !dates.contains_key(&partition)
        })?;
        // The oldest record may be a late one of another relay, so that younger records before it have expired.
        let expired_until_ms = (!dates.is_empty())
            .then(|| self.fetch_retention_cutoff_ms(topic))
            .flatten();
        let oldest = |partition| expired_until_ms.max(Some(*dates.get(&partition)?));
        Ok(starts
            .into_keys()
            .map(|partition| unverifiable_partition_range(partition, UnverifiableCause::Retention, oldest(partition)))
            .collect())
    }

    /// The timestamp up to which `retention.ms` lets the broker delete records now.
    fn fetch_retention_cutoff_ms(&self, topic: &str) -> Option<i64> {
        let settings = fetch_settings(&self.admin, SettingsResource::Topic(topic), self.cluster.broker).ok()?;
        jiff::Timestamp::now()
            .as_millisecond()
            .checked_sub_unsigned(settings.numeric_value("retention.ms")?)
    }

    /// `None` if the broker does not show the topic's settings. False if the topic does not exist yet.
    pub(super) fn is_compacted(&self, topic: &str) -> Option<bool> {
        match fetch_settings(&self.admin, SettingsResource::Topic(topic), self.cluster.broker) {
            Err(RDKafkaErrorCode::UnknownTopicOrPartition) if !self.cluster.partition_counts.contains_key(topic) => {
                Some(false)
            }
            settings => settings.ok()?.has_cleanup_policy("compact"),
        }
    }

    pub(super) fn may_be_compacted(&self, topic: &str) -> bool {
        self.is_compacted(topic).unwrap_or(true)
    }

    /// `at` is the beginning, the end or a time. A partition is left out if it has no record from that time on.
    fn list_offsets(&self, consumer: &PartitionConsumer, topic: &str, at: Offset) -> KafkaResult<OffsetByPartition> {
        retry_until_leader_answers(consumer.client(), topic, || self.list_offsets_once(consumer, topic, at))
    }

    fn list_offsets_once(
        &self,
        consumer: &PartitionConsumer,
        topic: &str,
        at: Offset,
    ) -> KafkaResult<OffsetByPartition> {
        let mut request = TopicPartitionList::new();
        for partition in (0..).take(self.cluster.partition_counts.get(topic).copied().unwrap_or(0)) {
            request.add_partition_offset(topic, partition, at)?;
        }
        let mut offsets = OffsetByPartition::new();
        for answer in consumer.offsets_for_times(request, REQUEST_TIMEOUT)?.elements() {
            answer.error()?;
            match (answer.offset(), at) {
                (Offset::Offset(offset), _) => _ = offsets.insert(answer.partition(), offset),
                (_, Offset::Offset(_)) => {}
                _ => return Err(KafkaError::OffsetFetch(RDKafkaErrorCode::LeaderNotAvailable)),
            }
        }
        Ok(offsets)
    }

    /// `take` gets each record with its partition and offset, and returns whether it wants more of that partition.
    fn read_offset_ranges(
        &self,
        topic: &str,
        mut open: BTreeMap<i32, Range<i64>>,
        mut take: impl FnMut(Record, i32, i64) -> bool,
    ) -> KafkaResult<()> {
        let mut assignment = TopicPartitionList::new();
        for (partition, range) in &open {
            assignment.add_partition_offset(topic, *partition, Offset::Offset(range.start))?;
        }
        self.consumer.assign(&assignment)?;
        let mut silent_since = None;
        while !open.is_empty() {
            let finished = match self.consumer.poll(POLL_INTERVAL) {
                Some(Ok(message)) => {
                    silent_since = None;
                    let partition = message.partition();
                    let offset = message.offset();
                    let end = open.get(&partition).map_or(0, |range| range.end);
                    if offset < end && take(record_from_message(&message), partition, offset) && offset + 1 < end {
                        continue;
                    }
                    partition
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => partition,
                Some(Err(error)) if !is_transient(&error) => return Err(error),
                _ if silent_since.get_or_insert_with(Instant::now).elapsed() < READ_TIMEOUT => continue,
                _ => return Err(KafkaError::MessageConsumption(RDKafkaErrorCode::OperationTimedOut)),
            };
            if open.remove(&finished).is_some() {
                let mut done = TopicPartitionList::new();
                done.add_partition(topic, finished);
                self.consumer.incremental_unassign(&done)?;
            }
        }
        Ok(())
    }
}

/// The ranges that are not empty. A partition without a start is new.
fn nonempty_offset_ranges(starts: &OffsetByPartition, ends: &OffsetByPartition) -> BTreeMap<i32, Range<i64>> {
    let ranges = ends
        .iter()
        .map(|(partition, end)| (*partition, starts.get(partition).copied().unwrap_or(0)..*end));
    ranges.filter(|(_, range)| !range.is_empty()).collect()
}

fn unverifiable_partition_range(partition: i32, cause: UnverifiableCause, until_ms: Option<i64>) -> UnverifiableRange {
    UnverifiableRange {
        partition: Some(partition),
        until_ms,
        cause,
    }
}

fn explain_read_error(topic: &str, error: &KafkaError) -> DeliveryError {
    match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::TopicAuthorizationFailed) => {
            DeliveryError::refused(diagnosis!("the Kafka user may not read topic `{topic}`").with_remedy(
                "grant the ACL Read on the topic, or use a copy of the pipeline file with a consumer's credentials",
            ))
        }
        _ => DeliveryError::unavailable(format!("cannot read topic `{topic}`: {error}")),
    }
}
