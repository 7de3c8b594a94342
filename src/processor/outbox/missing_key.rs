//! Notices events that lack the field which their key is made of. Records without a key have no order per aggregate.
//!
//! The sources find this beforehand for the tables that they can see. The members of a message are known only here.

use std::collections::HashSet;

use super::{Layout, OutboxChange};
use crate::processor::UnknownColumn;
use crate::processor::field::{Field, Fields};

/// An application that makes up prefixes must fill neither the memory nor the log.
const MAX_OUTBOXES: usize = 100;

/// Notes each prefix and each table once.
#[derive(Debug, Default)]
pub(super) struct MissingKeys {
    noted: HashSet<String>,
    untold: Vec<UnknownColumn>,
}

impl MissingKeys {
    /// Takes an event whose record has no key. A field that is there and null is the application's choice.
    #[cold]
    pub(super) fn note(&mut self, change: OutboxChange<'_>, layout: &Layout, fields: &Fields<'_>) {
        let outbox = match change {
            OutboxChange::Message(message) => &*message.prefix,
            OutboxChange::Insert(row) => &row.table.name,
        };
        if matches!(fields, Fields::None) || self.noted.len() >= MAX_OUTBOXES || self.noted.contains(outbox) {
            return;
        }
        let slot = layout.columns.aggregate_id;
        let path = match &layout.key {
            Some(_) => "a field of the `key` template",
            None if fields.field(slot) == Field::Missing => layout.names.name(slot),
            None => return,
        };
        self.noted.insert(outbox.to_owned());
        self.untold.push(UnknownColumn {
            table: outbox.to_owned(),
            path: path.to_owned(),
            is_meant: true,
        });
    }

    pub(super) fn take(&mut self) -> Vec<UnknownColumn> {
        std::mem::take(&mut self.untold)
    }
}
