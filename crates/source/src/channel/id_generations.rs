//! Keeps a new event from getting an earlier event's id, after an outbox's counter was restarted. This module does no I/O.
//!
//! A new row with a used number shows a restart. A number that is only lower shows one only after a logged TRUNCATE, because
//! numbers commit out of order. The restart begins a *generation*. Its ids get a suffix up to the highest number of the earlier
//! generations. The checkpoint has this state, so a redelivery and a replay give an event its first id.

use std::collections::HashMap;
use std::sync::Arc;

use tailpost_config::OutboxFields;
use tailpost_config::pipeline::find_column;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::{Change, ChangeEvent};
use tailpost_core::position::{
    Checkpoint, EventPosition, IdCounter, IdCounters, IdGeneration, KnownValues, LogCoordinates, RecentRow,
    TransactionId,
};
use tailpost_core::row::{CellValue, Table};

use super::read_rows::{MAX_TABLES, ROUNDING_US, RowColumns, name_in_log};
use super::run_history::outbox_row;

/// A restarted counter nearly always begins with its lowest numbers, so most of the kept ranges are the lowest.
const LOW_RANGES: usize = 8;
const MAX_RANGES: usize = 12;
const MAX_FIRST_ROWS: usize = 16;
const MAX_GENERATIONS: usize = 32;
/// A checkpoint must stay small. Beyond these numbers, the outboxes with the oldest rows are forgotten.
const MAX_OUTBOXES: usize = 100;
const MAX_RESTARTED_OUTBOXES: usize = 1000;
/// After this time with higher numbers, a counter's first numbers are no late commits, also if an earlier relay has sent them.
const MAX_COMMIT_DELAY_US: i64 = 600_000_000;
/// The order of a row that a query has read.
const STORED: i64 = i64::MAX;

#[derive(Debug, Default)]
pub(super) struct IdGenerations {
    /// `None` for a reader that has neither a checkpoint of its own nor that of its pipeline.
    counters: Option<Arc<IdCounters>>,
    /// The rows up to here were judged before this connection.
    judged_until: (i64, i64),
    /// The order of the last transaction that has put a row back.
    copying: Option<i64>,
    /// The TRUNCATEs that the batches have not reached yet, in the log's order.
    truncates: Vec<(Arc<str>, LogCoordinates)>,
    /// The tables that were seen, by the addresses of their descriptions, which the entries keep in use. An entry has `None` if
    /// the table's ids are no numbers.
    tables: HashMap<usize, (Arc<Table>, Option<NumberedTable>)>,
}

#[derive(Debug)]
struct NumberedTable {
    name: Arc<str>,
    id_column: usize,
    columns: RowColumns,
    /// The table as the rows with the last suffix have it.
    with_suffix: Arc<Table>,
}

/// The facts about a row that decide its generation.
#[derive(Debug, Clone, Copy)]
struct NumberedRow {
    number: i64,
    commit_us: i64,
    order: i64,
}

/// The place of the event's transaction in the log, as a number that a failover keeps. A stored row comes after all others.
fn order_of(event: &ChangeEvent) -> i64 {
    match &event.position {
        EventPosition::Postgres(position) => position.partial.map_or(position.base, |at| at.commit).0.cast_signed(),
        // MariaDB's times are those at which the statements began.
        EventPosition::Mysql(position) if let TransactionId::Mariadb(id) = &position.transaction.id => {
            id.sequence.cast_signed()
        }
        EventPosition::Backfill(_) => STORED,
        _ => event.commit_time_us,
    }
}

/// A counter that has reached this number is assumed to have used all numbers up to the result.
fn end_of_first_numbers(reached: i64) -> i64 {
    (reached / 16).clamp(1, 64)
}

fn has_used(counter: &IdCounter, row: NumberedRow) -> bool {
    let is_before_first = |(first, _): &(i64, i64)| row.number < *first && row.number <= end_of_first_numbers(*first);
    let is_long_past = row.commit_us.saturating_sub(counter.since_us) > MAX_COMMIT_DELAY_US;
    let is_listed = |(first, last): &(i64, i64)| (*first..=*last).contains(&row.number);
    counter.used.iter().rev().any(is_listed)
        || counter.is_emptied && row.number <= counter.highest
        || is_long_past && counter.used.first().is_some_and(is_before_first)
}

fn add_number(used: &mut Vec<(i64, i64)>, number: i64) {
    let at = used.partition_point(|(_, last)| last.saturating_add(1) < number);
    match used.get_mut(at) {
        Some((first, last)) if first.saturating_sub(1) <= number => {
            (*first, *last) = (number.min(*first), number.max(*last))
        }
        _ => used.insert(at, (number, number)),
    }
    if used.get(at + 1).is_some_and(|(first, _)| first - 1 == used[at].1) {
        used[at].1 = used.remove(at + 1).1;
    }
    if used.len() > MAX_RANGES {
        used.remove(LOW_RANGES);
    }
}

fn begin_generation(counter: &mut IdCounter, row: NumberedRow) {
    let last = counter.generations.last();
    let generation = IdGeneration {
        label: last.map_or(0, |last| last.label + 1).max(row.commit_us / 1000),
        order: row.order,
        lowest: if counter.is_emptied { i64::MIN } else { row.number },
        reused_until: counter.highest,
    };
    let forgotten = (counter.generations.len() + 1).saturating_sub(MAX_GENERATIONS);
    counter.generations.drain(..forgotten);
    counter.generations.push(generation);
    (counter.used, counter.first_rows) = (Vec::new(), Vec::new());
    (counter.since_us, counter.newest_us) = (row.commit_us, None);
}

fn checksum_of(row: RecentRow) -> u32 {
    let mut checksum = crc32fast::Hasher::new_with_initial(row.content);
    checksum.update(&row.time.unwrap_or(0).to_le_bytes());
    checksum.finalize()
}

/// Whether a row with a used number is the row that had it, as after a purge that puts rows back. A doubt counts as a new
/// event, because a consumer that handles an event twice does less harm than one that drops an event.
fn is_copy(counter: &IdCounter, number: i64, row: RecentRow, follows_copy: bool) -> bool {
    let first = counter.first_rows.iter().find(|(first, _)| *first == number);
    match (first, row.time) {
        // An application may well write the same event again after a restart.
        (Some(_), None) if counter.used.first().is_some_and(|(lowest, _)| *lowest == number) => false,
        (Some((_, checksum)), _) => *checksum == checksum_of(row),
        // A transaction that has waited for a TRUNCATE can be dated a little before the last rows.
        (None, Some(time)) => {
            Some(time) <= counter.newest_us && (follows_copy || row.commit.saturating_sub(time) >= ROUNDING_US)
        }
        (None, None) => follows_copy,
    }
}

/// Notes a row, and returns the suffix of its id. `is_other_event` says whether a row with a used number is no earlier event.
fn judge(
    counter: &mut IdCounter,
    row: NumberedRow,
    is_judged: bool,
    is_other_event: impl FnOnce(&IdCounter) -> bool,
) -> Option<i64> {
    let is_stored = row.order == STORED;
    let is_used = !is_judged && !is_stored && has_used(counter, row);
    if is_used && is_other_event(counter) {
        begin_generation(counter, row);
        counter.is_emptied = false;
    }
    counter.is_emptied &= is_judged || is_stored || is_used;
    let has_row = |generation: &IdGeneration| match (is_stored, is_judged) {
        (true, _) => generation.lowest <= row.number,
        (_, true) => generation.order <= row.order,
        _ => true,
    };
    let generation = counter.generations.iter().rfind(|generation| has_row(generation));
    let label = generation.and_then(|own| (row.number <= own.reused_until).then_some(own.label));
    if counter.generations.last().is_none_or(has_row) {
        if let Some(current) = counter.generations.last_mut() {
            current.lowest = current.lowest.min(row.number);
        }
        add_number(&mut counter.used, row.number);
        counter.highest = counter.highest.max(row.number);
        counter.until_us = counter.until_us.max(row.commit_us);
    }
    label
}

/// Adds the outboxes whose rows were sent by a version that has not stored their numbers.
fn add_earlier_outboxes(counters: &mut IdCounters, checkpoint: &Checkpoint) {
    for (name, outbox) in checkpoint
        .compared_outboxes()
        .iter()
        .flat_map(|compared| &compared.tables)
    {
        let is_counter = outbox
            .column
            .as_ref()
            .is_some_and(|column| column.key.is_empty() && column.name.eq_ignore_ascii_case(Table::ID));
        if let Some(KnownValues {
            highest: Some(highest), ..
        }) = outbox.known.as_ref().filter(|_| is_counter && outbox.has_had_rows)
        {
            // The log may still bring the rows below the highest number, but hardly the first ones.
            let counter = IdCounter {
                used: vec![(1, end_of_first_numbers(*highest))],
                highest: *highest,
                ..IdCounter::default()
            };
            counters.outboxes.insert(Arc::clone(name), Arc::new(counter));
        }
    }
}

impl IdGenerations {
    /// Takes the state of the pipeline's checkpoint, unless an earlier connection has left its own.
    pub(super) fn resume(&mut self, checkpoint: Option<&Checkpoint>, is_pipeline: bool) {
        let stored = || checkpoint?.history.id_counters.clone();
        let first = || {
            let mut counters = IdCounters::default();
            checkpoint.inspect(|checkpoint| add_earlier_outboxes(&mut counters, checkpoint));
            is_pipeline.then(|| Arc::new(counters))
        };
        self.counters = self.counters.take().or_else(stored).or_else(first);
        self.truncates.clear();
        self.judged_until = self.counters.as_ref().map_or((0, 0), |counters| counters.read_until);
    }

    /// No batch may have rows from both sides of the TRUNCATE.
    pub(super) fn note_truncate(&mut self, outbox: Arc<str>, place: LogCoordinates) {
        self.truncates.push((outbox, place));
    }

    fn apply_truncates_until(&mut self, reached: LogCoordinates) {
        for (outbox, _) in self.truncates.extract_if(.., |(_, place)| *place <= reached) {
            let counters = self.counters.as_mut().map(Arc::make_mut);
            if let Some(counter) = counters.and_then(|counters| counters.outboxes.get_mut(&outbox)) {
                Arc::make_mut(counter).is_emptied = true;
            }
        }
    }

    /// Notes the outbox rows, and gives those with a reused number a table that has their generation.
    pub(super) fn add_to_batch(&mut self, batch: &mut LogBatch, fields: &OutboxFields) {
        if let Some(start) = batch
            .events
            .first()
            .and_then(|first| first.position.transaction_coordinates())
        {
            self.apply_truncates_until(start);
        }
        let table_of = |event: &ChangeEvent| outbox_row(event).map(|(table, _)| Arc::as_ptr(table));
        for rows in batch.events.chunk_by_mut(|one, next| table_of(one) == table_of(next)) {
            self.add_to_rows_of_table(rows, fields);
        }
        self.apply_truncates_until(batch.end.log_coordinates());
        batch.end.history.id_counters = self.counters.clone().filter(|counters| !counters.outboxes.is_empty());
    }

    fn add_to_rows_of_table(&mut self, events: &mut [ChangeEvent], fields: &OutboxFields) -> Option<()> {
        let (counters, first) = (self.counters.as_mut()?, events.first()?);
        let table = outbox_row(first)?.0;
        if self.tables.len() > MAX_TABLES {
            self.tables.clear();
        }
        let described = || (Arc::clone(table), NumberedTable::new(table, fields));
        let known = self.tables.entry(Arc::as_ptr(table).addr());
        let table = known.or_insert_with(described).1.as_mut()?;
        let counters = Arc::make_mut(counters);
        if !counters.outboxes.contains_key(&table.name) {
            forget_idlest_outbox(counters);
        }
        let new_counter = || IdCounter {
            since_us: first.commit_time_us,
            ..IdCounter::default()
        };
        let counter = counters.outboxes.entry(Arc::clone(&table.name));
        let counter = Arc::make_mut(counter.or_insert_with(|| Arc::new(new_counter())));
        let count = events.len();
        for (at, event) in events.iter_mut().enumerate() {
            let values = outbox_row(event).map_or(&[][..], |(_, row)| &row.values);
            let cell = values.get(table.id_column).and_then(CellValue::bytes);
            let Some(number) = cell.and_then(|text| str::from_utf8(text).ok()?.parse().ok()) else {
                continue;
            };
            let (commit_us, order) = (event.commit_time_us, order_of(event));
            if event.position.is_backfilled() {
                counters.backfilled_us = counters.backfilled_us.max(commit_us);
            } else {
                counters.read_until = (counters.read_until.0.max(commit_us), counters.read_until.1.max(order));
            }
            // A restore turns the order back, and MariaDB's times are not in order. So a row that is read again needs both.
            let is_judged = commit_us <= self.judged_until.0 && order <= self.judged_until.1;
            let row = NumberedRow {
                number,
                commit_us,
                order,
            };
            let describe = || table.columns.describe(values, commit_us);
            let is_other_event = |counter: &IdCounter| {
                let is_old = commit_us <= counters.backfilled_us
                    || is_copy(counter, number, describe(), self.copying == Some(order));
                self.copying = is_old.then_some(order);
                !is_old
            };
            let label = judge(counter, row, is_judged, is_other_event);
            if !is_judged
                && counter.first_rows.len() < MAX_FIRST_ROWS
                && counter.first_rows.iter().all(|(first, _)| *first != number)
            {
                counter.first_rows.push((number, checksum_of(describe())));
            }
            if !is_judged && at + 1 == count {
                counter.newest_us = counter.newest_us.max(describe().time);
            }
            if let Some(label) = label {
                table.add_suffix(&mut event.change, label);
            }
        }
        Some(())
    }
}

fn forget_idlest_outbox(counters: &mut IdCounters) {
    for (is_restarted, limit) in [(false, MAX_OUTBOXES), (true, MAX_RESTARTED_OUTBOXES)] {
        let outboxes = (counters.outboxes.iter()).filter(|(_, counter)| counter.generations.is_empty() != is_restarted);
        if outboxes.clone().count() >= limit
            && let Some((name, _)) = outboxes.min_by_key(|(_, counter)| counter.until_us)
        {
            counters.outboxes.remove(&Arc::clone(name));
        }
    }
}

impl NumberedTable {
    /// `None` unless the events get their ids from the table's integer key.
    fn new(table: &Arc<Table>, fields: &OutboxFields) -> Option<Self> {
        let id_column = find_column(table, fields.fields_for_table(table).id?.name()?)?;
        let columns = RowColumns::new(table, fields);
        let is_key = table.keyed && !table.id_restarts && columns.number == Some(id_column);
        is_key.then(|| Self {
            name: name_in_log(table),
            id_column,
            columns,
            with_suffix: Arc::clone(table),
        })
    }

    fn add_suffix(&mut self, change: &mut Change, label: i64) {
        if self.with_suffix.id_generation != Some(label) {
            Arc::make_mut(&mut self.with_suffix).id_generation = Some(label);
        }
        match change {
            Change::Row(row) => row.table = Arc::clone(&self.with_suffix),
            Change::Unreadable(unreadable) => self.add_suffix(&mut unreadable.change, label),
            Change::Message(_) | Change::Oversized(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The rows commit one second apart.
    fn row(at: usize, number: i64) -> NumberedRow {
        NumberedRow {
            number,
            commit_us: at as i64 * 1_000_000,
            order: at as i64,
        }
    }

    /// The numbers of one generation. Some are rolled back, and neighbours commit out of order.
    fn generation() -> impl Strategy<Value = Vec<i64>> {
        prop::collection::vec((0..10_u8, 0..4_i64), 1..80).prop_map(|rows| {
            let committed = (1..).zip(rows).filter(|(_, (outcome, _))| *outcome > 0);
            let mut rows = Vec::from_iter(committed.map(|(number, (_, delay))| (number + delay, number)));
            rows.sort_unstable();
            rows.into_iter().map(|(_, number)| number).collect()
        })
    }

    proptest! {
        #[test]
        fn no_id_names_two_events_and_a_row_that_is_read_again_keeps_its_id(
            generations in prop::collection::vec(generation(), 1..6),
        ) {
            let (mut counter, numbers) = (IdCounter::default(), generations.concat());
            let rows = || numbers.iter().enumerate().map(|(at, number)| row(at, *number));
            let ids = Vec::from_iter(rows().map(|row| (row.number, judge(&mut counter, row, false, |_| true))));
            prop_assert_eq!(BTreeSet::from_iter(&ids).len(), ids.len());
            prop_assert!(ids[..generations[0].len()].iter().all(|(_, label)| label.is_none()));
            let again = Vec::from_iter(rows().map(|row| (row.number, judge(&mut counter, row, true, |_| true))));
            prop_assert_eq!(again, ids);
        }
    }

    #[test]
    fn a_row_with_a_used_number_is_a_copy_only_if_its_content_or_its_time_shows_that() {
        // Its time is in seconds before its commit.
        let stored = |content: u32, age: Option<i64>| RecentRow {
            content,
            time: age.map(|age| (1000 - age) * 1_000_000),
            commit: 1_000_000_000,
            ..RecentRow::default()
        };
        let counter = IdCounter {
            used: vec![(1, 90)],
            first_rows: Vec::from(
                [(1, None), (2, None), (3, Some(500))].map(|(number, age)| (number, checksum_of(stored(7, age)))),
            ),
            newest_us: stored(0, Some(1)).time,
            ..IdCounter::default()
        };
        let cases = [
            ("a first row", 3, stored(7, Some(500)), false, true),
            ("a backdated event", 3, stored(8, Some(500)), false, false),
            ("a first row without a time", 2, stored(7, None), false, true),
            ("the same event after a restart", 1, stored(7, None), false, false),
            ("an old row", 50, stored(7, Some(60)), false, true),
            (
                "an event that has waited for a lock",
                50,
                stored(7, Some(1)),
                false,
                false,
            ),
            ("a recent row among copies", 89, stored(7, Some(1)), true, true),
            ("an event among copies", 89, stored(7, Some(0)), true, false),
            ("a row without a time", 50, stored(7, None), false, false),
        ];
        for (case, number, row, follows_copy, expected) in cases {
            assert_eq!(is_copy(&counter, number, row, follows_copy), expected, "{case}");
        }
    }

    #[test]
    fn a_stored_row_that_has_survived_a_restart_keeps_its_id() {
        let mut counter = IdCounter::default();
        let logged = [1, 2, 3, 4, 3].into_iter().enumerate();
        let label = logged
            .map(|(at, number)| judge(&mut counter, row(at, number), false, |_| true))
            .fold(None, Option::or);
        let stored = |number| NumberedRow {
            order: STORED,
            ..row(9, number)
        };
        let labels = [2, 3].map(|number| judge(&mut counter, stored(number), false, |_| true));
        assert!(label.is_some() && labels == [None, label], "{labels:?}");
    }

    #[test]
    fn only_a_used_number_of_a_new_row_begins_a_generation() {
        // The numbers so far, the next number with its delay in seconds, whether it is a new row, and whether it gets a suffix.
        let cases = [
            ("a restart", vec![1, 2, 3], (1, 0), true, true),
            ("a restart at a higher number", vec![1, 2, 3], (3, 0), true, true),
            ("a carried counter", vec![1, 2, 3], (10_000, 0), true, false),
            ("a cached block, a day later", vec![1, 51, 52], (2, 86_400), true, false),
            ("a late first commit", vec![2, 3], (1, 5), true, false),
            (
                "a restart after another relay's rows",
                vec![500, 501],
                (1, 3600),
                true,
                true,
            ),
            ("a row that is put back", vec![1, 2, 3], (2, 0), false, false),
        ];
        for (case, earlier, (number, delay), is_other_event, has_suffix) in cases {
            let mut counter = IdCounter::default();
            for (at, number) in earlier.iter().enumerate() {
                assert_eq!(judge(&mut counter, row(at, *number), false, |_| true), None, "{case}");
            }
            let label = judge(&mut counter, row(earlier.len() + delay, number), false, |_| {
                is_other_event
            });
            assert_eq!(label.is_some(), has_suffix, "{case}");
        }
    }
}
