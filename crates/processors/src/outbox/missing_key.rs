//! Detects events that lack the field for their key. Records without a key are not ordered per aggregate.
//!
//! For tables, the sources detect this in advance. The members of a message are known only when it is processed.

use std::collections::HashSet;

use super::{KeySource, OutboxChange, RecordMapping};
use crate::UnknownColumn;
use crate::field::{EventFields, FieldValue};

/// The maximum number of outboxes to report. An application that keeps inventing prefixes must not fill the memory or
/// the log.
const MAX_OUTBOXES: usize = 100;

/// The outboxes whose events lacked the field for the key. Each prefix and each table is reported once.
#[derive(Debug, Default)]
pub(super) struct KeylessEventTracker {
    noted: HashSet<String>,
    unreported: Vec<UnknownColumn>,
}

impl KeylessEventTracker {
    /// Notes an event whose record has no key. A null aggregate id is not reported, because the application chose it.
    #[cold]
    pub(super) fn note_event_without_key(
        &mut self,
        change: OutboxChange<'_>,
        mapping: &RecordMapping,
        fields: &EventFields<'_>,
    ) {
        let outbox = match change {
            OutboxChange::Message(message) => &*message.prefix,
            OutboxChange::Insert(row) => &row.table.name,
        };
        if matches!(fields, EventFields::None { .. }) || self.noted.len() >= MAX_OUTBOXES || self.noted.contains(outbox)
        {
            return;
        }
        let slot = match &mapping.key {
            Some(KeySource::Absent) => return,
            Some(KeySource::Field(field)) => field.slot,
            _ => mapping.columns.aggregate_id,
        };
        let path = match &mapping.key {
            Some(KeySource::Template(_)) => "a field of the `key` template",
            _ if fields.field(slot) == FieldValue::Missing => mapping.names.name(slot),
            _ => return,
        };
        self.noted.insert(outbox.to_owned());
        self.unreported.push(UnknownColumn {
            table: outbox.to_owned(),
            path: path.to_owned(),
            is_meant: true,
        });
    }

    pub(super) fn take_unreported_missing_key_fields(&mut self) -> Vec<UnknownColumn> {
        std::mem::take(&mut self.unreported)
    }
}
