//! The ways in which a delivery fails.

use crate::report::{Diagnosis, Failure};

/// A delivery that failed or could not be attempted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Failure)]
#[error("{}", text.cause())]
#[retry(!matches!(kind, DeliveryErrorKind::Refused | DeliveryErrorKind::Fatal | DeliveryErrorKind::PartlyWritten))]
pub struct DeliveryError {
    pub kind: DeliveryErrorKind,
    /// The cause names the object, what was found and what was expected.
    pub text: Diagnosis,
    /// The remedy is to grant rights on a state table. `tailpost check` adds the SQL for that.
    pub needs_grant: bool,
}

impl DeliveryError {
    pub fn new(kind: DeliveryErrorKind, text: impl Into<Diagnosis>) -> Self {
        Self {
            kind,
            text: text.into(),
            needs_grant: false,
        }
    }

    #[must_use]
    pub fn needing_grant(mut self) -> Self {
        self.needs_grant = true;
        self
    }

    /// A failure that may end by itself.
    pub fn unavailable(text: impl Into<Diagnosis>) -> Self {
        Self::new(DeliveryErrorKind::Unavailable, text)
    }

    pub fn fatal(text: impl Into<Diagnosis>) -> Self {
        Self::new(DeliveryErrorKind::Fatal, text)
    }

    /// A failure that only an operator can end.
    pub fn refused(text: impl Into<Diagnosis>) -> Self {
        Self::new(DeliveryErrorKind::Refused, text)
    }

    pub fn given_up() -> Self {
        let kind = DeliveryErrorKind::Record(RecordFault::GivenUp);
        Self::new(kind, "an operator gave up this event".to_owned())
    }

    pub fn is_given_up(&self) -> bool {
        self.kind == DeliveryErrorKind::Record(RecordFault::GivenUp)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryErrorKind {
    /// The target does not accept this record, or another record of the same batch.
    Record(RecordFault),
    /// The target is unavailable at the moment, but may come back.
    Unavailable,
    /// This instance lost its right to write, because another instance took over or the target timed it out.
    Fenced,
    /// The target refuses this client, and an operator must act. The pipeline waits for that if the access has worked.
    Refused,
    /// The pipeline must halt, whatever has worked before.
    Fatal,
    /// The target has kept a part of a transaction. The pipeline halts, because each retry would repeat that part.
    PartlyWritten,
}

/// Why a specific record was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordFault {
    TooLarge,
    /// The record's topic does not exist, or its name is invalid.
    UnknownTopic,
    /// All allowed delivery attempts failed.
    Exhausted,
    /// All allowed delivery attempts failed, and the last attempt timed out.
    TimedOut,
    /// The target did not accept the record within `retry.give_up_after`.
    Expired,
    /// An operator gave the record up.
    GivenUp,
    /// The target refused the record for any other reason.
    Refused,
}

impl RecordFault {
    /// The name of this fault in a dead letter's headers.
    pub fn label(self) -> &'static str {
        match self {
            Self::TooLarge => "too_large",
            Self::UnknownTopic => "unknown_topic",
            Self::Exhausted => "exhausted",
            Self::TimedOut => "timed_out",
            Self::Expired => "expired",
            Self::GivenUp => "given_up",
            Self::Refused => "refused",
        }
    }
}

impl DeliveryErrorKind {
    pub fn is_record_fault(self) -> bool {
        matches!(self, Self::Record(_))
    }
}
