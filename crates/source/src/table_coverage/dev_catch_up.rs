//! Lets `run --dev` send the rows that were written while it had no slot, and no others. Does no I/O.
//!
//! A new slot copies the rows from a transaction on, before which all events were delivered. That transaction lies a little
//! before the end of the old slot, so the stream remembers its last rows, and leaves their copies out.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tailpost_core::event::Change;
use tailpost_core::position::Lsn;

/// An older row is sent twice.
const MAX_REMEMBERED_ROWS: usize = 100_000;

/// The place of a row in the log: its commit, its own LSN and its index there.
pub(crate) type RowPlace = (Lsn, Lsn, u32);

/// Shared by the slot, its streams and their copies of tables.
#[derive(Debug, Clone, Default)]
pub struct DevCatchUp(Arc<Mutex<RecentRows>>);

#[derive(Debug, Default)]
struct RecentRows {
    /// The transaction id and the fingerprint of each row.
    read: BTreeMap<RowPlace, (u32, u64)>,
    /// The rows of earlier commits are known to have been passed to the relay.
    sent_before: Lsn,
    first_copied_xid: Option<u32>,
    /// The number of copies to leave out, by fingerprint.
    expected: HashMap<u64, usize>,
}

fn fingerprint(relation: u32, change: &Change) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    (relation, &change.inserted_row()?.1.values).hash(&mut hasher);
    Some(hasher.finish())
}

impl DevCatchUp {
    fn lock(&self) -> MutexGuard<'_, RecentRows> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note_row(&self, place: RowPlace, xid: u32, relation: u32, change: &Change) {
        let mut rows = self.lock();
        rows.read
            .extend(fingerprint(relation, change).map(|fingerprint| (place, (xid, fingerprint))));
        if rows.read.len() > MAX_REMEMBERED_ROWS {
            rows.read.pop_first();
        }
    }

    /// Prepares a new slot in the same database. `first_xid` is `None` if all rows are to be copied. `sent_before` is the
    /// last position that was passed to the relay, if there is one since the previous call.
    pub fn begin(&self, first_xid: Option<u32>, sent_before: Option<Lsn>) {
        let mut rows = self.lock();
        let sent_before = sent_before.unwrap_or(rows.sent_before);
        let is_copied = |xid: u32| first_xid.is_none_or(|first| xid.wrapping_sub(first).cast_signed() >= 0);
        let mut read = std::mem::take(&mut rows.read);
        read.retain(|(commit, ..), (xid, _)| *commit < sent_before && is_copied(*xid));
        let mut expected = HashMap::new();
        for (_, fingerprint) in read.values() {
            *expected.entry(*fingerprint).or_default() += 1;
        }
        *rows = RecentRows {
            read,
            sent_before,
            first_copied_xid: first_xid,
            expected,
        };
    }

    /// For a slot in another database.
    pub fn forget(&self) {
        *self.lock() = RecentRows::default();
    }

    /// `None` if a copy takes all rows.
    pub fn first_copied_xid(&self) -> Option<u32> {
        self.lock().first_copied_xid
    }

    /// Whether an earlier slot has sent this copied row. Each sent row matches one copy.
    pub fn take_if_sent(&self, relation: u32, change: &Change) -> bool {
        let mut rows = self.lock();
        let count = fingerprint(relation, change).and_then(|fingerprint| rows.expected.get_mut(&fingerprint));
        count.filter(|count| **count > 0).map(|count| *count -= 1).is_some()
    }
}
