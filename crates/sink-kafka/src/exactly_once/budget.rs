//! Limits the bytes of a transaction to what the brokers take well within its time limit, also under a quota.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The first transactions fit a quota of this many bytes a second. The budget never falls below that number.
const SLOWEST_RATE: u64 = 16 << 10;

/// Cheap to clone. All sessions of a pipeline share one budget.
#[derive(Debug, Clone)]
pub(crate) struct TransactionBudget {
    bytes: Arc<AtomicU64>,
    first: u64,
    timeout: Duration,
}

impl TransactionBudget {
    pub(crate) fn new(timeout: Duration) -> Self {
        let first = SLOWEST_RATE * timeout.as_secs().max(1);
        Self {
            bytes: Arc::new(first.into()),
            first,
            timeout,
        }
    }

    pub(crate) fn is_exhausted_by(&self, bytes: u64) -> bool {
        bytes >= self.bytes.load(Ordering::Relaxed)
    }

    /// The budget grows slowly, because a broker makes the next request wait for the bytes of this one.
    pub(crate) fn adjust_after_commit(&self, bytes: u64, took: Duration) {
        if took > self.timeout / 4 {
            self.set_byte_limit(bytes / 2);
        } else if self.is_exhausted_by(bytes) {
            self.set_byte_limit(bytes + bytes / 4);
        }
    }

    pub(crate) fn adjust_after_failure(&self, bytes: u64, took: Duration) {
        if took > self.timeout / 2 {
            self.set_byte_limit((bytes / 4).min(self.first));
        }
    }

    fn set_byte_limit(&self, bytes: u64) {
        self.bytes.store(bytes.max(SLOWEST_RATE), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_transaction_size_limit_shrinks_to_fit_a_broker_quota_after_one_timeout() {
        let timeout = Duration::from_secs(60);
        let budget = TransactionBudget::new(timeout);
        let bytes = || budget.bytes.load(Ordering::Relaxed);
        (0..20).for_each(|_| budget.adjust_after_commit(bytes(), Duration::from_millis(100)));
        assert!(bytes() > 50 << 20);
        budget.adjust_after_failure(bytes(), timeout);
        for _ in 0..100 {
            let took = Duration::from_secs(bytes() / 100_000);
            assert!(took < timeout / 2);
            budget.adjust_after_commit(bytes(), took);
        }
    }
}
