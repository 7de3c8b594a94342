//! The input of the filter, mask and validate processors: changes of captured tables, and outbox events.

use tailpost_config::syntax::pattern::OutboxPattern;
use tailpost_core::event::{Change, ChangeEvent, LogMessage, Operation, RowChange, SelectedAs};

use super::outbox::OutboxChange;

/// A row's change or a message that a processor inspects.
#[derive(Debug, Clone, Copy)]
pub(super) enum InspectedChange<'a> {
    /// A change of a captured table, or an INSERT into an outbox table.
    Row(&'a RowChange),
    /// An outbox event that was written as a message in the log.
    Message(&'a LogMessage),
}

impl<'a> InspectedChange<'a> {
    /// The event's row or message. `None` for a change that is not an event, such as an UPDATE of an outbox row, and
    /// for an oversized or unreadable change.
    pub(super) fn from_event(event: &'a ChangeEvent) -> Option<Self> {
        match (&event.change, event.selection) {
            (Change::Row(row), SelectedAs::Table) => Some(Self::Row(row)),
            _ => match OutboxChange::from_event(event)? {
                OutboxChange::Insert(row) => Some(Self::Row(row)),
                OutboxChange::Message(message) => Some(Self::Message(message)),
            },
        }
    }

    /// Whether any of the patterns matches the row's table or the message's prefix.
    pub(super) fn table_or_prefix_matches_any(self, patterns: &[OutboxPattern]) -> bool {
        patterns.iter().any(|pattern| match self {
            Self::Row(row) => pattern.matches_table_with_case(row.table.name_case, &row.table.schema, &row.table.name),
            Self::Message(message) => pattern.matches_prefix(&message.prefix),
        })
    }

    pub(super) fn operation(self) -> Operation {
        match self {
            Self::Row(row) => row.operation,
            Self::Message(_) => Operation::Insert,
        }
    }
}
