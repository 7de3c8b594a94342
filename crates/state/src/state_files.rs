//! The names of a pipeline's files in the state directory. Upgrades depend on them, so none may change.
//!
//! The pipeline file chooses the paths of the dead letters, the audit log and the dispatch log.

use std::path::{Path, PathBuf};

const SETTLED_SUFFIX: &str = ".settled";

/// A file with the name `<pipeline>.<suffix>`.
#[derive(Debug, Clone, Copy)]
pub enum StateFileKind {
    Checkpoint,
    /// Each pipeline keeps this copy, wherever its checkpoint is.
    CheckpointCopy,
    /// A checkpoint that `position import` has moved to a server.
    MovedCheckpoint,
    CheckpointLock,
    /// The sequence numbers and digests of `validate`.
    Sequences,
    /// The given-up events of a pipeline without `spec.dead_letter`.
    GivenUpEvents,
    /// The rows that replays have sent.
    ReplayedRows,
    /// A directory with the cleanup's notes.
    CleanupNotes,
    /// The number of uses of a recovery flag after which a start without a flag has followed.
    FlagsRemoved,
    /// The same number, for the starts that systemd or a container made.
    FlagsRemovedInService,
    /// The pipeline has stood by for another instance.
    StoodBy,
    /// The name of the slot that another pipeline was seen reading.
    ForeignSlot,
    /// The position at which a run ended with no event in flight.
    Drained,
    /// The events that a replica of a target lacks, or that a failover has lost.
    Failover,
    /// The absolute path of the file that the pipeline last ran from.
    PipelineFile,
    /// Only earlier versions of tailpost write this file. `tailpost remove` deletes it.
    GivenUp,
    /// The registry's ids of the schemas that the pipeline has encoded by.
    SchemaIds,
    /// The name of the slot whose first start may still owe the waiting rows.
    FirstStart,
}

impl StateFileKind {
    pub const CHECKPOINTS: [Self; 3] = [Self::Checkpoint, Self::CheckpointCopy, Self::MovedCheckpoint];
    pub const ONE_LINE_FILES: [Self; 10] = [
        Self::FlagsRemoved,
        Self::FlagsRemovedInService,
        Self::StoodBy,
        Self::ForeignSlot,
        Self::Drained,
        Self::Failover,
        Self::PipelineFile,
        Self::GivenUp,
        Self::SchemaIds,
        Self::FirstStart,
    ];

    fn suffix(self) -> &'static str {
        match self {
            Self::Checkpoint => "json",
            Self::CheckpointCopy => "json.copy",
            Self::MovedCheckpoint => "json.moved",
            Self::CheckpointLock => "lock",
            Self::Sequences => "sequences.sqlite",
            Self::GivenUpEvents => "given-up.sqlite",
            Self::ReplayedRows => "replayed-rows.sqlite",
            Self::CleanupNotes => "cleanup",
            Self::FlagsRemoved => "flags",
            Self::FlagsRemovedInService => "service-flags",
            Self::StoodBy => "stood-by",
            Self::ForeignSlot => "foreign-slot",
            Self::Drained => "drained",
            Self::Failover => "fail-over",
            Self::PipelineFile => "origin",
            Self::GivenUp => "given-up",
            Self::SchemaIds => "schema-ids",
            Self::FirstStart => "first-start",
        }
    }

    pub fn file_name(self, pipeline: &str) -> String {
        format!("{pipeline}.{}", self.suffix())
    }

    pub fn path(self, state_dir: &Path, pipeline: &str) -> PathBuf {
        state_dir.join(self.file_name(pipeline))
    }

    /// The pipeline's name, which can have dots; `None` if the file is of another kind.
    pub fn pipeline_of(self, file_name: &str) -> Option<&str> {
        file_name.strip_suffix(self.suffix())?.strip_suffix('.')
    }
}

/// The file with the furthest position up to which a sink's events were settled.
pub fn settled_file_path(state_dir: &Path, pipeline: &str, sink: &str) -> PathBuf {
    state_dir.join(format!("{pipeline}.{}{SETTLED_SUFFIX}", encode_for_file_name(sink)))
}

pub fn pipeline_of_settled_file(file_name: &str) -> Option<&str> {
    // The encoded id of a sink has no dot.
    let (pipeline, _sink) = file_name.strip_suffix(SETTLED_SUFFIX)?.rsplit_once('.')?;
    Some(pipeline)
}

/// Percent-encodes a sink's id for use in a file name, so that the id cannot point to another directory.
pub fn encode_for_file_name(sink: &str) -> String {
    let mut name = String::with_capacity(sink.len());
    for byte in sink.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => name.push(char::from(byte)),
            other => name.push_str(&format!("%{other:02x}")),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_has_one_kind_and_gives_back_a_pipeline_name_with_dots() {
        let kinds = [&StateFileKind::CHECKPOINTS[..], &StateFileKind::ONE_LINE_FILES].concat();
        for kind in &kinds {
            let name = kind.file_name("orders.json");
            let pipelines = Vec::from_iter(kinds.iter().filter_map(|other| other.pipeline_of(&name)));
            assert_eq!(pipelines, ["orders.json"], "{name}");
        }
        let settled = settled_file_path(Path::new(""), "orders.eu", "kafka.1");
        assert_eq!(pipeline_of_settled_file(settled.to_str().unwrap()), Some("orders.eu"));
    }
}
