//! Finds the open dead letter of an event.

use std::collections::HashMap;
use std::path::Path;

use bytes::Bytes;
use tailpost_config::Pipeline;
use tailpost_stores::dead_letters::ListedDeadLetter;
use tailpost_stores::dead_letters::access::{DeadLetterAccessError, for_each_open_dead_letter};
use tailpost_stores::dead_letters::given_up::with_each_given_up_events_store;

use tailpost_readers::scan::{ScanOutcome, ScannedEvent};

/// A description of each dead letter.
#[derive(Default)]
pub struct DeadLetterIndex {
    by_position: HashMap<String, String>,
    /// For rows, which do not tell their position in the log.
    by_id_and_key: HashMap<(String, Option<Bytes>), String>,
}

impl DeadLetterIndex {
    /// `pipeline` is the whole file's.
    pub async fn read(pipeline: &Pipeline, sink: &str, state_dir: &Path) -> Result<Self, DeadLetterAccessError> {
        let mut index = Self::default();
        let given_up = with_each_given_up_events_store(pipeline, state_dir);
        let of_given_up = given_up.iter().map(|pipeline| (pipeline, "dlq list --given-up"));
        for (pipeline, command) in [(pipeline, "dlq list")].into_iter().chain(of_given_up) {
            for_each_open_dead_letter(pipeline, sink, state_dir, false, &mut |listed| {
                index.add(listed, command)
            })
            .await?;
        }
        Ok(index)
    }

    fn add(&mut self, ListedDeadLetter { id, letter, .. }: ListedDeadLetter, command: &str) {
        let text = format!(
            "number {id} in `tailpost {command}`: {} ({})",
            letter.reason, letter.detail
        );
        self.by_id_and_key.insert((letter.event_id, letter.key), text.clone());
        self.by_position.insert(letter.position, text);
    }

    /// One line for each dead letter that has one of these sorted ids or positions.
    pub fn describe_letters_with_ids<'a>(&'a self, ids: &'a [String]) -> impl Iterator<Item = String> + 'a {
        let by_id = self.by_id_and_key.iter().map(|((id, _), text)| (id, text));
        let listed = by_id
            .chain(&self.by_position)
            .filter(|(id, _)| ids.binary_search(id).is_ok());
        listed.map(|(id, text)| format!("`{id}` has an open dead letter, {text}"))
    }

    /// `position` is the text of the event's position.
    pub(super) fn describe_letter_of_event(&self, event: &ScannedEvent, position: &str) -> Option<String> {
        let of_row = || {
            let key = match &event.outcome {
                _ if self.by_id_and_key.is_empty() || !event.position.is_backfilled() => return None,
                ScanOutcome::Record(record) => record.unencoded_key().cloned(),
                ScanOutcome::Refused(error, _) => error
                    .unencoded_record()
                    .map_or(&error.partial_record.key, |record| &record.key)
                    .clone(),
                ScanOutcome::Filtered(_) => return None,
            };
            self.by_id_and_key.get(&(event.id.clone(), key))
        };
        self.by_position.get(position).or_else(of_row).cloned()
    }
}
