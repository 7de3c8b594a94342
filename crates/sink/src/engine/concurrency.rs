//! Adapts the number of concurrent requests to the target.
//!
//! A distant target needs many requests at once. A small one would queue or refuse them, until good events run out of attempts.

use std::time::Duration;

use tokio::time::Instant;

/// After a sign of overload, the limit does not grow for this long.
const OVERLOAD_COOLDOWN: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub struct ConcurrencyLimit {
    pub(super) limit: usize,
    min: usize,
    max: usize,
    overloaded_at: Option<Instant>,
}

impl ConcurrencyLimit {
    pub fn fixed(limit: usize) -> Self {
        Self::adaptive(limit, limit)
    }

    pub fn adaptive(min: usize, max: usize) -> Self {
        Self {
            limit: min,
            min,
            max,
            overloaded_at: None,
        }
    }

    /// The limit grows only while requests use it, because an unused limit is not proven.
    pub(super) fn record_fast_response(&mut self, running: usize, now: Instant) {
        if 2 * running > self.limit && self.overloaded_at.is_none_or(|at| now >= at + OVERLOAD_COOLDOWN) {
            self.limit = (self.limit + 1).min(self.max);
        }
    }

    pub(super) fn record_slow_or_failed_attempt(&mut self, now: Instant) {
        (self.limit, self.overloaded_at) = ((self.limit / 2).max(self.min), Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_grows_under_load_and_stays_halved_for_a_while_after_a_failure() {
        let (mut concurrency, start) = (ConcurrencyLimit::adaptive(8, 64), Instant::now());
        let answer = |concurrency: &mut ConcurrencyLimit, running, now| {
            (0..100).for_each(|_| concurrency.record_fast_response(running, now));
            concurrency.limit
        };
        assert_eq!(answer(&mut concurrency, 1, start), 8);
        assert_eq!(answer(&mut concurrency, 64, start), 64);
        concurrency.record_slow_or_failed_attempt(start);
        assert_eq!(answer(&mut concurrency, 64, start), 32);
        assert_eq!(answer(&mut concurrency, 64, start + OVERLOAD_COOLDOWN), 64);
    }
}
