//! The Kafka side of a test: creates topics and reads their records.

pub mod acl;
pub mod broker_node;
pub mod broker_proxy;
pub mod confluent;
pub mod connect;
pub mod positions;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Header, Headers, Message, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::{DEADLINE, eventually, found};

/// Maximum number of records to read between two checks of a condition.
const AT_ONCE: usize = 1000;
pub const ANSWER: Duration = Duration::from_secs(20);
const COMMITTED: &str = "read_committed";
const UNCOMMITTED: &str = "read_uncommitted";

/// One record, as it is in its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    /// In their original order. A name can occur more than once.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    pub timestamp_ms: i64,
}

impl Record {
    fn from(message: &BorrowedMessage<'_>) -> Self {
        let headers = message.headers().map(|headers| {
            let header =
                |header: rdkafka::message::Header<'_, &[u8]>| (header.key.to_owned(), header.value.map(<[u8]>::to_vec));
            headers.iter().map(header).collect()
        });
        Self {
            topic: message.topic().to_owned(),
            partition: message.partition(),
            offset: message.offset(),
            key: message.key().map(<[u8]>::to_vec),
            value: message.payload().map(<[u8]>::to_vec),
            headers: headers.unwrap_or_default(),
            timestamp_ms: message.timestamp().to_millis().unwrap_or(-1),
        }
    }

    pub fn key_text(&self) -> Option<&str> {
        self.key
            .as_deref()
            .map(|key| std::str::from_utf8(key).expect("a text key"))
    }

    pub fn value_text(&self) -> Option<&str> {
        let text = |value| std::str::from_utf8(value).expect("a text value");
        self.value.as_deref().map(text)
    }

    /// The header of this name, as text.
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(header, _)| header == name)?;
        value
            .as_deref()
            .map(|value| std::str::from_utf8(value).expect("a text header"))
    }
}

/// A cluster.
pub struct Kafka {
    pub brokers: String,
}

impl Kafka {
    pub fn new(brokers: &str) -> Self {
        Self {
            brokers: brokers.to_owned(),
        }
    }

    fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers);
        config
    }

    fn admin(&self) -> AdminClient<DefaultClientContext> {
        self.config().create().expect("an admin client")
    }

    /// Creates a topic with the default number of replicas, and settings such as `("max.message.bytes", "100000")`.
    pub fn create_topic(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(-1));
        let topic = configs
            .iter()
            .fold(topic, |topic, (name, value)| topic.set(name, value));
        self.create(&topic);
    }

    /// Creates a topic whose partitions all have these replicas. The first one leads.
    pub fn create_topic_on(&self, name: &str, partitions: i32, brokers: &[i32]) {
        let replicas = vec![brokers; partitions as usize];
        self.create(&NewTopic::new(name, partitions, TopicReplication::Variable(&replicas)));
    }

    fn create(&self, topic: &NewTopic<'_>) {
        let (name, partitions) = (topic.name, topic.num_partitions);
        let options = AdminOptions::new().operation_timeout(Some(ANSWER));
        let admin = self.admin();
        let results = wait(admin.create_topics([topic], &options)).expect("create a topic");
        for result in results {
            result.unwrap_or_else(|(name, error)| panic!("create topic {name}: {error}"));
        }
        wait_for_partitions(&admin, name, partitions as usize);
    }

    pub fn grow_topic(&self, name: &str, partitions: usize) {
        let (admin, options) = (self.admin(), AdminOptions::new().operation_timeout(Some(ANSWER)));
        let more = rdkafka::admin::NewPartitions::new(name, partitions);
        wait(admin.create_partitions([&more], &options))
            .unwrap()
            .remove(0)
            .unwrap();
        wait_for_partitions(&admin, name, partitions);
    }

    /// Changes the settings of an existing topic. Settings that are not listed return to their defaults.
    pub fn alter_topic(&self, name: &str, configs: &[(&str, &str)]) {
        self.try_alter_topic(name, configs)
            .unwrap_or_else(|error| panic!("alter topic {name}: {error}"));
        for (config, value) in configs {
            eventually(DEADLINE, &format!("{config}={value} on the broker"), || {
                self.topic_config(name, config) == *value
            });
        }
    }

    /// Like `alter_topic`, but does not wait until the broker uses the settings.
    ///
    /// # Errors
    /// If the broker is unavailable, or refuses the change.
    pub fn try_alter_topic(&self, name: &str, configs: &[(&str, &str)]) -> Result<(), KafkaError> {
        let altered = AlterConfig::new(ResourceSpecifier::Topic(name));
        let altered = configs
            .iter()
            .fold(altered, |altered, (name, value)| altered.set(name, value));
        let options = AdminOptions::new().operation_timeout(Some(ANSWER));
        let admin = self.admin();
        for result in wait(admin.alter_configs([&altered], &options))? {
            result.map_err(|(_, code)| KafkaError::AdminOp(code))?;
        }
        Ok(())
    }

    /// Removes the oldest records of partition 0, as retention does.
    pub fn delete_records_before(&self, topic: &str, offset: i64) {
        let mut offsets = TopicPartitionList::new();
        offsets
            .add_partition_offset(topic, 0, Offset::Offset(offset))
            .expect("an offset");
        let options = AdminOptions::new().operation_timeout(Some(ANSWER));
        let deleted = wait(self.admin().delete_records(&offsets, &options)).expect("delete records");
        deleted.elements()[0].error().expect("delete records");
    }

    /// Replaces each record of a topic with one partition by a copy whose value has `new` in place of `old`.
    pub fn replace_in_values(&self, topic: &str, old: &str, new: &str) {
        let records = self.reader(&[topic.to_owned()]).all().to_vec();
        self.delete_records_before(topic, self.ends(topic)[&0]);
        let producer: ThreadedProducer<DefaultProducerContext> = self.config().create().expect("a producer");
        let old = regex::bytes::Regex::new(&regex::escape(old)).expect("an escaped text");
        for record in &records {
            let value = record.value.as_deref().expect("a value");
            assert!(old.is_match(value), "{record:?} lacks {old}");
            let value = old.replace_all(value, new.as_bytes());
            let headers = record
                .headers
                .iter()
                .fold(OwnedHeaders::new(), |headers, (key, value)| {
                    let value = value.as_deref();
                    headers.insert(Header { key, value })
                });
            let mut copy = BaseRecord::<[u8], [u8]>::to(topic).payload(&value).headers(headers);
            (copy.key, copy.timestamp) = (record.key.as_deref(), Some(record.timestamp_ms));
            assert!(producer.send(copy).is_ok());
        }
        producer.flush(DEADLINE).expect("the copies");
    }

    /// The value of one setting of a topic.
    pub fn topic_config(&self, name: &str, config: &str) -> String {
        let options = AdminOptions::new().request_timeout(Some(ANSWER));
        let admin = self.admin();
        let described = wait(admin.describe_configs([&ResourceSpecifier::Topic(name)], &options)).expect("describe");
        let resource = described
            .into_iter()
            .next()
            .expect("a topic")
            .expect("its configurations");
        let entry = resource.get(config).expect("a configuration");
        entry.value.clone().expect("a value")
    }

    pub fn group_size(&self, group: &str) -> usize {
        let list = self
            .admin()
            .inner()
            .fetch_group_list(Some(group), super::DEADLINE)
            .unwrap();
        list.groups()[0].members().len()
    }

    /// Deletes the topics with this prefix. A leftover topic does no harm, because its name is never used again.
    pub fn delete_topics(&self, prefix: &str) {
        let admin = self.admin();
        // A broker of the test's own may be gone by now.
        let Ok(metadata) = admin.inner().fetch_metadata(None, Duration::from_secs(2)) else {
            return;
        };
        let names: Vec<&str> = metadata.topics().iter().map(|topic| topic.name()).collect();
        let names: Vec<&str> = names.into_iter().filter(|name| name.starts_with(prefix)).collect();
        if !names.is_empty() {
            let _ = wait(admin.delete_topics(&names, &AdminOptions::new()));
        }
    }

    /// The end offset of each partition of a topic; empty if the topic does not exist.
    pub fn ends(&self, topic: &str) -> BTreeMap<i32, i64> {
        ends(&self.consumer(UNCOMMITTED), topic)
    }

    /// The end of each partition of a topic for a reader of committed records: where the first open transaction begins.
    pub fn committed_ends(&self, topic: &str) -> BTreeMap<i32, i64> {
        ends(&self.consumer(COMMITTED), topic)
    }

    /// A reader of these topics from their beginning; they need not exist yet.
    pub fn reader(&self, topics: &[String]) -> Reader {
        self.reader_of(topics, UNCOMMITTED)
    }

    /// Like `reader`, but reads only committed records.
    pub fn committed_reader(&self, topics: &[String]) -> Reader {
        self.reader_of(topics, COMMITTED)
    }

    fn reader_of(&self, topics: &[String], isolation: &'static str) -> Reader {
        Reader {
            topics: topics.to_vec(),
            kafka: Self::new(&self.brokers),
            isolation,
            consumer: self.consumer(isolation),
            assigned: BTreeSet::new(),
            next: BTreeMap::new(),
            records: Vec::new(),
        }
    }

    /// A transactional producer. Once initialised, it fences earlier producers with the same id.
    pub fn transactional_producer(&self, transactional_id: &str) -> ThreadedProducer<DefaultProducerContext> {
        self.config()
            .set("transactional.id", transactional_id)
            .create()
            .expect("a producer")
    }

    fn consumer(&self, isolation: &str) -> BaseConsumer {
        self.config()
            .set("group.id", "tailpost-test")
            .set("isolation.level", isolation)
            .set("enable.partition.eof", "true")
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "error")
            .set("fetch.wait.max.ms", "50")
            .set("topic.metadata.refresh.interval.ms", "1000")
            .create()
            .expect("a consumer")
    }
}

/// Collects the records of some topics, in order per partition.
pub struct Reader {
    topics: Vec<String>,
    kafka: Kafka,
    isolation: &'static str,
    consumer: BaseConsumer,
    assigned: BTreeSet<(String, i32)>,
    /// For each partition, the offset after the last collected record.
    next: BTreeMap<(String, i32), i64>,
    pub records: Vec<Record>,
}

impl Reader {
    /// Reads until the records collected so far meet the condition.
    ///
    /// # Panics
    /// After a minute.
    pub fn until(&mut self, what: &str, mut condition: impl FnMut(&[Record]) -> bool) -> &[Record] {
        let (mut end, mut seen) = (Instant::now() + DEADLINE, self.records.len());
        let mut look = Instant::now();
        // New records extend the deadline, but not for ever: a relay could be sending the same records in a loop.
        let latest = Instant::now() + DEADLINE * 5;
        while !condition(&self.records) {
            if std::mem::replace(&mut seen, self.records.len()) < seen {
                end = latest.min(Instant::now() + DEADLINE);
            }
            assert!(
                Instant::now() < end,
                "within {} s {:?} had not: {what}; there are {} records",
                DEADLINE.as_secs(),
                self.topics,
                self.records.len()
            );
            if Instant::now() >= look {
                self.assign();
                look = Instant::now() + Duration::from_millis(200);
            }
            self.poll();
        }
        &self.records
    }

    /// Reads until there are `count` records in total, then reads to the end and checks that there are no more.
    pub fn exactly(&mut self, count: usize) -> &[Record] {
        self.until(&format!("{count} records"), |records| records.len() >= count);
        self.all();
        let (topics, repeated) = (&self.topics, self.repeated());
        assert_eq!(
            self.records.len(),
            count,
            "records of {topics:?}; more than once: {repeated:#?}"
        );
        &self.records
    }

    /// The topic, partition, offset and timestamp of each delivery of the events that arrived more than once.
    fn repeated(&self) -> BTreeMap<&str, Vec<(&str, i32, i64, i64)>> {
        let mut places: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for record in &self.records {
            if let Some(id) = record.header("df-event-id") {
                let place = (
                    record.topic.as_str(),
                    record.partition,
                    record.offset,
                    record.timestamp_ms,
                );
                places.entry(id).or_default().push(place);
            }
        }
        places.retain(|_, places| places.len() > 1);
        places
    }

    /// Reads to the current end of the topics. The end can lie beyond the last record, because transaction markers take
    /// offsets too.
    pub fn all(&mut self) -> &[Record] {
        /// A consumer can give up a partition that the brokers are still creating. So after this time it gets its partitions again.
        const MAX_SILENCE: Duration = Duration::from_secs(10);
        for topic in self.topics.clone() {
            // Use a new consumer: a consumer reports the end of a partition only once.
            let consumer = self.kafka.consumer(self.isolation);
            let mut unread = BTreeSet::from_iter(partitions(&consumer, &topic));
            let deadline = Instant::now() + DEADLINE;
            let mut assign_at = Instant::now();
            while !unread.is_empty() {
                assert!(
                    Instant::now() < deadline,
                    "all records up to the end of {topic}: partitions {unread:?} have more"
                );
                if Instant::now() >= assign_at {
                    consumer
                        .assign(&self.next_offsets(&topic, &unread))
                        .expect("assign partitions");
                    assign_at = Instant::now() + MAX_SILENCE;
                }
                match consumer.poll(Duration::from_millis(100)) {
                    Some(Ok(message)) => self.collect(Record::from(&message)),
                    Some(Err(KafkaError::PartitionEOF(partition))) => {
                        unread.remove(&partition);
                    }
                    // Keep trying until the broker is back or the deadline passes.
                    Some(Err(_)) | None => continue,
                }
                assign_at = Instant::now() + MAX_SILENCE;
            }
        }
        &self.records
    }

    fn next_offsets(&self, topic: &str, partitions: &BTreeSet<i32>) -> TopicPartitionList {
        let mut offsets = TopicPartitionList::new();
        for partition in partitions {
            let next = self.next.get(&(topic.to_owned(), *partition));
            let offset = next.map_or(Offset::Beginning, |next| Offset::Offset(*next));
            offsets
                .add_partition_offset(topic, *partition, offset)
                .expect("an offset");
        }
        offsets
    }

    /// Assigns the partitions that have appeared since the last call.
    fn assign(&mut self) {
        let mut new = TopicPartitionList::new();
        for topic in &self.topics {
            for partition in partitions(&self.consumer, topic) {
                if self.assigned.insert((topic.clone(), partition)) {
                    new.add_partition_offset(topic, partition, Offset::Beginning)
                        .expect("an offset");
                }
            }
        }
        if new.count() > 0 {
            self.consumer.incremental_assign(&new).expect("assign partitions");
        }
    }

    /// Reads the available records, or waits briefly for the next. It reads many at once because each check of a
    /// condition scans all records.
    fn poll(&mut self) {
        let mut wait = Duration::from_millis(20);
        for _ in 0..AT_ONCE {
            let record = match self.consumer.poll(wait) {
                Some(Ok(message)) => Record::from(&message),
                // Keep trying until the broker is back or the deadline passes.
                Some(Err(_)) | None => return,
            };
            self.collect(record);
            wait = Duration::ZERO;
        }
    }

    /// Keeps a record, unless another consumer of this reader has collected it already.
    fn collect(&mut self, record: Record) {
        let next = self.next.entry((record.topic.clone(), record.partition)).or_default();
        if record.offset >= *next {
            *next = record.offset + 1;
            self.records.push(record);
        }
    }
}

fn partitions(consumer: &BaseConsumer, topic: &str) -> Vec<i32> {
    let Ok(metadata) = consumer.fetch_metadata(Some(topic), ANSWER) else {
        return Vec::new();
    };
    let topics = metadata.topics().iter();
    topics
        .flat_map(|topic| topic.partitions().iter().map(|partition| partition.id()))
        .collect()
}

/// The controller confirms a change of a topic a moment before the brokers know of it.
fn wait_for_partitions(admin: &AdminClient<DefaultClientContext>, topic: &str, count: usize) {
    eventually(
        DEADLINE,
        &format!("{count} partitions of {topic} on the broker"),
        || {
            let metadata = admin.inner().fetch_metadata(Some(topic), ANSWER);
            metadata.is_ok_and(|metadata| metadata.topics().iter().any(|topic| topic.partitions().len() == count))
        },
    );
}

/// The metadata lists a new partition a moment before its broker leads it, so this asks until the leader answers.
fn ends(consumer: &BaseConsumer, topic: &str) -> BTreeMap<i32, i64> {
    use RDKafkaErrorCode::{LeaderNotAvailable, NotLeaderForPartition, OffsetNotAvailable, UnknownPartition};
    let ask = |partition| match consumer.fetch_watermarks(topic, partition, ANSWER) {
        Ok((_, end)) => Some(end),
        Err(KafkaError::MetadataFetch(RDKafkaErrorCode::UnknownTopicOrPartition)) => Some(0),
        Err(KafkaError::MetadataFetch(
            LeaderNotAvailable | NotLeaderForPartition | OffsetNotAvailable | UnknownPartition,
        )) => None,
        Err(error) => panic!("end of {topic}, partition {partition}: {error}"),
    };
    let end = |partition| {
        found(DEADLINE, &format!("a leader of {topic}, partition {partition}"), || {
            ask(partition)
        })
    };
    let partitions = partitions(consumer, topic).into_iter();
    partitions.map(|partition| (partition, end(partition))).collect()
}

/// Runs a future of the admin client, which needs no particular runtime.
fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("a runtime")
        .block_on(future)
}
