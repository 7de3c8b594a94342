//! The demo's Kafka: librdkafka's in-process mock broker, and a consumer that reads every record from it.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{Headers, Message};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::{Offset, TopicPartitionList};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::error::DemoError;
use super::wait;

const PARTITIONS: i32 = 4;
/// The capacity, in records, of the channel from the consumer thread to the demo.
const CHANNEL: usize = 1024;
/// The timeout of one consumer poll, which is also the longest delay before the consumer thread notices a stop.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// An offset for each topic and partition.
type Offsets = HashMap<(String, i32), i64>;

/// A Kafka record that the demo's consumer received.
#[derive(Debug, Clone)]
pub(super) struct ConsumedRecord {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) key: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) payload: String,
}

impl ConsumedRecord {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let header = self.headers.iter().find(|(header, _)| header == name);
        header.map(|(_, value)| value.as_str())
    }
}

/// The demo's in-process Kafka broker and its consumer.
pub(super) struct DemoBroker {
    consumer: Arc<BaseConsumer>,
    topics: &'static [&'static str],
    /// For each partition, the offset after the last record that the demo has received.
    taken: Offsets,
    arrivals: mpsc::Receiver<Result<ConsumedRecord, KafkaError>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    cluster: MockCluster<'static, DefaultProducerContext>,
}

impl fmt::Debug for DemoBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker")
            .field("topics", &self.topics)
            .finish_non_exhaustive()
    }
}

impl DemoBroker {
    /// Starts the broker on a free loopback port, and creates the given topics.
    pub(super) fn start(topics: &'static [&'static str]) -> Result<Self, DemoError> {
        let failed = |action| move |source| DemoError::Kafka { action, source };
        let cluster = MockCluster::new(1).map_err(failed("start the broker"))?;
        let mut all = TopicPartitionList::new();
        for topic in topics {
            cluster
                .create_topic(topic, PARTITIONS, 1)
                .map_err(failed("create a topic"))?;
            for partition in 0..PARTITIONS {
                all.add_partition_offset(topic, partition, Offset::Beginning)
                    .map_err(failed("select the partitions to read"))?;
            }
        }
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", cluster.bootstrap_servers())
            .set("group.id", "tailpost-demo")
            .set("enable.auto.commit", "false")
            // Keep the fetch wait short: the mock broker answers an empty fetch only when this time is up.
            .set("fetch.wait.max.ms", "5")
            .create()
            .map_err(failed("create a consumer"))?;
        consumer
            .assign(&all)
            .map_err(failed("assign partitions to the consumer"))?;
        let consumer = Arc::new(consumer);
        let (sender, arrivals) = mpsc::channel(CHANNEL);
        let stop = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let consumer = Arc::clone(&consumer);
            let stop = Arc::clone(&stop);
            move || forward_records(&consumer, &sender, &stop)
        });
        Ok(Self {
            consumer,
            topics,
            taken: HashMap::new(),
            arrivals,
            stop,
            thread: Some(thread),
            cluster,
        })
    }

    pub(super) fn address(&self) -> String {
        self.cluster.bootstrap_servers()
    }

    /// Waits up to `limit` for the next record from the broker.
    pub(super) async fn wait_for_record(
        &mut self,
        what: &'static str,
        limit: Duration,
    ) -> Result<ConsumedRecord, DemoError> {
        match timeout(limit, self.arrivals.recv()).await {
            Err(_) => Err(wait::wait_timed_out_error(what, limit)),
            Ok(Some(Ok(arrival))) => {
                self.taken
                    .insert((arrival.topic.clone(), arrival.partition), arrival.offset + 1);
                Ok(arrival)
            }
            Ok(Some(Err(source))) => Err(DemoError::Kafka {
                action: "read a record",
                source,
            }),
            Ok(None) => Err(DemoError::Consumer {
                reason: "its thread has exited".to_owned(),
            }),
        }
    }

    /// Whether the demo has received all records that the broker holds. The answer is final only after the relay has
    /// stopped.
    pub(super) async fn has_consumed_all_records(&self) -> Result<bool, DemoError> {
        let consumer = Arc::clone(&self.consumer);
        let topics = self.topics;
        let ends = tokio::task::spawn_blocking(move || fetch_end_offsets(&consumer, topics)).await;
        let ends = ends.map_err(|error| DemoError::Consumer {
            reason: error.to_string(),
        })?;
        let ends = ends.map_err(|source| DemoError::Kafka {
            action: "fetch the end offsets of the partitions",
            source,
        })?;
        Ok(ends
            .into_iter()
            .all(|(place, end)| self.taken.get(&place).copied().unwrap_or(0) >= end))
    }
}

impl Drop for DemoBroker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        // Closing the channel wakes the consumer thread if it is blocked on a full channel.
        self.arrivals.close();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn forward_records(
    consumer: &BaseConsumer,
    sender: &mpsc::Sender<Result<ConsumedRecord, KafkaError>>,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Acquire) {
        let arrival = match consumer.poll(POLL_TIMEOUT) {
            None => continue,
            Some(Ok(message)) => Ok(to_consumed_record(&message)),
            Some(Err(error)) => Err(error),
        };
        if sender.blocking_send(arrival).is_err() {
            return;
        }
    }
}

fn to_consumed_record(message: &impl Message) -> ConsumedRecord {
    let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned();
    let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
    ConsumedRecord {
        topic: message.topic().to_owned(),
        partition: message.partition(),
        offset: message.offset(),
        key: text(message.key()),
        headers: headers
            .map(|header| (header.key.to_owned(), text(header.value)))
            .collect(),
        payload: text(message.payload()),
    }
}

fn fetch_end_offsets(consumer: &BaseConsumer, topics: &[&str]) -> Result<Offsets, KafkaError> {
    let mut ends = Offsets::new();
    for topic in topics {
        for partition in 0..PARTITIONS {
            let (_, end) = consumer.fetch_watermarks(topic, partition, REQUEST_TIMEOUT)?;
            ends.insert(((*topic).to_owned(), partition), end);
        }
    }
    Ok(ends)
}
