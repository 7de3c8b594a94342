//! Pauses all requests to a target that reports overload.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct TargetPause {
    until: Option<Instant>,
    /// Number of pauses since the target last accepted a request.
    in_a_row: u32,
}

impl TargetPause {
    /// Begins a pause of at least `asked`. `delay` gives the length of the nth pause in a row.
    pub(super) fn begin(&mut self, now: Instant, asked: Duration, delay: impl FnOnce(u32) -> Duration) {
        // Concurrent requests fail together, so failures during a pause do not count as a new pause.
        let end = self.ends_at(now).unwrap_or_else(|| {
            self.in_a_row = self.in_a_row.saturating_add(1);
            now + delay(self.in_a_row)
        });
        self.until = Some(end.max(now + asked));
    }

    /// The end of the current pause; `None` if requests may be sent.
    pub(super) fn ends_at(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| *until > now)
    }

    /// Returns true once after each pause.
    pub(super) fn clear_if_ended(&mut self, now: Instant) -> bool {
        self.until.take_if(|until| *until <= now).is_some()
    }

    pub(super) fn reset_backoff(&mut self) {
        self.in_a_row = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_pause_grows_with_each_failure_and_resets_after_an_accepted_request() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let end = |pause: &mut TargetPause, at: u32, asked: u32| {
            let now = start + second * at;
            pause.begin(now, second * asked, |count| second * 10 * count);
            (pause.ends_at(now).unwrap() - start).as_secs()
        };
        let mut pause = TargetPause::default();
        assert_eq!(
            [(0, 0), (1, 0), (2, 13), (15, 0)].map(|(at, asked)| end(&mut pause, at, asked)),
            [10, 10, 15, 35]
        );
        pause.reset_backoff();
        assert_eq!(end(&mut pause, 40, 0), 50);
    }
}
