//! Tells an instance whether the reader of its source is the same pipeline. This module does no I/O.
//!
//! Beside the source's lock, a reader takes further locks whose numbers are hashes of its name and its patterns. MySQL can
//! only be asked for one lock by its name, so the numbers are chosen in such a way that another pipeline can compute those
//! which would fit itself.

use std::collections::BTreeSet;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tailpost_core::position::PipelineFileFacts;
use tailpost_core::scope::Scope;

/// The locks of a connection that is closing vanish one by one. So a foreign reader is believed only if it is still there
/// after this time.
pub const RECHECK_DELAY: Duration = Duration::from_millis(500);
/// Locks take the server's memory. Above this number of patterns, an identity lock says less about them.
const MAX_PATTERNS: usize = 16;
/// Stands for a schema or table that a pattern does not name exactly.
const WILDCARD: &str = "*";
/// Stands for any schema or table, for a pipeline whose own pattern has a wildcard there.
const ANY: &str = "?";

/// The lock numbers by which the instances of one pipeline know each other.
#[derive(Debug, Clone)]
pub struct IdentityLocks {
    /// Every tailpost that has identity locks holds this lock.
    product: i64,
    name: i64,
    /// The locks for this pipeline's patterns.
    patterns: BTreeSet<i64>,
    /// A reader whose patterns may overlap ours holds at least one of these locks.
    fitting: BTreeSet<i64>,
    /// The locks for the patterns as they are written, and for the destinations. The same pipeline holds one of each set.
    details: [BTreeSet<i64>; 2],
}

/// Who reads the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockHolder {
    SamePipeline,
    /// A pipeline with the same name whose patterns may overlap ours, but whose file has other patterns or destinations.
    Similar,
    OtherName,
    /// A pipeline with the same name that selects other events.
    OtherScope,
    /// Another program, or a tailpost without identity locks.
    Unknown,
}

impl LockHolder {
    pub fn is_other_pipeline(self) -> bool {
        matches!(self, Self::OtherName | Self::OtherScope)
    }
}

impl IdentityLocks {
    pub fn new(name: &str, scope: &Scope) -> Self {
        let exact = |pattern: &str| {
            if pattern.contains(['*', '%', '?']) {
                WILDCARD.to_owned()
            } else {
                pattern.to_lowercase()
            }
        };
        let prefixes = scope.prefixes.iter().map(|prefix| ("prefix", "", prefix.as_str()));
        let tables = scope.table_patterns().map(|(schema, table)| ("table", schema, table));
        let patterns = prefixes.chain(tables);
        let mut patterns: BTreeSet<_> = patterns
            .map(|(kind, schema, table)| (kind, exact(schema), exact(table)))
            .collect();
        if patterns.len() > MAX_PATTERNS {
            patterns = (patterns
                .into_iter()
                .map(|(kind, schema, _)| (kind, schema, exact(WILDCARD))))
            .collect();
        }
        if patterns.len() > MAX_PATTERNS {
            patterns = (patterns
                .into_iter()
                .map(|(kind, _, table)| (kind, exact(WILDCARD), table)))
            .collect();
        }
        let numbers = |forms: fn(&str) -> [&str; 2]| {
            let mut numbers = BTreeSet::new();
            for (kind, schema, table) in &patterns {
                for schema in forms(schema) {
                    numbers.extend(forms(table).map(|table| hash_to_lock_number(&[name, kind, schema, table])));
                }
            }
            numbers
        };
        Self {
            product: hash_to_lock_number(&[]),
            name: hash_to_lock_number(&[name]),
            patterns: numbers(|part| [part, ANY]),
            fitting: numbers(|part| if part == WILDCARD { [ANY; 2] } else { [part, WILDCARD] }),
            details: Default::default(),
        }
    }

    /// Adds the locks that tell the same pipeline from a similar one.
    pub(crate) fn with_pattern_and_destination_locks(self, name: &str, file: &PipelineFileFacts) -> Self {
        let scope = &file.selected;
        let database = file.database_for_unqualified_patterns().unwrap_or_default();
        let patterns = scope.prefixes.iter().chain(&scope.outboxes).chain(&scope.tables);
        let details: [BTreeSet<i64>; 2] = [
            patterns
                .map(|pattern| hash_to_lock_number(&[name, "pattern", database, pattern]))
                .collect(),
            file.destinations
                .iter()
                .map(|hash| hash_to_lock_number(&[name, "destination", hash]))
                .collect(),
        ];
        // The lowest numbers of two long lists are mostly the same if the lists are.
        let details = details.map(|numbers| numbers.into_iter().take(MAX_PATTERNS).collect());
        Self { details, ..self }
    }

    /// The locks that this pipeline's reader holds.
    pub fn locks_to_hold(&self) -> impl Iterator<Item = i64> {
        [self.product, self.name]
            .into_iter()
            .chain(self.patterns.iter().chain(self.details.iter().flatten()).copied())
    }

    /// The locks that [`Self::identify_holder`] must know of.
    pub fn locks_to_query(&self) -> impl Iterator<Item = i64> {
        [self.product, self.name]
            .into_iter()
            .chain(self.fitting.iter().chain(self.details.iter().flatten()).copied())
    }

    /// Identifies the reader that holds these locks.
    pub fn identify_holder(&self, held: &BTreeSet<i64>) -> LockHolder {
        match (held.contains(&self.product), held.contains(&self.name)) {
            (false, _) => LockHolder::Unknown,
            (true, false) => LockHolder::OtherName,
            (true, true) if held.is_disjoint(&self.fitting) => LockHolder::OtherScope,
            (true, true) if self.details.iter().any(|numbers| held.is_disjoint(numbers)) => LockHolder::Similar,
            (true, true) => LockHolder::SamePipeline,
        }
    }
}

/// The numbers are never negative, so that SQL needs no care with them. Other versions of tailpost compute the same.
fn hash_to_lock_number(parts: &[&str]) -> i64 {
    let digest = Sha256::digest(format!("tailpost badge\0{}", parts.join("\0")));
    let bytes = digest.first_chunk::<8>().copied().unwrap_or_default();
    i64::from_be_bytes(bytes) & i64::MAX
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tables<S: ToString>(patterns: &[S]) -> Scope {
        Scope {
            outboxes: patterns.iter().map(ToString::to_string).collect(),
            ..Scope::default()
        }
    }

    fn seen(reader: &IdentityLocks, by: &IdentityLocks) -> LockHolder {
        let shown: BTreeSet<i64> = reader.locks_to_hold().collect();
        by.identify_holder(&by.locks_to_query().filter(|number| shown.contains(number)).collect())
    }

    #[test]
    fn a_lock_holder_with_another_name_or_other_tables_is_another_pipeline() {
        let identity_locks = |name, pattern| {
            let file = PipelineFileFacts {
                selected: tables(&[pattern]),
                destinations: ["topic".to_owned()].into(),
                ..PipelineFileFacts::default()
            };
            IdentityLocks::new(name, &file.selected).with_pattern_and_destination_locks(name, &file)
        };
        let production = identity_locks("orders", "shop.outbox");
        let holder = |name, pattern| seen(&production, &identity_locks(name, pattern));
        assert_eq!(holder("orders", "staging_*.outbox"), LockHolder::Similar);
        assert_eq!(holder("orders", "shop.outbox"), LockHolder::SamePipeline);
        assert_eq!(holder("orders2", "shop.outbox"), LockHolder::OtherName);
        assert_eq!(holder("orders", "staging.outbox"), LockHolder::OtherScope);
        assert_eq!(holder("orders", "staging.*"), LockHolder::OtherScope);
        assert_eq!(holder("orders", "payments"), LockHolder::OtherScope);
        assert_eq!(production.identify_holder(&BTreeSet::new()), LockHolder::Unknown);
    }

    #[test]
    fn the_lock_number_for_a_name_is_stable_across_versions() {
        assert_eq!(hash_to_lock_number(&["orders"]), 2_833_757_381_148_182_413);
    }

    #[test]
    fn a_pipeline_with_many_table_patterns_holds_a_bounded_number_of_locks() {
        let patterns: Vec<String> = (0..500)
            .map(|number| format!("tenant{number}.outbox{number}"))
            .collect();
        assert!(IdentityLocks::new("orders", &tables(&patterns)).locks_to_hold().count() <= 2 + 4 * MAX_PATTERNS);
    }

    proptest! {
        #[test]
        fn a_lock_holder_with_the_same_name_and_overlapping_tables_is_the_same_pipeline(
            one in prop::collection::vec("([abA*?]{1,2}\\.)?[abA*?]{1,2}", 1..24),
            other in prop::collection::vec("([abA*?]{1,2}\\.)?[abA*?]{1,2}", 1..24),
        ) {
            let (one, other) = (tables(&one), tables(&other));
            let holder = seen(&IdentityLocks::new("orders", &one), &IdentityLocks::new("orders", &other));
            prop_assert!(!one.overlaps(&other) || !holder.is_other_pipeline());
        }
    }
}
