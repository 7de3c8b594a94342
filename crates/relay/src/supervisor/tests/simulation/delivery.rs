//! The events between the simulated producers and brokers.

use tailpost_core::acks::Seq;
use tailpost_core::delivery::DeliveryErrorKind;
use tailpost_sink::SinkError;

use super::rules::Topic;

/// A record in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item {
    pub(super) seq: Seq,
    pub(super) number: usize,
    pub(super) topic: Topic,
}

/// The outcome of sending a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchOutcome {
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
pub(super) enum CommitOutcome {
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
        outcome: BatchOutcome,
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
        outcome: CommitOutcome,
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
