//! Reads and replaces a pipeline's checkpoint for the `tailpost position` commands.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tailpost_config::{CheckpointTopic, Pipeline};
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_state::StateFileKind;
use tailpost_stores::checkpoints::file::FileStore;
use tailpost_stores::checkpoints::kafka::WrittenBy;
use tailpost_stores::checkpoints::{CheckpointError, CheckpointLocation, CheckpointOwner, CheckpointStore, Document};

use super::error::PositionError;
use super::{CheckpointArguments, StoreKind};

/// A pipeline and the checkpoint store to use: the store in the pipeline file, unless `--store` names another.
pub(super) struct PipelineCheckpoint<'p> {
    pub(super) pipeline: &'p Pipeline,
    state_dir: &'p Path,
    place: CheckpointLocation<'p>,
}

/// What an operator's command changes in a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckpointChange {
    /// The position comes from another store.
    Import,
    /// The position is set by hand, so events may be missing.
    Position,
    /// Only the selection changes.
    Selection,
}

impl<'p> PipelineCheckpoint<'p> {
    pub(super) fn new(pipeline: &'p Pipeline, target: &'p CheckpointArguments) -> Result<Self, PositionError> {
        let place = match (target.store, CheckpointLocation::from_pipeline(pipeline)) {
            (Some(StoreKind::File), _) => CheckpointLocation::File,
            (Some(StoreKind::Kafka), CheckpointLocation::File | CheckpointLocation::Shared(_)) => {
                let cluster = pipeline.sink.as_kafka().ok_or(PositionError::NoCluster)?;
                CheckpointLocation::Topic(cluster, CheckpointTopic::default())
            }
            (Some(StoreKind::Kafka) | None, configured) => configured,
        };
        Ok(Self {
            pipeline,
            state_dir: target.pipeline.state_dir(),
            place,
        })
    }

    pub(super) fn location(&self) -> &CheckpointLocation<'p> {
        &self.place
    }

    /// The path of the pipeline's checkpoint file, whether or not the file exists.
    pub(super) fn file_path(&self) -> PathBuf {
        StateFileKind::Checkpoint.path(self.state_dir, &self.pipeline.name)
    }

    /// Describes the checkpoint store for messages to the operator.
    pub(super) fn describe_store(&self) -> String {
        match &self.place {
            CheckpointLocation::File => self.describe_checkpoint_file(),
            CheckpointLocation::Topic(_, topic) => format!("Kafka topic `{}`", topic.name),
            CheckpointLocation::Shared(place) => place.to_string(),
        }
    }

    /// Describes the checkpoint file for messages to the operator.
    pub(super) fn describe_checkpoint_file(&self) -> String {
        format!("file `{}`", self.file_path().display())
    }

    pub(super) fn nothing_saved_error(&self) -> PositionError {
        PositionError::NothingSaved {
            pipeline: self.pipeline.name.clone(),
            place: self.describe_store(),
        }
    }

    pub(super) fn checkpoint_document(&self, position: &Checkpoint) -> Document {
        self.checkpoint_owner().build_document(position)
    }

    fn checkpoint_owner(&self) -> CheckpointOwner {
        CheckpointOwner::from_pipeline(self.pipeline)
    }

    /// Reads the last saved position without shutting out a running instance.
    pub(super) async fn peek_position(&self) -> Result<Option<Checkpoint>, CheckpointError> {
        self.place.read_saved_position(self.pipeline, self.state_dir).await
    }

    /// Locks and returns the checkpoint file of a pipeline whose position goes to a server. Returns `None` if there is no
    /// such file.
    pub(super) fn open_checkpoint_file_if_exists(&self) -> Result<Option<FileStore>, CheckpointError> {
        if self.file_path().exists() {
            Ok(Some(FileStore::open(self.state_dir, self.checkpoint_owner())?))
        } else {
            Ok(None)
        }
    }

    /// Loads the checkpoint, and saves the position that `choose` derives from it. Returns the old content
    /// and the new position.
    ///
    /// The load shuts out a running instance, which takes the store back as soon as it notices. So the save is retried:
    /// once it succeeds between two attempts of that instance, the instance reads the new position.
    pub(super) async fn replace_position(
        &self,
        choose: impl Fn(&SavedCheckpoint) -> Result<Checkpoint, PositionError>,
        change: CheckpointChange,
    ) -> Result<(SavedCheckpoint, Checkpoint), PositionError> {
        let mut tries = 1;
        loop {
            let mut store = self.place.open(self.pipeline, self.state_dir, WrittenBy::Operator)?;
            let saved = SavedCheckpoint::load(&mut store).await?;
            let position = choose(&saved)?;
            let kept = match change {
                CheckpointChange::Position => store.save_manual_position(&position).await,
                CheckpointChange::Import | CheckpointChange::Selection => store.save(&position).await,
            };
            match kept {
                Err(error) if error.is_fenced() && tries < MAX_TRIES => tries += 1,
                result => {
                    result?;
                    return Ok((saved, position));
                }
            }
        }
    }
}

/// The maximum number of attempts to save a position while a running instance keeps taking the store back. A few are
/// enough, because the instance waits longer each time.
const MAX_TRIES: u32 = 10;

/// The content of a checkpoint store at the time when it was opened.
#[derive(Debug)]
pub(super) enum SavedCheckpoint {
    Nothing,
    Position(Box<Checkpoint>),
    /// A checkpoint exists but cannot be read. Holds the reason.
    Unreadable(Diagnosis),
}

impl SavedCheckpoint {
    /// Loads the checkpoint, which also makes this process the store's only writer.
    pub(super) async fn load(store: &mut impl CheckpointStore) -> Result<Self, CheckpointError> {
        match store.load().await {
            Ok(None) => Ok(Self::Nothing),
            Ok(Some(position)) => Ok(Self::Position(Box::new(position))),
            Err(error) if error.is_content_error() => Ok(Self::Unreadable(error.diagnosis())),
            Err(error) => Err(error),
        }
    }

    /// Keeps `cleanup.delete_unpublished` from applying again after an older position has replaced this checkpoint.
    pub(super) fn preserve_delete_unpublished_flag(&self, mut position: Checkpoint) -> Checkpoint {
        if let (Self::Position(saved), Some(read_by)) = (self, &mut position.history.reader) {
            Arc::make_mut(read_by).file.has_given_up_rows |= saved
                .reader_identity()
                .is_some_and(|saved| saved.file.has_given_up_rows);
        }
        position
    }

    /// Whether this checkpoint can be discarded for `position` without loss: it is empty, or holds the same position.
    pub(super) fn is_empty_or_equal(&self, position: &Checkpoint) -> bool {
        match self {
            Self::Nothing => true,
            Self::Position(saved) => **saved == *position,
            Self::Unreadable(_) => false,
        }
    }
}

impl fmt::Display for SavedCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("none"),
            Self::Position(position) => position.fmt(f),
            Self::Unreadable(reason) => write!(f, "an unreadable checkpoint ({})", reason.cause()),
        }
    }
}
