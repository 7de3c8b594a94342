//! Polls for a named condition until a deadline.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::DemoError;

/// The interval between two checks of a condition that the demo waits for.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `look` repeatedly until it returns a value, and fails once `limit` has passed.
pub(super) async fn poll_until_some<T>(
    what: &'static str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<Option<T>, DemoError>,
) -> Result<T, DemoError> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = look().await? {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            return Err(wait_timed_out_error(what, limit));
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn wait_timed_out_error(what: &'static str, limit: Duration) -> DemoError {
    DemoError::Deadline {
        what,
        limit,
        log: String::new(),
    }
}
