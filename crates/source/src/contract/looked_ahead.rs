//! The results of a first reading of large binlog transactions. They outlast the connection, because the second reading needs a
//! new one.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tailpost_core::position::TransactionId;

/// The stream beside a backfill begins at the same place each time, so it needs the earlier results again.
const MAX_TRANSACTIONS: usize = 1024;

#[derive(Debug)]
pub struct UndoneParts {
    /// The transaction's id and commit time. A restored server gives an id again.
    pub transaction: (TransactionId, i64),
    /// The parts of the transaction that were rolled back, in order.
    pub parts: Vec<Range<u64>>,
}

/// Its clones share the results.
#[derive(Debug, Clone, Default)]
pub struct LookedAhead(Arc<Mutex<Results>>);

#[derive(Debug, Default)]
struct Results {
    transactions: VecDeque<UndoneParts>,
    has_new: bool,
}

impl LookedAhead {
    fn lock(&self) -> MutexGuard<'_, Results> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, undone: UndoneParts) {
        let mut results = self.lock();
        results.transactions.truncate(MAX_TRANSACTIONS - 1);
        results.transactions.push_front(undone);
        results.has_new = true;
    }

    /// `None` if the transaction has had no first reading.
    pub fn find(&self, id: &TransactionId, commit_time_us: i64) -> Option<Vec<Range<u64>>> {
        let is_meant = |known: &&UndoneParts| known.transaction.1 == commit_time_us && known.transaction.0 == *id;
        Some(self.lock().transactions.iter().find(is_meant)?.parts.clone())
    }

    /// Whether a first reading has ended since the last call.
    pub fn take_is_second_reading_due(&self) -> bool {
        mem::take(&mut self.lock().has_new)
    }
}
