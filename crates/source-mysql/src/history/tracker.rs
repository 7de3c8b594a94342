//! Tracks the columns of the selected tables while the binlog is read, and of tables that may later replace them.

use std::collections::VecDeque;
use std::sync::Arc;

use tailpost_core::event::SelectedAs;
use tailpost_core::position::{BinlogCoordinates, CheckpointTables, KeptTable, LogCoordinates};
use tailpost_source::select::ChangeSelector;

use super::apply_ddl;
use crate::sql::ddl::{Ddl, split_schema_and_table};

/// Maximum number of unselected tables to track. Each online schema change needs one or two.
const MAX_SHADOWS: usize = 16;
/// Limit on the column definitions in a checkpoint, which is written often and must fit in a Kafka record. The columns
/// of tables that do not fit are traced back from information_schema after a restart.
const MAX_SAVED_BYTES: usize = 64 << 10;
/// Size of a column's JSON, not counting its name and type.
const COLUMN_BYTES: usize = 48;

/// A table's definition from information_schema, read while the end of the binlog was between `from` and `to`.
#[derive(Debug, Clone)]
pub(crate) struct InitialTableDefinition {
    pub name: String,
    pub table: KeptTable,
    pub from: LogCoordinates,
    pub to: LogCoordinates,
}

#[derive(Debug)]
pub(crate) struct SchemaTracker {
    selector: ChangeSelector,
    /// Whether the server writes, or has written, table maps without column names.
    is_needed: bool,
    tables: CheckpointTables,
    /// The names of the tracked tables that are not selected, oldest first.
    shadows: VecDeque<String>,
    seeds: Vec<InitialTableDefinition>,
}

impl SchemaTracker {
    pub(crate) fn new(selector: ChangeSelector, saved: Option<&CheckpointTables>) -> Self {
        Self {
            selector,
            is_needed: false,
            tables: saved.cloned().unwrap_or_default(),
            shadows: VecDeque::new(),
            seeds: Vec::new(),
        }
    }

    /// Starts tracking new tables. Each seed (a definition from information_schema) takes effect once the stream
    /// reaches its position, so the columns of idle tables are saved too.
    pub(crate) fn start_tracking_tables(&mut self, seeds: Vec<InitialTableDefinition>) {
        (self.is_needed, self.seeds) = (true, seeds);
    }

    /// Adopts the table definitions from information_schema once `place` has reached their position. Returns whether
    /// any were due.
    pub(crate) fn apply_initial_definitions_if_reached(&mut self, place: &BinlogCoordinates) -> bool {
        let is_reached = self
            .seeds
            .first()
            .is_some_and(|seed| seed.to <= place.log_coordinates());
        if is_reached {
            for seed in self.seeds.drain(..) {
                self.tables.entry(seed.name).or_insert(seed.table);
            }
        }
        is_reached
    }

    pub(crate) fn table(&self, name: &str) -> Option<&KeptTable> {
        self.tables.get(name)
    }

    pub(crate) fn track_table(&mut self, name: String, table: KeptTable) {
        self.is_needed = true;
        self.tables.insert(name, table);
    }

    /// Applies a DDL statement that ends at `place`.
    pub(crate) fn apply_ddl(&mut self, ddl: &Ddl, place: &BinlogCoordinates) {
        self.seeds
            .retain(|seed| place.log_coordinates() <= seed.from || !ddl.changes_table(&seed.name));
        match ddl {
            Ddl::Create { table, .. } if !self.should_track_table(table) => drop(self.tables.remove(table)),
            _ => apply_ddl::apply_ddl(&mut self.tables, ddl),
        }
        self.shadows.retain(|name| self.tables.contains_key(name));
        for name in self.tables.keys() {
            if self.table_role(name).is_none() && !self.shadows.contains(name) {
                self.shadows.push_back(name.clone());
            }
        }
        for name in self.shadows.drain(..self.shadows.len().saturating_sub(MAX_SHADOWS)) {
            self.tables.remove(&name);
        }
    }

    /// Whether to track a new table: it is selected, or its name contains a tracked table's name. Migration tools give
    /// the replacement for `outbox` a name like `_outbox_new`.
    fn should_track_table(&self, name: &str) -> bool {
        let (schema, table) = split_schema_and_table(name);
        let resembles = |(kept_schema, kept_table)| schema == kept_schema && table.contains::<&str>(kept_table);
        self.is_needed
            && (self.table_role(name).is_some()
                || self
                    .tables
                    .keys()
                    .map(|kept| split_schema_and_table(kept))
                    .any(resembles))
    }

    fn table_role(&self, name: &str) -> Option<SelectedAs> {
        let (schema, table) = split_schema_and_table(name);
        self.selector.table_role(schema, table)
    }

    /// Returns the tables to store in the checkpoint: as many as fit the size limit, outboxes first.
    pub(crate) fn tables_for_checkpoint(&self) -> Option<Arc<CheckpointTables>> {
        let (outboxes, others): (Vec<_>, Vec<_>) = self
            .tables
            .iter()
            .partition(|(name, _)| self.table_role(name) == Some(SelectedAs::Outbox));
        let mut room = MAX_SAVED_BYTES;
        let mut saved = CheckpointTables::new();
        for (name, table) in outboxes.into_iter().chain(others) {
            let bytes = table
                .columns
                .iter()
                .map(|column| column.name.len() + column.column_type.len() + COLUMN_BYTES)
                .sum();
            if let Some(rest) = room.checked_sub(bytes) {
                room = rest;
                saved.insert(name.clone(), table.clone());
            }
        }
        (!saved.is_empty()).then(|| Arc::new(saved))
    }
}
