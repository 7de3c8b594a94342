//! Lets a snapshot give way to a migration that waits for its locks.

use futures_util::future::BoxFuture;
use tailpost_source::SourceError;

use crate::LockWatch;

/// Drops `reading` and cancels its query if a migration waits. The snapshot's connection must then be closed.
pub async fn run_unless_blocking_others(
    watch: Option<Box<dyn LockWatch>>,
    reading: BoxFuture<'_, Result<(), SourceError>>,
) -> Result<(), SourceError> {
    let Some(mut watch) = watch else { return reading.await };
    let result = tokio::select! {
        biased; // writers go first
        error = watch.wait_until_blocking_others() => {
            // After a failure, the query still ends at its first row.
            let _ = watch.cancel_watched_query().await;
            Err(error.into())
        }
        read = reading => read,
    };
    watch.close().await;
    result
}
