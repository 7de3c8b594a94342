//! Collects the outboxes that have shown a fault, so that each is reported once.

use std::collections::HashSet;

use super::OutboxChange;

/// An application that keeps inventing prefixes must not fill the memory or the log.
const MAX_OUTBOXES: usize = 100;

impl OutboxChange<'_> {
    /// The prefix of a message, or the full name of a row's table.
    pub(super) fn outbox_name(self) -> String {
        match self {
            Self::Message(message) => message.prefix.to_string(),
            Self::Insert(row) => format!("{}.{}", row.table.schema, row.table.name),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct NotedOutboxes {
    noted: HashSet<String>,
    unreported: Vec<String>,
}

impl NotedOutboxes {
    #[cold]
    pub(super) fn note(&mut self, change: OutboxChange<'_>) {
        let outbox = change.outbox_name();
        if self.noted.len() < MAX_OUTBOXES && !self.noted.contains(&outbox) {
            self.noted.insert(outbox.clone());
            self.unreported.push(outbox);
        }
    }

    pub(super) fn take_unreported(&mut self) -> Vec<String> {
        std::mem::take(&mut self.unreported)
    }
}
