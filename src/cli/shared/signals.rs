//! Stops the process on SIGTERM and SIGINT.

use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Signals within this interval count as one stop request, because the `timeout` command signals both the process and
/// its group.
const SAME_SIGNAL: Duration = Duration::from_secs(1);

/// Starts a task that handles SIGTERM and SIGINT. The first signal drains the pipelines, and the second exits at once.
pub(in crate::cli) fn stop_on_signals(stop: CancellationToken) -> std::io::Result<JoinHandle<()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(tokio::spawn(async move {
        let mut first: Option<Instant> = None;
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            if is_repeated_signal(first, Instant::now()) {
                continue;
            }
            first = Some(Instant::now());
            if stop.is_cancelled() {
                tracing::warn!(
                    "stopped at once by a second signal; unacknowledged events are sent again at the next start"
                );
                std::process::exit(i32::from(crate::cli::FAILURE));
            }
            tracing::info!("stopping: waiting for the events in flight; a second signal stops the process at once");
            stop.cancel();
        }
    }))
}

/// Whether a signal came so soon after the first one that it counts as the same stop request.
fn is_repeated_signal(first: Option<Instant>, now: Instant) -> bool {
    first.is_some_and(|first| now - first < SAME_SIGNAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_signal_within_a_second_counts_as_a_repeat_of_the_first() {
        let first = Instant::now();
        assert!(!is_repeated_signal(None, first));
        assert!(is_repeated_signal(Some(first), first + Duration::from_millis(900)));
        assert!(!is_repeated_signal(Some(first), first + Duration::from_millis(1100)));
    }
}
