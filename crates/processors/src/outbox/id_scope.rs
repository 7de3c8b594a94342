//! Keeps the ids of different outboxes apart, for a target that drops a message whose id it has seen.
//!
//! Two outboxes can both number their events from 1, so such an id gets its outbox's name as its scope. The ids of the
//! pipeline's first outbox have no scope: a pipeline with one outbox needs none, and an outbox that is added later must not
//! change its ids.

use std::sync::{Arc, OnceLock};

use tailpost_config::{NamePattern, SourceConfig};
use tailpost_core::position::UnprefixedIdOutbox;
use tailpost_core::row::{NameCase, Table};

use super::OutboxChange;

/// Finds the scope of an event's own id.
#[derive(Debug, Clone)]
pub(crate) struct EventIdNamespaces {
    /// The choice of a pipeline that has no checkpoint.
    of_file: UnprefixedIdOutbox,
    /// The checkpoint's choice. The source sets it before its first event.
    of_checkpoint: Arc<OnceLock<UnprefixedIdOutbox>>,
    /// The table of the previous row, with its scope.
    last: Option<(Arc<Table>, Option<Arc<str>>)>,
}

impl EventIdNamespaces {
    pub(crate) fn new(source: &SourceConfig, of_checkpoint: Arc<OnceLock<UnprefixedIdOutbox>>) -> Self {
        Self {
            of_file: source.default_outbox_with_unprefixed_ids(),
            of_checkpoint,
            last: None,
        }
    }

    /// `None` if the id needs no scope.
    pub(super) fn namespace_for_event_id(&mut self, change: OutboxChange<'_>, own_id: &str) -> Option<Arc<str>> {
        let bare = self.of_checkpoint.get().unwrap_or(&self.of_file);
        let scope = match change {
            OutboxChange::Message(message) => Some(&message.prefix)
                .filter(|prefix| !matches!(bare, UnprefixedIdOutbox::Prefix(bare) if **bare == ***prefix)),
            OutboxChange::Insert(row) => {
                self.last.take_if(|(last, _)| !Arc::ptr_eq(last, &row.table));
                let described = || (Arc::clone(&row.table), id_namespace_for_table(&row.table, bare));
                self.last.get_or_insert_with(described).1.as_ref()
            }
        };
        scope.filter(|_| !is_globally_unique_id(own_id)).cloned()
    }
}

fn id_namespace_for_table(table: &Table, bare: &UnprefixedIdOutbox) -> Option<Arc<str>> {
    let is_table = |name: NamePattern| name.matches_with_case(table.name_case, &table.schema, &table.name);
    let is_bare =
        matches!(bare, UnprefixedIdOutbox::Table(name) if NamePattern::parse_with_dots(name).is_ok_and(is_table));
    let name = format!("{}.{}", table.schema, table.name);
    (!is_bare).then(|| match table.name_case {
        NameCase::Sensitive => name.into(),
        NameCase::Insensitive => name.to_lowercase().into(),
    })
}

/// Whether the id contains a UUID, or is a UUID without dashes or a ULID. Targets remember the ids, so this rule must
/// never change.
fn is_globally_unique_id(id: &str) -> bool {
    let is_uuid = |text: &[u8]| {
        text.iter().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
    };
    let id = id.as_bytes();
    // Digits alone can be a counter that is padded with zeros.
    let has_letter = || id.iter().any(u8::is_ascii_alphabetic);
    match id {
        [b'0'..=b'7', ..] if id.len() == 26 => id.iter().all(u8::is_ascii_alphanumeric) && has_letter(),
        _ if id.len() == 32 => id.iter().all(u8::is_ascii_hexdigit) && has_letter(),
        _ => id.windows(36).any(is_uuid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuids_and_ulids_are_classified_as_globally_unique_ids_and_counters_are_not() {
        for id in [
            "3e11fa47-71ca-11e1-9e33-c80aa9429562",
            "evt_3E11FA47-71CA-11E1-9E33-C80AA9429562",
            "3e11fa4771ca11e19e33c80aa9429562",
            "01JD3M8Q5V7W9X2Y4Z6A8B0C1D",
        ] {
            assert!(is_globally_unique_id(id), "{id}");
        }
        for id in [
            "1",
            "order-1",
            &format!("{:026}", 1),
            &format!("{:032}", 1),
            &format!("INV{:023}", 1),
        ] {
            assert!(!is_globally_unique_id(id), "{id}");
        }
    }
}
