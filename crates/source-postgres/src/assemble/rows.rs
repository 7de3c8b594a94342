//! Makes an event of a row change, or finds the reason to skip it.

use std::sync::Arc;

use tailpost_core::event::{Change, Operation, RowChange, SelectedAs, UnreadableReason};
use tailpost_core::position::Lsn;
use tailpost_core::report::diagnosis;
use tailpost_core::row::Table;
use tailpost_core::skip::SkipReason;

use super::PgoutputAssembler;
use super::tables::TableChoice;
use crate::error::PostgresError;
use crate::pgoutput::tuple::{OldTuple, Tuple, TupleError};

/// A row change as pgoutput sends it.
pub(super) struct RawRowChange {
    pub(super) operation: Operation,
    pub(super) old: Option<OldTuple>,
    pub(super) new: Option<Tuple>,
}

pub(super) enum RowOutcome {
    Event(SelectedAs, Change),
    Skip(SkipReason),
}

impl RawRowChange {
    pub(super) fn decode_change(&self, table: &Arc<Table>) -> Result<Change, TupleError> {
        let before = self.old.as_ref().map(|old| old.to_row(table)).transpose();
        let after = self.new.as_ref().map(|new| new.to_row(table)).transpose();
        let (Ok(before), Ok(after)) = (before, after) else {
            return self.decode_change_despite_bad_cells(table);
        };
        Ok(Change::Row(RowChange {
            operation: self.operation,
            table: Arc::clone(table),
            before,
            after,
        }))
    }

    /// Builds the change although a cell cannot be decoded. Only this event is marked as flawed; the stream continues.
    #[cold]
    fn decode_change_despite_bad_cells(&self, table: &Arc<Table>) -> Result<Change, TupleError> {
        let mut columns = Vec::new();
        let before = self
            .old
            .as_ref()
            .map(|old| old.to_row_keeping_invalid_text(table, &mut columns))
            .transpose()?;
        let after = self
            .new
            .as_ref()
            .map(|new| new.to_row_keeping_invalid_text(table, &mut columns))
            .transpose()?;
        let change = Change::Row(RowChange {
            operation: self.operation,
            table: Arc::clone(table),
            before,
            after,
        });
        Ok(columns.into_iter().fold(change, |change, column| {
            change.with_unreadable_reason(UnreadableReason {
                reason: diagnosis!("column `{column}` cannot be converted from the database's encoding to UTF-8")
                    .with_remedy(
                        "fix the application that writes the column; `errors.invalid` decides what becomes of this \
                         event",
                    ),
                columns: Some(vec![column]),
                is_layout_mismatch: false,
            })
        }))
    }
}

impl PgoutputAssembler {
    pub(super) fn process_row_change(
        &mut self,
        lsn: Lsn,
        relation: u32,
        parts: RawRowChange,
    ) -> Result<(), PostgresError> {
        self.process_row_with_decoder(lsn, relation, parts.operation, |table| parts.decode_change(table))
    }

    /// Processes a row change. `read` decodes the row, and is called only if the event needs row data.
    pub(super) fn process_row_with_decoder(
        &mut self,
        lsn: Lsn,
        relation: u32,
        operation: Operation,
        read: impl FnOnce(&Arc<Table>) -> Result<Change, TupleError>,
    ) -> Result<(), PostgresError> {
        let index = self.assign_change_index(lsn, "a row")?;
        // The position moves past held-back changes, so after a restart they must be collected again although they
        // count as done.
        let is_held = self.adoptions.is_holding_changes(relation);
        if index.is_none() && !is_held {
            return Ok(());
        }
        match (self.decode_or_skip_row(lsn, relation, operation, read)?, index) {
            (RowOutcome::Event(selection, change), _) if is_held => {
                self.hold_back_change(lsn, relation, selection, change)?;
            }
            (made, Some(index)) => self.emit_or_skip_row(relation, lsn, index, made),
            (_, None) => {}
        }
        Ok(())
    }

    fn decode_or_skip_row(
        &mut self,
        lsn: Lsn,
        relation: u32,
        operation: Operation,
        read: impl FnOnce(&Arc<Table>) -> Result<Change, TupleError>,
    ) -> Result<RowOutcome, PostgresError> {
        let (table, choice) = self
            .tables
            .table_and_role(relation)
            .map_err(|source| PostgresError::UnknownRelation { lsn, source })?;
        let selection = match choice {
            TableChoice::Unselected => {
                let reason = self
                    .selector
                    .skip_reason_for_unselected_table(|| (&table.schema, &table.name), operation);
                if operation == Operation::Insert && self.find_archived_row(relation, lsn, read).is_none() {
                    self.fail_if_renamed_outbox(relation, lsn)?;
                }
                return Ok(RowOutcome::Skip(reason));
            }
            // Skip the TRUNCATE of a child table. Under the parent's name, it would tell consumers that the whole
            // parent is empty.
            TableChoice::Child(SelectedAs::Table) if operation == Operation::Truncate => {
                return Ok(RowOutcome::Skip(SkipReason::UnlistedTable));
            }
            TableChoice::Named(selection) | TableChoice::Child(selection) | TableChoice::Uncertain(selection, _) => {
                *selection
            }
        };
        if selection == SelectedAs::Outbox {
            if let Some(reason) = self.selector.outbox_operation_skip_reason(operation) {
                return Ok(RowOutcome::Skip(reason));
            }
            if operation == Operation::Update {
                let update = RowChange {
                    operation,
                    table: Arc::clone(table),
                    before: None,
                    after: None,
                };
                return Ok(RowOutcome::Event(selection, Change::Row(update)));
            }
        }
        let change = read(table).map_err(|source| PostgresError::Row { lsn, source })?;
        Ok(match choice {
            TableChoice::Uncertain(_, unreadable_reason) => {
                RowOutcome::Event(selection, change.with_unreadable_reason(unreadable_reason.clone()))
            }
            _ => RowOutcome::Event(selection, change),
        })
    }
}
