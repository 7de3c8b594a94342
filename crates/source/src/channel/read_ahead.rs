//! Shares the memory for read-ahead among the pipelines of one process.
//!
//! A source with a backlog reads large pieces, and a few of its batches wait for the relay. A hundred such sources would
//! hold hundreds of megabytes, and the cores would be no faster for it. So the pieces shrink as more sources are busy. No
//! source ever waits for another, and a stuck source does not count as busy.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tailpost_core::batch::LogBatch;
use tailpost_core::event::ChangeEvent;
use tokio::time::Instant;

/// The size of a read without a backlog, and the smallest size with one.
pub const SMALL_READ: usize = 16 << 10;
const LARGE_READ: usize = 256 << 10;
/// The sum of the read sizes of all busy sources, unless each has reached the smallest size.
const SHARED_BYTES: usize = 4 * LARGE_READ;
/// A source counts as busy for one to two periods after a batch from a backlog.
const BUSY_PERIOD: Duration = Duration::from_secs(1);

/// Counts the busy sources of a process.
#[derive(Debug, Clone)]
pub struct ReadAhead(Arc<Mutex<BusySources>>);

#[derive(Debug)]
struct BusySources {
    /// The start of the current period.
    since: Instant,
    now: usize,
    /// The count of the previous period.
    before: usize,
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(BusySources {
            since: Instant::now(),
            now: 0,
            before: 0,
        })))
    }
}

/// One source's part of the read-ahead.
#[derive(Debug)]
pub(crate) struct ReadAheadShare {
    all: ReadAhead,
    /// The start of the period in which this source was last counted.
    counted: Option<Instant>,
    bytes: usize,
}

impl ReadAheadShare {
    pub(crate) fn from_read_ahead(all: ReadAhead) -> Self {
        Self {
            all,
            counted: None,
            bytes: SMALL_READ,
        }
    }

    /// The size of a read and of a batch during a backlog, in bytes.
    pub(crate) fn read_size_bytes(&self) -> usize {
        self.bytes
    }

    /// Takes note of a batch that this source hands over.
    pub(crate) fn mark_busy_if_batch_is_large(&mut self, batch: &LogBatch) {
        let bytes = || batch.events.iter().map(ChangeEvent::byte_len).sum::<usize>();
        if !batch.events.is_empty() && (batch.more_follows || bytes() >= SMALL_READ / 4) {
            self.mark_busy_and_adapt_read_size();
        }
    }

    /// Counts this source as busy, and adapts its size.
    fn mark_busy_and_adapt_read_size(&mut self) {
        let mut busy = self.all.0.lock().unwrap_or_else(PoisonError::into_inner);
        let age = busy.since.elapsed();
        if age >= BUSY_PERIOD {
            *busy = BusySources {
                since: Instant::now(),
                now: 0,
                before: if age < 2 * BUSY_PERIOD { busy.now } else { 0 },
            };
        }
        if self.counted.replace(busy.since) != Some(busy.since) {
            busy.now += 1;
        }
        self.bytes = (SHARED_BYTES / busy.now.max(busy.before)).clamp(SMALL_READ, LARGE_READ);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_read_size_shrinks_while_many_sources_are_busy_and_grows_when_the_others_go_idle() {
        let all = ReadAhead::default();
        let mut shares: Vec<ReadAheadShare> = (0..100).map(|_| ReadAheadShare::from_read_ahead(all.clone())).collect();
        shares
            .iter_mut()
            .for_each(ReadAheadShare::mark_busy_and_adapt_read_size);
        let sizes = [0, 3, 7, 99].map(|at| shares[at].read_size_bytes());
        assert_eq!(sizes, [LARGE_READ, LARGE_READ, LARGE_READ / 2, SMALL_READ]);
        let mut alone = Vec::new();
        for _ in 0..3 {
            shares[0].mark_busy_and_adapt_read_size();
            alone.push(shares[0].read_size_bytes());
            tokio::time::advance(BUSY_PERIOD).await;
        }
        assert_eq!(alone, [SMALL_READ, SMALL_READ, LARGE_READ]);
    }
}
