//! The simulated brokers.
//!
//! A batch that is in flight when its producer ends may still arrive. With transactions, records count when their commit
//! arrives, and only if their producer was the last to claim the transactional id.

use std::collections::BTreeMap;
use std::sync::Arc;

use tailpost_core::delivery::{DeliveryErrorKind, RecordFault};
use tailpost_sink::{KafkaSinkError, SinkError};

use super::delivery::{BatchOutcome, CommitOutcome, Delivery, Item};
use super::log::Kind;
use super::producer::Producer;
use super::world::{ProcessId, World};

/// The simulated brokers and their producers.
#[derive(Debug, Default)]
pub(super) struct Broker {
    pub(super) producers: BTreeMap<u64, Producer>,
    pub(super) made: u64,
    /// Number of times the transactional id was claimed or revoked.
    pub(super) epoch: u64,
}

impl Broker {
    pub(super) fn get(&mut self, producer: u64) -> &mut Producer {
        self.producers.get_mut(&producer).unwrap()
    }

    pub(super) fn process(&self, producer: u64) -> ProcessId {
        self.producers[&producer].process
    }
}

impl World {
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

    pub(super) fn broker_loses(&mut self, process: ProcessId) {
        let producers = self.broker.producers.iter();
        let lost: Vec<u64> = producers
            .filter(|(_, producer)| producer.process == process)
            .map(|(number, _)| *number)
            .collect();
        lost.into_iter().for_each(|producer| self.close(producer));
    }

    pub(super) fn arrive(&mut self, producer: u64, partition: usize, items: Vec<Item>, outcome: BatchOutcome) {
        let once = self.is_exactly_once();
        let state = self.broker.get(producer);
        let (process, closed) = (state.process, state.closed);
        if closed == Some(false) {
            return;
        }
        let fenced = once && state.epoch != self.broker.epoch;
        let outcome = if fenced { BatchOutcome::Fenced } else { outcome };
        let numbers: Vec<usize> = items.iter().map(|item| item.number).collect();
        match outcome {
            BatchOutcome::Lost | BatchOutcome::Fenced | BatchOutcome::Refused { .. } => {
                self.note(format_args!("{numbers:?}: {outcome:?}"));
            }
            // An in-flight batch still arrives after its process has died.
            _ if self.is_dead(process) => self.note(format_args!("{numbers:?}: {outcome:?}, from the dead")),
            _ if !self.step(process, format_args!("{numbers:?}: {outcome:?}")) => return,
            _ => {}
        }
        if !matches!(
            outcome,
            BatchOutcome::Lost | BatchOutcome::Fenced | BatchOutcome::Refused { .. }
        ) {
            if once {
                self.broker.get(producer).uncommitted.extend(&items);
            } else {
                self.append(&items);
            }
        }
        let result = |item: &Item| match outcome {
            BatchOutcome::Delivered => None,
            BatchOutcome::DeliveredAndFailed | BatchOutcome::Lost => Some(DeliveryErrorKind::Unavailable),
            BatchOutcome::Fenced => Some(DeliveryErrorKind::Fenced),
            BatchOutcome::Refused { told: true } if self.log.changes()[item.number].kind != Kind::Refused => {
                Some(DeliveryErrorKind::Unavailable)
            }
            BatchOutcome::Refused { .. } => Some(DeliveryErrorKind::Record(RecordFault::Refused)),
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
            let (earlier, key) = (&log.changes()[..item.number], log.changes()[item.number].key);
            let is_held = earlier
                .iter()
                .any(|change| change.key == key && change.kind == Kind::Invalid);
            if is_held && self.scenario.holds() && !self.is_repaired {
                self.violate(format!("change {} overtakes a held change of its key", item.number));
            }
            if let Err(broken) = self.rules.durable(&log, item.number, item.topic, once) {
                self.violate(broken);
            }
        }
    }

    pub(super) fn commit_arrives(&mut self, producer: u64, outcome: CommitOutcome) {
        let state = self.broker.get(producer);
        let (process, epoch) = (state.process, state.epoch);
        if state.closed == Some(false) {
            return;
        }
        let Some((_, position)) = state.commit.clone() else {
            return;
        };
        let result = match outcome {
            _ if epoch != self.broker.epoch => Err(fenced()),
            CommitOutcome::Aborted => Err(aborted("aborted")),
            CommitOutcome::Unknown { done: false } => Err(aborted("unknown")),
            CommitOutcome::Done | CommitOutcome::Unknown { done: true } => {
                if self.is_dead(process) {
                    self.note(format_args!("commit of {position}, from the dead"));
                } else if !self.step(process, format_args!("commit {position}")) {
                    return;
                }
                let mut items = std::mem::take(&mut self.broker.get(producer).uncommitted);
                items.sort_by_key(|item| item.seq);
                self.append(&items);
                self.make_saved(&position);
                match outcome {
                    CommitOutcome::Done => Ok(()),
                    _ => Err(aborted("unknown")),
                }
            }
        };
        let after = self.delay();
        self.deliver(after, Delivery::CommitAnswered { producer, result });
    }
}

pub(super) fn aborted(reason: &str) -> SinkError {
    SinkError::Kafka(KafkaSinkError::Transaction {
        action: "commit",
        reason: reason.to_owned().into(),
    })
}

fn fenced() -> SinkError {
    SinkError::Kafka(KafkaSinkError::Fenced {
        transactional_id: "x".to_owned(),
        reason: "simulated".into(),
    })
}
