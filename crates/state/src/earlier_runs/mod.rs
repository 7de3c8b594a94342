//! Traces of earlier runs. A pipeline without a checkpoint is at its first start only if there are none.

mod temporary_folder;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tailpost_config::Pipeline;
use tailpost_core::position::{Checkpoint, ReaderIdentity, RecoveryFlagUsage};
use tailpost_core::report::Diagnosis;
pub use temporary_folder::why_folder_is_temporary;

use crate::{OneLineStateFile, StateFileKind};

/// A trace that a pipeline has left.
#[derive(Debug, Clone)]
pub struct EarlierRunTrace {
    pub pipeline: String,
    pub place: TraceOrigin,
    pub read_by: Option<Arc<ReaderIdentity>>,
    /// `None` if the trace only shows that the pipeline has run.
    pub checkpoint: Option<TracedCheckpoint>,
}

/// A checkpoint that is not where the pipeline file expects it.
#[derive(Debug, Clone)]
pub struct TracedCheckpoint {
    pub source: String,
    pub position: Checkpoint,
    /// Whether the pipeline may continue from here by itself. The position can be old, so events may be sent again.
    pub can_resume: bool,
    /// Whether the run that left the trace ended at this position.
    pub is_final: bool,
}

#[derive(Debug, Clone)]
pub enum TraceOrigin {
    /// A file in the state directory.
    File(PathBuf),
    /// A place on a server, in words.
    Server(String),
}

impl fmt::Display for TraceOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "`{}`", path.display()),
            Self::Server(place) => f.write_str(place),
        }
    }
}

impl EarlierRunTrace {
    pub fn without_checkpoint(pipeline: &Pipeline, place: TraceOrigin) -> Self {
        Self {
            pipeline: pipeline.name.clone(),
            place,
            read_by: None,
            checkpoint: None,
        }
    }

    pub fn position(&self) -> Option<&Checkpoint> {
        self.checkpoint.as_ref().map(|checkpoint| &checkpoint.position)
    }
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct FoundTraces {
    pub found: Vec<EarlierRunTrace>,
    /// A line for each place that could not be read.
    pub unread: Vec<Diagnosis>,
}

/// Reads the checkpoints and traces of a search. The crate `stores` implements it, so that a source needs no store's client.
pub trait TraceReader: fmt::Debug + Sync {
    fn find_traces<'a>(&self, search: &'a EarlierRunSearch) -> BoxFuture<'a, FoundTraces>;

    /// Returns `None` if the pipeline has no checkpoint, or if its store cannot be read.
    fn peek_checkpoint<'a>(&self, search: &'a EarlierRunSearch) -> BoxFuture<'a, Option<Checkpoint>>;

    /// Returns `None` if the file is missing or holds no checkpoint.
    fn read_checkpoint_file(&self, path: &Path) -> Option<Checkpoint>;
}

/// The places in which a pipeline can have left traces.
#[derive(Debug)]
pub struct EarlierRunSearch {
    pub pipeline: Pipeline,
    pub state_dir: PathBuf,
    /// The names of all pipelines that the command was given. None of the others can be this pipeline before a rename.
    pub neighbours: Arc<[String]>,
    pub reader: &'static dyn TraceReader,
}

impl EarlierRunSearch {
    /// Finds the traces of all pipelines in the state directory, and in the stores that the pipeline file can reach.
    /// Changes nothing.
    pub fn find_earlier_runs(&self) -> BoxFuture<'_, FoundTraces> {
        self.reader.find_traces(self)
    }

    /// Whether this is the name of another pipeline that the command was given.
    pub fn is_sibling_pipeline(&self, name: &str) -> bool {
        name != self.pipeline.name && self.neighbours.iter().any(|neighbour| neighbour == name)
    }

    /// Reads the checkpoint without shutting out the instance that saves it. Returns `None` if there is none, or if its
    /// store cannot be read.
    pub fn peek_position(&self) -> BoxFuture<'_, Option<Checkpoint>> {
        self.reader.peek_checkpoint(self)
    }

    /// The recovery flags of the last run with this state directory.
    pub fn recovery_flags_of_last_local_run(&self) -> RecoveryFlagUsage {
        let copy = self.reader.read_checkpoint_file(&self.checkpoint_copy_path());
        let read_by = copy.as_ref().and_then(Checkpoint::reader_identity);
        read_by.map(|read_by| read_by.gaps.flags).unwrap_or_default()
    }

    pub fn state_file(&self, kind: StateFileKind) -> OneLineStateFile {
        OneLineStateFile::new(&self.state_dir, &self.pipeline.name, kind)
    }

    /// Why the state directory may not outlast this machine or container; `None` if nothing suggests that.
    pub fn why_state_folder_is_temporary(&self) -> Option<&'static str> {
        why_folder_is_temporary(&self.state_dir)
    }

    pub fn has_checkpoint_copy(&self) -> bool {
        self.checkpoint_copy_path().exists()
    }

    fn checkpoint_copy_path(&self) -> PathBuf {
        StateFileKind::CheckpointCopy.path(&self.state_dir, &self.pipeline.name)
    }
}
