//! Tuples as pgoutput sends them, and the rows that they become.
//!
//! A tuple is a slice of its message and is parsed only on demand, so a row of an unselected table costs no allocation.

use bytes::Bytes;
use tailpost_core::report::plural::count_of;
use tailpost_core::row::{CellValue, Column, ColumnKind, Row, Table};
use tailpost_table_access::bytea;
use tailpost_table_access::bytea::ByteaError;

use super::reader::MessageReader;

/// A row's cells, in the order of its relation's columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tuple {
    count: u16,
    /// The bytes of exactly `count` complete cells, which the decoder has validated.
    cells: Bytes,
}

/// The row before an UPDATE or DELETE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OldTuple {
    /// The replica identity's columns; the others are sent as nulls.
    Key(Tuple),
    /// The old row with all its columns.
    Full(Tuple),
}

/// One cell on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TupleCell<'t> {
    Null,
    /// A large (TOASTed) value that an UPDATE did not change. The server does not send it.
    Unchanged,
    /// The value in its type's text format.
    Text(&'t [u8]),
    /// The value in its type's binary format, as with pgoutput's option `binary`.
    Binary(&'t [u8]),
}

/// A tuple cannot be converted to a row of its table. Retrying cannot help, but the rest of the stream is still
/// readable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TupleError {
    #[error(
        "a row of `{table}` does not match the table's description: found {columns}, expected {expected}",
        columns = count_of(.found, "columns")
    )]
    CellCount {
        table: String,
        found: usize,
        expected: usize,
    },
    #[error("column `{column}` of `{table}` is in binary format: expected text")]
    BinaryFormat { table: String, column: String },
    #[error("column `{column}` of `{table}` is not UTF-8")]
    NotUtf8 { table: String, column: String },
    #[error("column `{column}` of `{table}` is not a valid bytea value")]
    Bytea {
        table: String,
        column: String,
        source: ByteaError,
    },
}

impl Tuple {
    /// `cells` must hold exactly `count` complete cells, except for [`Self::leading_readable_values`].
    pub(crate) fn new(count: u16, cells: Bytes) -> Self {
        Self { count, cells }
    }

    pub(crate) fn cell_count(&self) -> usize {
        usize::from(self.count)
    }

    pub(crate) fn cells(&self) -> impl Iterator<Item = TupleCell<'_>> {
        let mut reader = MessageReader::from_cells(&self.cells);
        (0..self.count).map_while(move |_| reader.read_cell().ok())
    }

    /// Converts the tuple to a row. Values share the message's memory, except for bytea that must be decoded.
    ///
    /// # Errors
    /// The number of cells does not match the table, or a cell is not valid text for its column's type.
    pub(crate) fn to_row(&self, table: &Table) -> Result<Row, TupleError> {
        self.build_row(table, |_| true, None)
    }

    /// Like [`Self::to_row`], but a cell that is no UTF-8 text keeps its bytes, and its column is added to `bad_columns`.
    pub(crate) fn to_row_keeping_invalid_text(
        &self,
        table: &Table,
        bad_columns: &mut Vec<String>,
    ) -> Result<Row, TupleError> {
        self.build_row(table, |_| true, Some(bad_columns))
    }

    /// The values up to the first cell that is cut off or cannot be read.
    pub(crate) fn leading_readable_values(&self, table: &Table) -> Vec<CellValue> {
        let cells = table.columns.iter().zip(self.cells());
        cells
            .map_while(|(column, cell)| self.decode_cell(cell, column, table).ok())
            .collect()
    }

    /// Builds a row in which the columns that `holds` rejects are absent.
    fn build_row(
        &self,
        table: &Table,
        holds: impl Fn(&Column) -> bool,
        mut bad_columns: Option<&mut Vec<String>>,
    ) -> Result<Row, TupleError> {
        let expected = table.columns.len();
        if self.cell_count() != expected {
            return Err(TupleError::CellCount {
                table: qualified_table_name(table),
                found: self.cell_count(),
                expected,
            });
        }
        let mut values = Vec::with_capacity(expected);
        for (column, cell) in table.columns.iter().zip(self.cells()) {
            values.push(if holds(column) {
                match (cell, &mut bad_columns) {
                    (TupleCell::Text(bytes) | TupleCell::Binary(bytes), Some(bad_columns))
                        if self.decode_cell(cell, column, table).is_err() =>
                    {
                        bad_columns.push(column.name.clone());
                        CellValue::Bytes(self.cells.slice_ref(bytes))
                    }
                    _ => self.decode_cell(cell, column, table)?,
                }
            } else {
                CellValue::Absent
            });
        }
        Ok(Row { values })
    }

    fn decode_cell(&self, cell: TupleCell<'_>, column: &Column, table: &Table) -> Result<CellValue, TupleError> {
        let names = || (qualified_table_name(table), column.name.clone());
        match cell {
            TupleCell::Null => Ok(CellValue::Null),
            TupleCell::Unchanged => Ok(CellValue::Unchanged),
            TupleCell::Text(text) if column.kind == ColumnKind::Binary => bytea::parse(self.cells.slice_ref(text))
                .map(CellValue::Bytes)
                .map_err(|source| {
                    let (table, column) = names();
                    TupleError::Bytea { table, column, source }
                }),
            // Test for ASCII first, because that is faster than validating UTF-8.
            TupleCell::Text(text) if text.is_ascii() || str::from_utf8(text).is_ok() => {
                Ok(CellValue::Text(self.cells.slice_ref(text)))
            }
            TupleCell::Text(_) => {
                let (table, column) = names();
                Err(TupleError::NotUtf8 { table, column })
            }
            TupleCell::Binary(_) => {
                let (table, column) = names();
                Err(TupleError::BinaryFormat { table, column })
            }
        }
    }
}

impl OldTuple {
    /// Converts the old tuple to a row. If the tuple has only the key, the columns outside the replica identity are
    /// absent.
    ///
    /// # Errors
    /// Fails in the same cases as [`Tuple::to_row`].
    pub(crate) fn to_row(&self, table: &Table) -> Result<Row, TupleError> {
        match self {
            Self::Key(tuple) => tuple.build_row(table, |column| column.key, None),
            Self::Full(tuple) => tuple.to_row(table),
        }
    }

    /// Converts the old tuple to a row and keeps undecodable cells as bytes, like [`Tuple::to_row_keeping_invalid_text`].
    pub(crate) fn to_row_keeping_invalid_text(
        &self,
        table: &Table,
        bad_columns: &mut Vec<String>,
    ) -> Result<Row, TupleError> {
        match self {
            Self::Key(tuple) => tuple.build_row(table, |column| column.key, Some(bad_columns)),
            Self::Full(tuple) => tuple.to_row_keeping_invalid_text(table, bad_columns),
        }
    }
}

fn qualified_table_name(table: &Table) -> String {
    format!("{}.{}", table.schema, table.name)
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use proptest::prelude::*;

    use super::*;
    use crate::pgoutput::{PgoutputMessage, decode};

    fn table(columns: &[(&str, ColumnKind, bool)]) -> Table {
        let columns = columns.iter().map(|&(name, kind, key)| Column {
            name: name.to_owned(),
            declared: Default::default(),
            kind,
            key,
        });
        let (database, schema, name) = ("db".to_owned(), "s".to_owned(), "t".to_owned());
        Table {
            database,
            schema,
            name,
            columns: columns.collect(),
            name_case: Default::default(),
            keyed: true,
            id_restarts: false,
            id_generation: None,
        }
    }

    fn tuple(count: u16, cells: &[u8]) -> Tuple {
        let payload = Bytes::from([b"I\0\0\0\x01N".as_slice(), &count.to_be_bytes(), cells].concat());
        match decode(&payload).unwrap() {
            PgoutputMessage::Insert { new, .. } => new,
            other => panic!("{other:?}"),
        }
    }

    fn text(text: &'static str) -> CellValue {
        CellValue::Text(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn text_null_unchanged_and_bytea_cells_convert_to_row_values() {
        let table = table(&[
            ("id", ColumnKind::Integer, true),
            ("note", ColumnKind::Text, false),
            ("big", ColumnKind::Text, false),
            ("body", ColumnKind::Binary, false),
        ]);
        let tuple = tuple(4, b"t\0\0\0\x0212nut\0\0\0\x06\\x00ff");
        assert_eq!(
            tuple.cells().collect::<Vec<_>>(),
            [
                TupleCell::Text(b"12"),
                TupleCell::Null,
                TupleCell::Unchanged,
                TupleCell::Text(b"\\x00ff")
            ],
        );
        let body = CellValue::Bytes(Bytes::from_static(b"\0\xFF"));
        assert_eq!(
            tuple.to_row(&table).unwrap().values,
            [text("12"), CellValue::Null, CellValue::Unchanged, body]
        );
    }

    #[test]
    fn a_key_only_old_tuple_leaves_the_other_columns_absent() {
        let table = table(&[("note", ColumnKind::Text, false), ("id", ColumnKind::Integer, true)]);
        let tuple = tuple(2, b"nt\0\0\0\x017");
        let key = OldTuple::Key(tuple.clone()).to_row(&table).unwrap();
        assert_eq!(key.values, [CellValue::Absent, text("7")]);
        let full = OldTuple::Full(tuple).to_row(&table).unwrap();
        assert_eq!(full.values, [CellValue::Null, text("7")]);
    }

    #[test]
    fn a_wrong_cell_count_gives_an_error_with_the_table_and_both_counts() {
        let table = table(&[("id", ColumnKind::Integer, true)]);
        for (count, cells) in [(0, b"".as_slice()), (2, b"nn")] {
            let error = tuple(count, cells).to_row(&table).unwrap_err().to_string();
            let expected =
                format!("a row of `s.t` does not match the table's description: found {count} columns, expected 1");
            assert_eq!(error, expected);
        }
    }

    #[test]
    fn malformed_cells_name_their_column_and_never_their_content() {
        let cases = [
            (
                ColumnKind::Text,
                b"t\0\0\0\x02a\xFF".as_slice(),
                "column `c` of `s.t` is not UTF-8",
            ),
            (
                ColumnKind::Text,
                b"b\0\0\0\x02ab",
                "column `c` of `s.t` is in binary format: expected text",
            ),
            (
                ColumnKind::Binary,
                b"b\0\0\0\x02ab",
                "column `c` of `s.t` is in binary format: expected text",
            ),
            (
                ColumnKind::Binary,
                b"t\0\0\0\x03\\x1",
                "column `c` of `s.t` is not a valid bytea value",
            ),
        ];
        for (kind, cell, expected) in cases {
            let error = tuple(1, cell).to_row(&table(&[("c", kind, false)])).unwrap_err();
            assert_eq!(error.to_string(), expected);
            assert_eq!(error.source().is_some(), matches!(error, TupleError::Bytea { .. }));
        }
    }

    proptest! {
        #[test]
        fn converting_an_arbitrary_tuple_to_a_row_never_panics(cells: Vec<u8>, count in 0_u16..6, column_count in 0_usize..6) {
            let payload = Bytes::from([b"D\0\0\0\x01K".as_slice(), &count.to_be_bytes(), &cells].concat());
            let columns = [("c", ColumnKind::Binary, true), ("d", ColumnKind::Text, false)];
            let table = table(&columns.into_iter().cycle().take(column_count).collect::<Vec<_>>());
            if let Ok(PgoutputMessage::Delete { old, .. }) = decode(&payload) {
                let row = old.to_row(&table);
                prop_assert!(row.is_ok_and(|row| row.values.len() == column_count) || column_count > 0);
            }
        }

        #[test]
        fn a_text_cell_converts_to_a_value_only_if_it_is_utf8(content: Vec<u8>) {
            let length = u32::try_from(content.len()).unwrap().to_be_bytes();
            let tuple = tuple(1, &[b"t".as_slice(), &length, &content].concat());
            let utf8 = str::from_utf8(&content).is_ok();
            let row = tuple.to_row(&table(&[("c", ColumnKind::Text, false)]));
            let values = row.ok().map(|row| row.values);
            prop_assert_eq!(values, utf8.then(|| vec![CellValue::Text(Bytes::from(content))]));
            let _ = tuple.to_row(&table(&[("c", ColumnKind::Binary, false)]));
        }
    }
}
