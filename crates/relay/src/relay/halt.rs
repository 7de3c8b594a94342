//! Halts the relay. Whatever the cause, the relay takes no further event, waits up to the drain timeout for the
//! earlier records, and passes on the position after them. So a restart does not send them again.

use tailpost_core::acks::{DeliveryFailure, Seq};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_processors::{DeadLetterError, ProcessError};
use tailpost_schema_registry::RegistryError;
use tailpost_sink::Sink;

use super::failures::is_permanent;
use super::holds::HoldObstacle;
use super::{Relay, RelayEnd};

/// In place of a sequence number: the halting event comes after all records in flight.
pub(super) const UNSENT: Seq = Seq(u64::MAX);

/// A halt that waits for the records before `seq`.
#[derive(Debug)]
pub(super) struct PendingHalt {
    pub(super) seq: Seq,
    pub(super) end: RelayEnd,
}

impl<S: Sink> Relay<S> {
    /// Halts at the current event.
    pub(super) fn halt(&mut self, error: HaltError) {
        self.halt_at(UNSENT, RelayEnd::Halted(error));
    }

    /// The earliest of several halts counts, because the next start meets it first.
    pub(super) fn halt_at(&mut self, seq: Seq, end: RelayEnd) {
        if self.is_before_halt(seq) {
            self.end_batch_before_current_event();
            self.policy.halted = Some(PendingHalt { seq, end });
        }
    }

    pub(super) fn is_before_halt(&self, seq: Seq) -> bool {
        self.policy.halted.as_ref().is_none_or(|halt| seq < halt.seq)
    }

    /// Returns false if a new session can help, or if later records could overtake the failed one during the wait.
    pub(super) fn try_halt_at_failed_record(&mut self, failure: &DeliveryFailure) -> bool {
        let seq = failure.seq.filter(|_| is_permanent(failure));
        let Some(seq) = seq.filter(|seq| self.sink.try_stop_before(*seq)) else {
            return false;
        };
        self.halt_at(seq, RelayEnd::SinkFailed(failure.error.clone().into()));
        true
    }

    /// During a halt, the watermark may never reach the end of its batch. So this marks a boundary at the watermark.
    /// Returns false if none is needed.
    pub(super) fn add_resume_point_at_watermark_if_halting(&mut self) -> bool {
        (self.policy.halted.is_some() || self.failures.has_permanent_failure()) && self.add_resume_point_at_watermark()
    }

    /// Returns false if the watermark has passed no record since the last boundary.
    pub(super) fn add_resume_point_at_watermark(&mut self) -> bool {
        let low = self.window.first_unfinished_seq();
        if self.transaction.is_none()
            && low > self.window.first_seq_after_resume_point()
            && let Some((mut position, intake)) = self.sent.position_after(Seq(low.0 - 1))
        {
            self.processing.chain.exchange_clock_offsets(&mut position);
            self.window.add_resume_point_at_watermark(position, intake);
            return true;
        }
        false
    }
}

/// An event that stops the pipeline because it must not be skipped.
#[derive(Debug, thiserror::Error, Failure)]
pub enum HaltError {
    #[error("{error}; policy {}: halt", error.policy_config_key())]
    Process { error: ProcessError },
    /// No error policy applies.
    #[error("{error}")]
    WrongFile { error: ProcessError },
    #[error("event at {at}: {error}; policy errors.rejected: halt")]
    Rejected { at: String, error: DeliveryError },
    #[error("{}; the pipeline halts instead of holding the event's key, because {obstacle}", cause.cause())]
    NotHeld {
        at: String,
        cause: Diagnosis,
        obstacle: HoldObstacle,
    },
    #[error(
        "events wait in the log because of a hold or a sink that is behind, and the pipeline file now selects other events, \
         gives other keys or renames the sink. Later events would be sent again, which `exactly_once` forbids"
    )]
    #[remedy("undo that change until no event waits. If a sink is gone for good, first deploy the file without it")]
    ChangedDuringHold,
    #[error("{error}; it cannot be dead-lettered: {reason}")]
    ProcessWithoutDeadLetter {
        error: ProcessError,
        reason: DeadLetterError,
    },
    #[error("the event at {at} cannot be dead-lettered: {reason}")]
    NoDeadLetter { at: String, reason: DeadLetterError },
    #[error("{error}")]
    Schemas { error: RegistryError },
    #[error("cannot fetch the schema for the event at {at}: {error}")]
    Schema { at: String, error: RegistryError },
    #[error(
        "cannot store the dead letter of the event at {at}: {error}; the pipeline stops, because the event would be \
         lost"
    )]
    DeadLetter { at: String, error: DeliveryError },
    /// Adds the sink's id to the error, in a pipeline with several sinks.
    #[error("sink `{id}`")]
    Of { id: String, source: Box<Self> },
}

impl HaltError {
    /// The event's position; `None` if a dead letter would not end the halt.
    pub(crate) fn position_if_dead_letter_helps(&self) -> Option<String> {
        match self {
            Self::Of { source, .. } => source.position_if_dead_letter_helps(),
            Self::Process { error } => Some(error.position.to_string()),
            Self::Rejected { at, .. } | Self::NotHeld { at, .. } => Some(at.clone()),
            _ => None,
        }
    }

    /// `None` unless the sink has refused more events than it can hold. That can be a fault of its whole target, so it stops no
    /// other sink.
    pub(crate) fn describe_limit_of_held_events(&self) -> Option<Diagnosis> {
        use HoldObstacle::{TooManyEvents, TooMuchMemory};
        match self {
            Self::NotHeld {
                cause,
                obstacle: obstacle @ (TooManyEvents | TooMuchMemory),
                ..
            } => Some(diagnosis!(
                "{cause}; the sink takes no further events, because {obstacle}"
            )),
            _ => None,
        }
    }

    /// Whether the cause is the schema registry or a change of the pipeline file, and not the event.
    pub(crate) fn is_setup_error(&self) -> bool {
        match self {
            Self::Of { source, .. } => source.is_setup_error(),
            _ => matches!(
                self,
                Self::Schemas { .. } | Self::Schema { .. } | Self::ChangedDuringHold
            ),
        }
    }
}
