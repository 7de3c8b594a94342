//! Detects a stream that delivers nothing while the server's log grows. This module does no I/O.
//!
//! A blocked server keeps sending keep-alives with the same LSN, which is not progress. A server that is decoding a
//! large transaction, or skipping irrelevant log, reports a new LSN each time. That is progress, even if the LSN is
//! below our position.

use std::time::Duration;

use tailpost_core::position::Lsn;
use tokio::time::Instant;

/// The end of the log can lie this many bytes after its last record, because of a page header.
const PAGE_HEADER: u64 = 64;

/// Tracks how long a stream has been behind the server without progress.
#[derive(Debug)]
pub(crate) struct WalProgress {
    /// When the stream last made progress or was fully caught up.
    since: Instant,
    /// Whether the server has log that we have not received.
    behind: bool,
    /// The LSN in the last keep-alive.
    last_keep_alive: Option<Lsn>,
}

impl WalProgress {
    pub(crate) fn new() -> Self {
        Self {
            since: Instant::now(),
            behind: false,
            last_keep_alive: None,
        }
    }

    /// Restarts the stall timer, because data arrived or a waiting batch was sent to the relay.
    pub(crate) fn reset_stall_timer(&mut self) {
        self.since = Instant::now();
    }

    /// Returns whether a keep-alive's LSN shows progress. The first keep-alive is compared with our position `base`,
    /// and each later one with the previous keep-alive.
    pub(crate) fn observe_keep_alive(&mut self, end: Lsn, base: Lsn) -> bool {
        let before = self.last_keep_alive.replace(end);
        let moved = before.map_or(end > base, |before| before != end);
        if moved {
            self.reset_stall_timer();
        }
        moved
    }

    /// Records the current end of the server's log. Returns true if the stream has caught up.
    pub(crate) fn observe_log_end(&mut self, log_end: Lsn, base: Lsn) -> bool {
        let have = self.last_keep_alive.map_or(base, |end| end.max(base));
        self.behind = log_end.0 > have.0.saturating_add(PAGE_HEADER);
        if !self.behind {
            self.reset_stall_timer();
        }
        !self.behind
    }

    /// How long the stream has been behind without progress; `None` if it is not known to be behind.
    pub(crate) fn stall_duration(&self) -> Option<Duration> {
        self.behind.then(|| self.since.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    async fn a_minute_later(progress: &mut WalProgress, log_end: u64, base: u64) -> Option<Duration> {
        advance(MINUTE).await;
        progress.observe_log_end(Lsn(log_end), Lsn(base));
        progress.stall_duration()
    }

    #[tokio::test(start_paused = true)]
    async fn a_growing_wal_without_received_data_is_a_stall() {
        let mut progress = WalProgress::new();
        assert_eq!(a_minute_later(&mut progress, 1_000, 1_000).await, None);
        // The stall counts from the last time that the whole log had been received.
        assert_eq!(a_minute_later(&mut progress, 9_000, 1_000).await, Some(MINUTE));
        progress.reset_stall_timer();
        assert_eq!(progress.stall_duration(), Some(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lag_of_only_one_wal_page_header_is_not_a_stall() {
        let mut progress = WalProgress::new();
        for log_end in [900, 1_000, 1_040] {
            assert_eq!(a_minute_later(&mut progress, log_end, 1_000).await, None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_keep_alive_that_repeats_an_lsn_is_not_progress() {
        let mut progress = WalProgress::new();
        progress.observe_log_end(Lsn(9_000), Lsn(1_000));
        for _ in 0..3 {
            advance(MINUTE).await;
            // This keep-alive only repeats the start position, or a position that was sent before.
            assert!(!progress.observe_keep_alive(Lsn(900), Lsn(1_000)));
        }
        assert_eq!(progress.stall_duration(), Some(3 * MINUTE));
    }

    #[tokio::test(start_paused = true)]
    async fn advancing_keep_alives_are_progress_even_below_the_start_position() {
        let mut progress = WalProgress::new();
        progress.observe_log_end(Lsn(9_000), Lsn(1_000));
        progress.observe_keep_alive(Lsn(100), Lsn(1_000));
        for end in [200, 300, 2_000] {
            advance(MINUTE).await;
            assert!(progress.observe_keep_alive(Lsn(end), Lsn(1_000)));
            assert_eq!(progress.stall_duration(), Some(Duration::ZERO));
        }
    }
}
