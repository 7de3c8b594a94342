//! The stores for a checkpoint: a file, a Kafka topic, a table, Redis or NATS. Each implements [`CheckpointStore`].
//!
//! The relay's `supervisor/checkpoint_saver.rs` decides when to save.

mod checkpoint_owner;
mod document;
pub mod file;
pub mod kafka;
pub(crate) mod location;
pub mod lock;
pub mod shared;

use std::future::Future;
use std::path::Path;

pub use checkpoint_owner::CheckpointOwner;
pub use document::{Document, DocumentError};
use file::FileStore;
pub use file::FileStoreError;
use futures_util::future::BoxFuture;
pub use kafka::KafkaStoreError;
use kafka::{KafkaStore, WriterFactory, WrittenBy};
pub use location::{CheckpointLocation, read_saved_position};
use shared::SharedCheckpointStore;
pub(crate) use shared::SharedStoreError;
use tailpost_config::{CheckpointConfig, Pipeline};
use tailpost_core::position::Checkpoint;
use tailpost_core::report::Failure;
use tailpost_core::report::finding::Finding;
use tailpost_state::StateFileKind;
use tailpost_state::disk::{PathRequirement, RequiredWritablePath};

use crate::audit::AuditLogError;

/// Durable storage for one pipeline's checkpoint.
pub trait CheckpointStore: Send + 'static {
    /// False for the store of a command that reads beside the pipeline, and knows nothing about its checkpoint.
    const IS_DURABLE: bool = true;

    /// Whether other machines can save to this store too. A shared store is reloaded at the start of each session, once
    /// the source is locked.
    fn is_shared(&self) -> bool {
        false
    }

    /// Loads the last saved position; `None` before the first save. If the store is shared, no older instance can save
    /// after this returns.
    fn load(&mut self) -> impl Future<Output = Result<Option<Checkpoint>, CheckpointError>> + Send;

    /// Saves a position. The checkpoint is durable when this returns.
    fn save(&mut self, position: &Checkpoint) -> impl Future<Output = Result<(), CheckpointError>> + Send;

    /// Writes what the store has put off, at the end of a session. The checkpoint itself is never put off.
    fn flush(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Whether an operator set the last loaded position by hand, accepting that earlier events may be missing. Returns
    /// `true` only once for that position.
    fn take_gap_accepted_flag(&mut self) -> bool {
        false
    }
}

/// Checks that the state directory is writable, without creating it. Returns `None` if the pipeline has no checkpoint
/// file, audit log or dispatch records.
pub fn check_checkpoint_store(pipeline: &Pipeline, state_dir: &Path) -> Option<Finding> {
    let place = RequiredWritablePath {
        what: "state directory",
        path: state_dir.to_owned(),
        key: "--state-dir",
        needs: PathRequirement::Folder,
        opened_with: vec![StateFileKind::CheckpointLock.path(state_dir, &pipeline.name)],
    };
    let is_needed =
        pipeline.checkpoint == CheckpointConfig::File || pipeline.audit.is_some() || pipeline.dispatches.is_some();
    is_needed.then(|| place.check_access_and_space())
}

/// Reads the pipeline's checkpoint without shutting out an instance, and without waiting for Kafka's open transactions.
/// The result may be a save that is not committed, so no stream may start from it.
///
/// # Errors
/// The store cannot be read, or a start would refuse the checkpoint.
pub fn peek_checkpoint<'a>(
    pipeline: &'a Pipeline,
    state_dir: &'a Path,
) -> BoxFuture<'a, Result<Option<Document>, CheckpointError>> {
    Box::pin(async move {
        let (name, checkpoint_owner) = (&pipeline.name, CheckpointOwner::from_pipeline(pipeline));
        let document = match CheckpointLocation::from_pipeline(pipeline) {
            CheckpointLocation::Topic(cluster, topic) => {
                kafka::read_uncommitted_checkpoint(cluster, &topic, &checkpoint_owner).await?
            }
            CheckpointLocation::Shared(place) => {
                SharedCheckpointStore::new(place, checkpoint_owner.clone())
                    .read_document()
                    .await?
            }
            CheckpointLocation::File => file::read_checkpoint_file(
                &StateFileKind::Checkpoint.path(state_dir, name),
                name,
                pipeline.source.id(),
            )?,
        };
        if pipeline.has_checkpoint_on_server() && !pipeline.is_checkpoint_default {
            FileStore::check_no_leftover_file(state_dir, name)?;
        }
        Ok(document)
    })
}

/// Remembers that a loaded checkpoint had `gap_accepted` set by an operator, so that the gap is reported exactly once.
#[derive(Debug, Default)]
struct AcceptedGapTracker {
    loaded: Option<Checkpoint>,
    /// The position whose gap was already reported. It is loaded again if a session ends before its first save.
    reported: Option<Checkpoint>,
}

impl AcceptedGapTracker {
    /// Notes whether an operator accepted a gap in the loaded checkpoint, and returns the checkpoint's position.
    fn record_gap_and_return_position(&mut self, document: Option<Document>) -> Option<Checkpoint> {
        let document = document?;
        self.loaded = document.gap_accepted.then(|| document.position.clone());
        Some(document.position)
    }

    fn take_has_unreported_gap(&mut self) -> bool {
        let Some(position) = self.loaded.take() else {
            return false;
        };
        let has_changed = self.reported.as_ref() != Some(&position);
        self.reported = Some(position);
        has_changed
    }
}

/// Why a checkpoint could not be loaded or saved.
#[derive(Debug, thiserror::Error, Failure)]
pub enum CheckpointError {
    #[error(transparent)]
    File(#[from] FileStoreError),
    #[error(transparent)]
    Kafka(#[from] KafkaStoreError),
    #[error(transparent)]
    Shared(#[from] SharedStoreError),
    #[error(transparent)]
    #[retry]
    Audit(#[from] AuditLogError),
}

impl CheckpointError {
    /// Whether a login, a right or a certificate has failed.
    pub fn is_auth_or_certificate_error(&self) -> bool {
        match self {
            Self::Kafka(KafkaStoreError::Refused { .. } | KafkaStoreError::Client { .. }) => true,
            Self::Shared(error @ SharedStoreError::Server(_)) => !error.is_transient(),
            _ => self.needs_new_client(),
        }
    }

    /// Whether no save can succeed before the checkpoint is loaded again.
    pub fn needs_new_client(&self) -> bool {
        matches!(self, Self::Kafka(KafkaStoreError::Unusable { .. }))
    }

    /// Whether the store could not be read at all, which says nothing about the checkpoint.
    pub fn is_store_inaccessible(&self) -> bool {
        let is_refused_start = matches!(self, Self::File(FileStoreError::Leftover { .. }));
        !is_refused_start && !self.is_content_error()
    }

    /// Whether the cause is a server, a right or a setting.
    pub fn is_setup_error(&self) -> bool {
        let has_vanished = matches!(
            self,
            Self::Shared(SharedStoreError::Vanished { .. }) | Self::Kafka(KafkaStoreError::Vanished { .. })
        );
        self.is_store_inaccessible() && !self.is_fenced() && !has_vanished
    }

    /// Whether the store is reachable but holds an unusable checkpoint. A new position can then be saved over it.
    pub fn is_content_error(&self) -> bool {
        match self {
            Self::File(error) => error.is_content_error(),
            Self::Kafka(error) => matches!(error, KafkaStoreError::Damaged { .. } | KafkaStoreError::Version { .. }),
            Self::Shared(error) => matches!(
                error,
                SharedStoreError::Unreadable { .. } | SharedStoreError::Foreign { .. }
            ),
            Self::Audit(_) => false,
        }
    }

    /// Whether another instance of the pipeline has taken over the checkpoint, so that this instance can no longer
    /// save.
    pub fn is_fenced(&self) -> bool {
        match self {
            Self::File(_) | Self::Audit(_) => false,
            Self::Kafka(error) => matches!(error, KafkaStoreError::Fenced { .. }),
            Self::Shared(error) => matches!(error, SharedStoreError::Fenced { .. }),
        }
    }
}

/// The supported checkpoint stores.
#[derive(Debug)]
pub enum AnyCheckpointStore {
    File(FileStore),
    Kafka(KafkaStore),
    Shared(SharedCheckpointStore),
}

impl AnyCheckpointStore {
    /// Opens the store in which a running pipeline keeps its checkpoint.
    ///
    /// # Errors
    /// The checkpoint file cannot be locked, or it exists although the checkpoint is kept elsewhere.
    pub fn open(pipeline: &Pipeline, state_dir: &Path, make_writer: WriterFactory) -> Result<Self, CheckpointError> {
        let writer = if pipeline.sink.is_exactly_once() {
            WrittenBy::Sink
        } else {
            WrittenBy::Own
        };
        let mut store = CheckpointLocation::from_pipeline(pipeline).open(pipeline, state_dir, writer)?;
        if let Self::Kafka(store) = &mut store {
            store.use_writers_of(make_writer);
            // The default topic is chosen beside a file only if it has the later checkpoint.
            if pipeline.is_checkpoint_default && StateFileKind::Checkpoint.path(state_dir, &pipeline.name).exists() {
                FileStore::open(state_dir, CheckpointOwner::from_pipeline(pipeline))?.rename_with_moved_suffix()?;
            }
        }
        if !matches!(store, Self::File(_)) {
            // Ignoring a leftover file would silently restart the stream without its position.
            FileStore::check_no_leftover_file(state_dir, &pipeline.name)?;
        }
        Ok(store)
    }

    /// Moves the checkpoint from this file to the topic that `in_kafka` names. Returns false if there is no checkpoint to
    /// move, or if the topic has one already.
    ///
    /// # Errors
    /// The checkpoint file or the Kafka topic cannot be read or written. The checkpoint file then remains in use.
    pub async fn move_to_kafka(
        &mut self,
        in_kafka: &Pipeline,
        state_dir: &Path,
        make_writer: WriterFactory,
    ) -> Result<bool, CheckpointError> {
        let target = CheckpointLocation::from_pipeline(in_kafka).open(in_kafka, state_dir, WrittenBy::Own)?;
        let (Self::File(file), Self::Kafka(mut topic)) = (self, target) else {
            return Ok(false);
        };
        topic.use_writers_of(make_writer);
        let (Some(checkpoint), None) = (file.load().await?, topic.load().await?) else {
            return Ok(false);
        };
        topic.save(&checkpoint).await?;
        file.rename_with_moved_suffix()?;
        Ok(true)
    }

    /// Saves a position that an operator set by hand, accepting that earlier events may be missing. The instance that
    /// resumes from this position reports the gap.
    ///
    /// # Errors
    /// The checkpoint cannot be saved.
    pub fn save_manual_position<'a>(
        &'a mut self,
        position: &'a Checkpoint,
    ) -> BoxFuture<'a, Result<(), CheckpointError>> {
        Box::pin(async move {
            match self {
                Self::File(store) => Ok(store.save_manual_position(position).await?),
                Self::Kafka(store) => Ok(store.save_manual_position(position).await?),
                Self::Shared(store) => Ok(store.save_manual_position(position).await?),
            }
        })
    }
}

impl CheckpointStore for AnyCheckpointStore {
    fn is_shared(&self) -> bool {
        match self {
            Self::File(store) => store.is_shared(),
            Self::Kafka(store) => store.is_shared(),
            Self::Shared(store) => store.is_shared(),
        }
    }

    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        match self {
            Self::File(store) => store.load().await,
            Self::Kafka(store) => store.load().await,
            Self::Shared(store) => store.load().await,
        }
    }

    async fn save(&mut self, position: &Checkpoint) -> Result<(), CheckpointError> {
        match self {
            Self::File(store) => store.save(position).await,
            Self::Kafka(store) => store.save(position).await,
            Self::Shared(store) => store.save(position).await,
        }
    }

    fn take_gap_accepted_flag(&mut self) -> bool {
        match self {
            Self::File(store) => store.take_gap_accepted_flag(),
            Self::Kafka(store) => store.take_gap_accepted_flag(),
            Self::Shared(store) => store.take_gap_accepted_flag(),
        }
    }
}
