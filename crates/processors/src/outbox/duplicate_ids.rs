//! Notices different events of one outbox that have the same id. No catalog can show that for an id which the
//! application writes. An application may write one event twice on purpose, so the contents must differ.
//!
//! This is a sample, so that a backlog does not pay for it: the first events of each batch are compared with the ids of
//! earlier samples. At a low rate, the sample has every event.

use std::collections::HashMap;
use std::hash::BuildHasher;

use tailpost_core::event::ChangeEvent;
use tailpost_core::position::EventPosition;

use super::OutboxChange;
use super::noted_outboxes::NotedOutboxes;
use super::record_parts::StandardFieldTexts;
use crate::field::FieldValue;

const SAMPLE_OF_A_BATCH: u32 = 16;
/// The maximum number of ids to remember.
const MAX_IDS: usize = 4096;
/// Longer payloads are compared by their length and their start.
const COMPARED_BYTES: usize = 4096;

/// The outboxes that gave one id to two events. Each table and each prefix is reported once.
#[derive(Debug, Default)]
pub(super) struct DuplicateIdDetector {
    /// Number of ids of the current batch that were compared.
    sampled: u32,
    /// For the hash of an outbox's name together with an id, the hash of the event's content.
    seen: HashMap<u64, u64>,
    /// The number of the last sampled row in its backfill; `None` if `seen` is from the log.
    last_row: Option<u64>,
    outboxes: NotedOutboxes,
}

impl DuplicateIdDetector {
    /// Notes an event's own id.
    #[inline]
    pub(super) fn sample_id_for_duplicate_check(
        &mut self,
        event: &ChangeEvent,
        change: OutboxChange<'_>,
        texts: &StandardFieldTexts<'_>,
        payload: FieldValue<'_>,
    ) {
        if self.sampled < SAMPLE_OF_A_BATCH
            && let Some(id) = texts.explicit_event_id()
        {
            let payload = match payload {
                FieldValue::Json { text, .. } => text.as_bytes(),
                FieldValue::Cell { text: bytes, .. } | FieldValue::Binary(bytes) => bytes,
                FieldValue::Missing | FieldValue::Null => &[],
            };
            let names = [&texts.aggregate_id, &texts.event_type].map(|text| text.as_ref().map(|text| text.as_str()));
            let content = (names, payload.len(), payload.get(..COMPARED_BYTES).unwrap_or(payload));
            self.check_for_duplicate_id(change, id, self.seen.hasher().hash_one(content), &event.position);
        }
    }

    #[cold]
    fn check_for_duplicate_id(&mut self, change: OutboxChange<'_>, id: &str, content: u64, position: &EventPosition) {
        self.sampled += 1;
        let (schema, name) = match change {
            OutboxChange::Message(message) => (None, &*message.prefix),
            OutboxChange::Insert(row) => (Some(&row.table.schema), &*row.table.name),
        };
        let row = match position.whole_change_position() {
            EventPosition::Backfill(row) => Some(row.number),
            _ => None,
        };
        // A refill repeats events of the log and of an earlier refill. It numbers its rows anew.
        let may_repeat = match (std::mem::replace(&mut self.last_row, row), row) {
            (Some(last), Some(row)) => row <= last,
            (last, row) => last != row,
        };
        if may_repeat || self.seen.len() >= MAX_IDS {
            self.seen.clear();
        }
        let hash = self.seen.hasher().hash_one((schema, name, id));
        if self
            .seen
            .insert(hash, content)
            .is_some_and(|earlier| earlier != content)
        {
            self.outboxes.note(change);
        }
    }

    /// Ends a batch. Returns the outboxes that were found since the last call.
    pub(super) fn take_outboxes_with_duplicate_ids(&mut self) -> Vec<String> {
        self.sampled = 0;
        self.outboxes.take_unreported()
    }
}
