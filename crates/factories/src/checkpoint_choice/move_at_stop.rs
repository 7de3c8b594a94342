//! Saves a default checkpoint whose file would end with its container: at the stop, the checkpoint moves to Kafka if Kafka takes
//! it by then.
//!
//! The move comes before the source gives up its lock, so the next container of a rolling deploy finds the checkpoint.

use std::path::PathBuf;
use std::time::Duration;

use tailpost_config::{CheckpointConfig, CheckpointTopic, Pipeline};
use tailpost_core::position::Checkpoint;
use tailpost_core::report::log_failure;
use tailpost_sink_kafka::make_checkpoint_writer;
use tailpost_state::earlier_runs::why_folder_is_temporary;
use tailpost_stores::checkpoints::{AnyCheckpointStore, CheckpointError, CheckpointStore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{TopicState, look_at_topic};

/// Together with the drain, this stays below the usual grace period of a container.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct StoreThatMovesAtStop {
    store: AnyCheckpointStore,
    /// `None` unless the checkpoint is such a file.
    planned: Option<Box<PlannedMove>>,
}

#[derive(Debug)]
struct PlannedMove {
    pipeline: Pipeline,
    state_dir: PathBuf,
    stop: CancellationToken,
}

impl StoreThatMovesAtStop {
    pub(crate) fn new(
        store: AnyCheckpointStore,
        pipeline: &Pipeline,
        state_dir: PathBuf,
        stop: CancellationToken,
    ) -> Self {
        let is_fallback = pipeline.is_checkpoint_default && !pipeline.has_checkpoint_on_server();
        let planned = (is_fallback && why_folder_is_temporary(&state_dir).is_some()).then(|| {
            Box::new(PlannedMove {
                pipeline: pipeline.clone(),
                state_dir,
                stop,
            })
        });
        Self { store, planned }
    }
}

impl PlannedMove {
    async fn move_if_kafka_takes_it(&mut self, store: &mut AnyCheckpointStore) -> Result<bool, CheckpointError> {
        let Some(kafka) = self.pipeline.sink.as_kafka().cloned() else {
            return Ok(false);
        };
        self.pipeline.checkpoint = CheckpointConfig::Kafka(CheckpointTopic::default());
        match look_at_topic(&kafka, &mut self.pipeline, false).await {
            TopicState::Usable => {
                store
                    .move_to_kafka(&self.pipeline, &self.state_dir, make_checkpoint_writer)
                    .await
            }
            _ => Ok(false),
        }
    }
}

impl CheckpointStore for StoreThatMovesAtStop {
    fn is_shared(&self) -> bool {
        self.store.is_shared()
    }

    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        self.store.load().await
    }

    async fn save(&mut self, position: &Checkpoint) -> Result<(), CheckpointError> {
        self.store.save(position).await
    }

    async fn flush(&mut self) {
        self.store.flush().await;
        let Some(mut planned) = self.planned.take_if(|planned| planned.stop.is_cancelled()) else {
            return;
        };
        match timeout(MOVE_TIMEOUT, Box::pin(planned.move_if_kafka_takes_it(&mut self.store))).await {
            Ok(Ok(true)) => tracing::info!("the checkpoint has moved from its file to Kafka"),
            Ok(Err(error)) => log_failure!(warn, error = error, "the checkpoint cannot move to Kafka"),
            Ok(Ok(false)) | Err(_) => {}
        }
    }

    fn take_gap_accepted_flag(&mut self) -> bool {
        self.store.take_gap_accepted_flag()
    }
}
