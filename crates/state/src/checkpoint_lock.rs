//! The handle of a lock in the checkpoint's store, for a source whose server has no lock. A task of the crate `stores` takes
//! and holds the lock.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_core::delivery::DeliveryError;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

/// A silent holder loses the lock after this time, as it does in the databases that have locks.
pub const LOCK_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The lock of an unreachable store ends by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub enum LockState {
    Own,
    /// Another instance has the lock. This one gets it when that one ends.
    Foreign,
    Failed(DeliveryError),
}

pub type LockStateSender = watch::Sender<Option<LockState>>;

/// A request for a pipeline's lock. It lasts until it is released or dropped.
#[derive(Debug)]
pub struct CheckpointLock {
    state: watch::Receiver<Option<LockState>>,
    stop: DropGuard,
}

impl CheckpointLock {
    /// Also returns the sender through which the lock's task reports. The handle cancels `stop` to end that task.
    pub fn new(stop: CancellationToken) -> (Self, LockStateSender) {
        let (sender, state) = watch::channel(None);
        let stop = stop.drop_guard();
        (Self { state, stop }, sender)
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
