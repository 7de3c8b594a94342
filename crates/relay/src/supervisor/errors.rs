//! The errors that end a session or a whole pipeline.

use std::path::Path;

use tailpost_core::report::shell::quote_for_shell;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_facts::PipelinePart;
use tailpost_sink::SinkError;
use tailpost_source::SourceError;
use tailpost_stores::checkpoints::CheckpointError;
use tokio::task::JoinError;

use crate::relay::HaltError;

/// Why a pipeline ended.
#[derive(Debug, thiserror::Error, Failure)]
pub enum PipelineError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Halted(#[from] HaltError),
    #[error(
        "the process was suspended for {seconds} s during its shutdown; unacknowledged events are sent again at the \
         next start"
    )]
    Suspended { seconds: u64 },
    #[error("a task of the pipeline failed; this is a bug in tailpost")]
    Task(#[from] JoinError),
}

impl PipelineError {
    /// The line for the log and the status. It has no data of an event, so it says where to see the event of a halt.
    /// `needs_store` says that `give-up` works only with `spec.dead_letter`, which is not set.
    pub fn describe_for_operator(&self, pipeline: &str, state_dir: &Path, needs_store: bool) -> Diagnosis {
        let halt = match self {
            Self::Halted(halt) if !halt.is_setup_error() => halt,
            _ => return self.diagnosis(),
        };
        let folder = std::path::absolute(state_dir).unwrap_or_else(|_| state_dir.to_owned());
        let folder = format!("--state-dir {}", quote_for_shell(&folder.to_string_lossy()));
        let (sink, cause) = match halt {
            HaltError::Of { id, source } => (format!(" --sink {}", quote_for_shell(id)), &**source),
            _ => (String::new(), halt),
        };
        let position = halt.position_if_dead_letter_helps();
        let is_in_log = !position.as_ref().is_some_and(|at| at.starts_with("backfill-"));
        let hint = is_in_log.then(|| format!("`tailpost tail --pending {pipeline} {folder}{sink}` shows the event"));
        let remedy = position.map(|at| {
            let command = format!("tailpost give-up --stopped {pipeline} '{at}' {folder}");
            match cause {
                _ if sink.is_empty() => format!("`{command}` makes it a dead letter"),
                HaltError::Rejected { .. } => {
                    format!("`{command}{sink}` makes it a dead letter (without --sink if other sinks refuse it too)")
                }
                _ => format!("`{command}` makes it a dead letter (with{sink} if the other sinks take it)"),
            }
        });
        let remedy = remedy.map(|text| {
            if needs_store {
                format!("once `spec.dead_letter` is set, {text}")
            } else {
                text
            }
        });
        let last_step = "afterwards, start the pipeline again, or run `tailpost reload` if its process still runs";
        let last_step = remedy.is_some().then_some(last_step.to_owned());
        self.diagnosis()
            .with_remedies(hint)
            .with_remedies(remedy)
            .with_remedies(last_step)
    }

    /// Whether a later start may work once a server, a right or a setting is mended. False for a gap, an event, a foreign
    /// checkpoint and a fence, about which a person must decide.
    pub fn allows_automatic_restart(&self) -> bool {
        match self {
            Self::Source(error) => error.fault().is_setup,
            Self::Sink(error) => error.is_setup_error(),
            Self::Checkpoint(error) => error.is_setup_error(),
            Self::Halted(error) => error.is_setup_error(),
            Self::Suspended { .. } | Self::Task(_) => true,
        }
    }
}

/// An error that ends a session. A new session may recover from it.
#[derive(Debug, thiserror::Error, Failure)]
pub(super) enum SessionError {
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error(transparent)]
    #[retry(_0.is_transient() || _0.is_fenced())]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    #[retry]
    Source(#[from] SourceError),
    #[error("the process was suspended for {seconds} s, so another instance may have taken over")]
    #[retry]
    Suspended { seconds: u64 },
    #[error("the log must be read again, for held events or for a sink that is behind")]
    #[retry]
    ReadAgain,
}

impl SessionError {
    /// Whether a stopping pipeline still counts as cleanly stopped after this error. It does if the next start or
    /// another instance will send the remaining events. A checkpoint that cannot be saved needs an operator.
    pub(super) fn allows_clean_stop(&self) -> bool {
        match self {
            Self::Sink(error) => error.is_transient(),
            Self::Checkpoint(error) => error.is_fenced(),
            Self::Source(_) | Self::Suspended { .. } | Self::ReadAgain => true,
        }
    }

    pub(super) fn is_fenced(&self) -> bool {
        match self {
            Self::Sink(error) => error.is_fenced(),
            Self::Checkpoint(error) => error.is_fenced(),
            Self::Source(_) | Self::Suspended { .. } | Self::ReadAgain => false,
        }
    }

    pub(super) fn failed_component(&self) -> PipelinePart {
        match self {
            Self::Sink(_) => PipelinePart::Sink,
            Self::Checkpoint(_) => PipelinePart::Checkpoint,
            Self::Source(_) | Self::Suspended { .. } | Self::ReadAgain => PipelinePart::Pipeline,
        }
    }
}

impl From<SessionError> for PipelineError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Sink(error) => Self::Sink(error),
            SessionError::Checkpoint(error) => Self::Checkpoint(error),
            SessionError::Source(error) => Self::Source(error),
            SessionError::Suspended { seconds } => Self::Suspended { seconds },
            SessionError::ReadAgain => unreachable!("a release ends no pipeline"),
        }
    }
}
