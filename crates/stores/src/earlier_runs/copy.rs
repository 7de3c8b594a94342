//! Keeps a copy of the checkpoint in the state directory, so that a lost or moved checkpoint is not taken for a first
//! start.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tailpost_config::Pipeline;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_state::StateFileKind;
use tailpost_state::atomic_file::{self, Survives};
use tokio::time::Instant;

use crate::checkpoints::{CheckpointError, CheckpointOwner, CheckpointStore};

/// How old the copy may get while the pipeline runs.
const COPY_INTERVAL: Duration = Duration::from_secs(10);

/// Wraps a checkpoint store. The copy is written before the checkpoint, so that a first position outlasts an outage of the
/// store. A failure to write the copy does not stop the pipeline.
#[derive(Debug)]
pub struct StoreWithLocalCopy<S> {
    store: S,
    path: PathBuf,
    checkpoint_owner: CheckpointOwner,
    /// The position that this session has last written or tried, and when.
    written: Option<(Checkpoint, Instant)>,
    /// The last position of this session.
    latest: Option<Checkpoint>,
    has_failed: bool,
    /// False if the database server keeps a position too, or if the default topic has the checkpoint.
    is_needed: bool,
}

impl<S> StoreWithLocalCopy<S> {
    pub fn new(store: S, pipeline: &Pipeline, state_dir: &Path) -> Self {
        Self {
            store,
            path: StateFileKind::CheckpointCopy.path(state_dir, &pipeline.name),
            checkpoint_owner: CheckpointOwner::from_pipeline(pipeline),
            written: None,
            latest: None,
            has_failed: false,
            is_needed: !(pipeline.source.server_keeps_position() || pipeline.uses_default_checkpoint_topic()),
        }
    }

    fn is_copy_due(&self, position: &Checkpoint) -> bool {
        self.written.as_ref().is_none_or(|(written, at)| {
            at.elapsed() >= COPY_INTERVAL
                || written.reader_identity() != position.reader_identity()
                || written.backfill_position().is_some() != position.backfill_position().is_some()
        })
    }

    async fn write_local_copy(&mut self, position: Checkpoint, is_final: bool) {
        let path = self.path.clone();
        let mut document = self.checkpoint_owner.build_document(&position);
        document.is_final = is_final;
        let writing = tokio::task::spawn_blocking(move || {
            atomic_file::write(&path, &document.to_pretty_json()?, Survives::PowerLoss)
        });
        let result = writing.await.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
        if let (Err(error), false, true) = (&result, self.has_failed, self.is_needed) {
            log_failure!(
                warn,
                diagnosis!("cannot keep a copy of the checkpoint, so a lost checkpoint would look like a first start")
                .with_remedy("give --state-dir a writable directory that lasts"),
                file = %self.path.display(),
                %error
            );
        }
        self.has_failed = result.is_err();
        self.written = (!is_final).then(|| (position, Instant::now()));
    }
}

impl<S: CheckpointStore> CheckpointStore for StoreWithLocalCopy<S> {
    fn is_shared(&self) -> bool {
        self.store.is_shared()
    }

    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        self.store.load().await
    }

    async fn save(&mut self, position: &Checkpoint) -> Result<(), CheckpointError> {
        self.latest = Some(position.clone());
        if self.is_copy_due(position) {
            self.write_local_copy(position.clone(), false).await;
        }
        self.store.save(position).await
    }

    async fn flush(&mut self) {
        if let Some(position) = self.latest.take() {
            self.write_local_copy(position, true).await;
        }
        self.store.flush().await;
    }

    fn take_gap_accepted_flag(&mut self) -> bool {
        self.store.take_gap_accepted_flag()
    }
}
