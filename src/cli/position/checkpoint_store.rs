//! Reads and replaces a pipeline's checkpoint for the `tailpost position` commands.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::PositionError;
use super::{CheckpointArguments, StoreKind};
use crate::config::{CheckpointConfig, CheckpointTopic, KafkaConfig, Pipeline, SharedStorage};
use crate::model::position::Position;
use crate::model::report::error_text::error_chain;
use crate::stores::checkpoints::file::FileStore;
use crate::stores::checkpoints::kafka::{KafkaStore, WrittenBy};
use crate::stores::checkpoints::shared::SharedCheckpointStore;
use crate::stores::checkpoints::{AnyCheckpointStore, CheckpointError, CheckpointOwner, CheckpointStore, Document};
use crate::stores::state_files::StateFileKind;

/// A pipeline and the checkpoint store to use: the store in the pipeline file, unless `--store` names another.
pub(super) struct PipelineCheckpoint<'p> {
    pub(super) pipeline: &'p Pipeline,
    state_dir: &'p Path,
    place: CheckpointLocation<'p>,
}

/// The location of a checkpoint: a file, a Kafka topic or a shared store.
pub(super) enum CheckpointLocation<'p> {
    File,
    Topic(&'p KafkaConfig, CheckpointTopic),
    Shared(&'p Arc<SharedStorage>),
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
        Self::with_store_override(pipeline, target.pipeline.state_dir(), target.store)
    }

    /// `store` overrides the pipeline file's checkpoint store.
    pub(super) fn with_store_override(
        pipeline: &'p Pipeline,
        state_dir: &'p Path,
        store: Option<StoreKind>,
    ) -> Result<Self, PositionError> {
        let in_topic = |topic| {
            Ok(CheckpointLocation::Topic(
                pipeline.sink.as_kafka().ok_or(PositionError::NoCluster)?,
                topic,
            ))
        };
        let place: Result<_, PositionError> = match (store, &pipeline.checkpoint) {
            (Some(StoreKind::File), _) | (None, CheckpointConfig::File) => Ok(CheckpointLocation::File),
            (None, CheckpointConfig::Shared(place)) => Ok(CheckpointLocation::Shared(place)),
            (Some(StoreKind::Kafka) | None, CheckpointConfig::Kafka(topic)) => in_topic(topic.clone()),
            (Some(StoreKind::Kafka), CheckpointConfig::File | CheckpointConfig::Shared(_)) => {
                in_topic(CheckpointTopic::default())
            }
        };
        Ok(Self {
            pipeline,
            state_dir,
            place: place?,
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

    pub(super) fn checkpoint_document(&self, position: &Position) -> Document {
        self.checkpoint_owner().build_document(position)
    }

    fn checkpoint_owner(&self) -> CheckpointOwner {
        CheckpointOwner::new(&self.pipeline.name, self.pipeline.source.id())
    }

    /// Reads the last saved position without shutting out a running instance.
    pub(super) async fn peek_position(&self) -> Result<Option<Position>, CheckpointError> {
        let (name, source) = (&self.pipeline.name, self.pipeline.source.id());
        match &self.place {
            CheckpointLocation::File => Ok(FileStore::peek_position(self.state_dir, name, source)?),
            CheckpointLocation::Topic(cluster, topic) => {
                self.kafka_store(cluster, topic, self.checkpoint_owner())
                    .peek_position()
                    .await
            }
            CheckpointLocation::Shared(place) => Ok(SharedCheckpointStore::new(place, self.checkpoint_owner())
                .peek_position()
                .await?),
        }
    }

    /// Opens the checkpoint store for saving. Once the store is loaded, all other writers are shut out.
    fn open_store(&self, checkpoint_owner: CheckpointOwner) -> Result<AnyCheckpointStore, CheckpointError> {
        Ok(match &self.place {
            CheckpointLocation::File => AnyCheckpointStore::File(FileStore::open(self.state_dir, checkpoint_owner)?),
            CheckpointLocation::Topic(cluster, topic) => {
                AnyCheckpointStore::Kafka(self.kafka_store(cluster, topic, checkpoint_owner))
            }
            CheckpointLocation::Shared(place) => {
                AnyCheckpointStore::Shared(SharedCheckpointStore::new(place, checkpoint_owner))
            }
        })
    }

    /// Locks and returns the checkpoint file of a pipeline whose position goes to a server. Returns `None` if there is no
    /// such file.
    pub(super) fn open_checkpoint_file_if_exists(&self) -> Result<Option<FileStore>, CheckpointError> {
        match self.file_path().exists() {
            true => Ok(Some(FileStore::open(self.state_dir, self.checkpoint_owner())?)),
            false => Ok(None),
        }
    }

    /// Loads the checkpoint, and saves the position that `choose` derives from it. Returns the old content
    /// and the new position.
    ///
    /// The load shuts out a running instance, which takes the store back as soon as it notices. So the save is retried:
    /// once it succeeds between two attempts of that instance, the instance reads the new position.
    pub(super) async fn replace_position(
        &self,
        choose: impl Fn(&SavedCheckpoint) -> Result<Position, PositionError>,
        change: CheckpointChange,
    ) -> Result<(SavedCheckpoint, Position), PositionError> {
        let mut tries = 1;
        loop {
            let mut store = self.open_store(self.checkpoint_owner())?;
            let saved = SavedCheckpoint::load(&mut store).await?;
            let position = choose(&saved)?;
            let kept = match change {
                CheckpointChange::Position => store.save_manual_position(&position).await,
                CheckpointChange::Import | CheckpointChange::Selection => store.save(&position).await,
            };
            match kept {
                Err(error) if error.is_fenced() && tries < MOST_TRIES => tries += 1,
                result => {
                    result?;
                    return Ok((saved, position));
                }
            }
        }
    }

    fn kafka_store(
        &self,
        cluster: &KafkaConfig,
        topic: &CheckpointTopic,
        checkpoint_owner: CheckpointOwner,
    ) -> KafkaStore {
        KafkaStore::new(
            Arc::new(cluster.clone()),
            topic.clone(),
            checkpoint_owner,
            WrittenBy::Operator,
        )
    }
}

/// The maximum number of attempts to save a position while a running instance keeps taking the store back. A few are
/// enough, because the instance waits longer each time.
const MOST_TRIES: u32 = 10;

/// The content of a checkpoint store at the time when it was opened.
#[derive(Debug)]
pub(super) enum SavedCheckpoint {
    Nothing,
    Position(Box<Position>),
    /// A checkpoint exists but cannot be read. Holds the reason.
    Unreadable(String),
}

impl SavedCheckpoint {
    /// Loads the checkpoint, which also makes this process the store's only writer.
    pub(super) async fn load(store: &mut impl CheckpointStore) -> Result<Self, CheckpointError> {
        match store.load().await {
            Ok(None) => Ok(Self::Nothing),
            Ok(Some(position)) => Ok(Self::Position(Box::new(position))),
            Err(error) if error.is_content_error() => Ok(Self::Unreadable(error_chain(&error))),
            Err(error) => Err(error),
        }
    }

    /// Keeps `cleanup.delete_unpublished` from applying again after an older position has replaced this checkpoint.
    pub(super) fn preserve_delete_unpublished_flag(&self, mut position: Position) -> Position {
        if let (Self::Position(saved), Some(read_by)) = (self, position.reader_identity_mut()) {
            Arc::make_mut(read_by).file.has_given_up_rows |= saved
                .reader_identity()
                .is_some_and(|saved| saved.file.has_given_up_rows);
        }
        position
    }

    /// Whether this checkpoint can be discarded for `position` without loss: it is empty, or holds the same position.
    pub(super) fn is_empty_or_equal(&self, position: &Position) -> bool {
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
            Self::Unreadable(reason) => write!(f, "an unreadable checkpoint ({reason})"),
        }
    }
}
