//! Measures how fast the server sends, to detect a backlog. During a backlog, data should accumulate in the socket
//! between reads.
//!
//! The server sends each small transaction separately, so one read returns little even if many transactions are
//! waiting. The size of a single read is therefore not enough to detect a backlog.

use std::time::Duration;

use tokio::time::Instant;

/// A single read of this many bytes indicates a backlog.
const BACKLOG_READ: usize = 16 << 10;
/// Receiving this many bytes within `PACE_WINDOW` indicates a backlog. That is about 20,000 small transactions per
/// second.
const BACKLOG_PACE: usize = 32 << 10;
const PACE_WINDOW: Duration = Duration::from_millis(4);

/// Measures the rate of data from the server to detect a backlog.
#[derive(Debug)]
pub(crate) struct ReadRateMeter {
    last_read: usize,
    /// Whether to let data accumulate in the socket before the next read. This is not needed if the last read filled
    /// the buffer, because data is already waiting.
    pub(crate) should_delay_read: bool,
    since: Instant,
    bytes: usize,
    is_high: bool,
}

impl ReadRateMeter {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            last_read: 0,
            should_delay_read: false,
            since: now,
            bytes: 0,
            is_high: false,
        }
    }

    /// Records one read from the socket. `filled` means that the read filled the buffer.
    pub(crate) fn record_socket_read(&mut self, bytes: usize, filled: bool, now: Instant) {
        self.last_read = bytes;
        self.bytes = self.bytes.saturating_add(bytes);
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed >= PACE_WINDOW {
            // A measuring window that lasted too long had a pause in the data, so it never counts as a high rate.
            self.is_high = self.bytes >= BACKLOG_PACE && elapsed < 2 * PACE_WINDOW;
            (self.since, self.bytes) = (now, 0);
        }
        self.should_delay_read = self.needs_larger_buffer() && !filled;
    }

    /// Whether the data rate was high throughout the last measuring window.
    pub(crate) fn is_rate_high(&self) -> bool {
        self.is_high
    }

    /// Whether the server sends enough data to justify a larger read buffer.
    pub(crate) fn needs_larger_buffer(&self) -> bool {
        self.is_high || self.last_read >= BACKLOG_READ
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_read_or_many_rapid_small_reads_mark_the_stream_as_busy() {
        let begun = Instant::now();
        let after = |micros| begun + Duration::from_micros(micros);
        let mut pace = ReadRateMeter::new(begun);
        (1..=100).for_each(|read| pace.record_socket_read(400, false, after(read * 1000)));
        assert!(!pace.needs_larger_buffer(), "a thousand a second");
        (1..=100).for_each(|read| pace.record_socket_read(400, false, after(100_000 + read * 40)));
        assert!(pace.needs_larger_buffer(), "twenty-five a millisecond");
        pace.record_socket_read(400, false, after(200_000));
        assert!(!pace.needs_larger_buffer(), "a pause");
        pace.record_socket_read(BACKLOG_READ, false, after(201_000));
        assert!(pace.needs_larger_buffer(), "one read that found much");
        assert!(!pace.is_rate_high(), "a single one");
        assert!(pace.should_delay_read);
        pace.record_socket_read(BACKLOG_READ, true, after(202_000));
        assert!(
            pace.needs_larger_buffer() && !pace.should_delay_read,
            "more is there already"
        );
    }
}
