//! Runs a pipeline that saves no position, for the readers beside the real pipeline.

use std::sync::Arc;

use tailpost_config::{HoldPolicies, Pipeline};
use tailpost_core::position::Checkpoint;
use tailpost_facts::PipelineHandles;
use tailpost_stores::checkpoints::{CheckpointError, CheckpointStore};
use tokio_util::sync::CancellationToken;

use super::parts::PartsFactory;
use super::{PipelineError, Supervisor};

/// Runs a pipeline that has no audit log, and whose parts store no position. With `once`, it ends at the end of the log.
pub async fn run_without_checkpoint(
    parts: impl PartsFactory<Store = NullCheckpointStore>,
    mut pipeline: Pipeline,
    handles: &Arc<PipelineHandles>,
    once: bool,
    stop: CancellationToken,
) -> Result<(), PipelineError> {
    // Only a checkpoint keeps a held event in the log.
    pipeline.holds = HoldPolicies::default();
    let supervisor = Supervisor {
        once,
        ..Supervisor::new(parts, pipeline, handles, stop)
    };
    supervisor.run().await
}

/// A checkpoint store that stores nothing. It holds the position to start from, if there is one.
pub struct NullCheckpointStore(pub Option<Checkpoint>);

impl CheckpointStore for NullCheckpointStore {
    const IS_DURABLE: bool = false;

    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        Ok(self.0.as_ref().map(Checkpoint::without_frontiers))
    }

    async fn save(&mut self, _position: &Checkpoint) -> Result<(), CheckpointError> {
        Ok(())
    }
}
