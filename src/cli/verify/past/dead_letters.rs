//! Finds the open dead letter of an event.

use std::collections::HashMap;

use bytes::Bytes;

use crate::stores::dead_letters::ListedDeadLetter;
use crate::supervisor::replay::scan::{ScanOutcome, ScannedEvent};

/// A description of each dead letter.
#[derive(Default)]
pub(super) struct DeadLetterIndex {
    by_position: HashMap<String, String>,
    /// For rows, which do not tell their position in the log.
    by_id_and_key: HashMap<(String, Option<Bytes>), String>,
}

impl DeadLetterIndex {
    pub(super) fn new(letters: Vec<ListedDeadLetter>) -> Self {
        let mut index = Self::default();
        for ListedDeadLetter { id, letter, .. } in letters {
            let text = format!(
                "number {id} in `tailpost dlq list`: {} ({})",
                letter.reason, letter.detail
            );
            index.by_id_and_key.insert((letter.event_id, letter.key), text.clone());
            index.by_position.insert(letter.position, text);
        }
        index
    }

    /// `position` is the text of the event's position.
    pub(super) fn describe(&self, event: &ScannedEvent, position: &str) -> Option<String> {
        let of_row = || {
            let key = match &event.outcome {
                _ if self.by_id_and_key.is_empty() || !event.position.is_backfilled() => return None,
                ScanOutcome::Record(record) => record.key.clone(),
                ScanOutcome::Refused(error, _) => error.outline.key.clone(),
                ScanOutcome::Filtered(_) => return None,
            };
            self.by_id_and_key.get(&(event.id.clone(), key))
        };
        self.by_position.get(position).or_else(of_row).cloned()
    }
}
