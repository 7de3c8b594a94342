//! Reads a table in chunks of bounded size. Each chunk is one query, so no lock is held while the sink is slow.

use std::sync::Arc;

use super::inserted::identity;
use super::plan::PlannedTable;
use crate::model::event::{Change, Flaw, Operation, Origin, Oversized, RowChange};
use crate::model::position::{RowIdentity, TableCursor};
use crate::model::row::{Row, Value};
use crate::sources::SourceError;
use crate::sources::stored::{Cells, TableConnection, TableError};

/// A chunk keeps rows until it has this many bytes.
const CHUNK_BYTES: usize = 4 << 20;
/// The memory that a cell takes beside its bytes.
const CELL_BYTES: usize = 64;
const FIRST_ROWS: usize = 64;
const MOST_ROWS: usize = 16_384;

/// One row of a snapshot.
#[derive(Debug)]
pub(super) struct SnapshotRow {
    pub(super) identity: RowIdentity,
    pub(super) cursor: TableCursor,
    pub(super) change: Change,
}

/// The reader of one table.
#[derive(Debug)]
pub(super) struct Chunks<'a> {
    planned: &'a PlannedTable,
    max_row_bytes: u64,
    /// The last row that was read.
    cursor: Option<TableCursor>,
    /// The number of rows to ask for. It adapts to the size of the rows.
    limit: usize,
    is_at_end: bool,
}

impl<'a> Chunks<'a> {
    pub(super) fn new(planned: &'a PlannedTable, cursor: Option<TableCursor>, max_row_bytes: u64) -> Self {
        Self {
            planned,
            max_row_bytes,
            cursor,
            limit: FIRST_ROWS,
            is_at_end: false,
        }
    }

    /// The next rows; empty at the end of the table.
    pub(super) async fn next(&mut self, connection: &mut TableConnection) -> Result<Vec<SnapshotRow>, SourceError> {
        if self.is_at_end {
            return Ok(Vec::new());
        }
        let table = &self.planned.table;
        let statement = format!(
            "{} WHERE {} ORDER BY {} LIMIT {}",
            table.select(&Vec::from_iter(0..table.columns.len()), &[]),
            self.planned.remaining(self.cursor.as_ref())?,
            table.list(&self.planned.order),
            self.limit
        );
        let (mut kept, mut bytes, mut is_cut) = (Vec::new(), 0, false);
        // Rows beyond the size limit are dropped, and the next chunk reads them again.
        let mut take = |cells: Cells| {
            is_cut = bytes >= CHUNK_BYTES;
            if !is_cut {
                bytes += cells.len() * CELL_BYTES + cells.iter().flatten().map(|cell| cell.len()).sum::<usize>();
                kept.push(cells);
            }
        };
        connection.each_row(&statement, &mut take).await?;
        connection.release(table).await?;
        self.is_at_end = !is_cut && kept.len() < self.limit;
        let fitting = kept.len() * CHUNK_BYTES / bytes.max(1);
        self.limit = fitting.min(self.limit * 4).clamp(1, MOST_ROWS);
        let rows = kept.into_iter().map(|cells| self.row(cells));
        let rows = rows.collect::<Result<Vec<_>, _>>()?;
        self.cursor = rows.last().map(|row| row.cursor.clone());
        Ok(rows)
    }

    fn row(&self, cells: Cells) -> Result<SnapshotRow, TableError> {
        let PlannedTable { table, order, .. } = self.planned;
        if cells.len() != table.columns.len() {
            return Err(table.unexpected("one cell for each column"));
        }
        let values = cells.into_iter().enumerate().map(|(at, cell)| table.value(at, cell));
        let row = Row {
            values: values.collect::<Result<_, _>>()?,
        };
        Ok(SnapshotRow {
            identity: identity(table, table.key.iter().map(|at| &row.values[*at])),
            cursor: TableCursor {
                table: Arc::clone(&table.name),
                columns: Arc::clone(&self.planned.order_names),
                values: table.key_texts(order, &row.values)?,
            },
            change: self.change(row),
        })
    }

    fn change(&self, mut row: Row) -> Change {
        let (table, bytes) = (&self.planned.table, row.byte_len() as u64);
        if bytes > self.max_row_bytes {
            return Change::Oversized(Oversized {
                origin: Origin::Table(table.name.to_string()),
                bytes,
                limit: self.max_row_bytes,
                outline: Some(Oversized::outline(&table.table, row.values)),
            });
        }
        let mut flaws = Vec::new();
        for (value, column) in row.values.iter_mut().zip(&table.table.columns) {
            if let Value::Text(text) = value
                && str::from_utf8(text).is_err()
            {
                *value = Value::Bytes(text.clone());
                flaws.push(Flaw {
                    reason: format!(
                        "column `{}` is not UTF-8: fix the application that writes it",
                        column.name
                    ),
                    columns: Some(vec![column.name.clone()]),
                });
            }
        }
        let change = Change::Row(RowChange {
            operation: Operation::Insert,
            table: Arc::clone(&table.table),
            before: None,
            after: Some(row),
        });
        flaws.into_iter().fold(change, Change::with_flaw)
    }
}
