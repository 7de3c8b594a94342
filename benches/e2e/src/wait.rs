//! Waits for a condition, with a deadline.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::error::BenchError;

const TIMEOUT: Duration = Duration::from_secs(180);

pub fn wait_until(what: &str, is_done: impl FnMut() -> Result<bool, BenchError>) -> Result<(), BenchError> {
    wait_until_within(what, TIMEOUT, is_done)
}

pub fn wait_until_within(
    what: &str,
    timeout: Duration,
    mut is_done: impl FnMut() -> Result<bool, BenchError>,
) -> Result<(), BenchError> {
    let since = Instant::now();
    while !is_done()? {
        if since.elapsed() > timeout {
            return Err(BenchError::Late {
                what: what.to_owned(),
                seconds: timeout.as_secs(),
            });
        }
        sleep(Duration::from_millis(100));
    }
    Ok(())
}
