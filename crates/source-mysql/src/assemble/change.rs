//! Turns the rows events and SQL statements of a transaction into change events.

use std::mem;
use std::sync::Arc;

use tailpost_binlog::events::{EventHeader, EventKind, QueryEvent, RowsEvent, RowsHeader, RowsKind};
use tailpost_binlog::rows::{RowError, RowIterator, RowPair, count_rows};
use tailpost_core::event::{Change, ChangeEvent, ChangeOrigin, Operation, OversizedChange, RowChange, SelectedAs};
use tailpost_core::position::GapEvidence;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_core::row::{CellValue, NameCase, Row, Table};
use tailpost_core::skip::SkipReason;
use tailpost_table_access::comparison::Moment;

use super::columns::TableWithPlan;
use super::event_buffer::EVENT_BYTES;
use super::open_transaction::OpenTransaction;
use super::tables::SYSTEM_SCHEMAS;
use super::{BinlogAssembler, LoggedStatement};
use crate::error::MysqlError;
use crate::sql::statement::{Statement, TableName, WriteKeyword};
use crate::stream::statements::statement_doubt;

impl BinlogAssembler {
    pub(super) fn handle_query_event(&mut self, header: &EventHeader, query: &QueryEvent) -> Result<(), MysqlError> {
        let place = self.place.clone();
        let statement =
            Statement::parse(&query.text, &query.schema).map_err(|source| MysqlError::Xid { place, source })?;
        let mut group = self.take_open_transaction("a statement")?;
        match statement {
            Statement::XaCommit { xid, .. } => {
                self.notices.moments.extend(self.has_xa_statement.then(statement_doubt));
                return self.commit_or_roll_back_xa(group, &xid, true);
            }
            Statement::XaRollback(xid) => return self.commit_or_roll_back_xa(group, &xid, false),
            Statement::Rollback => {
                self.roll_back_transaction(&group);
                return Ok(());
            }
            Statement::Other if !group.done => self.track_schema_changes(header, query),
            Statement::Change { verb, ref target } if !group.done => {
                self.report_logged_statement(&group, verb, target.as_ref(), &query.schema);
            }
            _ => {}
        }
        let ends = self.track_statement_and_detect_end(&mut group, statement);
        // Keep the transaction open after an error too, so that the position records how far it was read.
        if matches!(ends, Ok(true)) {
            return self.commit_transaction(group);
        }
        self.group = Some(group);
        ends.map(drop)
    }

    /// Applies a statement and returns whether it ends its transaction.
    fn track_statement_and_detect_end(
        &mut self,
        group: &mut OpenTransaction,
        statement: Statement,
    ) -> Result<bool, MysqlError> {
        match statement {
            Statement::Begin => {
                group.began = true;
                Ok(false)
            }
            Statement::XaStart(xid) => {
                group.began = true;
                group.xa = Some(xid);
                Ok(false)
            }
            Statement::Savepoint(name) => {
                self.held.add_savepoint(name, group.parts.add_savepoint());
                if self.held.has_emitted_events() && group.parts.needs_first_reading() {
                    self.begin_first_reading(group);
                }
                Ok(false)
            }
            Statement::RollbackTo(name) => {
                group.parts.roll_back_to(self.held.roll_back_to(Some(&name)));
                Ok(false)
            }
            Statement::ReleaseSavepoint | Statement::XaEnd(_) => Ok(false),
            Statement::Commit => Ok(true),
            Statement::Change { verb, target } => {
                self.handle_change_logged_as_statement(group, verb, target.as_ref())?;
                Ok(group.is_single_statement())
            }
            Statement::Truncate { target } => {
                if let Some(table) = target {
                    self.push_truncate_if_selected(group, &table)?;
                }
                Ok(group.is_single_statement())
            }
            Statement::XaPrepare(_) | Statement::Other => Ok(group.is_single_statement()),
            Statement::XaCommit { .. } | Statement::XaRollback(_) | Statement::Rollback => Ok(true),
        }
    }

    pub(super) fn handle_rows_event(&mut self, rows: RowsEvent) -> Result<(), MysqlError> {
        let mut group = self.take_open_transaction("rows")?;
        let result = match self.resolve_table_and_decode_plan(&group, &rows.head, Some(&rows.body)) {
            Ok(Some(table)) => self.push_row_changes(&mut group, &table, rows, 0),
            Ok(None) => {
                self.waiting = self.unknown_table.is_some().then_some(rows);
                Ok(())
            }
            Err(error) => Err(error),
        };
        self.group = Some(group);
        result
    }

    /// Turns rows into change events. `first_index` is the index of the first row within the original binlog event.
    pub(super) fn push_row_changes(
        &mut self,
        group: &mut OpenTransaction,
        table: &TableWithPlan,
        rows: RowsEvent,
        first_index: u32,
    ) -> Result<(), MysqlError> {
        let name = &table.name;
        let plan = &table.plan;
        let selection = table.selection;
        let operation = rows_kind_to_operation(rows.head.kind);
        if selection == SelectedAs::Outbox && operation != Operation::Insert {
            return self.skip_or_emit_outbox_non_inserts(group, table, &rows);
        }
        let body_bytes = rows.body.len();
        let walk = RowIterator::new(plan, rows.head.kind, rows.body);
        let mut walk = walk.map_err(|source| self.unreadable_row_error(group, name, source))?;
        let ahead = walk.skip_rows(group.already_processed_rows_to_skip(name));
        let ahead = ahead.map_err(|source| self.unreadable_row_error(group, name, source))?;
        group.assign_row_numbers(name, ahead);
        if ahead > 0 {
            group.bytes_sent_earlier += body_bytes + usize::try_from(ahead).unwrap_or(0) * EVENT_BYTES;
        }
        let mut index = u32::try_from(ahead).unwrap_or(u32::MAX).saturating_add(first_index);
        let mut differences = 0_u64;
        walk.enable_raw_bytes_fallback();
        while let Some(row) = walk.next() {
            let reasons = walk.has_undecodable_cells().then(|| walk.take_cell_errors());
            if self.should_skip_partial_json(group, name, &row)? {
                differences += 1;
                group.assign_row_numbers(name, 1);
                self.held.count_skipped(SkipReason::Invalid, 1);
                continue;
            }
            let row = row.map_err(|source| self.unreadable_row_error(group, name, source))?;
            if selection == SelectedAs::Outbox && self.should_skip_incomplete_row(plan.table(), row.after.as_ref())? {
                group.assign_row_numbers(name, 1);
                self.held.count_skipped(SkipReason::Invalid, 1);
                continue;
            }
            if group.has_outbox_update
                && selection == SelectedAs::Outbox
                && row.after.as_ref().is_some_and(|row| {
                    plan.is_versioning_history_row(row)
                        || group
                            .last_update
                            .as_ref()
                            .is_some_and(|update| plan.is_history_row_of_update(row, update))
                })
            {
                self.skip_rows(group, name, 1, SkipReason::OutboxUpdate);
                continue;
            }
            let bytes = row.before.iter().chain(&row.after).map(Row::byte_len).sum::<usize>() as u64;
            let mut change = if bytes > self.options.max_message_bytes {
                self.oversized_change(table, bytes, row.after.filter(|_| operation == Operation::Insert))
            } else {
                Change::Row(RowChange {
                    operation,
                    table: Arc::clone(plan.table()),
                    before: row.before,
                    after: row.after,
                })
            };
            if plan.unreadable_reason.is_some() || reasons.is_some() {
                change = plan
                    .unreadable_reason
                    .iter()
                    .cloned()
                    .chain(reasons.into_iter().flatten())
                    .fold(change, Change::with_unreadable_reason);
            }
            self.push_change(group, name, selection, index, change)?;
            index = index.saturating_add(1);
        }
        if differences > 0 {
            tracing::warn!(
                table = %name,
                transaction = %group.id,
                place = %self.place,
                rows = differences,
                "skipped updates because of --accept-gap: the binlog has only the changed parts of their JSON \
                 documents, not the whole documents"
            );
        }
        Ok(())
    }

    /// Skips or reports the updated or deleted rows of an outbox table, without decoding their values.
    fn skip_or_emit_outbox_non_inserts(
        &mut self,
        group: &mut OpenTransaction,
        table: &TableWithPlan,
        rows: &RowsEvent,
    ) -> Result<(), MysqlError> {
        let name = &table.name;
        let plan = &table.plan;
        let operation = rows_kind_to_operation(rows.head.kind);
        group.has_outbox_update |= operation == Operation::Update;
        if operation == Operation::Update && plan.may_have_custom_versioning_columns() {
            // MariaDB logs each history row right after the update of its row.
            let updates = RowIterator::new(plan, rows.head.kind, rows.body.clone());
            group.last_update = updates.ok().and_then(|updates| updates.last()?.ok()).map(Box::new);
        }
        let count = count_rows(plan, rows.head.kind, &rows.body);
        let count = count.map_err(|source| self.unreadable_row_error(group, name, source))?;
        match self.tables.outbox_operation_skip_reason(operation) {
            Some(reason) => {
                if operation == Operation::Update && !group.skips_rows() {
                    self.follow_updates(group, table, rows)?;
                }
                self.skip_rows(group, name, count, reason);
                Ok(())
            }
            None => self.push_changes_without_column_values(group, name, count, operation, plan.table()),
        }
    }

    /// Whether to skip an outbox row because the binlog omits a column that the pipeline reads. The omitted value is unknown, not
    /// NULL, so this is an error without `--accept-gap`.
    fn should_skip_incomplete_row(&self, table: &Table, row: Option<&Row>) -> Result<bool, MysqlError> {
        let mut cells = row.into_iter().flat_map(|row| row.values.iter().zip(&table.columns));
        let Some((_, column)) = cells.find(|(value, column)| {
            **value == CellValue::Absent && self.outbox_fields.depends_on_column(table, column)
        }) else {
            return Ok(false);
        };
        let error = MysqlError::RowIncomplete {
            table: format!("{}.{}", table.schema, table.name),
            column: column.name.clone(),
            place: self.place.clone(),
        };
        if !self.may_skip_unreadable_changes() {
            return Err(error);
        }
        log_failure!(
            warn,
            error = error,
            "skipped an incomplete outbox row because of --accept-gap"
        );
        Ok(true)
    }

    /// Whether to skip the row because it holds only a partial JSON update, from which the full row cannot be rebuilt.
    ///
    /// # Errors
    /// Fails on such a row unless `--accept-gap` covers it.
    fn should_skip_partial_json(
        &self,
        group: &OpenTransaction,
        name: &str,
        row: &Result<RowPair, RowError>,
    ) -> Result<bool, MysqlError> {
        let Err(source @ RowError::Difference { .. }) = row else {
            return Ok(false);
        };
        if self.may_skip_unreadable_changes() {
            return Ok(true);
        }
        Err(self.unreadable_row_error(group, name, source.clone()))
    }

    /// Counts rows that produce no events as skipped.
    fn skip_rows(&mut self, group: &mut OpenTransaction, table: &Arc<str>, count: u64, reason: SkipReason) {
        let ahead = group.already_processed_rows_to_skip(table).min(count);
        group.assign_row_numbers(table, count);
        self.held.count_skipped(reason, count - ahead);
    }

    /// Emits one event without column values for each row, only to report that the row changed.
    fn push_changes_without_column_values(
        &mut self,
        group: &mut OpenTransaction,
        name: &Arc<str>,
        count: u64,
        operation: Operation,
        table: &Arc<Table>,
    ) -> Result<(), MysqlError> {
        let ahead = group.already_processed_rows_to_skip(name).min(count);
        group.assign_row_numbers(name, ahead);
        for index in ahead..count {
            let index = u32::try_from(index).unwrap_or(u32::MAX);
            self.push_change(
                group,
                name,
                SelectedAs::Outbox,
                index,
                change_without_rows(operation, Arc::clone(table)),
            )?;
        }
        Ok(())
    }

    fn push_change(
        &mut self,
        group: &mut OpenTransaction,
        table: &Arc<str>,
        selection: SelectedAs,
        index: u32,
        change: Change,
    ) -> Result<(), MysqlError> {
        let row = group.assign_row_numbers(table, 1);
        let Some(position) =
            group.build_row_position(row, self.place.pos, self.event_bytes, index, || self.resume_position())
        else {
            return Ok(());
        };
        if group.skips_rows() {
            self.held.count_skipped(SkipReason::RolledBack, 1);
            return Ok(());
        }
        self.held.push(ChangeEvent {
            position,
            commit_time_us: group.commit_time_us,
            selection,
            change,
            receipt: None,
            replicated_from: None,
        });
        if let Some(xid) = &group.xa {
            let limit = self.options.max_prepared_bytes;
            if self.prepared.memory_bytes() + self.held.memory_bytes() <= limit {
                return Ok(());
            }
            if !self.may_skip_unreadable_changes() {
                return Err(MysqlError::XaTooLarge {
                    xid: xid.to_string(),
                    limit,
                });
            }
            // Skip the whole XA transaction, including its remaining rows. They are counted as rolled back.
            group.is_skipped = true;
            self.held.roll_back_to(None);
            tracing::warn!(xid = %xid, transaction = %group.id, "skipped the rows of an XA transaction because of --accept-gap: the transaction is too large to \
                 buffer");
        } else if self.held.memory_bytes() > self.options.max_held_bytes || self.held.has_emitted_events() {
            if group.parts.needs_first_reading() {
                self.begin_first_reading(group);
            } else {
                self.add_buffered_bytes_to_batch_size();
                self.held.drain_into(&mut self.events, &mut self.skipped);
            }
        }
        Ok(())
    }

    /// Handles a row that exceeds the size limit. `first_cells` is `None` unless the row was inserted.
    pub(super) fn push_or_skip_oversized_row(
        &mut self,
        group: &mut OpenTransaction,
        table: &TableWithPlan,
        head: &RowsHeader,
        bytes: u64,
        first_cells: Option<Row>,
    ) -> Result<(), MysqlError> {
        let TableWithPlan { name, plan, selection } = table;
        let operation = rows_kind_to_operation(head.kind);
        if self.try_skip_row(group, name, *selection, operation) {
            return Ok(());
        }
        let change = match (selection, operation) {
            (SelectedAs::Outbox, Operation::Update) => change_without_rows(operation, Arc::clone(plan.table())),
            _ => self.oversized_change(table, bytes, first_cells),
        };
        self.push_change(group, name, *selection, 0, change)
    }

    /// Counts and skips a row that produces no event or was already processed. Returns `false` if the row must be
    /// emitted.
    fn try_skip_row(
        &mut self,
        group: &mut OpenTransaction,
        table: &Arc<str>,
        selection: SelectedAs,
        operation: Operation,
    ) -> bool {
        if let (SelectedAs::Outbox, Some(reason)) = (selection, self.tables.outbox_operation_skip_reason(operation)) {
            self.skip_rows(group, table, 1, reason);
            return true;
        }
        if group.already_processed_rows_to_skip(table) > 0 {
            group.assign_row_numbers(table, 1);
            return true;
        }
        false
    }

    fn oversized_change(&self, table: &TableWithPlan, bytes: u64, inserted: Option<Row>) -> Change {
        Change::Oversized(OversizedChange {
            origin: ChangeOrigin::Table(table.name.to_string()),
            outline: inserted
                .map(|row| OversizedChange::partial_insert_from_first_cells(table.plan.table(), row.values)),
            bytes,
            limit: self.options.max_message_bytes,
        })
    }

    /// Tells the comparison of a statement that may have written an outbox through a view, a trigger or a function.
    fn report_logged_statement(
        &mut self,
        group: &OpenTransaction,
        verb: WriteKeyword,
        target: Option<&TableName>,
        schema: &str,
    ) {
        // Managed services write heartbeats into the server's own schemas, where the application has no triggers.
        if target.is_some_and(|table| SYSTEM_SCHEMAS.contains(&table.schema.as_str())) {
            return;
        }
        if self.reports_moments {
            self.has_xa_statement |= group.xa.is_some();
            self.notices.statement = Some(LoggedStatement {
                target: target.cloned(),
                schema: schema.to_owned(),
                calls_function: matches!(verb, WriteKeyword::Select | WriteKeyword::Do),
                may_insert: !matches!(verb, WriteKeyword::Update | WriteKeyword::Delete),
                place: self.place.clone(),
            });
        }
        let is_selected = target.is_some_and(|table| self.tables.role_of_named_table(table).is_some());
        let is_compared = self.reports_moments && !self.tables.selects_captured_tables();
        if !is_selected && !is_compared && !mem::replace(&mut self.warned.statement_form, true) {
            log_failure!(
                warn,
                diagnosis!(
                    "a change was written to the binlog as a statement: if it changed a table of this pipeline \
                     through a view, a trigger or a function, those rows are not published"
                )
                .with_remedy("set binlog_format = ROW in all of the application's connections"),
                transaction = %group.id,
                place = %self.place
            );
        }
    }

    /// Handles a change that was logged as an SQL statement, so the binlog does not contain its rows.
    fn handle_change_logged_as_statement(
        &mut self,
        group: &mut OpenTransaction,
        verb: WriteKeyword,
        target: Option<&TableName>,
    ) -> Result<(), MysqlError> {
        if group.done {
            return Ok(());
        }
        let selected = target.and_then(|table| Some((table, self.tables.role_of_named_table(table)?)));
        match (selected, verb) {
            // Only INSERTs into an outbox produce events, so an UPDATE or DELETE without rows loses nothing.
            (Some((table, SelectedAs::Outbox)), WriteKeyword::Update) => {
                match self.tables.outbox_operation_skip_reason(Operation::Update) {
                    Some(reason) => self.held.count_skipped(reason, 1),
                    None => return self.push_change_without_rows(group, SelectedAs::Outbox, table, Operation::Update),
                }
            }
            (Some((_, SelectedAs::Outbox)), WriteKeyword::Delete) => {
                self.held.count_skipped(SkipReason::OutboxDelete, 1);
            }
            (Some((table, selection)), verb) => {
                if !self.may_skip_unreadable_changes() {
                    let error = MysqlError::StatementForm {
                        verb: verb.to_string(),
                        table: table.to_string(),
                        place: self.place.clone(),
                        transaction: group.id.to_string(),
                    };
                    if selection != SelectedAs::Outbox || !self.reports_moments {
                        return Err(error);
                    }
                    self.notices.moments.push(Moment::Evidence {
                        table: table.to_string(),
                        evidence: GapEvidence {
                            cause: error.to_string().into(),
                            is_certain: true,
                        },
                        place: Some(self.place.log_coordinates()),
                    });
                    self.held.count_skipped(SkipReason::StatementForm, 1);
                    return Ok(());
                }
                tracing::warn!(
                    transaction = %group.id,
                    place = %self.place,
                    table = %table,
                    "skipped a change because of --accept-gap: the binlog has it in statement format, so its rows \
                     are not published"
                );
                self.held.count_skipped(SkipReason::StatementForm, 1);
            }
            (None, _) => {
                if let Some(table) = target.filter(|_| !matches!(verb, WriteKeyword::Update | WriteKeyword::Delete)) {
                    self.fail_if_renamed_outbox(&format!("{}.{}", table.schema, table.name), group)?;
                }
                self.held.count_skipped(SkipReason::StatementForm, 1);
            }
        }
        Ok(())
    }

    /// Handles TRUNCATE, which the server always logs as a statement.
    fn push_truncate_if_selected(&mut self, group: &mut OpenTransaction, table: &TableName) -> Result<(), MysqlError> {
        let selection = self.tables.role_of_named_table(table).filter(|_| !group.done);
        if selection == Some(SelectedAs::Outbox) && self.reports_moments {
            self.notices.moments.push(Moment::Emptied {
                table: table.to_string(),
                place: self.place.log_coordinates(),
            });
        }
        match selection {
            Some(selection) => self.push_change_without_rows(group, selection, table, Operation::Truncate),
            None => Ok(()),
        }
    }

    /// Emits a change for which the binlog has neither the table's columns nor any row.
    fn push_change_without_rows(
        &mut self,
        group: &mut OpenTransaction,
        selection: SelectedAs,
        table: &TableName,
        operation: Operation,
    ) -> Result<(), MysqlError> {
        let name: Arc<str> = table.to_string().into();
        if self.try_skip_row(group, &name, selection, operation) {
            return Ok(());
        }
        let change = change_without_rows(
            operation,
            table_without_columns(&table.schema, &table.name, self.tables.name_case()),
        );
        self.push_change(group, &name, selection, 0, change)
    }

    pub(super) fn skip_or_reject_unknown_event(&mut self, kind: EventKind, ignorable: bool) -> Result<(), MysqlError> {
        if kind == EventKind::PARTIAL_ROW_DATA {
            return self.skip_or_reject_rows_fragment();
        }
        if !ignorable {
            return Err(self.unexpected_event_error(
                &format!("an event of the unknown type {}", kind.0),
                "an event type that this version of tailpost knows",
            ));
        }
        if !self.warned.unknown_events.contains(&kind.0) {
            tracing::warn!(kind = kind.0, place = %self.place, "skipping binlog events of an unknown type; the server marks them as safe to ignore");
            self.warned.unknown_events.push(kind.0);
        }
        match self.group {
            Some(_) => self.held.count_skipped(SkipReason::UnknownEvent, 1),
            None => {
                self.skipped.add(SkipReason::UnknownEvent, 1);
                self.moved = true;
            }
        }
        Ok(())
    }

    /// Handles a fragment of a rows event that MariaDB split because of its size. tailpost cannot read fragments.
    fn skip_or_reject_rows_fragment(&mut self) -> Result<(), MysqlError> {
        let Some(group) = &self.group else {
            return Err(self.unexpected_event_error("a fragment of a rows event", "the start of a transaction first"));
        };
        if group.done {
            return Ok(());
        }
        if !self.may_skip_unreadable_changes() {
            return Err(MysqlError::Fragments {
                place: self.place.clone(),
                transaction: group.id.to_string(),
            });
        }
        tracing::warn!(transaction = %group.id, place = %self.place, "skipped a fragment of a large rows event because of --accept-gap");
        self.held.count_skipped(SkipReason::UnknownEvent, 1);
        Ok(())
    }

    pub(super) fn unreadable_row_error(&self, group: &OpenTransaction, table: &str, source: RowError) -> MysqlError {
        if let RowError::Difference { column, .. } = source {
            return MysqlError::PartialUpdate {
                table: table.to_owned(),
                column,
                transaction: group.id.to_string(),
                place: self.place.clone(),
            };
        }
        MysqlError::Row {
            table: table.to_owned(),
            transaction: group.id.to_string(),
            place: self.place.clone(),
            source: Box::new(source),
        }
    }
}

/// Builds a change that has no row data.
fn change_without_rows(operation: Operation, table: Arc<Table>) -> Change {
    Change::Row(RowChange {
        operation,
        table,
        before: None,
        after: None,
    })
}

fn table_without_columns(schema: &str, name: &str, name_case: NameCase) -> Arc<Table> {
    Arc::new(Table {
        database: schema.to_owned(),
        schema: schema.to_owned(),
        name: name.to_owned(),
        columns: Vec::new(),
        name_case,
        keyed: false,
        id_restarts: false,
        id_generation: None,
    })
}

pub(crate) fn rows_kind_to_operation(kind: RowsKind) -> Operation {
    match kind {
        RowsKind::Write => Operation::Insert,
        RowsKind::Update | RowsKind::PartialUpdate => Operation::Update,
        RowsKind::Delete => Operation::Delete,
    }
}
