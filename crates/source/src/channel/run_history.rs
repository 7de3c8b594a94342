//! Adds to each position what the stream has shown about the pipeline's past, for later replays.

use std::collections::HashMap;
use std::sync::Arc;

use tailpost_config::OutboxFields;
use tailpost_config::pipeline::find_column;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::{ChangeEvent, SelectedAs};
use tailpost_core::position::{EventPosition, FirstRun, ReaderIdentity, SampledRow};
use tailpost_core::row::{ColumnKind, Row, Table};
use tailpost_time::time_format::{EarliestTime, TimeFormat};

use crate::channel::horizons::ObservedRows;

/// The end of an outbox's rows moves in steps of this size, because each change of the facts writes the checkpoint's copy.
const STEP_US: i64 = 10_000_000;
const MAX_TABLES: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct RunHistoryRecorder {
    pub(super) fields: OutboxFields,
    /// `None` before the first batch, and for a reader that saves no position.
    first_run: Option<FirstRun>,
    /// The tables that were seen, by the addresses of their descriptions.
    tables: HashMap<usize, WatchedTable>,
    /// The source's last facts, and the same with the additions.
    last: Option<(Arc<ReaderIdentity>, Arc<ReaderIdentity>)>,
}

#[derive(Debug)]
struct WatchedTable {
    /// Keeps another table from getting this address.
    _description: Arc<Table>,
    name: Arc<str>,
    time_form: TimeFormat,
    time_column: Option<usize>,
    earliest: EarliestTime,
    integer_key: Option<usize>,
}

impl WatchedTable {
    /// `None` if the row has no time.
    fn sample_row(&self, event: &ChangeEvent) -> Option<SampledRow> {
        let cell = |at: Option<usize>| outbox_row(event)?.1.values.get(at?)?.bytes();
        Some(SampledRow {
            time_us: self.time_form.parse_epoch_micros(cell(self.time_column)?)?,
            table: Arc::clone(&self.name),
            key: cell(self.integer_key).and_then(|text| str::from_utf8(text).ok()?.parse().ok()),
        })
    }
}

/// The table's first key column, if it is an integer.
pub fn integer_key_column(table: &Table) -> Option<usize> {
    let first = table.columns.iter().position(|column| column.key);
    first.filter(|at| table.keyed && table.columns[*at].kind == ColumnKind::Integer)
}

pub(super) fn outbox_row(event: &ChangeEvent) -> Option<(&Arc<Table>, &Row)> {
    event
        .change
        .inserted_row()
        .filter(|_| event.selection == SelectedAs::Outbox)
}

fn keep_minimum(known: &mut Option<i64>, seen: Option<i64>) {
    *known = seen.into_iter().chain(*known).min();
}

impl RunHistoryRecorder {
    pub(crate) fn new(fields: &OutboxFields) -> Self {
        Self {
            fields: fields.clone(),
            ..Self::default()
        }
    }

    /// Returns the times and keys of the batch's outbox rows.
    pub(crate) fn observe_batch(&mut self, batch: &LogBatch) -> ObservedRows {
        let mut observed = ObservedRows::default();
        let known = || batch.end.reader_identity()?.retention.first_run.clone();
        let Some(mut first_run) = self.first_run.take().or_else(known) else {
            return observed;
        };
        // The rows of a refill stand in for the log.
        let is_refill = batch.end.backfill_position().is_some_and(|rows| rows.refill.is_some());
        // A batch comes either from a backfill or from the log.
        match batch.events.first().filter(|_| !is_refill) {
            Some(event) if event.position.is_backfilled() => {
                first_run.backfilled_us = Some(event.commit_time_us);
                if let Some(backfill) = batch.end.backfill_position() {
                    let covers_all_tables = backfill.scope.as_ref().is_none_or(|scope| scope.earlier.is_empty());
                    let begins_anew = covers_all_tables && backfill.rows <= batch.events.len() as u64;
                    // A later choice does not send the rows that the first has left out. The checksum of no settings is 0.
                    let first_choice = first_run.backfill_choice.filter(|_| !begins_anew);
                    first_run.backfill_choice = first_choice.or(backfill.choice.filter(|choice| *choice != 0));
                }
            }
            Some(event) if first_run.first_event.is_none() => {
                first_run.first_event = Some((event.commit_time_us, event.position.to_string()));
            }
            _ => {}
        }
        let table_of = |event| outbox_row(event).map(|(table, _)| Arc::as_ptr(table));
        let mut rest = &batch.events[..];
        while let Some(table) = rest.first().map(table_of) {
            let rows;
            (rows, rest) = rest.split_at(rest.iter().take_while(|event| table_of(event) == table).count());
            self.update_table_history_from_rows(rows, is_refill, &mut first_run, &mut observed);
        }
        keep_minimum(&mut first_run.oldest_row_us, observed.oldest_us);
        self.first_run = Some(first_run);
        observed
    }

    /// The events belong to one table. Returns `None` if that table has no history.
    fn update_table_history_from_rows(
        &mut self,
        events: &[ChangeEvent],
        is_refill: bool,
        first_run: &mut FirstRun,
        observed: &mut ObservedRows,
    ) -> Option<()> {
        let (first, last) = events.first().zip(events.last())?;
        let watched = self.watched_table_mut(outbox_row(first)?.0);
        let cells = |at: Option<usize>| {
            events
                .iter()
                .filter_map(move |event| outbox_row(event)?.1.values.get(at?)?.bytes())
        };
        watched.earliest.reset();
        cells(watched.time_column).for_each(|text| watched.earliest.update_if_earlier(text));
        keep_minimum(&mut observed.oldest_us, watched.earliest.epoch_micros());
        let last_time = cells(watched.time_column).next_back();
        let last_row_us = last_time.and_then(|text| watched.time_form.parse_epoch_micros(text));
        observed.last_us = last_row_us.or(observed.last_us);
        let mut keys = cells(watched.integer_key).filter_map(|text| str::from_utf8(text).ok()?.parse::<i64>().ok());
        let keys = keys
            .next()
            .map(|first| keys.fold((first, first), |(low, high), key| (low.min(key), high.max(key))));
        observed
            .keys
            .extend(keys.map(|(low, high)| (Arc::clone(&watched.name), low..=high)));

        let history = first_run.find_or_add_outbox_history(&watched.name, last.commit_time_us)?;
        keep_minimum(&mut history.oldest_row_us, watched.earliest.epoch_micros());
        keep_minimum(&mut history.lowest_key, keys.map(|(low, _)| low));
        let is_new_step = history.until_us <= last.commit_time_us;
        if is_new_step {
            history.until_us = (last.commit_time_us / STEP_US * STEP_US).saturating_add(STEP_US);
        }
        match (&first.position, &last.position) {
            _ if is_refill => {}
            (EventPosition::Backfill(first), EventPosition::Backfill(last)) => {
                // A restart may repeat some rows under their numbers.
                let continued = history
                    .backfilled
                    .filter(|(from, to)| (*from..=to + 1).contains(&first.number));
                history.backfilled = Some((continued.map_or(first.number, |(from, _)| from), last.number));
            }
            _ => {
                keep_minimum(&mut history.first_us, Some(first.commit_time_us));
                let lag_us = last_row_us.map(|row_us| last.commit_time_us.saturating_sub(row_us));
                history.lag_us = history.lag_us.or(lag_us);
            }
        }
        let first_rows = events.iter().take(first_run.room_for_sampled_rows());
        let sampled = first_rows.chain(is_new_step.then_some(last));
        for row in sampled.filter_map(|event| watched.sample_row(event)) {
            first_run.add_sampled_row(row, last.commit_time_us);
        }
        Some(())
    }

    fn watched_table_mut(&mut self, table: &Arc<Table>) -> &mut WatchedTable {
        if self.tables.len() > MAX_TABLES {
            self.tables.clear();
        }
        self.tables.entry(Arc::as_ptr(table).addr()).or_insert_with(|| {
            let fields = self.fields.fields_for_table(table);
            let time_column = find_column(table, fields.time_column);
            let time_form = fields.time_form_of(table, time_column);
            WatchedTable {
                _description: Arc::clone(table),
                name: format!("{}.{}", table.schema, table.name).into(),
                earliest: EarliestTime::new(time_form.clone()),
                time_form,
                time_column,
                integer_key: integer_key_column(table),
            }
        })
    }

    /// `slot_made_us` is when this process made the slot for replays, or 0.
    pub(crate) fn add_run_history_to_checkpoint(&mut self, batch: &mut LogBatch, slot_made_us: i64) {
        let Some(read_by) = &mut batch.end.history.reader else {
            return;
        };
        self.last.take_if(|(of_source, _)| !Arc::ptr_eq(of_source, read_by));
        let (_, stamped) = self
            .last
            .get_or_insert_with(|| (Arc::clone(read_by), Arc::clone(read_by)));
        if stamped.retention.first_run != self.first_run {
            Arc::make_mut(stamped).retention.first_run.clone_from(&self.first_run);
        }
        let columns = self.fields.coexisting_columns();
        if stamped.outboxes.coexisting_columns != columns {
            Arc::make_mut(stamped).outboxes.coexisting_columns = columns;
        }
        if let Some(mut kept) = stamped.retention.kept_log.filter(|kept| kept.since_us < slot_made_us) {
            kept.since_us = slot_made_us;
            Arc::make_mut(stamped).retention.kept_log = Some(kept);
        }
        *read_by = Arc::clone(stamped);
    }
}
