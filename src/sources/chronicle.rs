//! Adds to each position what the stream has shown about the pipeline's past, for later replays.

use std::sync::Arc;

use crate::config::OutboxFields;
use crate::config::pipeline::find_column;
use crate::model::batch::LogBatch;
use crate::model::event::{ChangeEvent, Selection};
use crate::model::moment::EarliestTime;
use crate::model::position::{FirstRun, ReadBy};
use crate::model::row::{ColumnKind, Table};

/// All rows from the log are watched for this long after the first start, which covers every time zone. Later, only the first
/// row of a batch is.
const WATCHED_US: i64 = 24 * 3600 * 1_000_000;
const MOST_TABLES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Chronicle {
    fields: OutboxFields,
    /// `None` before the first batch, and for a pipeline whose first run is not known.
    first_run: Option<FirstRun>,
    tables: Vec<WatchedTable>,
    /// The source's last facts, and the same with the additions.
    last: Option<(Arc<ReadBy>, Arc<ReadBy>)>,
}

#[derive(Debug)]
struct WatchedTable {
    table: Arc<Table>,
    name: String,
    time_column: Option<usize>,
    earliest: EarliestTime,
    integer_key: Option<usize>,
}

/// The table's first key column, if it is an integer.
pub(super) fn integer_key(table: &Table) -> Option<usize> {
    let first = table.columns.iter().position(|column| column.key);
    first.filter(|at| table.keyed && table.columns[*at].kind == ColumnKind::Integer)
}

impl Chronicle {
    pub(super) fn new(fields: &OutboxFields) -> Self {
        Self {
            fields: fields.clone(),
            ..Self::default()
        }
    }

    pub(super) fn watch(&mut self, batch: &LogBatch) {
        let known = || batch.end.read_by()?.first_run.clone();
        let Some(mut first_run) = self.first_run.take().or_else(known) else {
            return;
        };
        for event in &batch.events {
            self.watch_row(event, &mut first_run);
            if event.position.is_backfilled() {
                first_run.backfilled_us = Some(event.commit_time_us);
            } else {
                first_run
                    .first_event
                    .get_or_insert_with(|| (event.commit_time_us, event.position.to_string()));
                if event.commit_time_us > first_run.started_us + WATCHED_US {
                    break;
                }
            }
        }
        self.first_run = Some(first_run);
    }

    fn watch_row(&mut self, event: &ChangeEvent, first_run: &mut FirstRun) {
        let Some((table, row)) = event.change.inserted().filter(|_| event.selection == Selection::Outbox) else {
            return;
        };
        let watched = self.watched(table);
        let cell = |at: Option<usize>| row.values.get(at?)?.bytes();
        if let Some(text) = cell(watched.time_column) {
            watched.earliest.see(text);
            first_run.oldest_row_us = watched
                .earliest
                .micros()
                .into_iter()
                .chain(first_run.oldest_row_us)
                .min();
        }
        if let Some(key) = cell(watched.integer_key).and_then(|text| str::from_utf8(text).ok()?.parse().ok()) {
            let (name, lowest) = first_run.lowest_key.get_or_insert_with(|| (watched.name.clone(), key));
            if key < *lowest && *name == watched.name {
                *lowest = key;
            }
        }
    }

    fn watched(&mut self, table: &Arc<Table>) -> &mut WatchedTable {
        let found = self
            .tables
            .iter()
            .position(|watched| Arc::ptr_eq(&watched.table, table));
        let at = found.unwrap_or_else(|| {
            let fields = self.fields.of_table(table);
            self.tables.truncate(MOST_TABLES);
            self.tables.push(WatchedTable {
                table: Arc::clone(table),
                name: format!("{}.{}", table.schema, table.name),
                time_column: find_column(table, fields.time_column),
                earliest: EarliestTime::new(fields.time_form),
                integer_key: integer_key(table),
            });
            self.tables.len() - 1
        });
        &mut self.tables[at]
    }

    /// `slot_made_us` is when this process made the slot for replays, or 0.
    pub(super) fn stamp(&mut self, batch: &mut LogBatch, slot_made_us: i64) {
        let Some(read_by) = batch.end.read_by_mut() else { return };
        self.last.take_if(|(of_source, _)| !Arc::ptr_eq(of_source, read_by));
        let (_, stamped) = self
            .last
            .get_or_insert_with(|| (Arc::clone(read_by), Arc::clone(read_by)));
        if stamped.first_run != self.first_run {
            Arc::make_mut(stamped).first_run.clone_from(&self.first_run);
        }
        if let Some(mut kept) = stamped.kept_log.filter(|kept| kept.since_us < slot_made_us) {
            kept.since_us = slot_made_us;
            Arc::make_mut(stamped).kept_log = Some(kept);
        }
        *read_by = Arc::clone(stamped);
    }
}
