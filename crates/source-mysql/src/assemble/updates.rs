//! The rule for an UPDATE of an outbox row.
//!
//! In the transaction that has inserted the row, the UPDATE changes the row's event. A later UPDATE is no event. It halts only
//! if it replaces a payload under a unique index that can swallow events, because it may then be an upsert. An UPDATE that
//! empties the payload is a purge, and changes nothing.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher};
use std::mem;

use tailpost_binlog::events::RowsEvent;
use tailpost_binlog::rows::{RowError, RowIterator, RowPair};
use tailpost_core::event::{Change, ChangeEvent, Operation, SelectedAs};
use tailpost_core::row::{CellValue, Row, Table};

use super::BinlogAssembler;
use super::columns::TableWithPlan;
use super::open_transaction::OpenTransaction;
use crate::error::MysqlError;

const EMPTY_PAYLOADS: [&[u8]; 4] = [b"", b"{}", b"[]", b"null"];

#[derive(Debug)]
pub(super) struct RowUpdate<'a> {
    table: &'a Table,
    before: Row,
    after: Row,
}

impl RowUpdate<'_> {
    /// The new value in a column; `None` unless the UPDATE changes it.
    fn new_value(&self, at: usize) -> Option<&CellValue> {
        let after = self.after.values.get(at);
        after.filter(|after| **after != CellValue::Absent && self.before.values.get(at) != Some(after))
    }
}

/// Finds the buffered event of an updated row. It costs nothing in a transaction without such UPDATEs.
#[derive(Debug, Default)]
pub(super) struct UpdatableEvents {
    /// The place of each event by the hash of its row's key, for the first `indexed` events.
    places: HashMap<u64, usize>,
    indexed: usize,
    /// The rows that UPDATEs have replaced, with the places of their events.
    replaced: Vec<(usize, Row)>,
}

fn inserted_row(event: &mut ChangeEvent) -> Option<(&Table, &mut Row)> {
    match &mut event.change {
        Change::Row(change) if event.selection == SelectedAs::Outbox && change.operation == Operation::Insert => {
            Some((&change.table, change.after.as_mut()?))
        }
        _ => None,
    }
}

impl UpdatableEvents {
    /// Without a primary key, all columns identify the row.
    fn hash_key(&self, table: &Table, row: &Row) -> u64 {
        let mut hasher = self.places.hasher().build_hasher();
        (&table.schema, &table.name).hash(&mut hasher);
        let cells = table.columns.iter().zip(&row.values);
        let key = cells.filter(|(column, _)| column.key || !table.keyed);
        key.for_each(|(_, cell)| cell.bytes().hash(&mut hasher));
        hasher.finish()
    }

    /// Returns the number of bytes by which the events have grown; `None` if none of them has the updated row.
    pub(super) fn apply(&mut self, events: &mut [ChangeEvent], update: &RowUpdate<'_>) -> Option<usize> {
        for (at, event) in events.iter_mut().enumerate().skip(self.indexed) {
            if let Some((table, row)) = inserted_row(event) {
                self.places.insert(self.hash_key(table, row), at);
            }
        }
        self.indexed = events.len();
        let at = self.places.remove(&self.hash_key(update.table, &update.before))?;
        let (table, row) = inserted_row(events.get_mut(at)?)?;
        let earlier = row.clone();
        for (column, cell) in row.values.iter_mut().enumerate() {
            if let Some(value) = update.new_value(column) {
                cell.clone_from(value);
            }
        }
        self.places.insert(self.hash_key(table, row), at);
        let grown = row.byte_len().saturating_sub(earlier.byte_len());
        self.replaced.push((at, earlier));
        Some(grown)
    }

    /// The number of UPDATEs that have changed an event.
    pub(super) fn count(&self) -> usize {
        self.replaced.len()
    }

    /// Undoes all UPDATEs but the first `kept`. The caller may then remove events.
    pub(super) fn roll_back(&mut self, events: &mut [ChangeEvent], kept: usize) {
        let mut replaced = mem::take(self).replaced;
        for (at, earlier) in replaced.drain(kept.min(replaced.len())..).rev() {
            if let Some((_, row)) = events.get_mut(at).and_then(inserted_row) {
                *row = earlier;
            }
        }
        self.replaced = replaced;
    }
}

impl BinlogAssembler {
    pub(super) fn follow_updates(
        &mut self,
        group: &OpenTransaction,
        table: &TableWithPlan,
        rows: &RowsEvent,
    ) -> Result<(), MysqlError> {
        let (described, fields) = (table.plan.table(), &self.outbox_fields);
        let is_too_large = self.held.has_emitted_events() || group.bytes_sent_earlier > self.options.max_held_bytes;
        let has_events = (is_too_large || !self.held.events().is_empty()) && fields.updates_change_events(described);
        let may_halt = !self.may_skip_unreadable_changes()
            && !group.done
            && group.already_processed_rows_to_skip(&table.name) == 0;
        let coverage = self.coverage.as_ref().filter(|_| may_halt);
        let may_have_sent_row = coverage.is_some() && has_events && is_too_large;
        let risky_index = coverage.and_then(|coverage| coverage.risky_index_of(&table.name));
        // An earlier connection may have applied the UPDATE to its event.
        let risky_index = risky_index.filter(|_| group.bytes_sent_earlier == 0);
        if !has_events && risky_index.is_none() {
            return Ok(());
        }
        let columns = || described.columns.iter().map(|column| &column.name);
        let payload =
            columns().position(|name| fields.find_setting_that_reads(described, name) == Some("columns.payload"));
        let event_data = Vec::from_iter(columns().map(|name| fields.column_holds_event_data(described, name)));
        let updates = RowIterator::new(&table.plan, rows.head.kind, rows.body.clone());
        for row in updates.into_iter().flatten() {
            let RowPair { before, after } = match row {
                Ok(row) => row,
                // The binlog has only the changed parts of a JSON document, which may be that of an event.
                Err(ref source @ RowError::Difference { ref column, .. })
                    if has_events && may_halt && fields.column_holds_event_data(described, column) =>
                {
                    return Err(self.unreadable_row_error(group, &table.name, source.clone()));
                }
                Err(_) => break,
            };
            let Some((before, after)) = before.zip(after) else {
                continue;
            };
            let update = RowUpdate {
                table: described,
                before,
                after,
            };
            let is_empty = |cell: &CellValue| cell.bytes().is_none_or(|cell| EMPTY_PAYLOADS.contains(&&**cell));
            let had_payload = payload.is_some_and(|at| !update.before.values.get(at).is_none_or(is_empty));
            let payload = payload.and_then(|at| update.new_value(at));
            // A second upsert in one transaction must not replace the first one's event.
            let may_be_upsert = risky_index.is_some() && had_payload && payload.is_some();
            if payload.is_some_and(is_empty) || has_events && !may_be_upsert && self.held.apply_update(&update) {
                continue;
            }
            let changes_event = |(at, is_data): (usize, &bool)| *is_data && update.new_value(at).is_some();
            let (table, place) = (table.name.to_string(), self.place.clone());
            if may_have_sent_row && event_data.iter().enumerate().any(changes_event) {
                return Err(MysqlError::LateUpdate { table, place });
            }
            if let Some(index) = risky_index.clone().filter(|_| payload.is_some()) {
                return Err(MysqlError::Upsert { table, index, place });
            }
        }
        Ok(())
    }
}
