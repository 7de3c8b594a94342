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

    /// One line for each dead letter that has one of these sorted ids or positions.
    pub(super) fn describe_ids<'a>(&'a self, ids: &'a [String]) -> impl Iterator<Item = String> + 'a {
        let by_id = self.by_id_and_key.iter().map(|((id, _), text)| (id, text));
        let listed = by_id
            .chain(&self.by_position)
            .filter(|(id, _)| ids.binary_search(id).is_ok());
        listed.map(|(id, text)| format!("`{id}` has an open dead letter, {text}"))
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
