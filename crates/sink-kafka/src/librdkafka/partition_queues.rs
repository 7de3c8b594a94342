//! Holds records back for each partition, and hands them to librdkafka in groups. A group usually becomes one request.
//!
//! A producer's first record for a partition goes alone: see the module `first_record`.
//!
//! librdkafka sends a partition no further request while five of its records are in flight, and its thread spins while
//! further records wait. So they wait here.
//!
//! When a broker has room for a group, the partition with the oldest record goes next: see the module `group_limit`.
//!
//! A replicated partition has one group in flight, because each request costs a replication round. The module
//! `spreading` chooses the producer for each of its groups. For the same reason, the records of a transaction wait for its
//! commit, so that each partition gets one request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::KafkaError;
use tailpost_clients::kafka::native::topic_handle::TopicHandle;
use tailpost_core::record::Record;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::first_record::LastWrite;
use super::group_limit::{CountedGroup, GroupLimit};
use super::spreading::{Connection, ExtraProducers, ProducerRange};
use crate::client::{GroupEnd, SinkProducerContext};
use crate::diagnosis::producer_activity::{GROUP_END, SEQ};
use crate::topic_writer::TopicWriter;

/// librdkafka sends a partition's next request only while fewer records than this are in flight.
const FULL_PIPELINE: usize = 5;
/// Records wait no longer than this for their commit, because a longer wait would look like a stall.
const MAX_WAIT_FOR_COMMIT: Duration = Duration::from_secs(1);

/// The queues of all partitions that a sink uses. The in-flight window bounds their records.
pub(super) struct PartitionQueues {
    queues: Vec<PartitionQueue>,
    /// By the broker's id.
    brokers: BTreeMap<i32, BrokerLine>,
    /// The groups in flight, by the sequence number of their last record.
    in_flight: HashMap<usize, SentGroup>,
    /// Whether the main producer has got a record since the last flush.
    pub(super) needs_flush: bool,
    /// `None` if the sink must have only one producer.
    pub(super) extras: Option<ExtraProducers>,
    /// `None` if the sink uses no transactions.
    transaction: Option<TransactionRecords>,
}

/// Whether the records of the open transaction wait for its commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransactionRecords {
    NoneYet,
    HeldUntil(Instant),
    Released,
}

/// The partitions that wait for room at one broker.
struct BrokerLine {
    /// The queues that have records and may send them, by the sequence number of their first record.
    ready: BinaryHeap<Reverse<(usize, usize)>>,
    limit: GroupLimit,
}

struct SentGroup {
    queue: usize,
    broker: i32,
    counted: CountedGroup,
    /// Number of records in the group. A record that must go alone counts as five, so that no other group follows it.
    in_pipeline: usize,
    /// `None` if the topic is not spread.
    connection: Option<Connection>,
}

struct PartitionQueue {
    handle: Arc<TopicHandle>,
    /// Each record with its opaque value.
    records: Vec<(Record, usize)>,
    /// Number of records in the groups in flight. A record that must go alone counts as five.
    in_pipeline: usize,
    /// Whether the queue is in a broker's line.
    is_ready: bool,
    /// The main producer's last write; `None` in transactions, where a refused record aborts those behind it too.
    last_write: Option<LastWrite>,
    /// `None` if the topic is not spread over several producers.
    producers: Option<ProducerRange>,
    /// The connection of the last answer. Its broker counts as the partition's leader.
    last_connection: Connection,
}

impl PartitionQueue {
    /// Returns whether the first record of this write must go alone.
    fn note_main_write(&mut self) -> bool {
        (self.last_write.as_mut()).is_some_and(|last| last.note_write(Instant::now()))
    }
}

impl PartitionQueues {
    pub(super) fn new(extras: Option<ExtraProducers>, is_transactional: bool) -> Self {
        Self {
            queues: Vec::new(),
            brokers: BTreeMap::new(),
            in_flight: HashMap::new(),
            needs_flush: false,
            extras,
            transaction: is_transactional.then_some(TransactionRecords::NoneYet),
        }
    }

    /// Returns the tasks that wait for the producers' threads.
    pub(super) fn close_extra_producers(&mut self) -> Vec<JoinHandle<()>> {
        self.extras.as_mut().map(ExtraProducers::close_all).unwrap_or_default()
    }

    /// Moves the record's contents into its partition's queue. A record for a random partition goes to librdkafka at
    /// once, unless its topic is spread.
    pub(super) fn send_or_hold(
        &mut self,
        topic: &mut TopicWriter,
        record: &mut Record,
        opaque: usize,
    ) -> Result<(), KafkaError> {
        let partition = topic.choose_partition(record);
        let is_spread = topic.shape.is_replicated && self.extras.is_some();
        let slot = match partition {
            Some(number) => usize::try_from(number).ok().and_then(|at| topic.partitions.get_mut(at)),
            None => is_spread.then_some(&mut topic.keyless),
        };
        let Some(slot) = slot else {
            self.needs_flush = true;
            return topic.handle.send(record, partition, opaque);
        };
        let index = *slot.get_or_insert_with(|| {
            self.queues.push(PartitionQueue {
                handle: Arc::clone(&topic.handle),
                records: Vec::new(),
                in_pipeline: 0,
                is_ready: false,
                last_write: self.transaction.is_none().then(LastWrite::default),
                producers: None,
                last_connection: Connection::UNKNOWN,
            });
            self.queues.len() - 1
        });
        let queue = &mut self.queues[index];
        queue.producers = is_spread.then(|| ProducerRange {
            first: *topic.first_queue.get_or_insert(index),
            partitions: topic.shape.partitions,
        });
        queue
            .records
            .push((take_record_with_partition(record, partition), opaque));
        if self.transaction == Some(TransactionRecords::NoneYet) {
            self.transaction = Some(TransactionRecords::HeldUntil(Instant::now() + MAX_WAIT_FOR_COMMIT));
        }
        self.join_line_if_ready(index);
        Ok(())
    }

    /// Takes note of the groups that are reported, and sends the next ones.
    pub(super) fn send_ready_record_groups(&mut self, context: &SinkProducerContext) {
        let now = Instant::now();
        for end in context.take_group_ends() {
            self.end_group(end, now);
        }
        if self.held_until().is_some_and(|until| now < until) {
            return;
        }
        self.release_transaction();
        let is_transactional = self.transaction.is_some();
        while let Some(index) = self
            .brokers
            .values_mut()
            .find_map(|line| line.take_next_queue(is_transactional, now))
        {
            self.send_queued_records(index, context, now);
        }
    }

    /// When a waiting group may go even without a report; `None` if no group waits.
    pub(super) fn next_send_attempt_at(&self) -> Option<Instant> {
        let waiting = self.brokers.values().filter(|line| !line.ready.is_empty());
        self.held_until()
            .or_else(|| waiting.map(|line| line.limit.silence_ends_at()).min())
    }

    /// Lets the records of the open transaction go without waiting for its commit.
    pub(super) fn release_transaction(&mut self) {
        if self.held_until().is_some() {
            self.transaction = Some(TransactionRecords::Released);
        }
    }

    /// A commit must come after all records of its transaction.
    pub(super) fn send_all_before_commit(&mut self, context: &SinkProducerContext) {
        self.transaction = Some(TransactionRecords::NoneYet);
        self.brokers.values_mut().for_each(|line| line.ready.clear());
        let now = Instant::now();
        (0..self.queues.len()).for_each(|index| self.send_queued_records(index, context, now));
    }

    fn held_until(&self) -> Option<Instant> {
        match self.transaction {
            Some(TransactionRecords::HeldUntil(until)) => Some(until),
            _ => None,
        }
    }

    fn end_group(&mut self, GroupEnd { seq, answering_broker }: GroupEnd, now: Instant) {
        let Some(group) = self.in_flight.remove(&seq) else {
            return;
        };
        let queue = &mut self.queues[group.queue];
        let mut connections = 1;
        if let (Some(extras), Some(connection)) = (&mut self.extras, group.connection) {
            queue.last_connection = extras.end_group(connection, answering_broker);
            connections = extras.producers_in_use();
        }
        queue.in_pipeline -= group.in_pipeline;
        queue.last_connection.broker = answering_broker;
        self.line_of(group.broker)
            .limit
            .count_answer(group.counted, connections, now);
        self.join_line_if_ready(group.queue);
    }

    fn line_of(&mut self, broker: i32) -> &mut BrokerLine {
        self.brokers.entry(broker).or_insert_with(|| BrokerLine {
            ready: BinaryHeap::new(),
            limit: GroupLimit::new(Instant::now()),
        })
    }

    fn join_line_if_ready(&mut self, index: usize) {
        let queue = &mut self.queues[index];
        let room = if queue.producers.is_some() { 1 } else { FULL_PIPELINE };
        if !queue.is_ready
            && queue.in_pipeline < room
            && let Some(&(_, opaque)) = queue.records.first()
        {
            queue.is_ready = true;
            let leader = queue.last_connection.broker;
            self.line_of(leader).ready.push(Reverse((opaque & SEQ, index)));
        }
    }

    /// After any failure the queue's records fail too, so that none overtakes.
    fn send_queued_records(&mut self, index: usize, context: &SinkProducerContext, now: Instant) {
        let queue = &mut self.queues[index];
        queue.is_ready = false;
        let Some((first, _)) = queue.records.first() else {
            return;
        };
        let mut connection = None;
        let mut extra = None;
        if let (Some(extras), Some(range)) = (&mut self.extras, queue.producers) {
            let chosen = extras.choose_connection(&first.topic, range, queue.last_connection);
            (connection, extra) = (Some(chosen), extras.begin_group(chosen, &first.topic, index));
        }
        self.needs_flush |= extra.is_none();
        let goes_alone = extra.map_or_else(|| queue.note_main_write(), |(_, goes_alone)| goes_alone);
        let handle = extra.map_or(&*queue.handle, |(handle, _)| handle);
        let in_pipeline = if goes_alone { FULL_PIPELINE } else { queue.records.len() };
        let mut records = mem::take(&mut queue.records).into_iter();
        while let Some((record, opaque)) = records.next() {
            let ends_group = goes_alone || records.len() == 0;
            let flag = if ends_group { GROUP_END } else { 0 };
            if context.produce_held_back_record(handle, &record, opaque | flag) && ends_group {
                queue.in_pipeline += in_pipeline;
                queue.records.extend(records);
                let broker = queue.last_connection.broker;
                let group = SentGroup {
                    queue: index,
                    broker,
                    counted: self.line_of(broker).limit.count_sent_group(now),
                    in_pipeline,
                    connection,
                };
                self.in_flight.insert(opaque & SEQ, group);
                return;
            }
        }
    }
}

impl BrokerLine {
    /// The queue with the oldest record, if the broker has room for a group.
    ///
    /// A transaction gets all the room that there is. librdkafka adds each new set of partitions to it by a request of its
    /// own, so they should go together.
    fn take_next_queue(&mut self, is_transactional: bool, now: Instant) -> Option<usize> {
        self.limit.forget_groups_if_silent(now);
        let has_room = if is_transactional {
            self.limit.is_below_highest_limit()
        } else {
            self.limit.has_room(self.ready.len())
        };
        let Reverse((_, index)) = has_room.then(|| self.ready.pop())??;
        Some(index)
    }
}

fn take_record_with_partition(record: &mut Record, partition: Option<i32>) -> Record {
    Record {
        topic: Arc::clone(&record.topic),
        partition,
        key: record.key.take(),
        value: record.value.take(),
        headers: mem::take(&mut record.headers),
        timestamp_ms: record.timestamp_ms,
        metadata: None,
        encoded_from: None,
    }
}
