//! Numbered topics that serve many runs. Each reading continues where the previous one ended.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::cluster::Cluster;
use crate::bench::Bench;
use crate::error::{BenchError, Tried};
use crate::kafka::{ANSWER, PARTITIONS, Topics};
use crate::wait::wait_until;

/// A broker needs long to open thousands of new partitions.
const SILENCE: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy)]
pub struct Layout {
    pub topics: usize,
    /// Number of partitions of each topic.
    pub partitions: i32,
}

pub const ONE_TOPIC: Layout = Layout {
    topics: 1,
    partitions: PARTITIONS,
};

pub struct TopicSet<'a> {
    pub cluster: &'a Cluster,
    /// A topic's name is this prefix and its number.
    prefix: String,
    topics: Topics<'a>,
    /// The offset of the first unread record, by topic and partition.
    unread: Vec<Vec<Cell<i64>>>,
}

impl<'a> TopicSet<'a> {
    /// Creates the topics, and waits until all partitions are open.
    pub fn create(
        bench: &Bench,
        cluster: &'a Cluster,
        layout: Layout,
        settings: &[(&str, &str)],
    ) -> Result<Self, BenchError> {
        let prefix = format!("{}-", bench.unique_name());
        let names = (0..layout.topics).map(|number| format!("{prefix}{number}")).collect();
        let topics = cluster
            .broker
            .create(names, layout.partitions, cluster.replicas, settings)?;
        let unread = vec![vec![Cell::new(0); layout.partitions as usize]; layout.topics];
        let set = Self {
            cluster,
            prefix,
            topics,
            unread,
        };
        set.read_new(|_, _| Ok(()))?;
        Ok(set)
    }

    pub fn names(&self) -> &[String] {
        &self.topics.names
    }

    pub fn partitions(&self) -> usize {
        self.unread.iter().map(Vec::len).sum()
    }

    /// The template that sends each event to the topic whose number is its aggregate type.
    pub fn by_aggregate_type(&self) -> String {
        format!("{}${{aggregate_type}}", self.prefix)
    }

    /// The `topic` of a pipeline that writes to all these topics.
    pub fn template(&self) -> String {
        match self.names() {
            [name] => name.clone(),
            _ => self.by_aggregate_type(),
        }
    }

    /// A client that knows all topics. The broker answers its empty fetches after `wait_ms`.
    fn connect(&self, wait_ms: &str) -> Result<BaseConsumer, BenchError> {
        let mut config = self.cluster.broker.consumer_config();
        let client: BaseConsumer = config
            .set("fetch.wait.max.ms", wait_ms)
            .create()
            .tried("make a consumer")?;
        wait_until("the metadata of new topics", || {
            let metadata = client.fetch_metadata(None, ANSWER).tried("list the topics")?;
            let known = metadata
                .topics()
                .iter()
                .filter(|topic| topic.name().starts_with(&self.prefix));
            Ok(known.count() == self.names().len())
        })?;
        Ok(client)
    }

    fn list(&self, offset: impl Fn(i64) -> Offset) -> Result<TopicPartitionList, BenchError> {
        let mut list = TopicPartitionList::new();
        for (name, offsets) in self.names().iter().zip(&self.unread) {
            for (partition, unread) in (0..).zip(offsets) {
                list.add_partition(name, partition)
                    .set_offset(offset(unread.get()))
                    .tried("name a partition")?;
            }
        }
        Ok(list)
    }

    fn assign(&self, consumer: BaseConsumer) -> Result<BaseConsumer, BenchError> {
        consumer
            .assign(&self.list(Offset::Offset)?)
            .tried("assign partitions")?;
        Ok(consumer)
    }

    /// A consumer that waits for new records. They stay unread for [`Self::read_new`].
    pub fn consumer(&self) -> Result<BaseConsumer, BenchError> {
        self.assign(self.connect("500")?)
    }

    /// Returns a function that counts the unread records without fetching them. It also counts transaction markers.
    pub fn counter(&self) -> Result<impl Fn() -> Result<u64, BenchError>, BenchError> {
        let client = self.connect("500")?;
        let read: i64 = self.unread.iter().flatten().map(Cell::get).sum();
        Ok(move || {
            let ends = client
                .offsets_for_times(self.list(|_| Offset::End)?, ANSWER)
                .tried("ask for offsets")?;
            let written: i64 = ends.elements().iter().filter_map(|end| end.offset().to_raw()).sum();
            Ok(u64::try_from(written - read).unwrap_or_default())
        })
    }

    /// Gives each unread committed record to `take`, with the number of its topic. No producer may be running.
    pub fn read_new(
        &self,
        mut take: impl FnMut(usize, &BorrowedMessage<'_>) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        let consumer = self.assign(self.connect("10")?)?;
        let (mut open, mut heard) = (self.partitions(), Instant::now());
        while open > 0 {
            match consumer.poll(Duration::from_millis(200)) {
                Some(Ok(record)) => {
                    let topic: usize = record.topic()[self.prefix.len()..].parse().unwrap_or_default();
                    self.unread[topic][record.partition() as usize].set(record.offset() + 1);
                    take(topic, &record)?;
                }
                Some(Err(KafkaError::PartitionEOF(_))) => open -= 1,
                Some(Err(error)) => return Err(error).tried("read the topics"),
                None if heard.elapsed() < SILENCE => continue,
                None => {
                    return Err(BenchError::Late {
                        what: format!("the end of {open} partitions"),
                        seconds: SILENCE.as_secs(),
                    });
                }
            }
            heard = Instant::now();
        }
        Ok(())
    }
}
