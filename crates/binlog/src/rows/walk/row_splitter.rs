//! Splits the body of a large rows event into single rows as it streams in. Only one row is held in memory, up to a
//! size limit.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use tailpost_core::row::{CellValue, Row};

use super::{RowError, RowLayout};
use crate::byte_reader::{ByteReader, is_bit_set, uint_le};
use crate::events::RowsKind;
use crate::rows::cell::{CellDecoder, CellWidth};
use crate::rows::plan::TableDecodePlan;

/// How many bytes of an oversized row are decoded.
const HEAD_BYTES: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
pub enum SplitRow {
    /// A complete row, packaged as the body of a rows event with only this row.
    Whole(Bytes),
    /// A row that exceeded the size limit and was discarded. Holds its size in bytes, and the first cells of an
    /// inserted row.
    Oversized(u64, Option<Row>),
}

#[derive(Debug)]
pub struct RowSplitter {
    plan: Arc<TableDecodePlan>,
    kind: RowsKind,
    limit: usize,
    /// The column count and the bitmaps that precede the rows; empty until those bytes have arrived.
    preamble: Bytes,
    /// The buffered input, starting with the part of the current row that has not been discarded.
    buffer: BytesMut,
    /// The offset in `buffer` up to which the current row is parsed. It can lie beyond the bytes received so far.
    at: usize,
    discarded: usize,
    first_cells: Option<Row>,
    /// The number of images of the current row whose parsing has begun. An UPDATE has two images: the old and the new
    /// values.
    images: usize,
    /// The widths of the cells that remain to be parsed in the current row image.
    cells: VecDeque<CellWidth>,
}

impl RowSplitter {
    pub fn new(plan: Arc<TableDecodePlan>, kind: RowsKind, limit: usize) -> Self {
        Self {
            plan,
            kind,
            limit,
            preamble: Bytes::new(),
            buffer: BytesMut::new(),
            at: 0,
            discarded: 0,
            first_cells: None,
            images: 0,
            cells: VecDeque::new(),
        }
    }

    pub fn push(&mut self, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
    }

    pub fn is_between_rows(&self) -> bool {
        self.images == 0 && self.buffer.is_empty()
    }

    /// Returns the next row, or `None` if more bytes must be pushed first.
    pub fn next_row(&mut self) -> Result<Option<SplitRow>, RowError> {
        let plan = Arc::clone(&self.plan);
        if self.preamble.is_empty() {
            match RowLayout::new(&plan, self.kind, &Bytes::copy_from_slice(&self.buffer)) {
                Ok((walk, length)) if !walk.has_no_columns() => self.preamble = self.buffer.split_to(length).freeze(),
                Ok(_) | Err(RowError::Event { .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        let (walk, _) = RowLayout::new(&plan, self.kind, &self.preamble)?;
        let is_whole = self.walk_to_row_end(&walk).is_some();
        if self.discarded + self.at > self.limit {
            let known = self.at.min(self.buffer.len());
            if self.discarded == 0 && self.kind == RowsKind::Write {
                let head = self.buffer.get(..known.min(HEAD_BYTES)).unwrap_or_default();
                self.first_cells = decode_leading_cells(&walk, &Bytes::copy_from_slice(head));
            }
            self.buffer.advance(known);
            self.at -= known;
            self.discarded += known;
        }
        if !is_whole {
            return Ok(None);
        }
        self.images = 0;
        let row = self.buffer.split_to(mem::take(&mut self.at));
        Ok(Some(match mem::take(&mut self.discarded) {
            0 => SplitRow::Whole([&self.preamble[..], &row].concat().into()),
            bytes => SplitRow::Oversized(bytes as u64, self.first_cells.take()),
        }))
    }

    /// Advances to the end of the current row. Returns `None` if the buffered bytes run out, and resumes there at the
    /// next call.
    fn walk_to_row_end(&mut self, walk: &RowLayout<'_>) -> Option<()> {
        loop {
            let rest = self.buffer.get(self.at..)?;
            if let Some(width) = self.cells.front() {
                self.at += match *width {
                    CellWidth::Fixed(bytes) => usize::from(bytes),
                    CellWidth::Counted(bytes) => {
                        usize::from(bytes) + usize::try_from(uint_le(rest.get(..bytes.into())?)).ok()?
                    }
                };
                self.cells.pop_front();
                continue;
            }
            let Some(image) = walk.before.iter().chain(&walk.after).nth(self.images) else {
                return Some(());
            };
            let mut reader = ByteReader::new(rest);
            if self.images == 1 {
                walk.read_json_diff_bitmap(&mut reader).ok()?;
            }
            let nulls = reader.read_slice("bitmap of NULLs", image.null_bytes).ok()?;
            let present = walk
                .plan
                .column_decode_plans()
                .iter()
                .enumerate()
                .filter(|(index, _)| is_bit_set(&image.present, *index));
            let filled = present.enumerate().filter(|(number, _)| !is_bit_set(nulls, *number));
            self.cells.extend(filled.map(|(_, (_, cell))| cell.width));
            self.at += rest.len() - reader.rest().len();
            self.images += 1;
        }
    }
}

/// Decodes the cells of an inserted row up to the first one that `head` does not have whole.
fn decode_leading_cells(walk: &RowLayout<'_>, head: &Bytes) -> Option<Row> {
    let (image, mut reader) = (walk.after.as_ref()?, ByteReader::new(head));
    let mut printer = CellDecoder::new(walk.plan, head.clone());
    let nulls = reader.read_slice("bitmap of NULLs", image.null_bytes).ok()?;
    let cells = walk.plan.column_decode_plans().iter().enumerate();
    let values = cells.map_while(
        |(index, cell)| match (is_bit_set(&image.present, index), is_bit_set(nulls, index)) {
            (false, _) => None,
            (true, true) => Some(CellValue::Null),
            (true, false) => printer.decode_cell(*cell, cell.read_raw_cell(&mut reader).ok()?).ok(),
        },
    );
    Some(Row {
        values: values.collect(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::{TableMap, TableMapFlavor};
    use super::*;

    /// `s.t` with one BLOB.
    const MAP: &[u8] = b"\x01s\0\x01t\0\x01\xfc\x01\x02\x01\x02\x01\x3f\x04\x02\x01b";
    const LIMIT: usize = 40;

    proptest! {
        #[test]
        fn rows_are_split_correctly_for_any_input_chunk_size(
            lengths in prop::collection::vec([prop::option::of(0..60_u8), prop::option::of(0..9_u8)], 1..8),
            piece_len in 1..50_usize,
        ) {
            let map = TableMap::parse(&Bytes::from_static(MAP), TableMapFlavor::MySql).unwrap();
            let mut cutter = RowSplitter::new(Arc::new(TableDecodePlan::new(&map, None).unwrap()), RowsKind::Update, LIMIT);
            let image = |length: Option<u8>| length.map_or(vec![1], |length| [vec![0, length, 0], vec![7; length.into()]].concat());
            let rows: Vec<Vec<u8>> = lengths.iter().map(|images| images.map(image).concat()).collect();
            let mut found = Vec::new();
            for piece in [vec![1, 1, 1], rows.concat()].concat().chunks(piece_len) {
                cutter.push(piece);
                found.extend(std::iter::from_fn(|| cutter.next_row().unwrap()));
                prop_assert!(cutter.buffer.len() <= LIMIT + 2);
            }
            let expected = rows.into_iter().map(|row| match row.len() {
                ..=LIMIT => SplitRow::Whole([vec![1, 1, 1], row].concat().into()),
                bytes => SplitRow::Oversized(bytes as u64, None),
            });
            prop_assert_eq!(found, expected.collect::<Vec<_>>());
            prop_assert!(cutter.is_between_rows());
        }
    }
}
