//! The simulated Kafka producers.
//!
//! A producer keeps the order within a partition, and has at most one batch in flight for each partition. A failed
//! batch ends the producer, and no later batch is sent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tailpost_config::ErrorPolicy;
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::position::Checkpoint;
use tailpost_core::record::Record;
use tailpost_sink::{KafkaSinkError, RECORD_OVERHEAD, ReturnReason, SinkError};
use tokio::sync::Notify;

use super::broker::{Broker, aborted};
use super::delivery::{BatchOutcome, CommitOutcome, Delivery, Item};
use super::log::Kind;
use super::rules::{Topic, policy};
use super::world::{Event, Millis, ProcessId, World};
use crate::relay::window::WindowLimits;

/// The last partition stands for the dead-letter topic.
const PARTITIONS: u64 = 4;
const BATCH: u64 = 4;
/// Interval between checks whether all records of a pending commit are delivered.
const FLUSH: Millis = 3;

#[derive(Debug, Default)]
struct Partition {
    queue: VecDeque<Item>,
    busy: bool,
}

#[derive(Debug)]
pub(super) struct Producer {
    pub(super) process: ProcessId,
    /// Number of source connections that were opened before this producer was created.
    pub(super) connections: u64,
    acks: Acks,
    ready: Arc<Notify>,
    /// The epoch of the producer's claim; 0 before it claims.
    pub(super) epoch: u64,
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
    pub(super) closed: Option<bool>,
    transaction: u64,
    /// Records delivered in the open transaction.
    pub(super) uncommitted: Vec<Item>,
    pub(super) commit: Option<(Seq, Checkpoint)>,
}

impl Broker {
    /// The answer for a sink that waits to be ready; `None` if it must keep waiting.
    pub(super) fn ready(&mut self, producer: u64) -> Option<Result<(), SinkError>> {
        let producer = self.get(producer);
        if let Some(answer) = producer.answer.take() {
            producer.waiting = false;
            return Some(answer);
        }
        if producer.broken {
            let reason = "broken".to_owned();
            return Some(Err(KafkaSinkError::Fatal { reason: reason.into() }.into()));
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

    pub(super) fn close(&mut self, producer: u64) {
        let arrives = self.rng.chance(500);
        self.broker.get(producer).closed.get_or_insert(arrives);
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

    pub(super) fn deliver(&mut self, after: Millis, delivery: Delivery) {
        self.schedule(after, Event::Delivery(delivery));
    }

    pub(super) fn send(&mut self, number: u64, seq: Seq, record: &Record) -> Result<(), ReturnReason> {
        let process = self.broker.process(number);
        if self.is_dead(process) {
            return Ok(());
        }
        let once = self.is_exactly_once();
        let (change, topic) = self.target(record);
        let kind = match (topic, self.kind_of(change)) {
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
        let target = &mut producer.partitions[partition];
        target.queue.push_back(item);
        let transaction = producer.transaction;
        if !target.busy && target.queue.len() == 1 {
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
        let max = WindowLimits::from_delivery_config(&limits, once).uncommitted;
        if max.is_some_and(|max| uncommitted >= max) {
            self.violate(format!(
                "change {change} is sent beside {uncommitted} that are not committed"
            ));
        }
        if change < floor {
            self.violate(format!("change {change} is sent again, and {floor} were saved"));
        }
        // The rules of the order and of the frontier cover a pipeline that holds.
        if self.scenario.holds() {
            return;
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

    pub(super) fn begin_commit(&mut self, number: u64, seq: Seq, position: &Checkpoint) {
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
        if last.is_some_and(|last| last >= done) && position.history.frontiers.is_none() {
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
                outcome,
            } => self.arrive(producer, partition, items, outcome),
            Delivery::Answer {
                producer,
                partition,
                items,
            } => self.answer(producer, partition, items),
            Delivery::FailRest { producer } => {
                let partitions = self.broker.get(producer).partitions.iter_mut();
                let rest: Vec<Item> = partitions.flat_map(|target| target.queue.drain(..)).collect();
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
            Delivery::CommitArrives { producer, outcome } => self.commit_arrives(producer, outcome),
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
        let max = self.rng.within(1..=BATCH);
        let state = self.broker.get(producer);
        let target = &mut state.partitions[partition];
        if state.broken || target.busy || target.queue.is_empty() {
            return;
        }
        target.busy = true;
        let count = target.queue.len().min(max as usize);
        let items: Vec<Item> = target.queue.drain(..count).collect();
        let refused = items
            .iter()
            .any(|item| item.topic == Topic::Events && self.kind_of(item.number) == Kind::Refused);
        let outcome = if refused {
            let told = self.rng.chance(500);
            BatchOutcome::Refused { told }
        } else if self.fault(|odds| odds.fail) {
            self.rng.pick(&[BatchOutcome::Lost, BatchOutcome::DeliveredAndFailed])
        } else {
            BatchOutcome::Delivered
        };
        let after = self.delay();
        self.deliver(
            after,
            Delivery::Arrive {
                producer,
                partition,
                items,
                outcome,
            },
        );
    }

    fn answer(&mut self, producer: u64, partition: usize, items: Vec<(Item, Option<DeliveryErrorKind>)>) {
        let failed = items.iter().any(|(_, error)| error.is_some());
        for (item, error) in items {
            self.report(producer, item, error);
        }
        if failed {
            return self.break_down(producer);
        }
        let target = &mut self.broker.get(producer).partitions[partition];
        target.busy = false;
        if !target.queue.is_empty() {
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
            .any(|target| target.busy || !target.queue.is_empty())
        {
            return self.deliver(FLUSH, Delivery::TryCommit { producer });
        }
        let outcome = if self.fault(|odds| odds.commit) {
            self.rng.pick(&[
                CommitOutcome::Unknown { done: true },
                CommitOutcome::Unknown { done: false },
                CommitOutcome::Aborted,
            ])
        } else {
            CommitOutcome::Done
        };
        let after = self.delay();
        self.deliver(after, Delivery::CommitArrives { producer, outcome });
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
