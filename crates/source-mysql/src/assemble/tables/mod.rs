//! Caches the table descriptions in the binlog, with how the pipeline uses each table and how its rows are decoded.
//!
//! The server repeats a table's description before the rows of each statement. The parsed result is reused as long as
//! the bytes stay the same. For tables that are not selected, only the name is parsed.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use tailpost_binlog::events::RowsKind;
use tailpost_binlog::rows::{
    DescribedTable, GuessedTable, PlanError, RetypedColumn, TableDecodePlan, TableMap, TableMapError, TableMapFlavor,
    count_rows,
};
use tailpost_core::event::{Operation, SelectedAs};
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_core::skip::SkipReason;
use tailpost_source::select::ChangeSelector;

use super::rows_kind_to_operation;
use crate::history::ResolvedColumns;
use crate::sql::ddl::{Ddl, fold_name_case};
use crate::sql::statement::TableName;

/// Maximum number of cached table ids. The server assigns a new id whenever it reopens a table.
const KEPT: usize = 512;
/// Maximum number of tables whose counter is remembered. It is high because each lookup takes a connection.
const KEPT_COUNTERS: usize = 65_536;
/// Maximum number of unlisted outboxes to warn about.
const MAX_UNLISTED: usize = 100;
pub(crate) const SYSTEM_SCHEMAS: [&str; 4] = ["mysql", "sys", "information_schema", "performance_schema"];

/// The `TABLE_TYPE` values of tables whose rows appear in the binlog. MariaDB has a separate type for tables that keep
/// their history.
pub(crate) const TABLE_TYPES: &str = "'BASE TABLE', 'SYSTEM VERSIONED'";

/// The tables that the binlog has described, by table id.
#[derive(Debug)]
pub(crate) struct BinlogTables {
    selector: ChangeSelector,
    flavor: TableMapFlavor,
    by_id: HashMap<u64, LoggedTable>,
    /// The latest definition from information_schema that was used to decode each table's rows, by table name.
    known: HashMap<Arc<str>, DescribedTable>,
    /// Whether an outbox's column `id` is a counter that restarts, by table name.
    id_restarts: HashMap<Arc<str>, bool>,
    /// The unlisted outboxes that have had their warning.
    unlisted: HashSet<Arc<str>>,
}

/// The result of looking a table up in information_schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TableLookupResult {
    Table(DescribedTable),
    /// The table no longer exists.
    Gone,
    /// The user may not see the table, so it is unknown whether the table exists.
    Hidden,
}

/// A table as the binlog described it.
#[derive(Debug, Clone)]
pub(crate) struct LoggedTable {
    /// The raw bytes of the table's description in the binlog.
    body: Bytes,
    /// The table's name as `schema.table`.
    pub(crate) name: Arc<str>,
    /// How the pipeline uses the table, or `None` if the table is not selected.
    pub(crate) selection: Option<SelectedAs>,
    /// The table's definition from information_schema, if the binlog lacks details. It is valid only for this table id:
    /// ALTER TABLE assigns a new id, even if the new columns look the same in the binlog.
    from_schema: Option<TableLookupResult>,
    /// The guessed definition, used if the definition from information_schema does not fit the rows.
    guessed: Option<DescribedTable>,
    /// A plan that does not know yet whether the column `id` restarts.
    draft: Option<TableDecodePlan>,
    /// The plan for decoding rows. It is built when it is first needed.
    plan: Option<Arc<TableDecodePlan>>,
}

/// The reason why a table has no decoding plan yet.
#[derive(Debug)]
pub(crate) enum MissingPlanInput {
    /// The binlog does not name the table's columns.
    Names(TableMap),
    /// The binlog lacks details about the table, so information_schema must be queried.
    Description,
    /// It is not known whether the outbox's column `id` is a counter that restarts.
    Counter,
    /// The table has changed since the rows were written, so some column types can only be guessed.
    Guess(GuessedTable),
    /// The table was dropped since the rows were written, so some column types can only be guessed.
    GuessOfGone(GuessedTable),
    /// Some column types have changed since the last lookup, and it is unknown whether a row has the old or the new
    /// type.
    Retyped(Vec<RetypedColumn>),
    Failed(PlanFailure),
}

#[derive(Debug)]
pub(crate) enum PlanFailure {
    TableMap(TableMapError),
    Plan(Box<PlanError>),
}

impl BinlogTables {
    pub(crate) fn new(selector: ChangeSelector) -> Self {
        Self {
            selector,
            // This is a placeholder until the stream's format description tells the real server type.
            flavor: TableMapFlavor::MySql,

            by_id: HashMap::new(),
            known: HashMap::new(),
            id_restarts: HashMap::new(),
            unlisted: HashSet::new(),
        }
    }

    /// Resets the table ids for a new binlog file. Ids are valid only within a file, and another server may have
    /// written it.
    pub(crate) fn begin_file(&mut self, flavor: TableMapFlavor) {
        self.flavor = flavor;
        self.by_id.clear();
    }

    /// Clears the caches if they are full. Call this only between transactions, because a table description is needed
    /// until its statement ends.
    pub(crate) fn clear_caches_if_full(&mut self) {
        if self.by_id.len() >= KEPT {
            self.by_id.clear();
        }
        if self.known.len() >= KEPT {
            self.known.clear();
        }
        if self.id_restarts.len() >= KEPT_COUNTERS {
            self.id_restarts.clear();
        }
    }

    /// Returns how the pipeline uses a table that an SQL statement names, or `None` if the table is not selected.
    pub(crate) fn role_of_named_table(&self, table: &TableName) -> Option<SelectedAs> {
        self.table_role(&table.schema, &table.name)
    }

    /// Returns how the pipeline uses a table, or `None` if the table is not selected. System tables are never selected,
    /// even if a pattern matches them.
    pub(crate) fn table_role(&self, schema: &str, table: &str) -> Option<SelectedAs> {
        if SYSTEM_SCHEMAS.contains(&schema) {
            return None;
        }
        self.selector.table_role(schema, table)
    }

    /// Returns the reason to skip this operation on an outbox row, or `None` if it must be emitted.
    pub(crate) fn outbox_operation_skip_reason(&self, operation: Operation) -> Option<SkipReason> {
        self.selector.outbox_operation_skip_reason(operation)
    }

    /// Returns the reason to skip a rows event of a table that is not selected, and the number to count. Only rows that the
    /// pipeline file leaves out are counted one by one; otherwise the whole rows event counts as one.
    pub(crate) fn skip_reason_and_count(
        &self,
        table: &LoggedTable,
        kind: RowsKind,
        body: Option<&Bytes>,
    ) -> (SkipReason, u64) {
        let name = || TableMap::parse_table_name(&table.body).unwrap_or_default();
        let reason = self
            .selector
            .skip_reason_for_unselected_table(name, rows_kind_to_operation(kind));
        let count = || {
            // The names do not matter for the size of a row, and the binlog may lack them.
            let map = TableMap::parse(&table.body, self.flavor)
                .ok()?
                .with_indexes_as_column_names();
            count_rows(
                &TableDecodePlan::new(&map, Some(&map.guess_table_definition(None).table)).ok()?,
                kind,
                body?,
            )
            .ok()
        };
        (
            reason,
            (reason == SkipReason::LeftOut).then(count).flatten().unwrap_or(1),
        )
    }

    /// Stores a table description from the binlog.
    pub(crate) fn store_table_map(&mut self, id: u64, body: &Bytes) -> Result<(), TableMapError> {
        if self.by_id.get(&id).is_some_and(|known| known.body == *body) {
            return Ok(());
        }
        let (schema, table) = TableMap::parse_table_name(body)?;
        let name: Arc<str> = format!("{schema}.{table}").into();
        let selection = self.table_role(schema, table);
        if selection.is_none() && self.selector.is_unselected_outbox(schema, table) {
            self.warn_of_unlisted_table(&name);
        }
        let described = LoggedTable {
            // Copy the bytes, because a slice would keep the whole read buffer alive.
            body: Bytes::copy_from_slice(body),
            name,
            selection,
            from_schema: None,
            guessed: None,
            draft: None,
            plan: None,
        };
        self.by_id.insert(id, described);
        Ok(())
    }

    #[cold]
    fn warn_of_unlisted_table(&mut self, table: &Arc<str>) {
        if self.unlisted.len() < MAX_UNLISTED && self.unlisted.insert(Arc::clone(table)) {
            log_failure!(
                warn,
                diagnosis!(
                    "rows are skipped although `outbox.tables` matches their table, because deltaforge/v1 reads only \
                     what `tables` lists"
                )
                .with_remedy("if they are events of this pipeline, add the table to `tables`"),
                %table
            );
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<&LoggedTable> {
        self.by_id.get(&id)
    }

    /// Returns the plan for decoding the table's rows, or the information that is missing to build it.
    pub(crate) fn cached_or_new_decode_plan(&mut self, id: u64) -> Result<Arc<TableDecodePlan>, MissingPlanInput> {
        match self.by_id.get(&id).and_then(|described| described.plan.as_ref()) {
            Some(plan) => Ok(Arc::clone(plan)),
            None => self.build_decode_plan(id),
        }
    }

    #[cold]
    fn build_decode_plan(&mut self, id: u64) -> Result<Arc<TableDecodePlan>, MissingPlanInput> {
        let draft = self.take_or_build_draft_decode_plan(id)?;
        let described = self.by_id.get_mut(&id).ok_or(MissingPlanInput::Description)?;
        let may_count =
            described.selection == Some(SelectedAs::Outbox) && self.selector.may_have_auto_increment_ids(draft.table());
        let id_restarts = if may_count {
            self.id_restarts.get(&described.name).copied()
        } else {
            Some(false)
        };
        let Some(id_restarts) = id_restarts else {
            described.draft = Some(draft);
            return Err(MissingPlanInput::Counter);
        };
        let plan = Arc::new(draft.with_id_auto_increment_restarts(id_restarts));
        described.plan = Some(Arc::clone(&plan));
        Ok(plan)
    }

    /// Returns the table's draft of a plan, which is built if there is none.
    fn take_or_build_draft_decode_plan(&mut self, id: u64) -> Result<TableDecodePlan, MissingPlanInput> {
        let described = self.by_id.get_mut(&id).ok_or(MissingPlanInput::Description)?;
        if let Some(draft) = described.draft.take() {
            return Ok(draft);
        }
        let map = TableMap::parse(&described.body, self.flavor)
            .map_err(|error| MissingPlanInput::Failed(PlanFailure::TableMap(error)))?;
        if !map.has_column_names() {
            return Err(MissingPlanInput::Names(map));
        }
        if described.from_schema.is_none() && map.needs_schema_lookup() {
            return Err(MissingPlanInput::Description);
        }
        let known = self.known.get(&described.name);
        let now = match &described.from_schema {
            Some(TableLookupResult::Table(table)) => Some(table),
            // The table was dropped, so use its last known definition.
            Some(TableLookupResult::Gone) => known,
            _ => None,
        };
        let planned = match (
            TableDecodePlan::new(&map, described.guessed.as_ref().or(now)),
            &described.guessed,
        ) {
            (Err(error), None) => {
                let guessed = map.guess_table_definition(now);
                match TableDecodePlan::new(&map, Some(&guessed.table)) {
                    Ok(_) if guessed.columns.is_empty() => Err(error),
                    Ok(_) if described.from_schema == Some(TableLookupResult::Gone) => {
                        return Err(MissingPlanInput::GuessOfGone(guessed));
                    }
                    Ok(_) => return Err(MissingPlanInput::Guess(guessed)),
                    Err(_) => Err(error),
                }
            }
            (planned, _) => planned,
        };
        let plan = planned
            .map_err(|error| MissingPlanInput::Failed(PlanFailure::Plan(Box::new(error))))?
            .with_name_case(self.selector.name_case());
        if let (None, Some(now)) = (&described.guessed, now) {
            let retyped = known.map(|known| map.columns_with_changed_type(plan.table(), known, now));
            if let Some(retyped) = retyped.filter(|retyped| !retyped.is_empty()) {
                return Err(MissingPlanInput::Retyped(retyped));
            }
            self.known.insert(Arc::clone(&described.name), now.clone());
        }
        Ok(plan)
    }

    /// Builds the decoding plan for a table map without column names, from the columns that were found for it.
    pub(crate) fn build_decode_plan_from_columns(
        &mut self,
        id: u64,
        map: &TableMap,
        resolved: &ResolvedColumns,
    ) -> Result<(), PlanFailure> {
        let mut plan = TableDecodePlan::with_columns(map, &resolved.table.columns)
            .map_err(|error| PlanFailure::Plan(Box::new(error)))?;
        plan.unreadable_reason.clone_from(&resolved.unreadable_reason);
        if let Some(described) = self.by_id.get_mut(&id) {
            described.draft = Some(plan.with_name_case(self.selector.name_case()));
        }
        Ok(())
    }

    pub(crate) fn selects_captured_tables(&self) -> bool {
        self.selector.selects_any_ordinary_table()
    }

    pub(crate) fn name_case(&self) -> NameCase {
        self.selector.name_case()
    }

    pub(crate) fn is_mariadb(&self) -> bool {
        self.flavor == TableMapFlavor::MariaDb
    }

    /// Stores the result of looking a table up in information_schema.
    pub(crate) fn store_table_lookup_result(&mut self, id: u64, answer: TableLookupResult) {
        if let Some(described) = self.by_id.get_mut(&id) {
            described.from_schema = Some(answer);
        }
    }

    /// Stores whether a table's column `id` is a counter that restarts.
    pub(crate) fn store_whether_id_counter_restarts(&mut self, table: Arc<str>, id_restarts: bool) {
        self.id_restarts.insert(table, id_restarts);
    }

    /// Forgets the counters of the tables that this statement may have changed.
    pub(crate) fn invalidate_id_restart_cache(&mut self, ddl: &Ddl) {
        let case = self.name_case();
        self.id_restarts
            .retain(|table, _| !ddl.changes_table(&fold_name_case(table, case)));
    }

    /// Stores a guessed table definition, which is then used to decode the table's rows.
    pub(crate) fn store_guessed_definition(&mut self, id: u64, table: DescribedTable) {
        if let Some(described) = self.by_id.get_mut(&id) {
            described.guessed = Some(table);
        }
    }

    /// Forgets a table's previous definition, so that the current definition from information_schema is accepted.
    pub(crate) fn forget_table_definition(&mut self, table: &str) {
        self.known.remove(table);
    }
}

#[cfg(test)]
mod tests;
