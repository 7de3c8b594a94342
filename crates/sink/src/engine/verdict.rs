//! A target's client reports these verdicts to the engine after each attempt.

use std::fmt::Display;
use std::time::Duration;

use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_facts::RequiredAccess;

/// The result of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptVerdicts {
    /// The target answered for the job as a whole.
    All(DeliveryVerdict),
    /// One verdict for each record, in the job's order. After a record that was not accepted, the client must not have
    /// delivered a later record with the same ordering key and topic, unless the user has allowed that.
    Each(Vec<DeliveryVerdict>),
}

impl AttemptVerdicts {
    /// The verdict for the record with this index in its job.
    pub fn of_record(&self, at: usize) -> Option<&DeliveryVerdict> {
        match self {
            Self::All(verdict) => Some(verdict),
            Self::Each(verdicts) => verdicts.get(at),
        }
    }

    /// For a request of `records` that failed as a whole. If its queue or topic is missing, each record uses up its own
    /// attempts.
    pub fn of_failed_request(verdict: DeliveryVerdict, records: usize) -> Self {
        match verdict {
            DeliveryVerdict::Later {
                how: AttemptFailure::Missing,
                ..
            } => Self::Each(vec![verdict; records]),
            _ => Self::All(verdict),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryVerdict {
    /// The target has the records.
    Accepted,
    /// The target has dropped the records, because it already has messages with their ids. They count as accepted.
    Repeat,
    /// The records should be retried. If there was no answer, the target may have them anyway.
    Later {
        why: Diagnosis,
        /// The target's own words, which may contain event data.
        said: String,
        /// The delay that the target asked for.
        after: Option<Duration>,
        how: AttemptFailure,
    },
    /// The target will never accept this request. A batch is sent again in smaller parts, to find the culprit.
    Refused {
        why: Diagnosis,
        said: String,
        fault: RecordFault,
    },
    /// Some record of the batch made the attempt fail. Send this record again at once, in a smaller batch.
    Suspect,
    /// The target did not store this record of a run. It is sent again, and that is no failed attempt. With `alone`, the
    /// record may be at fault, and an attempt of its own must tell.
    Postponed { alone: bool },
    /// The target denies access, whatever the event. The engine halts once that has lasted, unless this access has worked.
    Forbidden { why: Diagnosis, access: RequiredAccess },
    /// The pipeline must halt.
    Fatal { why: Diagnosis },
}

impl DeliveryVerdict {
    pub fn retry_later(how: AttemptFailure, why: Diagnosis) -> Self {
        Self::Later {
            why,
            said: String::new(),
            after: None,
            how,
        }
    }

    /// The target denies the right to write.
    pub fn forbidden(why: Diagnosis) -> Self {
        Self::Forbidden {
            why,
            access: RequiredAccess::SinkWrite,
        }
    }

    /// The target does not accept the request's credentials.
    pub fn unauthenticated(why: Diagnosis) -> Self {
        let access = RequiredAccess::SinkCredentials;
        Self::Forbidden { why, access }
    }

    /// The connection to `target` broke during the attempt.
    pub fn connection_broken(target: &str, error: &dyn Display) -> Self {
        let why = diagnosis!("the connection to {target} broke ({error}); tailpost connects again");
        Self::retry_later(AttemptFailure::Cut, why)
    }

    /// `target` did not answer within `limit`.
    pub fn timed_out(target: &str, limit: Duration) -> Self {
        let why = diagnosis!(
            "{target} did not answer within {limit:?} (`retry.attempt_timeout`); it may have processed the request anyway"
        );
        Self::retry_later(AttemptFailure::TimedOut, why)
    }

    pub fn refused(fault: RecordFault, why: Diagnosis) -> Self {
        Self::Refused {
            why,
            said: String::new(),
            fault,
        }
    }

    pub fn is_delivered(&self) -> bool {
        matches!(self, Self::Accepted | Self::Repeat)
    }

    /// The reason; empty for a verdict that has none.
    pub fn reason(&self) -> Diagnosis {
        match self {
            Self::Later { why, .. } | Self::Refused { why, .. } | Self::Forbidden { why, .. } | Self::Fatal { why } => {
                why.clone()
            }
            Self::Accepted | Self::Repeat | Self::Suspect | Self::Postponed { .. } => Diagnosis::default(),
        }
    }

    /// Adds the target's own words, which only the dead letter shows.
    pub fn with_target_error_text(mut self, words: &str) -> Self {
        if let Self::Later { said, .. } | Self::Refused { said, .. } = &mut self {
            *said = one_line_excerpt(words.as_bytes());
        }
        self
    }

    /// Whether records with this verdict may be retried together, because none of them is at fault.
    pub(super) fn allows_retry_as_batch(&self) -> bool {
        match self {
            Self::Accepted | Self::Repeat | Self::Suspect | Self::Forbidden { .. } | Self::Fatal { .. } => true,
            Self::Later { how, .. } => !matches!(how, AttemptFailure::Answered | AttemptFailure::Missing),
            Self::Refused { .. } => false,
            Self::Postponed { alone } => !alone,
        }
    }
}

/// The verdict for a failure to connect.
impl From<DeliveryError> for DeliveryVerdict {
    fn from(error: DeliveryError) -> Self {
        match error.kind {
            DeliveryErrorKind::Refused => Self::Forbidden {
                why: error.text,
                access: RequiredAccess::SinkLogin,
            },
            DeliveryErrorKind::Fatal | DeliveryErrorKind::PartlyWritten => Self::Fatal { why: error.text },
            DeliveryErrorKind::Record(fault) => Self::refused(fault, error.text),
            DeliveryErrorKind::Unavailable | DeliveryErrorKind::Fenced => {
                Self::retry_later(AttemptFailure::Unreached, error.text)
            }
        }
    }
}

/// How an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptFailure {
    /// No connection could be made. Nothing was sent, so the event is not the cause.
    Unreached,
    /// The target did not answer in time.
    TimedOut,
    /// The connection broke before the answer was complete.
    Cut,
    /// As `TimedOut`, on a new connection to a target that answered other requests just before and just after.
    TimedOutByEvent,
    /// As `Cut`, with the same evidence.
    CutByEvent,
    /// The target answered with an error that the event may have caused.
    Answered,
    /// The target refuses the request for good, with an answer that a broken target gives to every request.
    RefusedOrBroken,
    /// The target has no stream, queue or topic for the record.
    Missing,
    /// Nothing was sent, because the target would drop the records for lack of a reader.
    Unread,
    /// A gateway reports that the target behind it is unavailable.
    Away,
    /// The target cannot take these records now, for example because their queue is full. It may take others.
    Busy,
    /// The target asks for a pause of all requests.
    Overloaded,
    /// The target refuses a login or a right, and the pipeline waits for it.
    Denied,
    /// One side does not accept the other side's certificate.
    Certificate,
}

impl AttemptFailure {
    /// Whether the target has named the event as the cause. Such attempts count towards `retry.max_attempts`.
    pub(super) fn counts_toward_max_attempts(self) -> bool {
        matches!(self, Self::Answered | Self::Missing | Self::RefusedOrBroken)
    }

    /// Whether the event has made a healthy target hang or close the connection. Such attempts count only in a row.
    pub(super) fn is_hang_up_by_event(self) -> bool {
        matches!(self, Self::TimedOutByEvent | Self::CutByEvent)
    }

    /// `None` for a failure that needs no evidence.
    pub fn blamed_on_event(self) -> Option<Self> {
        match self {
            Self::TimedOut => Some(Self::TimedOutByEvent),
            Self::Cut => Some(Self::CutByEvent),
            _ => None,
        }
    }

    /// Whether a request was sent, and got no complete answer.
    pub(super) fn is_unanswered(self) -> bool {
        matches!(self, Self::TimedOut | Self::Cut) || self.is_hang_up_by_event()
    }

    /// Whether the attempt counts against a batch. Its size may be the cause, and splitting it loses no event.
    pub(super) fn counts_toward_splitting_batch(self) -> bool {
        self.counts_toward_max_attempts() || self.is_unanswered() || self == Self::Away
    }

    /// The fault of a record whose last attempt failed in this way.
    pub(super) fn to_record_fault(self) -> RecordFault {
        match self {
            Self::TimedOutByEvent => RecordFault::TimedOut,
            Self::Missing => RecordFault::UnknownTopic,
            _ => RecordFault::Exhausted,
        }
    }
}

/// Whether a message quotes rustls about a refused certificate. The libraries for queues pass on only the text.
pub(super) fn mentions_certificate_refusal(text: &str) -> bool {
    let alert = text.split_once("received fatal alert: ").map_or("", |(_, alert)| alert);
    text.contains("invalid peer certificate") || alert.contains("Certificate") || alert.starts_with("UnknownCA")
}
