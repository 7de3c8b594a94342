//! The lock in the checkpoint's store, for a source whose server has no lock.

use std::convert::Infallible;
use std::time::Duration;

use tailpost_config::Pipeline;
use tailpost_core::report::Failure;
use tailpost_source::{LogChannel, PipelineIdentity, SourceError};
use tailpost_state::{CheckpointLock, LockState};
use tailpost_stores::checkpoints::lock::request_checkpoint_lock;

const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The lock outlasts a connection, so that no standby instance takes over between a backfill and its stream.
#[derive(Debug, Default)]
pub struct StoreLock(Option<CheckpointLock>);

/// Returns `None` if the server has a lock, or if the checkpoint is a file, which is locked from the start of the process.
fn request(pipeline: &Pipeline) -> Option<CheckpointLock> {
    pipeline
        .source
        .needs_store_lock()
        .then(|| request_checkpoint_lock(pipeline))?
}

fn lock_error(state: LockState) -> SourceError {
    match state {
        LockState::Failed(error) => SourceError::StoreLock(error),
        LockState::Own | LockState::Foreign => SourceError::StoreLockTaken,
    }
}

impl StoreLock {
    /// Stands by until this instance has the lock. Returns at once if the reader needs no such lock.
    pub(super) async fn acquire(&mut self, identity: &PipelineIdentity, log: &LogChannel) -> Result<(), SourceError> {
        if self.0.is_none() {
            self.0 = identity.pipeline().and_then(request);
        }
        let Some(lock) = &mut self.0 else { return Ok(()) };
        let mut state = lock.wait_for(|_| true).await;
        if let LockState::Foreign = state {
            if log.may_have_stale_checkpoint() {
                return Err(SourceError::TakenOver(Box::new(SourceError::StoreLockTaken)));
            }
            log.source_handle
                .enter_stand_by(SourceError::StoreLockTaken.diagnosis());
            state = tokio::select! {
                biased; // the note comes before a takeover
                never = Box::pin(note_when_holder_has_begun(identity, log)) => match never {},
                state = lock.wait_for(|state| matches!(state, LockState::Own)) => state,
            };
        }
        match state {
            LockState::Own => Ok(()),
            state => Err(lock_error(state)),
        }
    }

    pub(super) fn is_requested(&self) -> bool {
        self.0.is_some()
    }

    /// Cancels `work` if another instance gets the lock.
    pub(super) async fn keep_during<T>(
        &mut self,
        work: impl Future<Output = Result<T, SourceError>>,
    ) -> Result<T, SourceError> {
        let Some(lock) = &mut self.0 else { return work.await };
        tokio::select! {
            biased; // nothing is handed over without the lock
            lost = lock.wait_for(|state| matches!(state, LockState::Foreign)) => {
                Err(SourceError::TakenOver(Box::new(lock_error(lost))))
            }
            done = work => done,
        }
    }

    pub(super) async fn release(self) {
        if let Some(lock) = self.0 {
            lock.release().await;
        }
    }

    /// Whether a running instance of the pipeline has the lock.
    pub(crate) async fn is_held(pipeline: &Pipeline) -> Result<bool, SourceError> {
        let Some(lock) = request(pipeline) else {
            return Ok(false);
        };
        lock.is_held_by_other().await.map_err(SourceError::StoreLock)
    }
}

/// Runs while this instance stands by. The holder shares the store, so the checkpoint shows whether it has begun.
async fn note_when_holder_has_begun(identity: &PipelineIdentity, log: &LogChannel) -> Infallible {
    // A second start at the log's end would skip events, even if the holder could not save its position.
    let would_skip = (identity.pipeline()).is_some_and(|own| own.source.has_start_latest() && own.backfill.is_none());
    while !would_skip && !identity.known_past(log).has_checkpoint && identity.peek_checkpoint().await.is_none() {
        tokio::time::sleep(CHECKPOINT_POLL_INTERVAL).await;
    }
    identity.profile().note_run_of_other_instance();
    std::future::pending().await
}
