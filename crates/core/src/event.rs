//! The change event, which a source decodes from the database's log and passes to the processors.

use std::sync::Arc;

use bytes::Bytes;

use crate::position::{EventPosition, Lsn};
use crate::receipt::DeliveryReceipt;
use crate::report::Diagnosis;
use crate::row::{CellValue, Row, Table};

/// One change from a committed transaction, or one non-transactional message.
#[derive(Debug, Clone)]
pub struct ChangeEvent {
    /// The event's position in the log. It is safe to resume reading just after it.
    pub position: EventPosition,
    /// When the transaction committed, in microseconds since 1970 (UTC). For a non-transactional message, this is the
    /// time when the server sent it.
    pub commit_time_us: i64,
    pub selection: SelectedAs,
    pub change: Change,
    /// `None` if the transaction was made on this server, and always for a binlog.
    pub replicated_from: Option<Arc<ReplicationOrigin>>,
    /// `None` unless the cleanup may delete the event's row once the event is settled.
    pub receipt: Option<Arc<DeliveryReceipt>>,
}

/// The replication origin of a PostgreSQL transaction that another server made first.
#[derive(Debug, PartialEq, Eq)]
pub struct ReplicationOrigin {
    pub name: String,
    /// The commit's place in the origin's log.
    pub lsn: Lsn,
}

impl ChangeEvent {
    /// Copies the event's data, so that the event no longer keeps a shared read buffer alive.
    pub fn detach_from_buffer(&mut self) {
        self.change.detach_from_buffer();
    }

    /// The size of the event's message or rows, in bytes.
    pub fn byte_len(&self) -> usize {
        self.change.byte_len()
    }
}

/// The part of the pipeline file that selected the event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SelectedAs {
    /// The event was selected by `outbox.prefixes` or `outbox.tables`.
    Outbox,
    /// The event is a change of a captured table, selected by `tables`.
    Table,
}

#[derive(Debug, Clone)]
pub enum Change {
    /// A message that an application wrote with `pg_logical_emit_message`.
    Message(LogMessage),
    Row(RowChange),
    /// A message or row larger than the source's `max_message_bytes`. Its bytes were discarded while they were read.
    Oversized(OversizedChange),
    Unreadable(Box<UnreadableChange>),
}

impl Change {
    pub fn detach_from_buffer(&mut self) {
        match self {
            Self::Message(message) => message.content = Bytes::copy_from_slice(&message.content),
            Self::Row(row) => row
                .before
                .iter_mut()
                .chain(&mut row.after)
                .for_each(Row::detach_from_buffer),
            Self::Oversized(_) => {}
            Self::Unreadable(unreadable) => unreadable.change.detach_from_buffer(),
        }
    }

    pub fn byte_len(&self) -> usize {
        match self {
            Self::Message(message) => message.content.len(),
            Self::Row(row) => row.before.iter().chain(&row.after).map(Row::byte_len).sum(),
            Self::Oversized(_) => 0,
            Self::Unreadable(unreadable) => unreadable.change.byte_len(),
        }
    }

    /// Marks the change as only partly readable. If the change already has such reasons, this one is added to them.
    pub fn with_unreadable_reason(self, reason: UnreadableReason) -> Self {
        match self {
            Self::Oversized(_) => self,
            Self::Unreadable(mut unreadable) => {
                unreadable.reasons.push(reason);
                Self::Unreadable(unreadable)
            }
            change => Self::Unreadable(Box::new(UnreadableChange {
                change,
                reasons: vec![reason],
            })),
        }
    }

    /// The row that this change inserts, with the cells that are known. `None` for any other change.
    pub fn inserted_row(&self) -> Option<(&Arc<Table>, &Row)> {
        let change = match self.underlying_change() {
            Self::Row(change) => change,
            Self::Oversized(oversized) => oversized.outline.as_deref()?,
            Self::Message(_) | Self::Unreadable(_) => return None,
        };
        let row = change
            .after
            .as_ref()
            .filter(|_| change.operation == Operation::Insert)?;
        Some((&change.table, row))
    }

    /// The underlying message or row, even if it was only partly readable.
    pub fn underlying_change(&self) -> &Self {
        match self {
            Self::Unreadable(unreadable) => &unreadable.change,
            change => change,
        }
    }
}

/// A message or row that the source could read only in part. The event is invalid if the pipeline needs the missing part.
#[derive(Debug, Clone)]
pub struct UnreadableChange {
    /// The readable part of the change. An unreadable cell holds its raw bytes. Columns without a known name are called
    /// `@1`, `@2`, and so on.
    pub change: Change,
    pub reasons: Vec<UnreadableReason>,
}

/// One reason why a change is [`UnreadableChange`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadableReason {
    /// The affected columns; `None` if the whole change is affected.
    pub columns: Option<Vec<String>>,
    /// Contains no value from the row.
    pub reason: Diagnosis,
    /// Whether the row is whole, and only lacks the form of its `layout`.
    pub is_layout_mismatch: bool,
}

impl UnreadableReason {
    /// Whether the reason affects any of these columns.
    pub fn affects_any_column(&self, names: &[String]) -> bool {
        let is_affected = |name| self.columns.as_ref().is_none_or(|columns| columns.contains(name));
        names.iter().any(is_affected)
    }
}

#[derive(Debug, Clone)]
pub struct LogMessage {
    /// The message's prefix. Messages with the same prefix share this string.
    pub prefix: Arc<str>,
    /// The message exactly as the application wrote it. It may contain any bytes.
    pub content: Bytes,
}

/// A change of a table's row. An UPDATE of an outbox table is only reported, so it carries no row data.
#[derive(Debug, Clone)]
pub struct RowChange {
    pub operation: Operation,
    pub table: Arc<Table>,
    /// The old row of an UPDATE or DELETE, with only the columns of the table's replica identity.
    pub before: Option<Row>,
    /// The new row of an INSERT or UPDATE.
    pub after: Option<Row>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    Insert,
    Update,
    Delete,
    Truncate,
}

impl Operation {
    /// The letter for this operation in the `op` member of a change envelope.
    pub fn op_code(self) -> &'static str {
        match self {
            Self::Insert => "c",
            Self::Update => "u",
            Self::Delete => "d",
            Self::Truncate => "t",
        }
    }
}

/// The facts that remain about a change that was too large to keep.
#[derive(Debug, Clone)]
pub struct OversizedChange {
    pub origin: ChangeOrigin,
    /// The size of the change as the server sent it, in bytes.
    pub bytes: u64,
    /// The size limit that the change exceeded, in bytes.
    pub limit: u64,
    /// The small cells of an inserted row, as far as they were read. The cleanup finds the row by them.
    pub outline: Option<Box<RowChange>>,
}

impl OversizedChange {
    /// The largest cell that an outline keeps. No database allows a longer key.
    const CELL_BYTES: usize = 4096;

    /// Makes the outline of an inserted row from its first cells.
    pub fn partial_insert_from_first_cells(table: &Arc<Table>, mut values: Vec<CellValue>) -> Box<RowChange> {
        values.resize(table.columns.len(), CellValue::Absent);
        for value in &mut values {
            if value.bytes().is_some_and(|bytes| bytes.len() > Self::CELL_BYTES) {
                *value = CellValue::Absent;
            }
        }
        let mut row = Row { values };
        row.detach_from_buffer();
        Box::new(RowChange {
            operation: Operation::Insert,
            table: Arc::clone(table),
            before: None,
            after: Some(row),
        })
    }
}

/// The message prefix or the table that a change belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeOrigin {
    Prefix(String),
    /// A table, as `schema.table`.
    Table(String),
}

impl ChangeOrigin {
    pub fn name(&self) -> &str {
        match self {
            Self::Prefix(name) | Self::Table(name) => name,
        }
    }
}
