//! A lock in the checkpoint's store, for a source whose server has no lock.
//!
//! The lock only chooses the instance that runs. The claim of the checkpoint keeps every other instance from saving. So an
//! instance counts as the holder until it sees another one, even while it cannot reach the store.

mod consumer_group;
mod lease;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_config::Pipeline;
use tailpost_core::delivery::DeliveryError;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::CheckpointLocation;

/// A silent holder loses the lock after this time, as it does in the databases that have locks.
const LOCK_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The lock of an unreachable store ends by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub enum LockState {
    Own,
    /// Another instance has the lock. This one gets it when that one ends.
    Foreign,
    Failed(DeliveryError),
}

type StateSender = watch::Sender<Option<LockState>>;

/// A request for a pipeline's lock. It lasts until it is released or dropped.
#[derive(Debug)]
pub struct CheckpointLock {
    state: watch::Receiver<Option<LockState>>,
    stop: DropGuard,
}

impl CheckpointLock {
    /// `None` for a checkpoint file, which is locked from the start of the process.
    pub fn request(pipeline: &Pipeline) -> Option<Self> {
        let (sender, state) = watch::channel(None);
        let stop = CancellationToken::new();
        let (name, stopped) = (pipeline.name.clone(), stop.clone());
        match CheckpointLocation::from_pipeline(pipeline) {
            CheckpointLocation::File => return None,
            CheckpointLocation::Topic(kafka, topic) => {
                let kafka = kafka.clone();
                // Leaving a group can take minutes during a rebalance, and the process's exit waits for Tokio's threads.
                std::thread::spawn(move || {
                    report_failure(&sender, consumer_group::hold(&kafka, &topic, &name, &sender, &stopped));
                });
            }
            CheckpointLocation::Shared(place) => {
                let place = Arc::clone(place);
                tokio::spawn(async move {
                    report_failure(&sender, Box::pin(lease::hold(&place, &name, &sender, &stopped)).await);
                });
            }
        }
        let stop = stop.drop_guard();
        Some(Self { state, stop })
    }

    /// Waits for a state that is `wanted`, or for a failure. Cancel safe.
    pub async fn wait_for(&mut self, wanted: fn(&LockState) -> bool) -> LockState {
        let ends_wait = |state: &LockState| wanted(state) || matches!(state, LockState::Failed(_));
        let found = self.state.wait_for(|state| state.as_ref().is_some_and(ends_wait)).await;
        let found = found.ok().and_then(|state| state.clone());
        found.unwrap_or_else(|| LockState::Failed(DeliveryError::unavailable("the lock's task has ended".to_owned())))
    }

    /// Whether a living instance has the lock. It takes the lock for a moment if none has.
    pub fn is_held_by_other(mut self) -> BoxFuture<'static, Result<bool, DeliveryError>> {
        Box::pin(async move {
            let waited = timeout(
                LOCK_IDLE_TIMEOUT * 3 / 2,
                self.wait_for(|state| matches!(state, LockState::Own)),
            )
            .await;
            self.release().await;
            match waited {
                Ok(LockState::Failed(error)) => Err(error),
                waited => Ok(waited.is_err()),
            }
        })
    }

    pub async fn release(mut self) {
        drop(self.stop);
        let task_ended = async { while self.state.changed().await.is_ok() {} };
        let _ = timeout(RELEASE_TIMEOUT, task_ended).await;
    }
}

fn report_failure(state: &StateSender, result: Result<(), DeliveryError>) {
    if let Err(error) = result {
        state.send_replace(Some(LockState::Failed(error)));
    }
}
