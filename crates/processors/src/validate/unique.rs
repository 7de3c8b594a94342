//! The rule `unique`: events with the same idempotency key must have the same payload.
//!
//! The rule remembers 64 bits of the SHA-256 of each key's first payload. Payloads are compared byte for byte.

use std::sync::{Arc, Mutex, PoisonError};

use sha2::{Digest, Sha256};
use tailpost_config::pipeline;
use tailpost_config::pipeline::BrokenRuleAction;
use tailpost_core::position::EventPosition;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_sequence_rules::{SequenceNumbers, SharedSequenceNumbers};

use super::{field_text, rule_key};
use crate::error::EventProblem;
use crate::field::{EventFields, FieldPath, FieldRegistry, FieldValue};

#[derive(Debug)]
pub(crate) struct UniqueRule {
    key: Vec<FieldPath>,
    /// The names of the key's fields, for error messages and dead letters.
    key_names: Vec<String>,
    on_conflict: BrokenRuleAction,
    max_keys: usize,
    digests: SharedSequenceNumbers,
    /// Whether each event counts as a conflict, without a comparison.
    assumes_conflict: bool,
    seen: KeyConflicts,
}

/// The events that reused an idempotency key with a different payload, whether or not they were rejected.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyConflicts {
    pub count: u64,
    /// The text and the position of the last conflict that passed with a warning.
    pub warned: Option<(Diagnosis, String)>,
}

impl UniqueRule {
    /// The rule remembers keys in memory only, until [`Self::use_stored_digests`] is called.
    pub(super) fn new(config: &pipeline::UniqueConfig, names: &mut FieldRegistry) -> Self {
        Self {
            key: config.key.iter().map(|path| names.register_path(path)).collect(),
            key_names: config.key.iter().map(|path| path.join(".")).collect(),
            on_conflict: config.on_conflict,
            max_keys: config.max_keys,
            digests: Arc::new(Mutex::new(SequenceNumbers::new(config.max_keys))),
            assumes_conflict: false,
            seen: KeyConflicts::default(),
        }
    }

    pub(crate) fn max_keys(&self) -> usize {
        self.max_keys
    }

    /// Makes the rule use these payload digests, which are kept across restarts.
    pub(crate) fn use_stored_digests(&mut self, digests: SharedSequenceNumbers) {
        self.digests = digests;
    }

    /// Makes each event a conflict, if the rule's key has these fields.
    pub(crate) fn assume_conflict_in(&mut self, fields: &[String]) {
        self.assumes_conflict = self.key_names == fields;
    }

    pub(crate) fn take_conflicts(&mut self) -> KeyConflicts {
        std::mem::take(&mut self.seen)
    }

    /// Compares the payload with the first payload of the event's key. An event without a key passes.
    ///
    /// # Errors
    /// The payloads differ, and `on_conflict` refuses the event.
    pub(super) fn check_key_conflict(
        &mut self,
        fields: &EventFields<'_>,
        payload: FieldValue<'_>,
        at: &EventPosition,
    ) -> Result<(), EventProblem> {
        if !self.assumes_conflict && !self.differs_from_first_payload(fields, payload) {
            return Ok(());
        }
        self.seen.count += 1;
        let problem = EventProblem::KeyConflict {
            fields: self.key_names.clone(),
            action: self.on_conflict,
        };
        match self.on_conflict {
            BrokenRuleAction::Ignore => Ok(()),
            BrokenRuleAction::Warn => {
                self.seen.warned = Some((problem.diagnosis(), at.to_string()));
                Ok(())
            }
            BrokenRuleAction::Invalid | BrokenRuleAction::DeadLetter | BrokenRuleAction::Halt => Err(problem),
        }
    }

    /// Remembers the payload if it is the first of its key.
    fn differs_from_first_payload(&self, fields: &EventFields<'_>, payload: FieldValue<'_>) -> bool {
        let is_empty = |path| field_text(fields, path).is_none_or(|text| text.is_empty());
        if payload == FieldValue::Missing || self.key.iter().all(is_empty) {
            return false;
        }
        let Some(key) = rule_key::join_fields_into_key(&self.key, fields) else {
            return false;
        };
        let digest = payload_digest(payload);
        let mut digests = self.digests.lock().unwrap_or_else(PoisonError::into_inner);
        digests.first_seen_number_or_insert(key, digest) != digest
    }
}

/// The first 64 bits of the payload's SHA-256. A null payload gives 0, so it differs from an empty payload.
fn payload_digest(payload: FieldValue<'_>) -> i64 {
    let hash = payload.bytes().map(Sha256::digest);
    let first = hash.and_then(|hash| hash.first_chunk().copied());
    first.map_or(0, i64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tailpost_core::position::{Lsn, PostgresEventPosition};

    use super::*;

    /// Returns for each message whether the rule lets it pass.
    fn passes(key: &[&str], max_keys: usize, messages: &[&'static str]) -> Vec<bool> {
        let config = pipeline::UniqueConfig {
            key: key.iter().map(|name| vec![(*name).to_owned()]).collect(),
            on_conflict: BrokenRuleAction::DeadLetter,
            max_keys,
        };
        let mut names = FieldRegistry::default();
        let mut rule = UniqueRule::new(&config, &mut names);
        let payload = names.register_path(&["p".to_owned()]);
        let at = EventPosition::Postgres(PostgresEventPosition {
            base: Lsn(1),
            partial: None,
            last_event_end: Lsn(1),
            xid: None,
            stamp: 0,
        });
        let look = |message: &&'static str| {
            let message = Bytes::from_static(message.as_bytes());
            let fields = names.extract_message_fields(&message).unwrap();
            rule.check_key_conflict(&fields, fields.field_at_path(&payload), &at)
                .is_ok()
        };
        messages.iter().map(look).collect()
    }

    #[test]
    fn a_repeated_idempotency_key_is_accepted_only_with_the_same_payload_as_the_first_time() {
        let (one, two) = (r#"{"k":"a","p":1}"#, r#"{"k":"a","p":2}"#);
        let (other_key, null) = (r#"{"k":"b","p":2}"#, r#"{"k":"a","p":null}"#);
        assert_eq!(
            passes(&["k"], 9, &[one, one, two, other_key, two, null, one]),
            [true, true, false, true, false, false, true]
        );
    }

    #[test]
    fn an_event_with_an_incomplete_key_passes_the_uniqueness_check() {
        let messages = [
            r#"{"k":"a","p":1}"#,
            r#"{"k":"a","p":2}"#,
            r#"{"k":"","l":"","p":1}"#,
            r#"{"k":"","l":"","p":2}"#,
            r#"{"k":"a","l":"bc","p":1}"#,
            r#"{"k":"ab","l":"c","p":2}"#,
        ];
        assert_eq!(passes(&["k", "l"], 9, &messages), [true; 6]);
    }

    #[test]
    fn at_the_key_limit_the_least_recently_seen_key_is_evicted() {
        let messages = [
            r#"{"k":"a","p":1}"#,
            r#"{"k":"b","p":1}"#,
            r#"{"k":"a","p":1}"#,
            r#"{"k":"c","p":1}"#,
            r#"{"k":"a","p":2}"#,
            r#"{"k":"b","p":2}"#,
        ];
        assert_eq!(passes(&["k"], 2, &messages), [true, true, true, true, false, true]);
    }
}
