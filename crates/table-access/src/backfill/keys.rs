//! Reads the keys of a table in the order of writing. The server sorts only these few columns, and no payloads.
//!
//! Rows with the same time are read in the order of their keys, which holds across snapshots. On PostgreSQL each such group
//! is then sorted by the system columns that show how its rows were written.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;

use tailpost_core::position::{RowIdentity, TableCursor, TiedRows};
use tailpost_core::row::CellValue;
use tailpost_source::{SourceError, SqlDialect, TableError};

use super::key_query::{KeyQuery, PAGE_ROWS};
use crate::backfill::plan::TableToBackfill;
use crate::{QueryRow, TableConnection};

/// Added to the age of a marked row. No transaction is that old.
const MARKED_AGE: i64 = 1 << 32;

/// The age of a row's transaction, the number of its statement there, and the row's place in its file.
///
/// A mark overwrites all three. But rows are marked in the order of their delivery, so the marked rows come first, in the order
/// of their marks.
fn written_sql(marked: Option<&str>) -> Vec<String> {
    let marked = marked.unwrap_or("FALSE");
    vec![
        format!("age(xmin) + CASE WHEN {marked} THEN {MARKED_AGE} ELSE 0 END"),
        "cmin".to_owned(),
        "((ctid::text::point)[0] * 65536 + (ctid::text::point)[1])::int8".to_owned(),
    ]
}

/// A row that is next to be read.
pub(crate) struct RowKey {
    pub(crate) identity: RowIdentity,
    /// The texts of its primary key.
    pub(crate) key: Vec<String>,
    /// The place after the row.
    pub(crate) cursor: TableCursor,
}

struct SortedRow {
    identity: RowIdentity,
    key: Vec<String>,
    /// Its values in the columns of the order.
    values: Vec<String>,
    /// The values of [`written_sql`]; zeros on other servers.
    written: [i64; 3],
}

pub(crate) struct KeyPageReader<'a> {
    planned: &'a TableToBackfill,
    query: KeyQuery<'a>,
    /// The number of leading columns in which the rows of a group are equal; `None` if no group is sorted again.
    telling: Option<usize>,
    /// The values of the last row that was read.
    after: Vec<String>,
    /// The rows after that place that an earlier snapshot has done.
    done: HashSet<[u8; 8]>,
    /// The number of rows that were read, with those in `done`.
    pub(crate) count: u64,
    is_at_end: bool,
}

impl<'a> KeyPageReader<'a> {
    pub(crate) fn new(planned: &'a TableToBackfill) -> Self {
        let done = planned
            .tied
            .iter()
            .flat_map(TiedRows::finished_row_identities)
            .copied()
            .collect();
        let telling = planned
            .order
            .telling
            .filter(|_| planned.table.dialect == SqlDialect::Postgres);
        Self {
            planned,
            query: KeyQuery::new(
                planned,
                telling.map_or_else(Vec::new, |_| written_sql(planned.marked.as_deref())),
            ),
            telling,
            after: planned.after.clone(),
            done,
            count: 0,
            is_at_end: false,
        }
    }

    /// `None` at the end of the table.
    pub(crate) async fn fetch_next_page(
        &mut self,
        connection: &mut TableConnection,
    ) -> Result<Option<Vec<RowKey>>, SourceError> {
        if self.is_at_end {
            return Ok(None);
        }
        let planned = self.planned;
        let telling = self.telling;
        let mut rows = Vec::new();
        let mut values = vec![CellValue::Absent; planned.table.columns.len()];
        let mut take = |cells| rows.push(Self::parse_sorted_row(planned, cells, &mut values));
        self.query
            .for_each_row_of_page(connection, &self.after, &mut take)
            .await?;
        let mut rows: Vec<SortedRow> = rows.into_iter().collect::<Result<_, _>>()?;
        self.is_at_end = rows.len() < PAGE_ROWS;
        let is_tie = |one: &SortedRow, other: &SortedRow| {
            telling.is_some_and(|count| one.values[..count] == other.values[..count])
        };
        // Only the rows of one transaction share a time with microseconds.
        let has_micros = |value: &String| {
            value
                .split_once('.')
                .is_some_and(|(_, digits)| digits.bytes().take_while(u8::is_ascii_digit).count() > 3)
        };
        let is_exact = telling.is_some_and(|count| rows.iter().any(|row| row.values[..count].iter().any(has_micros)));
        let mut groups: Vec<_> = rows.chunk_by_mut(is_tie).collect();
        if !self.is_at_end && groups.len() > 1 {
            // The last group may go on in the next page.
            groups.pop();
        }
        let mut keys = Vec::new();
        for group in groups {
            self.count += group.len() as u64;
            self.query.skip_rows(group.len());
            self.add_unsent_keys_of_tied_rows(group, is_exact, &mut keys)?;
        }
        Ok(Some(keys))
    }

    fn parse_sorted_row(
        planned: &TableToBackfill,
        mut cells: QueryRow,
        values: &mut [CellValue],
    ) -> Result<SortedRow, TableError> {
        let TableToBackfill { table, order, .. } = planned;
        let mut written = [0; 3];
        for (number, cell) in written
            .iter_mut()
            .zip(cells.drain(order.columns.len().min(cells.len())..))
        {
            *number = table.parse_number(cell)?;
        }
        table.fill_row(values, &order.columns, cells)?;
        Ok(SortedRow {
            identity: table.row_identity(table.key.iter().map(|at| &values[*at])),
            key: table.key_texts(&table.key, values)?,
            values: table.key_texts(&order.columns, values)?,
            written,
        })
    }

    /// Adds the rows of a group that are not done. `is_one_transaction` says that other transaction ids are savepoints.
    fn add_unsent_keys_of_tied_rows(
        &mut self,
        group: &mut [SortedRow],
        is_one_transaction: bool,
        keys: &mut Vec<RowKey>,
    ) -> Result<(), TableError> {
        let Some(last) = group.last_mut() else { return Ok(()) };
        let before = std::mem::replace(&mut self.after, std::mem::take(&mut last.values));
        let has_one_writer = group.iter().all(|row| row.written[0] == group[0].written[0]);
        // After an UPDATE, the application's own numbers say more than the system columns.
        if has_one_writer || !self.planned.table.has_integer_key() {
            group.sort_by_key(|row| {
                let [age, statement, place] = row.written;
                (
                    Reverse((!is_one_transaction || age > i32::MAX.into()).then_some(age)),
                    statement,
                    place,
                )
            });
        }
        let is_unsent = |row: &SortedRow| !self.done.contains(&row.identity.low_64_bits_be());
        group.sort_by_key(is_unsent);
        let listed: Arc<[_]> = group.iter().map(|row| row.identity.low_64_bits_be()).collect();
        for (row, count) in group.iter_mut().zip(1..).filter(|(row, _)| is_unsent(row)) {
            let cursor = if count < listed.len() {
                self.planned.build_cursor(
                    &before,
                    Some(TiedRows {
                        group: Arc::clone(&listed),
                        count,
                    }),
                )
            } else {
                self.planned.build_cursor(&self.after, None)
            };
            keys.push(RowKey {
                identity: row.identity,
                key: std::mem::take(&mut row.key),
                cursor: cursor?,
            });
        }
        Ok(())
    }
}
