//! Decodes the rows of one WRITE_ROWS, UPDATE_ROWS or DELETE_ROWS event.
//!
//! An event lists the columns that its rows contain (`binlog_row_image`), separately for the old and the new image of
//! an UPDATE. The other columns are absent. Each row begins with a NULL bit for each present column, followed by the
//! cells. The event has no row count: the rows continue to its end.
//!
//! For the format, see `Rows_event` in MySQL's source.

mod row_splitter;

use std::mem;

use bytes::Bytes;
pub use row_splitter::{RowSplitter, SplitRow};
use tailpost_core::event::UnreadableReason;
use tailpost_core::report::diagnosis;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::plural::count_of;
use tailpost_core::row::{CellValue, Row};

use super::cell::{CellDecoder, CellError};
use super::plan::TableDecodePlan;
use crate::byte_reader::{ByteReader, ReadError, is_bit_set};
use crate::events::RowsKind;

/// A changed row, before and after the change. Only an UPDATE has both images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowPair {
    pub before: Option<Row>,
    pub after: Option<Row>,
}

/// Why the rows of an event cannot be decoded. A retry cannot help, but other events are not affected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    #[error(
        "a rows event of `{table}` has {columns}, expected {expected} as in the table's TABLE_MAP event",
        columns = count_of(.found, "columns")
    )]
    ColumnCount { table: String, found: u64, expected: usize },
    /// An update logged only a JSON diff, which tailpost does not apply to the old document. The following rows can
    /// still be read.
    #[error(
        "an update of `{table}` has only the changed part of the JSON document `{column}`, expected the whole \
         document"
    )]
    Difference { table: String, column: String },
    #[error("a rows event of `{table}` lists no columns, but has {found} bytes of row data")]
    BareRows { table: String, found: usize },
    #[error("cannot read a rows event of `{table}`")]
    Event { table: String, source: ReadError },
    /// A row ends in the middle of a cell, so the start of the next row is unknown.
    #[error("cannot read column `{column}` of `{table}`")]
    Cut {
        table: String,
        column: String,
        source: ReadError,
    },
    /// A cell's value cannot be decoded. The following rows can still be read.
    #[error("cannot read column `{column}` of `{table}`")]
    Cell {
        table: String,
        column: String,
        source: CellError,
    },
}

/// An iterator over the rows of one event, in order. It continues after an invalid cell or a JSON diff, and ends after
/// any other error.
pub struct RowIterator<'p> {
    walk: RowLayout<'p>,
    body: Bytes,
    /// The offset of the next row in `body`.
    at: usize,
    /// Whether the event holds a single row with no columns and no bytes, which has not been returned yet.
    bare_row: bool,
    printer: CellDecoder<'p>,
}

/// The layout of the rows in one event: which images they have, and which columns those contain.
struct RowLayout<'p> {
    plan: &'p TableDecodePlan,
    before: Option<ImageColumns>,
    after: Option<ImageColumns>,
    /// Whether each new row image begins with value options, as in a PARTIAL_UPDATE_ROWS event.
    has_value_options: bool,
}

/// The columns that are present in the old or the new image of each row.
struct ImageColumns {
    /// A bitmap with one bit for each column of the table, set if the row image contains that column.
    present: Bytes,
    null_bytes: usize,
}

/// The JSON columns of an updated row that the binlog holds only as diffs against the old row
/// (`binlog_row_value_options`).
#[derive(Clone, Copy)]
struct JsonDiffColumns<'r> {
    /// A bitmap with one bit for each JSON column of the table, set if the column holds a diff. Empty if there are no
    /// diffs.
    documents: &'r [u8],
    before: Option<&'r Row>,
}

impl JsonDiffColumns<'_> {
    const NONE: Self = Self {
        documents: &[],
        before: None,
    };

    /// The value of a JSON column whose diff is empty, which is the old row's document. Returns `None` if the old value
    /// was NULL.
    fn unchanged_json_value(self, index: usize) -> Option<CellValue> {
        let Some(before) = self.before else {
            // The old row could not be decoded. Return a placeholder, because that error is reported instead of this
            // row.
            return Some(CellValue::Unchanged);
        };
        match before.values.get(index)? {
            CellValue::Null => None,
            CellValue::Absent => Some(CellValue::Unchanged),
            document => Some(document.clone()),
        }
    }
}

impl<'p> RowIterator<'p> {
    /// Creates an iterator over an event's rows. `body` starts with the column count, after the table id, the flags and
    /// any extra data.
    ///
    /// # Errors
    /// The event does not match the plan's table, or its rows cannot be delimited.
    pub fn new(plan: &'p TableDecodePlan, kind: RowsKind, body: Bytes) -> Result<Self, RowError> {
        let (walk, at) = RowLayout::new(plan, kind, &body)?;
        let printer = CellDecoder::new(plan, body.clone());
        Ok(Self {
            bare_row: walk.has_no_columns(),
            walk,
            body,
            at,
            printer,
        })
    }

    /// Makes cells that cannot be decoded keep their raw bytes instead of failing. [`Self::take_cell_errors`] then reports
    /// them.
    pub fn enable_raw_bytes_fallback(&mut self) {
        self.printer.bad_cells = Some(Vec::new());
    }

    pub fn has_undecodable_cells(&self) -> bool {
        self.printer.bad_cells.as_ref().is_some_and(|cells| !cells.is_empty())
    }

    /// Returns the problems of the cells that could not be decoded since the last call.
    pub fn take_cell_errors(&mut self) -> Vec<UnreadableReason> {
        let bad_cells = self.printer.bad_cells.as_mut().map(mem::take).unwrap_or_default();
        let reasons = bad_cells.into_iter().map(|(index, error)| {
            let column = self.walk.column_name(index);
            UnreadableReason {
                reason: diagnosis!("column `{column}` cannot be read: {}", error_chain(&error)),
                columns: Some(vec![column]),
                is_layout_mismatch: false,
            }
        });
        reasons.collect()
    }

    /// Skips up to `count` rows, and returns the number skipped. That is less than `count` if the event ends first.
    ///
    /// # Errors
    /// A row is truncated. No further rows can then be read.
    pub fn skip_rows(&mut self, count: u64) -> Result<u64, RowError> {
        let mut skipped = 0;
        if count > 0 && mem::take(&mut self.bare_row) {
            return Ok(1);
        }
        while skipped < count && self.at < self.body.len() {
            let mut reader = ByteReader::new(self.body.get(self.at..).unwrap_or_default());
            let passed = self.walk.skip_row(&mut reader);
            self.at = match passed {
                Ok(()) => self.body.len() - reader.rest().len(),
                Err(_) => self.body.len(),
            };
            passed?;
            skipped += 1;
        }
        Ok(skipped)
    }
}

/// Counts an event's rows without decoding their values. `body` has the same form as for [`RowIterator::new`].
///
/// # Errors
/// Fails like [`RowIterator::new`], and also if a row is truncated.
pub fn count_rows(plan: &TableDecodePlan, kind: RowsKind, body: &Bytes) -> Result<u64, RowError> {
    let (walk, at) = RowLayout::new(plan, kind, body)?;
    let mut reader = ByteReader::new(body.get(at..).unwrap_or_default());
    let mut count = u64::from(walk.has_no_columns());
    while !reader.is_empty() {
        walk.skip_row(&mut reader)?;
        count += 1;
    }
    Ok(count)
}

impl Iterator for RowIterator<'_> {
    type Item = Result<RowPair, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut reader = ByteReader::new(self.body.get(self.at..).unwrap_or_default());
        if reader.is_empty() && !mem::take(&mut self.bare_row) {
            return None;
        }
        let pair = self.walk.decode_row_pair(&mut reader, &mut self.printer);
        self.at = match &pair {
            Ok(_) | Err(RowError::Cell { .. } | RowError::Difference { .. }) => self.body.len() - reader.rest().len(),
            Err(_) => self.body.len(),
        };
        Some(pair)
    }
}

impl<'p> RowLayout<'p> {
    fn new(plan: &'p TableDecodePlan, kind: RowsKind, body: &Bytes) -> Result<(Self, usize), RowError> {
        let mut reader = ByteReader::new(body);
        let in_event = |source| RowError::Event {
            table: qualified_table_name(plan),
            source,
        };
        let expected = plan.column_decode_plans().len();
        let found = reader.read_length_encoded("column count").map_err(in_event)?;
        if usize::try_from(found) != Ok(expected) {
            let table = qualified_table_name(plan);
            return Err(RowError::ColumnCount { table, found, expected });
        }
        let mut image = || -> Result<ImageColumns, RowError> {
            let present = reader
                .read_slice("bitmap of columns", expected.div_ceil(8))
                .map_err(in_event)?;
            let count = (0..expected).filter(|index| is_bit_set(present, *index)).count();
            Ok(ImageColumns {
                present: body.slice_ref(present),
                null_bytes: count.div_ceil(8),
            })
        };
        let (before, after) = match kind {
            RowsKind::Write => (None, Some(image()?)),
            RowsKind::Delete => (Some(image()?), None),
            RowsKind::Update | RowsKind::PartialUpdate => (Some(image()?), Some(image()?)),
        };
        let walk = Self {
            plan,
            before,
            after,
            has_value_options: kind == RowsKind::PartialUpdate,
        };
        // Rows without columns take no bytes, so reading them would never consume the remaining bytes.
        if walk.has_no_columns() && !reader.is_empty() {
            let (table, found) = (qualified_table_name(plan), reader.rest().len());
            return Err(RowError::BareRows { table, found });
        }
        let at = body.len() - reader.rest().len();
        Ok((walk, at))
    }

    /// Whether the event's row has no columns and no bytes. With `binlog_row_image=MINIMAL`, MySQL logs a row of only
    /// default values this way. Such an event has exactly one row, because MySQL refuses to log a second (error 1534).
    fn has_no_columns(&self) -> bool {
        self.before.iter().chain(&self.after).all(|image| image.null_bytes == 0)
    }

    fn decode_row_pair(&self, reader: &mut ByteReader<'_>, printer: &mut CellDecoder<'_>) -> Result<RowPair, RowError> {
        // Read both row images before returning a cell error from either, so that the start of the next row is known.
        let before = match &self.before {
            Some(image) => self
                .decode_row_image(image, JsonDiffColumns::NONE, reader, printer)?
                .map(Some),
            None => Ok(None),
        };
        let after = match &self.after {
            Some(image) => {
                let differences = JsonDiffColumns {
                    documents: self.read_json_diff_bitmap(reader)?,
                    before: before.as_ref().ok().and_then(Option::as_ref),
                };
                self.decode_row_image(image, differences, reader, printer)?.map(Some)
            }
            None => Ok(None),
        };
        Ok(RowPair {
            before: before?,
            after: after?,
        })
    }

    /// Decodes the old or the new image of a row. The outer error means that the row's end is unknown. The inner error
    /// concerns only one cell.
    fn decode_row_image(
        &self,
        image: &ImageColumns,
        differences: JsonDiffColumns<'_>,
        reader: &mut ByteReader<'_>,
        printer: &mut CellDecoder<'_>,
    ) -> Result<Result<Row, RowError>, RowError> {
        let nulls = reader
            .read_slice("bitmap of NULLs", image.null_bytes)
            .map_err(|source| self.malformed_event_error(source))?;
        let mut values = Vec::with_capacity(self.plan.column_decode_plans().len());
        let (mut present_count, mut document_count, mut fault) = (0, 0, None);
        for (index, cell) in self.plan.column_decode_plans().iter().enumerate() {
            let is_difference = cell.is_binary_json() && is_bit_set(differences.documents, document_count);
            document_count += usize::from(cell.is_binary_json());
            if !is_bit_set(&image.present, index) {
                values.push(CellValue::Absent);
                continue;
            }
            let is_null = is_bit_set(nulls, present_count);
            present_count += 1;
            if is_null {
                values.push(CellValue::Null);
                continue;
            }
            let raw = cell
                .read_raw_cell(reader)
                .map_err(|source| self.truncated_cell_error(index, source))?;
            if fault.is_some() {
                continue;
            }
            let value = if is_difference {
                let unchanged = differences.unchanged_json_value(index).filter(|_| raw.is_empty());
                unchanged.ok_or_else(|| self.json_diff_error(index))
            } else {
                match printer.decode_cell(*cell, raw) {
                    Ok(value) => {
                        values.push(value);
                        continue;
                    }
                    Err(error) => printer
                        .fall_back_to_raw_bytes(index, raw, error)
                        .map_err(|source| self.cell_error(index, source)),
                }
            };
            match value {
                Ok(value) => values.push(value),
                Err(error) => fault = Some(error),
            }
        }
        // Drop the hidden hash columns that MariaDB adds for long unique keys.
        values.truncate(self.plan.table().columns.len());
        Ok(match fault {
            None => Ok(Row { values }),
            Some(error) => Err(error),
        })
    }

    /// Skips one row without decoding its values.
    fn skip_row(&self, reader: &mut ByteReader<'_>) -> Result<(), RowError> {
        if let Some(before) = &self.before {
            self.skip_row_image(before, reader)?;
        }
        if let Some(after) = &self.after {
            self.read_json_diff_bitmap(reader)?;
            self.skip_row_image(after, reader)?;
        }
        Ok(())
    }

    /// Reads the value options before a new row image. Returns a bitmap of the table's JSON columns that hold diffs, or
    /// an empty slice if none does. A diff has a length prefix, just like a full document.
    fn read_json_diff_bitmap<'b>(&self, reader: &mut ByteReader<'b>) -> Result<&'b [u8], RowError> {
        const PARTIAL_JSON_UPDATES: u64 = 1;
        if !self.has_value_options {
            return Ok(&[]);
        }
        let options = reader.read_length_encoded("value options");
        if options.map_err(|source| self.malformed_event_error(source))? & PARTIAL_JSON_UPDATES == 0 {
            return Ok(&[]);
        }
        let documents = self
            .plan
            .column_decode_plans()
            .iter()
            .filter(|cell| cell.is_binary_json())
            .count();
        let differences = reader.read_slice("bitmap of partial JSON updates", documents.div_ceil(8));
        differences.map_err(|source| self.malformed_event_error(source))
    }

    fn skip_row_image(&self, image: &ImageColumns, reader: &mut ByteReader<'_>) -> Result<(), RowError> {
        let nulls = reader
            .read_slice("bitmap of NULLs", image.null_bytes)
            .map_err(|source| self.malformed_event_error(source))?;
        let mut present_count = 0;
        for (index, cell) in self.plan.column_decode_plans().iter().enumerate() {
            if !is_bit_set(&image.present, index) {
                continue;
            }
            if !is_bit_set(nulls, present_count) {
                cell.read_raw_cell(reader)
                    .map_err(|source| self.truncated_cell_error(index, source))?;
            }
            present_count += 1;
        }
        Ok(())
    }

    fn malformed_event_error(&self, source: ReadError) -> RowError {
        let table = qualified_table_name(self.plan);
        RowError::Event { table, source }
    }

    fn truncated_cell_error(&self, index: usize, source: ReadError) -> RowError {
        RowError::Cut {
            table: qualified_table_name(self.plan),
            column: self.column_name(index),
            source,
        }
    }

    fn cell_error(&self, index: usize, source: CellError) -> RowError {
        RowError::Cell {
            table: qualified_table_name(self.plan),
            column: self.column_name(index),
            source,
        }
    }

    fn json_diff_error(&self, index: usize) -> RowError {
        RowError::Difference {
            table: qualified_table_name(self.plan),
            column: self.column_name(index),
        }
    }

    fn column_name(&self, index: usize) -> String {
        let column = self.plan.table().columns.get(index);
        column.map(|column| column.name.clone()).unwrap_or_default()
    }
}

fn qualified_table_name(plan: &TableDecodePlan) -> String {
    let table = plan.table();
    format!("{}.{}", table.schema, table.name)
}

#[cfg(test)]
mod tests;
