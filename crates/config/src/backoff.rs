//! Delays between retries: they grow exponentially, and jitter keeps clients from retrying in step.

use std::time::Duration;

use crate::BackoffConfig;

/// The delay after `tries` failed attempts (at least 1), according to the [`BackoffConfig`] settings.
pub fn retry_delay(restart: &BackoffConfig, tries: u32) -> Duration {
    let BackoffConfig {
        base_delay,
        max_delay,
        multiplier,
        jitter: (min, largest),
    } = *restart;
    let exponent = i32::try_from(tries.saturating_sub(1)).unwrap_or(i32::MAX);
    // Compute in floating-point seconds, so that a delay too large for a `Duration` is capped instead of overflowing.
    let grown = base_delay.as_secs_f64() * multiplier.powi(exponent);
    let wait = grown.min(max_delay.as_secs_f64()) * rand::random_range(min..=largest);
    Duration::try_from_secs_f64(wait).unwrap_or(max_delay)
}

/// Exponential back-off with jitter.
#[derive(Debug)]
pub struct Backoff {
    restart: BackoffConfig,
    tries: u32,
}

impl Backoff {
    pub fn new(restart: BackoffConfig) -> Self {
        Self { restart, tries: 0 }
    }

    /// Delays that double from `first` up to `longest`, without jitter.
    pub fn with_doubling_delay(first: Duration, longest: Duration) -> Self {
        Self::new(BackoffConfig {
            base_delay: first,
            max_delay: longest,
            multiplier: 2.0,
            jitter: (1.0, 1.0),
        })
    }

    /// Counts a failed attempt and returns the delay before the next one.
    pub fn next_delay(&mut self) -> Duration {
        self.tries = self.tries.saturating_add(1);
        retry_delay(&self.restart, self.tries)
    }

    /// Starts again from the shortest delay, after a success.
    pub fn reset(&mut self) {
        self.tries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESTART: BackoffConfig = BackoffConfig {
        base_delay: Duration::from_millis(100),
        max_delay: Duration::from_secs(10),
        multiplier: 3.0,
        jitter: (0.5, 1.5),
    };

    #[test]
    fn delays_grow_up_to_max_delay_and_start_over_after_a_reset() {
        let mut backoff = Backoff::new(RESTART);
        let expected = [100, 300, 900, 2700, 8100, 10_000, 10_000].map(Duration::from_millis);
        for delay in expected {
            let wait = backoff.next_delay();
            assert!(
                wait >= delay.mul_f64(0.499) && wait <= delay.mul_f64(1.501),
                "{wait:?} for {delay:?}"
            );
        }
        backoff.reset();
        assert!(backoff.next_delay() <= RESTART.base_delay.mul_f64(1.501));
    }

    #[test]
    fn the_largest_backoff_settings_do_not_overflow_the_delay() {
        let mut backoff = Backoff::new(BackoffConfig {
            base_delay: Duration::from_secs(u64::MAX / 8),
            max_delay: Duration::from_secs(u64::MAX / 8),
            multiplier: f64::MAX,
            jitter: (1.0, 1.0),
        });
        for _ in 0..3 {
            backoff.next_delay();
        }
    }
}
