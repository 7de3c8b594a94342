//! The errors with which an event halts its pipeline.

use tailpost_base::model::delivery::DeliveryError;
use tailpost_base::model::report::diagnosis::Diagnosis;
use tailpost_io::clients::schema_registry::RegistryError;
use tailpost_processors::{DeadLetterError, ProcessError};

/// An event that stops the pipeline because it must not be skipped.
#[derive(Debug, thiserror::Error)]
pub enum HaltError {
    #[error("{}", Diagnosis::from_message(error).append_cause_and_remedy("; ", format!("policy {}: halt", error.policy_config_key())))]
    Process { error: ProcessError },
    #[error("event at {at}: {}", Diagnosis::from_message(error).append_cause_and_remedy("; ", "policy errors.rejected: halt"))]
    Rejected { at: String, error: DeliveryError },
    #[error("{}", Diagnosis::from_message(error).append_cause_and_remedy("; it cannot be dead-lettered: ", reason))]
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
        "cannot store the dead letter of the event at {at}: {}",
        Diagnosis::from_message(error).append_cause_and_remedy("; ", "the pipeline stops, because the event would be lost")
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
            Self::Rejected { at, .. } => Some(at.clone()),
            _ => None,
        }
    }

    /// Whether the cause is the schema registry, and not the event.
    pub(crate) fn is_setup_error(&self) -> bool {
        match self {
            Self::Of { source, .. } => source.is_setup_error(),
            _ => matches!(self, Self::Schemas { .. } | Self::Schema { .. }),
        }
    }
}
