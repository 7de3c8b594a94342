//! The simulated brokers, and the producers that talk to them.
//!
//! A producer keeps the order within a partition, and has at most one batch in flight for each partition. A failed
//! batch ends the producer, and no later batch is sent. A batch that is in flight when a producer ends may still
//! arrive. With transactions, records count when their commit arrives, and only if their producer was the last to claim
//! the transactional id.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tailpost_base::config::ErrorPolicy;
use tailpost_base::model::acks::{Acks, Seq};
use tailpost_base::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_base::model::position::Position;
use tailpost_base::model::record::Record;
use tailpost_sinks::RECORD_OVERHEAD;
use tailpost_sinks::{KafkaSinkError, ReturnReason, SinkError};
use tokio::sync::Notify;

use super::log::Kind;
use super::rules::{Topic, policy};
use super::world::{Event, Millis, ProcessId, World};
use crate::relay::window::WindowLimits;

/// The last partition stands for the dead-letter topic.
const PARTITIONS: u64 = 4;
const BATCH: u64 = 4;
/// Interval between checks whether all records of a pending commit are delivered.
const FLUSH: Millis = 3;

/// A record in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item {
    seq: Seq,
    number: usize,
    topic: Topic,
}

/// The outcome of sending a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchFate {
    Delivered,
    /// The batch is in the topic, but the answer is lost.
    DeliveredAndFailed,
    Lost,
    /// The producer is fenced and may no longer write.
    Fenced,
    /// One record of the batch is refused. `told`: the report says that the other records are not at fault.
    Refused {
        told: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitFate {
    Done,
    /// The producer does not learn whether the commit succeeded.
    Unknown {
        done: bool,
    },
    Aborted,
}

/// An event between a producer and the brokers.
#[derive(Debug)]
pub(super) enum Delivery {
    Transmit {
        producer: u64,
        partition: usize,
    },
    Arrive {
        producer: u64,
        partition: usize,
        items: Vec<Item>,
        fate: BatchFate,
    },
    Answer {
        producer: u64,
        partition: usize,
        items: Vec<(Item, Option<DeliveryErrorKind>)>,
    },
    /// The records that are queued after a failed batch fail too.
    FailRest {
        producer: u64,
    },
    Break {
        producer: u64,
        refused: bool,
    },
    Ready {
        producer: u64,
        unknown: bool,
    },
    TryCommit {
        producer: u64,
    },
    CommitArrives {
        producer: u64,
        fate: CommitFate,
    },
    CommitAnswered {
        producer: u64,
        result: Result<(), SinkError>,
    },
    /// The brokers abort a transaction that has timed out.
    Expire {
        producer: u64,
        transaction: u64,
    },
}

impl Delivery {
    /// The producer in which this event happens; `None` if it happens on the network or at the brokers.
    pub(super) fn inside(&self) -> Option<u64> {
        match self {
            Self::Transmit { producer, .. }
            | Self::Answer { producer, .. }
            | Self::FailRest { producer }
            | Self::Break { producer, .. }
            | Self::Ready { producer, .. }
            | Self::TryCommit { producer }
            | Self::CommitAnswered { producer, .. } => Some(*producer),
            Self::Arrive { .. } | Self::CommitArrives { .. } | Self::Expire { .. } => None,
        }
    }
}

#[derive(Debug, Default)]
struct Partition {
    queue: VecDeque<Item>,
    busy: bool,
}

#[derive(Debug)]
struct Producer {
    process: ProcessId,
    /// Number of source connections that were opened before this producer was created.
    connections: u64,
    acks: Acks,
    ready: Arc<Notify>,
    /// The epoch of the producer's claim; 0 before it claims.
    epoch: u64,
    next: u64,
    /// The last change that was sent, and the first change that may be sent.
    last: Option<usize>,
    floor: Option<usize>,
    partitions: Vec<Partition>,
    /// Records that are sent but not yet reported, with their sizes in bytes.
    in_flight: BTreeMap<u64, u64>,
    /// Number of records sent since the last commit.
    open: usize,
    waiting: bool,
    answer: Option<Result<(), SinkError>>,
    broken: bool,
    /// Set when the producer is closed: whether its in-flight batches still arrive.
    closed: Option<bool>,
    transaction: u64,
    /// Records delivered in the open transaction.
    uncommitted: Vec<Item>,
    commit: Option<(Seq, Position)>,
}

/// The simulated brokers and their producers.
#[derive(Debug, Default)]
pub(super) struct Broker {
    producers: BTreeMap<u64, Producer>,
    made: u64,
    /// Number of times the transactional id was claimed or revoked.
    epoch: u64,
}

impl Broker {
    fn get(&mut self, producer: u64) -> &mut Producer {
        self.producers.get_mut(&producer).unwrap()
    }

    pub(super) fn process(&self, producer: u64) -> ProcessId {
        self.producers[&producer].process
    }

    /// The answer for a sink that waits to be ready; `None` if it must keep waiting.
    pub(super) fn ready(&mut self, producer: u64) -> Option<Result<(), SinkError>> {
        let producer = self.get(producer);
        if let Some(answer) = producer.answer.take() {
            producer.waiting = false;
            return Some(answer);
        }
        if producer.broken {
            let reason = "broken".to_owned();
            return Some(Err(KafkaSinkError::Fatal { reason }.into()));
        }
        (!producer.waiting).then_some(Ok(()))
    }
}

fn header<'a>(record: &'a Record, name: &str) -> Option<&'a [u8]> {
    let header = record.headers.iter().find(|header| &*header.name == name);
    header.and_then(|header| header.value.as_deref())
}

fn failed(kind: DeliveryErrorKind) -> DeliveryError {
    DeliveryError::new(kind, format!("simulated: {kind:?}"))
}

impl World {
    pub(super) fn new_producer(&mut self, process: ProcessId, acks: Acks) -> (u64, Arc<Notify>) {
        let ready = Arc::new(Notify::new());
        self.broker.made += 1;
        let producer = Producer {
            process,
            connections: self.server.opened(),
            acks,
            ready: Arc::clone(&ready),
            epoch: 0,
            next: 0,
            last: None,
            // A shared store is read later.
            floor: (!self.scenario.mode.is_shared()).then_some(self.saved.done),
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            in_flight: BTreeMap::new(),
            open: 0,
            waiting: false,
            answer: None,
            broken: false,
            closed: None,
            transaction: 0,
            uncommitted: Vec::new(),
            commit: None,
        };
        self.broker.producers.insert(self.broker.made, producer);
        (self.broker.made, ready)
    }

    /// Claims the transactional id. This fences older producers and aborts their open transactions.
    pub(super) fn claim(&mut self, producer: u64) {
        let Producer {
            process, connections, ..
        } = *self.broker.get(producer);
        if !self.server.had_lock(process, connections) {
            self.violate("a session claims that never had the source's lock".to_owned());
        }
        self.broker.epoch += 1;
        let epoch = self.broker.epoch;
        self.broker.get(producer).epoch = epoch;
    }

    pub(super) fn close(&mut self, producer: u64) {
        let arrives = self.rng.chance(500);
        self.broker.get(producer).closed.get_or_insert(arrives);
    }

    pub(super) fn broker_loses(&mut self, process: ProcessId) {
        let producers = self.broker.producers.iter();
        let lost: Vec<u64> = producers
            .filter(|(_, producer)| producer.process == process)
            .map(|(number, _)| *number)
            .collect();
        lost.into_iter().for_each(|producer| self.close(producer));
    }

    /// Returns the number of the record's change, and the record's topic.
    fn target(&self, record: &Record) -> (usize, Topic) {
        let topic = match &*record.topic {
            "t" => Topic::Events,
            _ => Topic::DeadLetters,
        };
        let position = record
            .headers
            .iter()
            .find(|header| &*header.name == "tailpost-dlq-position");
        let number = match (&record.value, position) {
            (_, Some(position)) => self
                .log
                .number_at(std::str::from_utf8(position.value.as_ref().unwrap()).unwrap()),
            (value, None) => {
                let payload = std::str::from_utf8(value.as_deref().unwrap_or_default()).unwrap();
                payload.parse().unwrap()
            }
        };
        (number, topic)
    }

    fn deliver(&mut self, after: Millis, delivery: Delivery) {
        self.schedule(after, Event::Delivery(delivery));
    }

    pub(super) fn send(&mut self, number: u64, seq: Seq, record: &Record) -> Result<(), ReturnReason> {
        let process = self.broker.process(number);
        if self.is_dead(process) {
            return Ok(());
        }
        let once = self.is_exactly_once();
        let (change, topic) = self.target(record);
        let kind = match (topic, self.log.changes()[change].kind) {
            (Topic::Events, kind) => kind,
            // A stub is small enough.
            (Topic::DeadLetters, Kind::TooLargeForDeadLetter) if header(record, "tailpost-dlq-stub").is_none() => {
                Kind::TooLarge
            }
            (Topic::DeadLetters, _) => Kind::Good,
        };
        if self.broker.get(number).commit.is_some() {
            self.violate(format!("change {change} is sent while a commit is under way"));
        }
        let producer = self.broker.get(number);
        if producer.broken || producer.waiting {
            producer.waiting = true;
            return Err(ReturnReason::NoRoom);
        }
        if matches!(kind, Kind::TooLarge | Kind::TooLargeForDeadLetter) {
            let error = failed(DeliveryErrorKind::Record(RecordFault::TooLarge));
            return Err(ReturnReason::Rejected(error));
        }
        let open = self.broker.get(number).open > 0;
        if once && open && self.fault(|odds| odds.not_ready) {
            return Err(ReturnReason::CommitFirst);
        }
        let unknown = kind == Kind::UnknownTopic;
        if unknown || self.fault(|odds| odds.not_ready) {
            self.broker.get(number).waiting = true;
            let after = self.delay();
            self.deliver(
                after,
                Delivery::Ready {
                    producer: number,
                    unknown,
                },
            );
            return Err(ReturnReason::NoRoom);
        }
        let bytes = record.byte_len() as u64 + RECORD_OVERHEAD;
        self.check_sent(number, seq, change, bytes);
        if !self.step(
            process,
            format_args!("send {} with change {change} to {topic:?}", seq.0),
        ) {
            return Ok(());
        }
        let partition = match topic {
            Topic::Events => (self.log.changes()[change].key % (PARTITIONS - 1)) as usize,
            Topic::DeadLetters => PARTITIONS as usize - 1,
        };
        let item = Item {
            seq,
            number: change,
            topic,
        };
        let producer = self.broker.get(number);
        let opens = once && producer.open == 0;
        producer.next = seq.0 + 1;
        producer.last = Some(change);
        producer.in_flight.insert(seq.0, bytes);
        producer.open += 1;
        let sink_index = &mut producer.partitions[partition];
        sink_index.queue.push_back(item);
        let transaction = producer.transaction;
        if !sink_index.busy && sink_index.queue.len() == 1 {
            let after = self.delay();
            self.deliver(
                after,
                Delivery::Transmit {
                    producer: number,
                    partition,
                },
            );
        }
        if opens && self.fault(|odds| odds.expire) {
            let after = self.rng.within(1..=2000);
            self.deliver(
                after,
                Delivery::Expire {
                    producer: number,
                    transaction,
                },
            );
        }
        if self.fault(|odds| odds.broken) {
            let after = self.delay();
            let refused = self.rng.chance(100);
            self.deliver(
                after,
                Delivery::Break {
                    producer: number,
                    refused,
                },
            );
        }
        Ok(())
    }

    /// Checks a record that a producer is given: no gap, no step back, no change before the checkpoint, and the
    /// window's limits.
    fn check_sent(&mut self, number: u64, seq: Seq, change: usize, bytes: u64) {
        let process = self.broker.process(number);
        let floor = self.processes[process.0].floor;
        let limits = self.scenario.pipeline.delivery;
        let once = self.is_exactly_once();
        let producer = self.broker.get(number);
        let floor = *producer.floor.get_or_insert(floor);
        let (next, epoch, last) = (producer.next, producer.epoch, producer.last);
        let in_flight = producer.in_flight.len();
        let full = in_flight >= limits.max_in_flight_events;
        let heavy = producer.in_flight.values().sum::<u64>() + bytes > limits.max_in_flight_bytes;
        let uncommitted = producer.open;
        if seq.0 != next {
            self.violate(format!("change {change} is sent as {}, expected {next}", seq.0));
        }
        if once && epoch == 0 {
            self.violate(format!("change {change} is sent before the claim"));
        }
        if in_flight > 0 && (full || heavy) {
            self.violate(format!(
                "change {change} is sent beside {in_flight} in flight, over the limit"
            ));
        }
        let most = WindowLimits::from_delivery_config(&limits, once).uncommitted;
        if most.is_some_and(|most| uncommitted >= most) {
            self.violate(format!(
                "change {change} is sent beside {uncommitted} that are not committed"
            ));
        }
        if change < floor {
            self.violate(format!("change {change} is sent again, and {floor} were saved"));
        }
        if last.is_some_and(|last| change <= last) {
            self.violate(format!("change {change} is sent behind {last:?} in one session"));
        }
        for between in last.map_or(floor, |last| last + 1)..change {
            let kind = self.log.changes()[between].kind;
            let needless = match policy(kind, &self.policies) {
                None => kind == Kind::Foreign,
                Some(policy) => policy == ErrorPolicy::Skip,
            };
            // A session can begin after the saved checkpoint.
            let done = last.is_none() && self.rules.is_durable(between);
            if !needless && !done {
                self.violate(format!("change {between} ({kind:?}) is left out before {change}"));
            }
        }
    }

    pub(super) fn begin_commit(&mut self, number: u64, seq: Seq, position: &Position) {
        let process = self.broker.process(number);
        let done = self.log.done(position);
        if !self.step(
            process,
            format_args!("begin to commit {} with {position}: {done} changes", seq.0),
        ) {
            return;
        }
        let producer = self.broker.get(number);
        let (next, last, busy) = (producer.next, producer.last, producer.waiting);
        producer.next = seq.0 + 1;
        producer.waiting = true;
        producer.commit = Some((seq, position.clone()));
        if seq.0 != next || busy {
            self.violate(format!(
                "a commit is begun as {}, expected {next}; waiting: {busy}",
                seq.0
            ));
        }
        if last.is_some_and(|last| last >= done) {
            self.violate(format!(
                "change {last:?} is committed with {done} changes as the position"
            ));
        }
        let after = self.delay();
        self.deliver(after, Delivery::TryCommit { producer: number });
    }

    /// Applies a delivery event.
    pub(super) fn happen(&mut self, delivery: Delivery) {
        if let Some(producer) = delivery.inside() {
            let process = self.broker.process(producer);
            if self.is_dead(process) || self.broker.get(producer).closed.is_some() {
                return;
            }
        }
        match delivery {
            Delivery::Transmit { producer, partition } => self.transmit(producer, partition),
            Delivery::Arrive {
                producer,
                partition,
                items,
                fate,
            } => self.arrive(producer, partition, items, fate),
            Delivery::Answer {
                producer,
                partition,
                items,
            } => self.answer(producer, partition, items),
            Delivery::FailRest { producer } => {
                let partitions = self.broker.get(producer).partitions.iter_mut();
                let rest: Vec<Item> = partitions.flat_map(|sink_index| sink_index.queue.drain(..)).collect();
                for item in rest {
                    self.report(producer, item, Some(DeliveryErrorKind::Unavailable));
                }
            }
            Delivery::Break { producer, refused } => {
                self.note(format_args!("producer {producer} breaks, refused: {refused}"));
                if refused {
                    self.hopeless = true;
                    let error = failed(DeliveryErrorKind::Refused);
                    self.broker.get(producer).acks.report_sink_broken(error);
                }
                self.break_down(producer);
            }
            Delivery::Ready { producer, unknown } => {
                let state = self.broker.get(producer);
                state.answer = Some(if unknown {
                    Err(failed(DeliveryErrorKind::Record(RecordFault::UnknownTopic)).into())
                } else {
                    Ok(())
                });
                state.ready.notify_one();
            }
            Delivery::TryCommit { producer } => self.try_commit(producer),
            Delivery::CommitArrives { producer, fate } => self.commit_arrives(producer, fate),
            Delivery::CommitAnswered { producer, result } => self.commit_answered(producer, result),
            Delivery::Expire { producer, transaction } => {
                let state = self.broker.get(producer);
                let open = state.transaction == transaction && state.open > 0;
                if open && state.epoch == self.broker.epoch {
                    self.note(format_args!("the transaction of producer {producer} took too long"));
                    self.broker.epoch += 1;
                }
            }
        }
    }

    fn break_down(&mut self, producer: u64) {
        let state = self.broker.get(producer);
        state.broken = true;
        state.ready.notify_one();
        let after = self.delay();
        self.deliver(after, Delivery::FailRest { producer });
    }

    fn transmit(&mut self, producer: u64, partition: usize) {
        let most = self.rng.within(1..=BATCH);
        let state = self.broker.get(producer);
        let sink_index = &mut state.partitions[partition];
        if state.broken || sink_index.busy || sink_index.queue.is_empty() {
            return;
        }
        sink_index.busy = true;
        let count = sink_index.queue.len().min(most as usize);
        let items: Vec<Item> = sink_index.queue.drain(..count).collect();
        let refused = items
            .iter()
            .any(|item| item.topic == Topic::Events && self.log.changes()[item.number].kind == Kind::Refused);
        let fate = if refused {
            let told = self.rng.chance(500);
            BatchFate::Refused { told }
        } else if self.fault(|odds| odds.fail) {
            self.rng.pick(&[BatchFate::Lost, BatchFate::DeliveredAndFailed])
        } else {
            BatchFate::Delivered
        };
        let after = self.delay();
        self.deliver(
            after,
            Delivery::Arrive {
                producer,
                partition,
                items,
                fate,
            },
        );
    }

    fn arrive(&mut self, producer: u64, partition: usize, items: Vec<Item>, fate: BatchFate) {
        let once = self.is_exactly_once();
        let state = self.broker.get(producer);
        let (process, closed) = (state.process, state.closed);
        if closed == Some(false) {
            return;
        }
        let fenced = once && state.epoch != self.broker.epoch;
        let fate = if fenced { BatchFate::Fenced } else { fate };
        let numbers: Vec<usize> = items.iter().map(|item| item.number).collect();
        match fate {
            BatchFate::Lost | BatchFate::Fenced | BatchFate::Refused { .. } => {
                self.note(format_args!("{numbers:?}: {fate:?}"));
            }
            // An in-flight batch still arrives after its process has died.
            _ if self.is_dead(process) => self.note(format_args!("{numbers:?}: {fate:?}, from the dead")),
            _ if !self.step(process, format_args!("{numbers:?}: {fate:?}")) => return,
            _ => {}
        }
        if !matches!(fate, BatchFate::Lost | BatchFate::Fenced | BatchFate::Refused { .. }) {
            if once {
                self.broker.get(producer).uncommitted.extend(&items);
            } else {
                self.append(&items);
            }
        }
        let log = Arc::clone(&self.log);
        let result = |item: &Item| match fate {
            BatchFate::Delivered => None,
            BatchFate::DeliveredAndFailed | BatchFate::Lost => Some(DeliveryErrorKind::Unavailable),
            BatchFate::Fenced => Some(DeliveryErrorKind::Fenced),
            BatchFate::Refused { told: true } if log.changes()[item.number].kind != Kind::Refused => {
                Some(DeliveryErrorKind::Unavailable)
            }
            BatchFate::Refused { .. } => Some(DeliveryErrorKind::Record(RecordFault::Refused)),
        };
        let items = items.into_iter().map(|item| (item, result(&item))).collect();
        let after = self.delay();
        self.deliver(
            after,
            Delivery::Answer {
                producer,
                partition,
                items,
            },
        );
    }

    fn append(&mut self, items: &[Item]) {
        let once = self.is_exactly_once();
        for item in items {
            let log = Arc::clone(&self.log);
            if let Err(broken) = self.rules.durable(&log, item.number, item.topic, once) {
                self.violate(broken);
            }
        }
    }

    fn answer(&mut self, producer: u64, partition: usize, items: Vec<(Item, Option<DeliveryErrorKind>)>) {
        let failed = items.iter().any(|(_, error)| error.is_some());
        for (item, error) in items {
            self.report(producer, item, error);
        }
        if failed {
            return self.break_down(producer);
        }
        let sink_index = &mut self.broker.get(producer).partitions[partition];
        sink_index.busy = false;
        if !sink_index.queue.is_empty() {
            let after = self.delay();
            self.deliver(after, Delivery::Transmit { producer, partition });
        }
    }

    /// Reports a record's outcome to the in-flight window.
    fn report(&mut self, producer: u64, item: Item, error: Option<DeliveryErrorKind>) {
        let process = self.broker.process(producer);
        match error {
            Some(kind) => {
                if self.step(process, format_args!("report {} failed: {kind:?}", item.seq.0)) {
                    self.broker.get(producer).acks.report_failed(item.seq, failed(kind));
                }
            }
            None => {
                if self.step(process, format_args!("ack {}", item.seq.0)) {
                    let state = self.broker.get(producer);
                    state.in_flight.remove(&item.seq.0);
                    state.acks.report_acked(item.seq);
                }
            }
        }
    }

    fn try_commit(&mut self, producer: u64) {
        let state = self.broker.get(producer);
        if state.broken {
            let result = Err(aborted("a delivery failed"));
            return self.deliver(FLUSH, Delivery::CommitAnswered { producer, result });
        }
        if state
            .partitions
            .iter()
            .any(|sink_index| sink_index.busy || !sink_index.queue.is_empty())
        {
            return self.deliver(FLUSH, Delivery::TryCommit { producer });
        }
        let fate = if self.fault(|odds| odds.commit) {
            self.rng.pick(&[
                CommitFate::Unknown { done: true },
                CommitFate::Unknown { done: false },
                CommitFate::Aborted,
            ])
        } else {
            CommitFate::Done
        };
        let after = self.delay();
        self.deliver(after, Delivery::CommitArrives { producer, fate });
    }

    fn commit_arrives(&mut self, producer: u64, fate: CommitFate) {
        let state = self.broker.get(producer);
        let (process, epoch) = (state.process, state.epoch);
        if state.closed == Some(false) {
            return;
        }
        let Some((_, position)) = state.commit.clone() else {
            return;
        };
        let result = match fate {
            _ if epoch != self.broker.epoch => Err(fenced()),
            CommitFate::Aborted => Err(aborted("aborted")),
            CommitFate::Unknown { done: false } => Err(aborted("unknown")),
            CommitFate::Done | CommitFate::Unknown { done: true } => {
                if self.is_dead(process) {
                    self.note(format_args!("commit of {position}, from the dead"));
                } else if !self.step(process, format_args!("commit {position}")) {
                    return;
                }
                let mut items = std::mem::take(&mut self.broker.get(producer).uncommitted);
                items.sort_by_key(|item| item.seq);
                self.append(&items);
                self.make_saved(&position);
                match fate {
                    CommitFate::Done => Ok(()),
                    _ => Err(aborted("unknown")),
                }
            }
        };
        let after = self.delay();
        self.deliver(after, Delivery::CommitAnswered { producer, result });
    }

    fn commit_answered(&mut self, producer: u64, result: Result<(), SinkError>) {
        let process = self.broker.process(producer);
        if !self.step(process, format_args!("commit answered: {result:?}")) {
            return;
        }
        let state = self.broker.get(producer);
        let Some((seq, _)) = state.commit.take() else { return };
        if result.is_ok() {
            state.open = 0;
            state.transaction += 1;
            // The simulation has no record for the position itself.
            state.acks.report_acked(seq);
            state.acks.report_committed_through(seq);
        } else {
            state.broken = true;
        }
        state.answer = Some(result);
        state.ready.notify_one();
    }
}

fn aborted(reason: &str) -> SinkError {
    SinkError::Kafka(KafkaSinkError::Transaction {
        action: "commit",
        reason: reason.to_owned(),
    })
}

fn fenced() -> SinkError {
    SinkError::Kafka(KafkaSinkError::Fenced {
        transactional_id: "x".to_owned(),
        reason: "simulated".to_owned(),
    })
}
