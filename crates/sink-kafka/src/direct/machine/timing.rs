//! The state machine's notion of time: it is told the present, and says when it wants to look again.

use std::time::{Duration, Instant};

use crate::direct::messages::{Address, Request, RequestBody};

/// The first pause is short, because a transaction usually finds its predecessor not quite finished.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const GROWTH: f64 = 1.4;

/// One look at all that waits.
pub(super) struct Turn {
    pub(super) now: Instant,
    pub(super) wake_at: Option<Instant>,
    pub(super) requests: Vec<Request>,
    pub(super) next_request_id: u64,
    /// Whether a request waits until some broker is known to answer.
    pub(super) needs_any_broker: bool,
}

impl Turn {
    pub(super) fn new(now: Instant, next_request_id: u64) -> Self {
        Self {
            now,
            wake_at: None,
            requests: Vec::new(),
            needs_any_broker: false,
            next_request_id,
        }
    }

    /// True also for `None`. A time that has not come gets a further turn.
    pub(super) fn has_reached(&mut self, time: impl Into<Option<Instant>>) -> bool {
        let future = time.into().filter(|time| *time > self.now);
        self.wake_at = self.wake_at.into_iter().chain(future).min();
        future.is_none()
    }

    pub(super) fn send(&mut self, broker: Address, body: RequestBody) {
        self.requests.push(Request {
            id: self.next_request_id,
            broker,
            body,
        });
        self.next_request_id += 1;
    }
}

/// A pause that grows with each failure in a row.
#[derive(Debug, Default)]
pub(super) struct RetryPause {
    length: Duration,
    pub(super) until: Option<Instant>,
}

impl RetryPause {
    pub(super) fn begin(&mut self, now: Instant) {
        self.length = self.length.mul_f64(GROWTH).clamp(FIRST_PAUSE, MAX_PAUSE);
        self.until = Some(now + self.length);
    }

    /// A broker that does not answer may limit new connections, so the short pauses are left out.
    pub(super) fn begin_after_no_answer(&mut self, now: Instant) {
        self.length = self.length.max(MAX_PAUSE / 20);
        self.begin(now);
    }
}
