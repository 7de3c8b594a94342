//! A lock in the checkpoint's store, for a source whose server has no lock.
//!
//! The lock only chooses the instance that runs. The claim of the checkpoint keeps every other instance from saving. So an
//! instance counts as the holder until it sees another one, even while it cannot reach the store.

mod consumer_group;
mod lease;

use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::delivery::DeliveryError;
use tailpost_state::{CheckpointLock, LockState, LockStateSender};
use tokio_util::sync::CancellationToken;

use super::CheckpointLocation;

/// Returns `None` for a checkpoint file, which is locked from the start of the process.
pub fn request_checkpoint_lock(pipeline: &Pipeline) -> Option<CheckpointLock> {
    let (name, stop) = (pipeline.name.clone(), CancellationToken::new());
    let (lock, sender) = CheckpointLock::new(stop.clone());
    match CheckpointLocation::from_pipeline(pipeline) {
        CheckpointLocation::File => return None,
        CheckpointLocation::Topic(kafka, topic) => {
            let (kafka, name) = (kafka.clone(), name + &pipeline.checkpoint_suffix);
            // Leaving a group can take minutes during a rebalance, and the process's exit waits for Tokio's threads.
            std::thread::spawn(move || {
                report_failure(&sender, consumer_group::hold(&kafka, &topic, &name, &sender, &stop));
            });
        }
        CheckpointLocation::Shared(place) => {
            let place = Arc::clone(place);
            tokio::spawn(async move {
                report_failure(&sender, Box::pin(lease::hold(&place, &name, &sender, &stop)).await);
            });
        }
    }
    Some(lock)
}

fn report_failure(state: &LockStateSender, result: Result<(), DeliveryError>) {
    if let Err(error) = result {
        state.send_replace(Some(LockState::Failed(error)));
    }
}
