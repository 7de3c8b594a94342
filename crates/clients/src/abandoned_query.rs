//! The rule for all SQL connections: no query waits long for a lock, and none outlives its use.
//!
//! Closing the socket is not enough. A server that sorts, or waits for a lock, notices that only when it answers.

use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

/// How long the server lets a statement wait for a lock, unless its caller chooses another time. It is above PostgreSQL's
/// `deadlock_timeout`, after which autovacuum gives way.
pub const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Global, because a destructor starts these tasks, and the process waits for them at its end.
static CANCELLATIONS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

/// Call this before the process exits.
pub async fn finish_cancellations() {
    CANCELLATIONS.close();
    let _ = timeout(EXIT_TIMEOUT, CANCELLATIONS.wait()).await;
}

/// Awaits the `answer` to a query. If this future is dropped before, a task runs `cancel`.
pub(crate) async fn cancel_if_abandoned<T>(
    answer: impl Future<Output = T>,
    cancel: impl FnOnce() -> BoxFuture<'static, ()>,
) -> T {
    let mut guard = CancelOnDrop(Some(cancel));
    let answer = answer.await;
    guard.0 = None;
    answer
}

struct CancelOnDrop<F: FnOnce() -> BoxFuture<'static, ()>>(Option<F>);

impl<F: FnOnce() -> BoxFuture<'static, ()>> Drop for CancelOnDrop<F> {
    fn drop(&mut self) {
        if let (Some(cancel), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            let cancelling = cancel();
            CANCELLATIONS.spawn_on(async move { timeout(CANCEL_TIMEOUT, cancelling).await }, &runtime);
        }
    }
}
