//! The evidence that one outbox row was delivered. No row is marked or deleted without it.

mod schema_ref;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
pub use schema_ref::{SchemaRef, SchemaRefs};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use smallvec::SmallVec;

use crate::row::CellValue;

/// An outbox table, and the columns that a [`RowFingerprint`] is made of.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FingerprintedTable {
    /// The table, as `schema.table`.
    pub name: String,
    pub key: Vec<String>,
    /// The columns that make up the event.
    pub content: Vec<String>,
    /// The status that the rows had when they were read. A mark replaces no other. Empty if it is not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: RowStatus,
}

/// The status columns of a row, each with its text. `None` is NULL.
pub type RowStatus = Vec<(String, Option<String>)>;

/// A row's key and a checksum of its event. The checksum tells the row from another row that gets the same key later.
///
/// The bytes are stored: the checksum has four, and each cell of the key follows after two bytes with its length.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RowFingerprint(pub SmallVec<u8, 64>);

impl RowFingerprint {
    /// `key` and `content` are indexes into `values`. `None` if a cell of the key is not known.
    pub fn new(values: &[CellValue], key: &[usize], content: &[usize]) -> Option<Self> {
        // The checksum is several times slower for short parts, so those are joined first.
        let (mut checksum, mut joined) = (crc32fast::Hasher::new(), SmallVec::<u8, 1024>::new());
        for at in content {
            let cell = values.get(*at)?.bytes().map_or(&b"\xFF"[..], |bytes| bytes);
            if joined.len() + cell.len() < joined.capacity() {
                joined.extend(cell);
            } else {
                checksum.update(&joined);
                checksum.update(cell);
                joined.clear();
            }
            joined.push(0);
        }
        checksum.update(&joined);
        let mut bytes = SmallVec::from(checksum.finalize().to_be_bytes());
        for at in key {
            let cell = values.get(*at)?.bytes()?;
            bytes.extend(&length_prefix(cell)?);
            bytes.extend(cell);
        }
        Some(Self(bytes))
    }

    /// The bytes of the checksum, and those of the key.
    pub fn checksum_and_key(&self) -> (&[u8], &[u8]) {
        self.0.split_at_checked(size_of::<u32>()).unwrap_or_default()
    }

    /// Names this row of the table `schema.table` without showing its key.
    pub fn digest(&self, table: &str) -> RowDigest {
        let hash = Sha256::new_with_prefix(table).chain_update([0]).chain_update(&self.0);
        RowDigest(URL_SAFE_NO_PAD.encode(&hash.finalize()[..18]))
    }

    /// The cells of the key.
    pub fn key_cells(&self) -> impl Iterator<Item = &[u8]> {
        length_prefixed_parts(self.checksum_and_key().1)
    }
}

/// A hash of a table's name and a [`RowFingerprint`]. Dead letters and the list of replayed rows store it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowDigest(pub String);

fn length_prefix(part: &[u8]) -> Option<[u8; 2]> {
    u16::try_from(part.len()).ok().map(u16::to_be_bytes)
}

/// Appends the length of `part` in two bytes, and then `part`. `None` if it is too long.
pub fn push_length_prefixed(bytes: &mut Vec<u8>, part: &[u8]) -> Option<()> {
    bytes.extend(length_prefix(part)?);
    bytes.extend(part);
    Some(())
}

/// The parts that [`push_length_prefixed`] has appended.
pub fn length_prefixed_parts(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        let part;
        (part, bytes) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        Some(part)
    })
}

/// The times of some rows, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowTimes {
    /// No row is older, by its time column or by its commit.
    pub earliest_us: i64,
    /// No row was committed later.
    pub committed_us: i64,
}

/// What became of a row's event at one sink.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowOutcome {
    Acknowledged,
    /// The target dropped the record because of its id, which another event may have had, or for lack of a reader.
    Duplicate,
    Skipped,
    /// The dead letter is stored. Holds its error.
    DeadLetter(Box<str>),
}

impl RowOutcome {
    const MAX_ERROR_BYTES: usize = 1000;

    /// Keeps the start of the error, as one line.
    pub fn dead_letter(error: &str) -> Self {
        let start = &error[..error.floor_char_boundary(Self::MAX_ERROR_BYTES)];
        Self::DeadLetter(start.replace(char::is_control, " ").into())
    }
}

/// What the sinks have made of a row's event so far.
#[derive(Debug, Clone, Default)]
pub struct SinkOutcomes {
    settled: usize,
    pub acknowledged: usize,
    /// A dead letter, or else a duplicate.
    failure: Option<RowOutcome>,
}

impl SinkOutcomes {
    /// Adds one sink's outcome. Returns the row's own outcome when `needed` sinks have settled it, or have acknowledged it. An
    /// earlier mark would hide the row from the backfill or the refill of a sink that still lacks it.
    pub fn add(&mut self, outcome: &RowOutcome, needed: usize) -> Option<RowOutcome> {
        self.settled += 1;
        match outcome {
            RowOutcome::Acknowledged if self.acknowledged + 1 == needed => {
                self.acknowledged = needed;
                return Some(RowOutcome::Acknowledged);
            }
            RowOutcome::Acknowledged => self.acknowledged += 1,
            RowOutcome::DeadLetter(_) => self.failure = Some(outcome.clone()),
            RowOutcome::Duplicate => drop(self.failure.get_or_insert(RowOutcome::Duplicate)),
            RowOutcome::Skipped => {}
        }
        self.failure
            .take_if(|_| self.settled >= needed && self.acknowledged < needed)
    }
}

/// Travels with a row's event to the sinks. Each sink signs it when its target has acknowledged the record.
#[derive(Debug)]
pub struct DeliveryReceipt {
    pub table: Arc<FingerprintedTable>,
    pub fingerprint: RowFingerprint,
    pub times: RowTimes,
    pub signatures: AtomicUsize,
    /// The number of sinks that have left the event out, because they had it from an earlier session.
    pub left_out: AtomicUsize,
    /// One bit for each sink that has answered. A sink that restarts alone can get the same receipt again.
    pub answered_by: AtomicU32,
    pub is_filtered: AtomicBool,
    /// Only for the marks. With `cleanup.delete_skipped`, a skip is a signature too.
    pub outcomes: Mutex<SinkOutcomes>,
    /// The ids of the sinks that have made a dead letter of the row's event.
    pub refused_by: Mutex<Vec<String>>,
    pub schema_refs: Mutex<SchemaRefs>,
}

impl DeliveryReceipt {
    pub fn lock_schema_refs(&self) -> MutexGuard<'_, SchemaRefs> {
        self.schema_refs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn lock_outcomes(&self) -> MutexGuard<'_, SinkOutcomes> {
        self.outcomes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn lock_refusing_sinks(&self) -> MutexGuard<'_, Vec<String>> {
        self.refused_by.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of signatures, with this one.
    pub fn increment_confirmation_count(&self) -> usize {
        self.signatures.fetch_add(1, Ordering::Relaxed) + 1
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_row_gets_its_outcome_only_when_enough_sinks_have_settled_it() {
        use RowOutcome::{Acknowledged, Duplicate, Skipped};
        let dead = || RowOutcome::dead_letter("no");
        for (outcomes, expected) in [
            (vec![dead(), Acknowledged], vec![None, Some(dead())]),
            (vec![dead(), Duplicate], vec![None, Some(dead())]),
            (vec![Duplicate, Skipped], vec![None, Some(Duplicate)]),
            (vec![Acknowledged, Skipped], vec![None, None]),
            (
                vec![Acknowledged, dead(), Acknowledged],
                vec![None, Some(dead()), Some(Acknowledged)],
            ),
            (
                vec![Acknowledged, Acknowledged, dead()],
                vec![None, Some(Acknowledged), None],
            ),
        ] {
            let mut all = SinkOutcomes::default();
            assert_eq!(
                Vec::from_iter(outcomes.iter().map(|outcome| all.add(outcome, 2))),
                expected
            );
        }
    }

    proptest! {
        #[test]
        fn the_row_checksum_is_the_crc32_of_its_zero_terminated_cells(cells in vec(vec(any::<u8>(), 0..1500), 1..5)) {
            let values: Vec<_> = cells.iter().map(|cell| CellValue::Bytes(cell.clone().into())).collect();
            let fingerprint = RowFingerprint::new(&values, &[], &Vec::from_iter(0..cells.len())).unwrap();
            let expected = crc32fast::hash(&[cells.join(&0), vec![0]].concat());
            prop_assert_eq!(fingerprint.checksum_and_key().0, expected.to_be_bytes());
        }
    }
}
