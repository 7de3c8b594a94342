//! Lets a first start begin the work of `cleanup.delete_unpublished`.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::RecoveryOverride;

/// How long the start waits for the notes. Larger tables are read beside the stream.
const START_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct DeleteUnpublishedTrigger {
    pub start: oneshot::Sender<RecoveryOverride>,
    pub done: oneshot::Receiver<()>,
}

impl DeleteUnpublishedTrigger {
    pub(crate) async fn trigger_and_wait_until_done(self, recovery: RecoveryOverride) {
        if self.start.send(recovery).is_ok() {
            let _ = timeout(START_TIMEOUT, self.done).await;
        }
    }
}
