//! The limits that the sink assumes for a topic whose settings it may not read.
//!
//! A refusal ends the session, and the next session assumes lower limits. All such topics share them, so that the number
//! of restarts does not grow with the number of topics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::client::DEFAULT_BATCH_SIZE;

/// An unknown retention counts as short, because Kafka acknowledges an expired record and then deletes it.
pub(super) const ASSUMED_MAX_AGE_MS: i64 = 10 * 60_000;

/// Counts the sessions of a sink that a wrong assumption has ended.
#[derive(Debug, Default)]
pub struct RefusalCounts {
    size: AtomicU32,
    timestamp: AtomicU32,
}

/// The assumptions of one session.
#[derive(Debug, Clone, Default)]
pub(crate) struct AssumedLimits {
    counts: Arc<RefusalCounts>,
    size_refusals: u32,
    timestamp_refusals: u32,
}

impl AssumedLimits {
    pub(crate) fn new(counts: Arc<RefusalCounts>) -> Self {
        Self {
            size_refusals: counts.size.load(Ordering::Relaxed),
            timestamp_refusals: counts.timestamp.load(Ordering::Relaxed),
            counts,
        }
    }

    /// The size of the largest batch; `None` while Kafka's default holds. Each step costs a restart, so it is large.
    pub(crate) fn batch_bytes(&self) -> Option<u64> {
        (self.size_refusals > 0).then(|| DEFAULT_BATCH_SIZE / 4_u64.saturating_pow(self.size_refusals))
    }

    /// How far a timestamp may be from the present, in either direction; `None` while Kafka's defaults hold.
    pub(super) fn timestamp_tolerance_ms(&self) -> Option<i64> {
        (self.timestamp_refusals > 0).then(|| ASSUMED_MAX_AGE_MS / 20_i64.saturating_pow(self.timestamp_refusals))
    }

    /// Notes that a broker has refused a batch within the assumed size. All refusals of a session count as one.
    pub(crate) fn note_refused_size(&self) {
        self.counts.size.fetch_max(self.size_refusals + 1, Ordering::Relaxed);
    }

    pub(crate) fn note_refused_timestamp(&self) {
        let refusals = self.timestamp_refusals + 1;
        self.counts.timestamp.fetch_max(refusals, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusals_of_a_session_lower_the_limits_of_the_next_session_once() {
        let counts = Arc::<RefusalCounts>::default();
        for expected in [(None, None), (Some(250_000), Some(30_000)), (Some(62_500), Some(1500))] {
            let session = AssumedLimits::new(Arc::clone(&counts));
            for _ in 0..3 {
                session.note_refused_size();
                session.note_refused_timestamp();
            }
            assert_eq!((session.batch_bytes(), session.timestamp_tolerance_ms()), expected);
        }
    }
}
