//! The facts about a reader that a source needs for its locks and its notes.

use std::path::PathBuf;

use tailpost_config::Pipeline;
use tailpost_core::scope::Scope;
use tailpost_state::earlier_runs::{EarlierRunTrace, TraceOrigin};
use tailpost_state::{OneLineStateFile, StateFileKind};

use crate::ownership::IdentityLocks;

/// Describes a reader to its source. It has neither the operator's flag nor the pipeline's past.
#[derive(Debug, Clone)]
pub struct ReaderProfile {
    pub name: String,
    pub patterns: Scope,
    pub identity_locks: IdentityLocks,
    /// The pipeline and its state directory; `None` for a reader beside the pipeline, such as `tail`.
    pub(crate) home: Option<(Pipeline, PathBuf)>,
    /// Whether the reader is the running pipeline. No other reader writes a state file.
    pub(crate) is_run: bool,
}

/// Tells a source whether the holder of its lock may be another instance of this pipeline.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReaderPast {
    pub has_checkpoint: bool,
    /// Whether a holder with this name and a similar file is known to be this pipeline.
    pub owns_similar_reader: bool,
}

impl ReaderPast {
    /// A command such as `check` tries an edited file beside the running pipeline, whose checkpoint it has read.
    pub fn of_command(has_checkpoint: bool) -> Self {
        Self {
            has_checkpoint,
            owns_similar_reader: has_checkpoint,
        }
    }
}

impl ReaderProfile {
    /// Returns `None` for a reader beside the pipeline.
    pub fn pipeline(&self) -> Option<&Pipeline> {
        self.home.as_ref().map(|(pipeline, _)| pipeline)
    }

    pub fn is_temporary(&self) -> bool {
        self.home.is_none()
    }

    /// Whether the trace has this pipeline's name and lies in its state directory. Such a trace counts like the checkpoint.
    pub fn is_trace_in_own_state_folder(&self, trace: &EarlierRunTrace) -> bool {
        trace.pipeline == self.name && matches!(trace.place, TraceOrigin::File(_))
    }

    /// Returns `None` for a reader beside the pipeline.
    pub fn state_file(&self, kind: StateFileKind) -> Option<OneLineStateFile> {
        let (_, state_dir) = self.home.as_ref()?;
        Some(OneLineStateFile::new(state_dir, &self.name, kind))
    }

    pub fn write_state_file_for_later_starts(&self, kind: StateFileKind, line: &str) {
        if let Some(file) = self.state_file(kind).filter(|_| self.is_run) {
            file.write_best_effort(line);
        }
    }

    /// Notes that the instance for which this one stands by has a position, so that no later start here is a first start.
    pub fn note_run_of_other_instance(&self) {
        self.write_state_file_for_later_starts(StateFileKind::StoodBy, "another instance of this pipeline has run");
    }
}
