//! The two things that a sink is given: records and dead letters.

use crate::dead_letter::DeadLetter;
use crate::dead_letter::DeadLetterReason;
use crate::record::Record;
use crate::skip::SkipReason;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutgoingRecord {
    Record(Record),
    DeadLetter(Box<DeadLetter>),
}

impl From<DeadLetter> for OutgoingRecord {
    fn from(dead_letter: DeadLetter) -> Self {
        Self::DeadLetter(Box::new(dead_letter))
    }
}

impl OutgoingRecord {
    /// The record, or the part of a dead letter that came from the application.
    pub fn record(&self) -> &Record {
        match self {
            Self::Record(record) => record,
            Self::DeadLetter(dead_letter) => &dead_letter.record,
        }
    }

    /// The record, or the dead letter [as a record](DeadLetter::to_record).
    pub fn into_record(self) -> Record {
        match self {
            Self::Record(record) => record,
            Self::DeadLetter(dead_letter) => dead_letter.to_record(),
        }
    }

    /// The size of [`Self::into_record`]'s result, in bytes.
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Record(record) => record.byte_len(),
            Self::DeadLetter(dead_letter) => dead_letter.to_record().byte_len(),
        }
    }

    /// The outcome under which the event is counted once this is acknowledged.
    pub fn outcome_when_acked(&self) -> RecordOutcome {
        match self {
            Self::Record(_) => RecordOutcome::Published,
            Self::DeadLetter(dead_letter) => RecordOutcome::DeadLettered(dead_letter.reason),
        }
    }
}

/// The outcome under which a record is counted once it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordOutcome {
    Published,
    DeadLettered(DeadLetterReason),
    /// The target refused the record, and the error policy skips it.
    Skipped(SkipReason),
    /// The target refused the record, or an earlier one of its key. The event stays in the log.
    Held,
    /// The checkpoint record that is committed in one transaction with the events before it. It is not an event.
    Position,
}
