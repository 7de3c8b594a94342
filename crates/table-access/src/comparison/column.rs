//! Chooses the column by which an outbox is compared, and turns rows into points. This module does no I/O.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use tailpost_config::OutboxFields;
use tailpost_config::column_names::name_contains_any_part;
use tailpost_config::pipeline::find_column;
use tailpost_core::position::GrowingColumn;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::row::{CellValue, ColumnKind, Table};

use super::known_rows::Point;
use crate::{ColumnUse, TableDescription};

/// A point has the column's value above this many bits of the key's checksum, unless the column is a counter.
const KEY_BITS: u32 = 32;

/// An outbox whose rows can be compared.
#[derive(Debug)]
pub(super) struct ComparableTable {
    pub(super) table: Arc<TableDescription>,
    pub(super) column: Arc<GrowingColumn>,
    /// The index of the growing column, and then those of the key.
    pub(super) cells: Vec<usize>,
}

impl ComparableTable {
    /// # Errors
    /// The reason why the table cannot be compared.
    pub(super) fn new(table: Arc<TableDescription>, fields: &OutboxFields) -> Result<Self, Diagnosis> {
        if let Some(obstacle) = &table.obstacle {
            return Err(obstacle.clone());
        }
        if !table.is_readable {
            let grant = format!("run {}", table.grant_select_sql());
            return Err(diagnosis!("the DSN's user cannot read all its rows").with_remedy(grant));
        }
        // An UPDATE can move a row into the filter, and the log then rightly lacks its INSERT.
        let is_filtered_by_state = table.table.columns.iter().any(|column| {
            let is_named = |filter: &String| filter.contains(&column.name);
            table.published.as_ref().is_some_and(is_named)
                && !column.key
                && !fields.column_holds_event_data(&table.table, &column.name)
        });
        if is_filtered_by_state {
            return Err("the publication's row filter reads a column that may change".into());
        }
        let (at, is_counter) = choose_column(&table, fields).ok_or_else(|| {
            diagnosis!("it has neither a counter nor a time column with a primary key")
                .with_remedy("add an auto-incrementing column with an index")
        })?;
        let key = Vec::from_iter(table.key.iter().copied().filter(|column| !is_counter && *column != at));
        let mut cells = [&[at], &key[..]].concat();
        let types = cells.iter().map(|at| &table.table.columns[*at]);
        let types = Vec::from_iter(types.map(|column| format!("{:?}", column.declared)));
        let filter = table.published.as_deref().unwrap_or_default();
        let describe = |at: usize| GrowingColumn {
            name: table.table.columns[at].name.clone(),
            is_time: table.column_kind(at) != ColumnKind::Integer,
            ..GrowingColumn::default()
        };
        let time = find_time_column(&table, fields).filter(|_| is_counter);
        let column = GrowingColumn {
            key: table.column_names(&key),
            time: time.map(describe).map(Box::new),
            is_assigned: is_counter && !matches!(table.columns[at].usable_as, ColumnUse::Counter { .. }),
            checksum: crc32fast::hash((types.concat() + filter).as_bytes()),
            filter: table
                .published
                .as_ref()
                .map(|filter| crc32fast::hash(filter.as_bytes())),
            ..describe(at)
        };
        sort_key_cells(&mut cells, &table.table);
        Ok(Self {
            table,
            column: Arc::new(column),
            cells,
        })
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.table.columns[self.cells[0]].is_indexed
    }

    pub(super) fn quoted_column(&self) -> &str {
        &self.table.columns[self.cells[0]].quoted
    }
}

/// Returns the column, and whether each row has its own value in it. An index counts most, and then a counter.
fn choose_column(table: &TableDescription, fields: &OutboxFields) -> Option<(usize, bool)> {
    let is_counter = |at: &usize| matches!(table.columns[*at].usable_as, ColumnUse::Counter { .. });
    let counters = (0..table.columns.len()).filter(is_counter);
    let time = find_time_column(table, fields).filter(|_| !table.key.is_empty());
    // The application's own numbers grow too, though perhaps in blocks.
    let number = Some(&table.key).filter(|key| key.len() == 1 && table.has_integer_key());
    let candidates = (counters.map(|at| (at, true)))
        .chain(time.map(|at| (at, false)))
        .chain(number.map(|key| (key[0], true)));
    candidates.min_by_key(|(at, _)| !table.columns[*at].is_indexed)
}

/// The column with the event's time, unless an UPDATE may change it.
fn find_time_column(table: &TableDescription, fields: &OutboxFields) -> Option<usize> {
    const CHANGING: &str = "updat modif availab retry next schedul attempt";
    find_column(&table.table, fields.fields_for_table(&table.table).event_time_column).filter(|at| {
        let column = &table.columns[*at];
        let is_time = matches!(column.usable_as, ColumnUse::Time | ColumnUse::LocalTime);
        let may_change = column.follows_updates || name_contains_any_part(&table.table.columns[*at].name, CHANGING);
        (is_time || table.column_kind(*at) == ColumnKind::Integer) && !may_change
    })
}

/// The indexes of the column and of its key in a table of the log; `None` if one is missing.
pub(super) fn find_cells(column: &GrowingColumn, table: &Table) -> Option<Vec<usize>> {
    let names = [&column.name].into_iter().chain(&column.key);
    let mut cells: Vec<usize> = names.map(|name| table.column_index(name)).collect::<Option<_>>()?;
    sort_key_cells(&mut cells, table);
    Some(cells)
}

/// Orders the key's columns by name, so that [`key_of`] gives the checksum by which the read rows are remembered.
fn sort_key_cells(cells: &mut [usize], table: &Table) {
    cells[1..].sort_by_key(|at| &table.columns[*at].name);
}

/// The log and the queries give times in UTC.
pub(super) fn parse_value(column: &GrowingColumn, cell: &CellValue) -> Option<i64> {
    let text = str::from_utf8(cell.bytes()?).ok()?;
    if !column.is_time {
        return text.parse().ok();
    }
    let time = Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?);
    time.ok().map(Timestamp::as_microsecond)
}

/// `cells` has the row's value in the column, and then its key. `None` if one of them is missing.
pub(super) fn point_of<'a>(column: &GrowingColumn, mut cells: impl Iterator<Item = &'a CellValue>) -> Option<Point> {
    let value = Point::from(parse_value(column, cells.next()?)?);
    if column.key.is_empty() {
        return Some(value);
    }
    let mut checksum = crc32fast::Hasher::new();
    for cell in cells {
        checksum.update(cell.bytes()?);
    }
    Some(value << KEY_BITS | Point::from(checksum.finalize()))
}

/// The checksum of the row's key; `None` for a counter.
pub(super) fn key_of(column: &GrowingColumn, point: Point) -> Option<u32> {
    (!column.key.is_empty()).then_some(point as u32)
}

pub(super) fn value_of(column: &GrowingColumn, point: Point) -> i64 {
    let value = if column.key.is_empty() {
        point
    } else {
        point >> KEY_BITS
    };
    i64::try_from(value).unwrap_or(i64::MIN + 1)
}

/// The highest point that a row with this value can have.
pub(super) fn last_point_of(column: &GrowingColumn, value: i64) -> Point {
    let bits = if column.key.is_empty() { 0 } else { KEY_BITS };
    ((Point::from(value) + 1) << bits) - 1
}

pub(crate) fn sql_literal(column: &GrowingColumn, value: i64) -> String {
    if !column.is_time {
        return value.to_string();
    }
    let time = Timestamp::from_microsecond(value).unwrap_or_default();
    format!("TIMESTAMP '{}'", time.strftime("%Y-%m-%d %H:%M:%S%.6f"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(is_time: bool, key: &[&str]) -> GrowingColumn {
        GrowingColumn {
            name: "at".to_owned(),
            is_time,
            key: key.iter().map(ToString::to_string).collect(),
            ..GrowingColumn::default()
        }
    }

    fn point(column: &GrowingColumn, cells: &[&'static str]) -> Option<Point> {
        let cells = Vec::from_iter(cells.iter().map(|text| CellValue::Text(text.as_bytes().into())));
        point_of(column, cells.iter())
    }

    #[test]
    fn rows_of_one_time_get_different_points_that_sort_by_time() {
        let time = column(true, &["id"]);
        let one = point(&time, &["2027-01-05 10:00:00.5+00", "a"]).unwrap();
        let other = point(&time, &["2027-01-05 10:00:00.500000", "b"]).unwrap();
        let later = point(&time, &["2027-01-05 10:00:00.500001", "a"]).unwrap();
        assert_ne!(one, other);
        assert_eq!(value_of(&time, one), value_of(&time, other));
        let last = last_point_of(&time, value_of(&time, one));
        assert!(one.max(other) <= last && last < later);
        assert_eq!(
            sql_literal(&time, value_of(&time, one)),
            "TIMESTAMP '2027-01-05 10:00:00.500000'"
        );
    }

    #[test]
    fn a_value_that_cannot_be_compared_gives_no_point() {
        assert_eq!(point(&column(false, &[]), &["-7"]), Some(-7));
        assert_eq!(point(&column(false, &[]), &["18446744073709551615"]), None);
        assert_eq!(point(&column(true, &["id"]), &["infinity", "a"]), None);
        assert_eq!(point(&column(true, &["id"]), &["0000-00-00 00:00:00", "a"]), None);
    }
}
