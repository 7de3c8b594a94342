//! Finds the plan for decoding a table's rows, and tracks the DDL that changes the table.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_binlog::events::{EventHeader, QueryEvent, RowsHeader, RowsKind};
use tailpost_binlog::rows::{GuessedColumn, RetypedColumn, TableDecodePlan, TableMap};
use tailpost_core::event::SelectedAs;
use tailpost_core::position::{KeptTable, LogCoordinates, TableId};
use tailpost_table_access::comparison::Moment;

use super::BinlogAssembler;
use super::open_transaction::OpenTransaction;
use super::tables::{MissingPlanInput, PlanFailure, TableLookupResult};
use crate::error::MysqlError;
use crate::history::{InitialTableDefinition, MapWithoutColumnNames, ResolvedColumns};
use crate::sql::ddl::{Ddl, DdlDialect, fold_name_case, split_schema_and_table};

/// A selected table together with the plan for decoding its rows.
#[derive(Debug)]
pub(super) struct TableWithPlan {
    /// The table's name as `schema.table`.
    pub(super) name: Arc<str>,
    pub(super) selection: SelectedAs,
    pub(super) plan: Arc<TableDecodePlan>,
}

/// A table whose description in the binlog (its table map) is not enough to decode its rows.
#[derive(Debug, Clone)]
pub(crate) enum PendingTableLookup {
    /// The table map has column names but lacks a type. Pass the lookup's result to [`BinlogAssembler::resume_with_table_description`].
    Types { id: u64, name: Arc<str> },
    /// The outbox's column `id` may be a counter that restarts. Pass the lookup's result to
    /// [`BinlogAssembler::resume_with_whether_id_counter_restarts`].
    Counter { name: Arc<str> },
    /// The table map has no column names. Pass the lookup's result to [`BinlogAssembler::resume_with_column_names`].
    Names {
        asked: Box<MapWithoutColumnNames>,
        kept: Option<KeptTable>,
    },
}

impl BinlogAssembler {
    /// Returns the table whose columns the caller must look up before it applies the next binlog event.
    pub(crate) fn table_awaiting_lookup(&self) -> Option<&PendingTableLookup> {
        self.unknown_table.as_ref()
    }

    /// Stores a table's description from information_schema, then processes the rows that waited for it.
    pub(crate) fn resume_with_table_description(
        &mut self,
        id: u64,
        answer: TableLookupResult,
    ) -> Result<(), MysqlError> {
        self.tables.store_table_lookup_result(id, answer);
        self.process_waiting_rows_event()
    }

    /// Stores whether a table's column `id` restarts, then processes the rows that waited for the answer.
    pub(crate) fn resume_with_whether_id_counter_restarts(
        &mut self,
        table: Arc<str>,
        id_restarts: bool,
    ) -> Result<(), MysqlError> {
        self.tables.store_whether_id_counter_restarts(table, id_restarts);
        self.process_waiting_rows_event()
    }

    /// Stores the column names that were found for a table, then processes the rows that waited for them.
    pub(crate) fn resume_with_column_names(
        &mut self,
        asked: &MapWithoutColumnNames,
        resolved: ResolvedColumns,
    ) -> Result<(), MysqlError> {
        self.tables
            .build_decode_plan_from_columns(asked.id, &asked.map, &resolved)
            .map_err(|failure| self.error_from_decode_plan_failure(&asked.table, failure))?;
        // Do not save the columns of a reread transaction: they are older than the current position.
        if resolved.unreadable_reason.is_none() && self.group.as_ref().is_some_and(|group| !group.done) {
            self.history.track_table(asked.table.clone(), resolved.table);
            self.store_table_columns_in_position();
        }
        self.process_waiting_rows_event()
    }

    fn process_waiting_rows_event(&mut self) -> Result<(), MysqlError> {
        self.unknown_table = None;
        self.waiting.take().map_or(Ok(()), |rows| self.handle_rows_event(rows))
    }

    /// Tells the assembler that the server does not log column names.
    pub(crate) fn start_inferring_column_names(&mut self, seeds: Vec<InitialTableDefinition>) {
        self.history.start_tracking_tables(seeds);
        if self.history.apply_initial_definitions_if_reached(&self.position.place) {
            self.position.tables = self.history.tables_for_checkpoint();
        }
    }

    #[cold]
    pub(super) fn store_table_columns_in_position(&mut self) {
        self.position.tables = self.history.tables_for_checkpoint();
        self.moved = true;
    }

    /// Judges an INSERT into a table that the pipeline does not select.
    pub(super) fn fail_if_renamed_outbox(&mut self, table: &str, group: &OpenTransaction) -> Result<(), MysqlError> {
        let (table, is_old) = (
            fold_name_case(table, self.tables.name_case()),
            self.may_skip_unreadable_changes(),
        );
        let read_by = &mut self.past.reader;
        Ok(self
            .renamed_outboxes
            .judge_insert(&table, is_old, group.commit_time_us, read_by)?)
    }

    pub(super) fn track_schema_changes(&mut self, header: &EventHeader, query: &QueryEvent) {
        let dialect = DdlDialect {
            is_mariadb: self.tables.is_mariadb(),
            name_case: self.tables.name_case(),
            ..DdlDialect::default()
        };
        let mut swapped_in = Vec::new();
        self.notices.has_definition = true;
        for ddl in Ddl::parse_query_event(header, query, dialect) {
            let selection = |name: &str| {
                self.tables
                    .table_role(split_schema_and_table(name).0, split_schema_and_table(name).1)
            };
            self.notices.has_ddl |=
                matches!(ddl, Ddl::DropSchema { .. }) || ddl.tables().into_iter().any(|name| selection(name).is_some());
            if let Ddl::Create { table, .. } | Ddl::CreateLike { table, .. } = &ddl
                && selection(table).is_some()
            {
                self.notices.created = Some(table.clone());
            }
            if self.reports_moments {
                let moments = moments_of(&ddl, &query.text, self.place.log_coordinates(), selection);
                self.notices.moments.extend(moments);
            }
            match &ddl {
                Ddl::Rename { from, to } => {
                    if selection(to).is_some() {
                        swapped_in.push(from.clone());
                    }
                    // A swap can give the old table the name of its copy. The next schema change may fill that table again.
                    let is_watched = selection(to).is_none() && !swapped_in.contains(to);
                    let is_outbox = selection(from) == Some(SelectedAs::Outbox);
                    self.renamed_outboxes.note_rename(from, to, is_outbox, is_watched);
                }
                Ddl::Create { table, .. } | Ddl::CreateLike { table, .. } => self.renamed_outboxes.note_table(table),
                Ddl::Alter { .. } | Ddl::Forget { .. } | Ddl::CopyTrigger { .. } => {}
                Ddl::Drop { .. } | Ddl::DropSchema { .. } => {
                    self.renamed_outboxes
                        .note_dropped_tables(|name| ddl.changes_table(name));
                }
            }
            self.renamed_outboxes.store_in(&mut self.past.reader);
            self.tables.invalidate_id_restart_cache(&ddl);
            self.history.apply_ddl(&ddl, &self.place);
            self.store_table_columns_in_position();
        }
    }

    /// Returns the table of a rows event with its decoding plan. Returns `None` if the rows are not needed, or if the
    /// table must be looked up first (see [`Self::table_awaiting_lookup`]). `body` is `None` if the rows are too large to keep.
    #[inline]
    pub(super) fn resolve_table_and_decode_plan(
        &mut self,
        group: &OpenTransaction,
        head: &RowsHeader,
        body: Option<&Bytes>,
    ) -> Result<Option<TableWithPlan>, MysqlError> {
        // Skip the rows of an already processed transaction, unless it is a prepared XA transaction. Also skip the
        // dummy rows event that ends a statement which changed nothing.
        if (group.done && group.xa.is_none()) || head.is_empty_statement_marker() {
            return Ok(None);
        }
        let Some(described) = self.tables.get(head.table_id) else {
            return Err(self.unexpected_event_error("rows", "a TABLE_MAP event for their table first"));
        };
        let Some(selection) = described.selection else {
            let (reason, count) = self.tables.skip_reason_and_count(described, head.kind, body);
            if !self.renamed_outboxes.is_empty() && head.kind == RowsKind::Write {
                let name = Arc::clone(&described.name);
                let are_archived = body.is_some_and(|body| self.are_rows_archived(&name, group, head, body));
                if self.unknown_table.is_some() {
                    return Ok(None);
                } else if !are_archived {
                    self.fail_if_renamed_outbox(&name, group)?;
                }
            }
            self.held.count_skipped(reason, count);
            return Ok(None);
        };
        let name = Arc::clone(&described.name);
        while self.unknown_table.is_none() {
            match self.tables.cached_or_new_decode_plan(head.table_id) {
                Ok(plan) => return Ok(Some(TableWithPlan { name, selection, plan })),
                Err(missing) => {
                    self.supply_or_request_table_metadata(missing, group, head.table_id, &name, selection)?;
                }
            }
        }
        Ok(None)
    }

    /// Provides the information that a table's decoding plan lacks, or asks the caller to look it up.
    #[cold]
    fn supply_or_request_table_metadata(
        &mut self,
        missing: MissingPlanInput,
        group: &OpenTransaction,
        id: u64,
        name: &Arc<str>,
        selection: SelectedAs,
    ) -> Result<(), MysqlError> {
        match missing {
            MissingPlanInput::Names(map) => return self.supply_column_names(group, id, name, map),
            MissingPlanInput::Description => {
                self.unknown_table = Some(PendingTableLookup::Types {
                    id,
                    name: Arc::clone(name),
                });
            }
            MissingPlanInput::Counter => {
                self.unknown_table = Some(PendingTableLookup::Counter { name: Arc::clone(name) });
            }
            MissingPlanInput::Guess(guessed) => {
                self.warn_or_fail_on_guessed_columns(selection, name, &guessed.columns)?;
                self.tables.store_guessed_definition(id, guessed.table);
            }
            MissingPlanInput::GuessOfGone(guessed) => {
                self.warn_of_guessed_columns(name, &guessed.columns);
                self.tables.store_guessed_definition(id, guessed.table);
            }
            MissingPlanInput::Retyped(columns) => {
                self.warn_or_fail_on_retyped_columns(selection, name, &columns)?;
                self.tables.forget_table_definition(name);
            }
            MissingPlanInput::Failed(failure) => return Err(self.error_from_decode_plan_failure(name, failure)),
        }
        Ok(())
    }

    fn supply_column_names(
        &mut self,
        group: &OpenTransaction,
        id: u64,
        name: &str,
        map: TableMap,
    ) -> Result<(), MysqlError> {
        let table = fold_name_case(name, self.tables.name_case());
        let mut kept = self.history.table(&table).cloned();
        // An unchanged table id means unchanged columns. The known columns also fit a reread prepared transaction,
        // because it has blocked any ALTER of its table.
        let same_id = Some(TableId {
            file: group.start.file_number(),
            id,
        });
        if let Some(kept) =
            kept.take_if(|kept| (kept.read_as == same_id || group.done) && map.may_match_all_columns(&kept.columns))
        {
            return self
                .tables
                .build_decode_plan_from_columns(id, &map, &kept.into())
                .map_err(|failure| self.error_from_decode_plan_failure(name, failure));
        }
        let asked = MapWithoutColumnNames {
            table,
            id,
            map,
            start: group.start.clone(),
            pos: self.place.pos,
            commit_time_us: group.commit_time_us,
        };
        self.unknown_table = Some(PendingTableLookup::Names {
            asked: Box::new(asked),
            kept: kept.filter(|_| !group.done),
        });
        Ok(())
    }

    /// Warns about columns that are published as bytes because their original type is no longer known. Warns once for
    /// each table description in the binlog.
    ///
    /// # Errors
    /// Fails for a captured table, whose values must not change their format silently.
    fn warn_or_fail_on_guessed_columns(
        &self,
        selection: SelectedAs,
        table: &Arc<str>,
        columns: &[GuessedColumn],
    ) -> Result<(), MysqlError> {
        for column in columns {
            // An outbox needs no error: 16 bytes used as its id or key give the same text as a UUID.
            if selection == SelectedAs::Table && !self.may_skip_unreadable_changes() {
                return Err(MysqlError::UnknownValueForm {
                    table: table.to_string(),
                    column: column.name.clone(),
                    bytes: column.bytes,
                    place: self.place.clone(),
                });
            }
            tracing::warn!(
                table = %table,
                column = column.name,
                place = %self.place,
                "the database no longer has the column as it was when the rows were written, or the DSN's user may \
                 not see the column: its values are published as bytes, even if they are UUID, INET4 or INET6 values"
            );
        }
        Ok(())
    }

    /// Warns about columns of a dropped table that are published as bytes. This is no error, because no later row can
    /// publish them in another format.
    fn warn_of_guessed_columns(&self, table: &Arc<str>, columns: &[GuessedColumn]) {
        for column in columns {
            tracing::warn!(
                table = %table,
                column = column.name,
                key = column.key,
                place = %self.place,
                "the table is not in the database any more, so the column's type is unknown: its values are \
                 published as bytes (`\\x…`), also in a record's key, even if they are UUID, INET4 or INET6 values"
            );
        }
    }

    /// Warns about columns whose type changed, so that their values are published in another format from now on.
    ///
    /// # Errors
    /// Fails if such a column is part of a record's key, whose format must not change silently.
    fn warn_or_fail_on_retyped_columns(
        &self,
        selection: SelectedAs,
        table: &Arc<str>,
        columns: &[RetypedColumn],
    ) -> Result<(), MysqlError> {
        for column in columns {
            let is_key = column.key && selection == SelectedAs::Table;
            if is_key && !self.may_skip_unreadable_changes() {
                return Err(MysqlError::KeyRetyped {
                    table: table.to_string(),
                    column: column.name.clone(),
                    before: column.before.clone(),
                    now: column.now.clone(),
                    place: self.place.clone(),
                });
            }
            tracing::warn!(
                table = %table,
                column = column.name,
                before = column.before,
                now = column.now,
                place = %self.place,
                "the column has another type in the database than before: its values are published with the new \
                 type, even if they were written before the type changed"
            );
        }
        Ok(())
    }

    fn error_from_decode_plan_failure(&self, table: &str, failure: PlanFailure) -> MysqlError {
        let place = self.place.clone();
        match failure {
            PlanFailure::TableMap(source) => MysqlError::TableMap { place, source },
            PlanFailure::Plan(source) => MysqlError::Plan {
                table: table.to_owned(),
                place,
                source,
            },
        }
    }
}

/// The moments that this DDL statement causes for the comparison of the outboxes.
fn moments_of(
    ddl: &Ddl,
    text: &[u8],
    place: LogCoordinates,
    selection: impl Fn(&str) -> Option<SelectedAs>,
) -> Vec<Moment> {
    let is_outbox = |table: &str| selection(table) == Some(SelectedAs::Outbox);
    let says = |words: &str| {
        text.windows(words.len())
            .any(|found| found.eq_ignore_ascii_case(words.as_bytes()))
    };
    match ddl {
        Ddl::Create { table, .. } | Ddl::CreateLike { table, .. } if is_outbox(table) => vec![Moment::Created {
            table: table.clone(),
            id: None,
            renamed_ids: Vec::new(),
            place: Some(place),
        }],
        Ddl::Rename { from, to } if is_outbox(from) && is_outbox(to) => {
            Vec::from([from, to].map(|table| Moment::Replaced { table: table.clone() }))
        }
        // The binlog has the new table's rows under another name, and a migration may have written events among them.
        Ddl::Rename { to, .. } if is_outbox(to) => {
            vec![Moment::Doubt(format!("`{to}` was replaced by another table").into())]
        }
        // A dump puts these two statements around the rows of each table.
        Ddl::Alter { table, .. } if is_outbox(table) && (says("DISABLE KEYS") || says("ENABLE KEYS")) => {
            vec![Moment::Loading {
                table: table.clone(),
                is_loading: says("DISABLE KEYS"),
            }]
        }
        _ => Vec::new(),
    }
}
