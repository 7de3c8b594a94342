//! Tells a copy of a delivered row from a new event. Migrations, dumps and purge jobs make such copies. This module does no I/O.
//!
//! The last rows of each outbox are remembered by their checksums, which prove a copy. For the older rows, only the highest key and
//! time are kept. The checkpoint has a short form of both.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tailpost_config::pipeline::find_column;
use tailpost_config::{MongodbSourceConfig, OutboxFields};
use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{EventPosition, RecentOutboxes, RecentRow, RecentRows, TransactionId};
use tailpost_core::row::{CellValue, ColumnKind, NameCase, Row, Table};
use tailpost_time::time_format::TimeFormat;

use super::run_history::outbox_row;

/// The number of rows that the outboxes of a pipeline share in memory.
pub const MAX_ROWS: usize = 16_384;
const MAX_STORED_ROWS: usize = 16;
/// A checkpoint must stay small, so it keeps only the outboxes with the latest rows.
const MAX_STORED_OUTBOXES: usize = 8;
pub(super) const MAX_TABLES: usize = 10_000;
const SECOND_US: i64 = 1_000_000;
/// A column with whole seconds dates a new row less than this time before its commit.
pub(super) const ROUNDING_US: i64 = 2 * SECOND_US;

/// If only a row's time shows that it is old, the row must have this age to count as archived. A new event can look a
/// little old too, if the application's clock is slow or its transaction is long.
const MIN_ARCHIVED_AGE_US: i64 = 600 * SECOND_US;

/// How a row compares with the rows that an outbox has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowAge {
    /// The log has brought this same row.
    Copy,
    /// The log has brought a row with this number and content. Without a time, it may also be a new event of a restarted counter.
    LikeCopy,
    /// Its time is that of the rows which are no longer remembered. That alone proves nothing, because a new event can be backdated.
    EarlierTime,
    /// Both its integer key and its time are those of the rows which are no longer remembered.
    LowerKeyAndTime,
    /// It has no time, and its integer key is that of the rows which are no longer remembered.
    LowerKey,
    /// It is not remembered, and has neither a time nor an integer key.
    Unknown,
    New,
}

/// The columns by which a table's rows are recognised.
#[derive(Debug)]
pub struct RowColumns {
    /// The primary key, without the time. Partitions by time need the time in their key.
    pub key: Vec<usize>,
    content: Vec<usize>,
    /// The primary key, if it is one integer.
    pub(super) number: Option<usize>,
    pub time: Option<usize>,
    time_form: TimeFormat,
    /// MongoDB's key, which dates a document without a time if it is an ObjectId.
    object_id: Option<usize>,
}

fn time_of_object_id(hex: &[u8]) -> Option<i64> {
    let seconds = str::from_utf8(hex).ok().filter(|hex| hex.len() == 24)?.get(..8)?;
    Some(i64::from(u32::from_str_radix(seconds, 16).ok()?) * SECOND_US)
}

fn checksum(columns: &[usize], values: &[CellValue]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    let cells = columns.iter().filter_map(|at| values.get(*at)?.bytes());
    cells.for_each(|cell| checksum.update(cell));
    checksum.finalize()
}

impl RowColumns {
    pub fn new(table: &Table, fields: &OutboxFields) -> Self {
        let table_fields = fields.fields_for_table(table);
        let time = find_column(table, table_fields.event_time_column);
        let id = find_column(table, Table::ID).filter(|_| !table.keyed);
        let others = (0..table.columns.len()).filter(|at| Some(*at) != time);
        let (mut key, mut content): (Vec<usize>, Vec<usize>) =
            others.partition(|at| table.keyed && table.columns[*at].key || Some(*at) == id);
        content.retain(|at| fields.column_holds_event_data(table, &table.columns[*at].name));
        // A rebuilt table may have its columns in another order.
        key.sort_by_key(|at| &table.columns[*at].name);
        content.sort_by_key(|at| &table.columns[*at].name);
        let is_number = |at: &usize| key.len() == 1 && table.columns[*at].kind == ColumnKind::Integer;
        Self {
            number: key.first().copied().filter(is_number),
            object_id: key
                .first()
                .copied()
                .filter(|at| table.columns[*at].name == MongodbSourceConfig::KEY),
            key,
            content,
            time,
            time_form: table_fields.time_form_of(table, time),
        }
    }

    /// The columns that [`Self::describe`] reads.
    pub fn all(&self) -> Vec<usize> {
        Vec::from_iter(self.key.iter().chain(&self.content).chain(&self.time).copied())
    }

    pub fn describe(&self, values: &[CellValue], commit_time_us: i64) -> RecentRow {
        let cell = |at: Option<usize>| values.get(at?)?.bytes();
        let time = cell(self.time).and_then(|text| self.time_form.parse_epoch_micros(text));
        RecentRow {
            key: checksum(&self.key, values),
            content: checksum(&self.content, values),
            number: cell(self.number).and_then(|text| str::from_utf8(text).ok()?.parse().ok()),
            time: time.or_else(|| time_of_object_id(cell(self.object_id)?)),
            commit: commit_time_us,
        }
    }
}

#[derive(Debug, Default)]
struct OutboxRows {
    all: RecentRows,
    stored: Arc<RecentRows>,
    /// The keys of `all`, and perhaps of older rows. It is empty until a row is looked up, which is rare.
    index: HashSet<u32>,
}

impl OutboxRows {
    fn push(&mut self, row: RecentRow, capacity: usize) {
        self.all.push(row, capacity);
        Arc::make_mut(&mut self.stored).push(row, MAX_STORED_ROWS);
        if self.index.len() > 2 * capacity {
            self.index = HashSet::new();
        } else if !self.index.is_empty() {
            self.index.insert(row.key);
        }
    }

    fn has_key(&mut self, key: u32) -> bool {
        if self.index.is_empty() {
            self.index.extend(self.all.rows.iter().map(|row| row.key));
        }
        self.index.contains(&key)
    }

    /// The log may bring a row that an earlier connection or a refill has read. That row is no copy of itself.
    fn age_of(&mut self, row: RecentRow) -> RowAge {
        // A counter can begin anew, so the same number needs the same time.
        let is_same = |read: &&RecentRow| {
            (read.key, read.content) == (row.key, row.content) && (row.number.is_none() || read.time == row.time)
        };
        let first = self.has_key(row.key).then(|| self.all.rows.iter().find(is_same));
        let floor = self.all.floor;
        let highest = || self.stored.rows.iter().filter_map(|read| read.number).max();
        match (first.flatten(), row.time) {
            (Some(first), None) if first.commit < row.commit && row.number.is_some() => RowAge::LikeCopy,
            (Some(first), _) if first.commit < row.commit => RowAge::Copy,
            (Some(_), _) => RowAge::New,
            _ if row.commit <= floor.commit => RowAge::New,
            (_, Some(time)) if row.commit.saturating_sub(time) < ROUNDING_US => RowAge::New,
            (_, Some(_)) if self.all.rows.is_empty() || row.time <= floor.time && row.number.is_none() => {
                RowAge::EarlierTime
            }
            (_, Some(_)) if row.time <= floor.time && row.number <= floor.number => RowAge::LowerKeyAndTime,
            (_, None) if row.number.is_none() || self.all.rows.is_empty() => RowAge::Unknown,
            (_, None) if row.number <= floor.number.min(highest()) => RowAge::LowerKey,
            _ => RowAge::New,
        }
    }
}

/// The rows that a pipeline has read. Its clones share them. It remembers nothing for a reader that saves no position.
#[derive(Debug, Clone, Default)]
pub struct ReadRows(Arc<Mutex<Remembered>>);

#[derive(Debug, Default)]
struct Remembered {
    /// `None` unless the reader is a pipeline.
    fields: Option<OutboxFields>,
    /// The tables that were seen, by the addresses of their descriptions, which the entries keep in use.
    tables: HashMap<usize, (Arc<Table>, Arc<str>, RowColumns)>,
    outboxes: BTreeMap<Arc<str>, OutboxRows>,
    stored: Arc<RecentOutboxes>,
}

/// The name of an outbox in the checkpoint.
pub fn name_in_log(table: &Table) -> Arc<str> {
    fold_name(&format!("{}.{}", table.schema, table.name), table.name_case)
}

pub fn fold_name(name: &str, case: NameCase) -> Arc<str> {
    match case {
        NameCase::Sensitive => name.into(),
        NameCase::Insensitive => name.to_lowercase().into(),
    }
}

/// The commit time. MariaDB gives whole seconds, so the transaction's number stands for the fraction.
fn commit_of(event: &ChangeEvent) -> i64 {
    match &event.position {
        EventPosition::Mysql(position) if let TransactionId::Mariadb(id) = &position.transaction.id => {
            event.commit_time_us + id.sequence.cast_signed().rem_euclid(SECOND_US - 1)
        }
        // A query reads its rows after their commits, also after those of MariaDB in the same second.
        EventPosition::Backfill(_) => event.commit_time_us + SECOND_US,
        _ => event.commit_time_us,
    }
}

impl Remembered {
    /// Also returns the outbox's name.
    fn rows_of(&mut self, table: &Arc<Table>) -> Option<(&Arc<str>, &RowColumns, &mut OutboxRows)> {
        let fields = self.fields.as_ref()?;
        if self.tables.len() > MAX_TABLES {
            self.tables.clear();
        }
        let known = self.tables.entry(Arc::as_ptr(table).addr());
        let (_, name, columns) =
            known.or_insert_with(|| (Arc::clone(table), name_in_log(table), RowColumns::new(table, fields)));
        Some((name, columns, self.outboxes.entry(Arc::clone(name)).or_default()))
    }

    /// The events belong to one table.
    fn note_table(&mut self, events: &[ChangeEvent]) -> Option<()> {
        let capacity = (MAX_ROWS / self.outboxes.len().max(1)).max(MAX_STORED_ROWS);
        let (name, columns, outbox) = self.rows_of(outbox_row(events.first()?)?.0)?;
        for event in events {
            outbox.push(
                columns.describe(&outbox_row(event)?.1.values, commit_of(event)),
                capacity,
            );
        }
        let (name, rows) = (Arc::clone(name), Arc::clone(&outbox.stored));
        let stored = Arc::make_mut(&mut self.stored);
        stored.insert(name, rows);
        if stored.len() > MAX_STORED_OUTBOXES {
            let idlest = (stored.iter()).max_by_key(|(_, rows)| Reverse(rows.rows.back().map(|row| row.commit)));
            stored.remove(&Arc::clone(idlest?.0));
        }
        Some(())
    }
}

impl ReadRows {
    fn lock(&self) -> MutexGuard<'_, Remembered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins to remember rows, and takes those of the checkpoint unless an earlier connection has left more.
    pub(super) fn resume(&self, fields: &OutboxFields, stored: Option<&Arc<RecentOutboxes>>) {
        let mut remembered = self.lock();
        remembered.fields = Some(fields.clone());
        let Some(stored) = stored.filter(|_| remembered.stored.is_empty()) else {
            return;
        };
        for (name, rows) in stored.iter() {
            let outbox = remembered.outboxes.entry(Arc::clone(name)).or_default();
            (outbox.all, outbox.stored) = (RecentRows::clone(rows), Arc::clone(rows));
        }
        remembered.stored = Arc::clone(stored);
    }

    pub(super) fn for_checkpoint(&self) -> Option<Arc<RecentOutboxes>> {
        Some(Arc::clone(&self.lock().stored)).filter(|stored| !stored.is_empty())
    }

    /// Remembers the outbox rows among these events. A row may be noted twice.
    pub fn note(&self, events: &[ChangeEvent]) {
        let table_of = |event: &ChangeEvent| outbox_row(event).map(|(table, _)| Arc::as_ptr(table));
        let mut remembered = self.lock();
        for rows in events.chunk_by(|one, next| table_of(one) == table_of(next)) {
            remembered.note_table(rows);
        }
    }

    /// Whether the log has lately brought a row of this outbox with this [checksum of its key](RecentRow::key).
    pub fn has_key(&self, outbox: &str, key: u32) -> bool {
        (self.lock().outboxes.get_mut(outbox)).is_some_and(|rows| rows.has_key(key))
    }

    /// Whether the row would still be remembered if the log had brought it, and is not.
    pub fn lacks_row(&self, outbox: &str, row: RecentRow) -> bool {
        (self.lock().outboxes.get_mut(outbox))
            .is_some_and(|rows| !rows.all.rows.is_empty() && row.time > rows.all.floor.time && !rows.has_key(row.key))
    }

    pub fn age_of_row(&self, outbox: &str, row: RecentRow) -> RowAge {
        (self.lock().outboxes.get_mut(outbox)).map_or(RowAge::Unknown, |rows| rows.age_of(row))
    }

    /// An event without an outbox row is new.
    pub fn age_of_event(&self, event: &ChangeEvent) -> RowAge {
        let mut remembered = self.lock();
        let age = outbox_row(event).and_then(|(table, row)| {
            let (_, columns, outbox) = remembered.rows_of(table)?;
            Some(outbox.age_of(columns.describe(&row.values, commit_of(event))))
        });
        age.unwrap_or(RowAge::New)
    }

    /// Whether a row of a former outbox is a copy of a row of `outbox`, which is `None` if that name is not known. `pending` has
    /// the events before the row that are in no batch yet.
    pub fn is_archived(
        &self,
        outbox: Option<&str>,
        table: &Table,
        row: &Row,
        commit_time_us: i64,
        pending: &[ChangeEvent],
    ) -> bool {
        let is_archived = || {
            let mut remembered = self.lock();
            let remembered = &mut *remembered;
            let is_only_one = remembered.outboxes.len() == 1;
            let is_meant = |name: &str| outbox.is_none_or(|outbox| *fold_name(outbox, table.name_case) == *name);
            let mut outboxes =
                (remembered.outboxes.iter_mut()).filter(|(name, rows)| is_meant(name) && !rows.all.rows.is_empty());
            outboxes.any(|(name, rows)| {
                // The outbox's settings name the columns.
                let mut table = table.clone();
                let (schema, name) = name.split_once('.').unwrap_or_default();
                (table.schema, table.name) = (schema.to_owned(), name.to_owned());
                let Some(columns) = remembered.fields.as_ref().map(|fields| RowColumns::new(&table, fields)) else {
                    return false;
                };
                // The end of the commit's second is later than the commit of the original, also on MariaDB.
                let row = columns.describe(&row.values, commit_time_us / SECOND_US * SECOND_US + (SECOND_US - 1));
                let is_recent = columns.object_id.is_none() && row.time > Some(commit_time_us - MIN_ARCHIVED_AGE_US);
                match rows.age_of(row) {
                    RowAge::Copy | RowAge::LikeCopy => true,
                    RowAge::Unknown | RowAge::New => false,
                    RowAge::EarlierTime if is_recent => false,
                    RowAge::EarlierTime | RowAge::LowerKeyAndTime | RowAge::LowerKey => outbox.is_some() || is_only_one,
                }
            })
        };
        is_archived() || {
            self.note(pending);
            is_archived()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RowAge::{Copy, EarlierTime, LikeCopy, LowerKey, LowerKeyAndTime, New, Unknown};
    use super::*;

    const NOW: i64 = 1000;

    /// The row with this number, which was written in the second of that number.
    fn row(number: i64, has_number: bool, has_time: bool) -> RecentRow {
        RecentRow {
            key: number as u32,
            content: 7,
            number: has_number.then_some(number),
            time: has_time.then_some(number * 1_000_000),
            commit: number * 1_000_000,
        }
    }

    /// An outbox that remembers the rows 81 to 100.
    fn outbox(has_number: bool, has_time: bool) -> OutboxRows {
        let mut outbox = OutboxRows::default();
        (11..=100).for_each(|number| outbox.push(row(number, has_number, has_time), 20));
        outbox
    }

    #[test]
    fn a_row_is_a_copy_only_if_the_log_has_brought_that_same_row() {
        type Edit = fn(&mut RecentRow);
        let same: Edit = |_| {};
        let other_content: Edit = |row| row.content = 8;
        let present_time: Edit = |row| row.time = Some(row.commit);
        let old_time: Edit = |row| row.time = Some(0);
        let read_again: Edit = |row| row.commit = i64::from(row.key) * 1_000_000;
        let before_a_refill: Edit = |row| row.commit = 89_000_000;
        let cases = [
            ((true, true), 90, same, Copy),
            ((false, false), 90, same, Copy),
            ((true, false), 90, same, LikeCopy),
            ((false, true), 90, old_time, Copy),
            ((true, true), 90, present_time, New),
            ((true, false), 90, other_content, New),
            ((true, true), 90, read_again, New),
            ((true, true), 50, read_again, New),
            ((true, false), 90, before_a_refill, New),
            ((true, true), 50, same, LowerKeyAndTime),
            ((false, true), 5, same, EarlierTime),
            ((true, true), 50, present_time, New),
            ((true, true), 101, old_time, New),
            ((true, false), 80, same, LowerKey),
            ((true, false), 101, same, New),
            ((false, false), 50, same, Unknown),
        ];
        for (at, ((has_number, has_time), number, edit, expected)) in cases.into_iter().enumerate() {
            let mut row = row(number, has_number, has_time);
            row.commit = NOW * 1_000_000;
            edit(&mut row);
            assert_eq!(outbox(has_number, has_time).age_of(row), expected, "case {at}");
        }
    }

    #[test]
    fn the_next_number_of_a_counter_that_has_begun_anew_is_new() {
        let mut outbox = outbox(true, false);
        let later = |number| RecentRow {
            commit: (NOW + number) * 1_000_000,
            content: 8,
            ..row(number, true, false)
        };
        (1..=20).for_each(|number| outbox.push(later(number), 20));
        assert_eq!(outbox.age_of(later(21)), New);
    }
}
