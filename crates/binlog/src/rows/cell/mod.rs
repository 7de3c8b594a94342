//! Extracts the cells from a binlog row, and converts their bytes to values.
//!
//! UTF-8 text and binary data stay slices of the event, without a copy. Other values are formatted into buffers that
//! the cells of one event share.

use bytes::{Bytes, BytesMut};
use tailpost_core::row::{CellValue, ColumnKind};

use super::charset::{Charset, CharsetError};
use super::compressed::{CompressedColumnError, Inflater};
use super::decimal::DecimalError;
use super::format::TextFormat;
use super::jsonb::JsonbError;
use super::plan::TableDecodePlan;
use super::temporal::TemporalError;
use crate::byte_reader::{ByteReader, ReadError, uint_le};

/// How to extract and decode the cells of one column.
#[derive(Debug, Clone, Copy)]
pub(super) struct CellDecodePlan {
    pub(super) width: CellWidth,
    pub(super) reading: CellDecoding,
}

/// How many bytes a cell takes in a row.
#[derive(Debug, Clone, Copy)]
pub(super) enum CellWidth {
    Fixed(u8),
    /// A variable size, given by a length prefix of this many bytes.
    Counted(u8),
}

/// How to convert a cell's bytes to its value.
#[derive(Debug, Clone, Copy)]
pub(super) enum CellDecoding {
    Content(StringEncoding),
    /// A BINARY(n) value, which must be padded again because the binlog omits its trailing zero bytes.
    Padded {
        bytes: u16,
    },
    /// A compressed MariaDB value, which may have at most `limit` bytes after decompression.
    Compressed {
        limit: u32,
        content: StringEncoding,
    },
    /// An ENUM value, stored as an index into the column's strings. `choices` identifies that list of strings in the
    /// table's plan.
    Enum {
        choices: u16,
    },
    /// A SET value, stored as a bitmask over the column's strings. `choices` identifies that list of strings in the
    /// table's plan.
    Set {
        choices: u16,
    },
    Printed(TextFormat),
    /// The column's type is unknown, so its cells can be skipped but not decoded.
    Unknown,
}

/// How a string column is encoded: as raw bytes, as UTF-8, or in another character set.
#[derive(Debug, Clone, Copy)]
pub(super) enum StringEncoding {
    Bytes,
    Utf8,
    Coded(Charset),
}

/// Why a cell's bytes are not a valid value for its column.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CellError {
    #[error("the column's text is not valid UTF-8")]
    NotUtf8,
    #[error(
        "the column was altered after the row was written, and the binlog does not have its former type; \
         binlog_row_metadata=FULL prevents this error"
    )]
    UnknownType,
    #[error(transparent)]
    Charset(#[from] CharsetError),
    #[error(transparent)]
    Decimal(#[from] DecimalError),
    #[error(transparent)]
    Temporal(#[from] TemporalError),
    #[error(transparent)]
    Json(#[from] JsonbError),
    #[error("cannot decompress the value of a COMPRESSED column")]
    Compressed(#[from] CompressedColumnError),
    #[error("an ENUM value has the index {found}, expected at most {expected}")]
    Enum { found: u64, expected: usize },
    #[error("a SET value has a bit for a member that does not exist: the column has {expected} members")]
    Set { expected: usize },
    #[error("a column value has {found} bytes, expected at most {expected}")]
    TooLong { found: usize, expected: usize },
}

impl CellWidth {
    /// The width of a string column with a maximum length of `bytes`. Its length prefix takes one byte up to 255, and
    /// two above that.
    pub(super) fn for_string_of_max_bytes(bytes: u16) -> Self {
        Self::Counted(if bytes < 256 { 1 } else { 2 })
    }
}

impl StringEncoding {
    pub(super) fn column_kind(self) -> ColumnKind {
        match self {
            Self::Bytes => ColumnKind::Binary,
            Self::Utf8 | Self::Coded(_) => ColumnKind::Text,
        }
    }
}

impl CellDecodePlan {
    /// Whether the column holds MySQL's binary JSON. MariaDB stores JSON as plain text, which does not count.
    pub(super) fn is_binary_json(self) -> bool {
        matches!(self.reading, CellDecoding::Printed(TextFormat::Json))
    }

    /// Reads the bytes of one cell from a row, without decoding them.
    pub(super) fn read_raw_cell<'b>(self, reader: &mut ByteReader<'b>) -> Result<&'b [u8], ReadError> {
        match self.width {
            CellWidth::Fixed(bytes) => reader.read_slice("value", usize::from(bytes)),
            CellWidth::Counted(length_bytes) => reader.read_length_prefixed("value", usize::from(length_bytes)),
        }
    }
}

/// Converts the cells of one rows event to values.
pub(super) struct CellDecoder<'p> {
    plan: &'p TableDecodePlan,
    /// The body of the rows event. Values that need no conversion are slices of it.
    body: Bytes,
    /// A temporary buffer for one cell's text, used until its length is known.
    scratch: Vec<u8>,
    /// The shared buffer that holds the text of formatted cells, one after another.
    chunk: BytesMut,
    chunk_bytes: usize,
    inflater: Inflater,
    /// If set, a cell that cannot be decoded keeps its raw bytes instead of failing, and its column index and error are
    /// collected here.
    pub(super) bad_cells: Option<Vec<(usize, CellError)>>,
}

/// The size limit of a buffer shared by formatted cells. It is small, because one retained value keeps its whole buffer
/// in memory.
const MAX_CHUNK_BYTES: usize = 8 << 10;
/// The size of the first buffer for formatted cells, enough for a row or two. Each later buffer is twice as large.
const FIRST_CHUNK_BYTES: usize = 128;

impl<'p> CellDecoder<'p> {
    pub(super) fn new(plan: &'p TableDecodePlan, body: Bytes) -> Self {
        Self {
            plan,
            body,
            scratch: Vec::with_capacity(FIRST_CHUNK_BYTES),
            chunk: BytesMut::new(),
            chunk_bytes: FIRST_CHUNK_BYTES,
            inflater: Inflater::new(),
            bad_cells: None,
        }
    }

    /// Decodes one cell. `raw` must be a slice of this event's body.
    pub(super) fn decode_cell(&mut self, cell: CellDecodePlan, raw: &[u8]) -> Result<CellValue, CellError> {
        match cell.reading {
            CellDecoding::Content(content) => self.decode_string_bytes(content, self.body.slice_ref(raw)),
            CellDecoding::Padded { bytes } => self.pad_binary(raw, usize::from(bytes)),
            CellDecoding::Compressed { limit, content } => self.decode_compressed(raw, limit, content),
            CellDecoding::Enum { choices } => self.decode_enum(raw, choices),
            CellDecoding::Set { choices } => {
                self.format_as_text(TextFormat::Set, raw, self.plan.enum_or_set_members(choices))
            }
            CellDecoding::Unknown => Err(CellError::UnknownType),
            CellDecoding::Printed(format) => self.format_as_text(format, raw, &[]),
        }
    }

    #[cold]
    pub(super) fn fall_back_to_raw_bytes(
        &mut self,
        index: usize,
        raw: &[u8],
        error: CellError,
    ) -> Result<CellValue, CellError> {
        let Some(bad_cells) = &mut self.bad_cells else {
            return Err(error);
        };
        bad_cells.push((index, error));
        Ok(CellValue::Bytes(self.body.slice_ref(raw)))
    }

    fn format_as_text(&mut self, format: TextFormat, raw: &[u8], strings: &[Bytes]) -> Result<CellValue, CellError> {
        self.scratch.clear();
        format.write(raw, strings, &mut self.scratch)?;
        Ok(CellValue::Text(self.copy_scratch_buffer()))
    }

    fn decode_string_bytes(&mut self, content: StringEncoding, bytes: Bytes) -> Result<CellValue, CellError> {
        match content {
            StringEncoding::Bytes => Ok(CellValue::Bytes(bytes)),
            // Test for ASCII first, because that is faster than validating UTF-8.
            StringEncoding::Utf8 if bytes.is_ascii() || str::from_utf8(&bytes).is_ok() => Ok(CellValue::Text(bytes)),
            StringEncoding::Utf8 => Err(CellError::NotUtf8),
            // Text in another character set often has the same bytes in UTF-8. Decode it to find out, and avoid the
            // copy if so.
            StringEncoding::Coded(charset) => {
                let text = charset.decode(&bytes)?;
                if text.as_bytes() == bytes {
                    drop(text);
                    return Ok(CellValue::Text(bytes));
                }
                self.scratch.clear();
                self.scratch.extend_from_slice(text.as_bytes());
                Ok(CellValue::Text(self.copy_scratch_buffer()))
            }
        }
    }

    fn pad_binary(&mut self, raw: &[u8], bytes: usize) -> Result<CellValue, CellError> {
        if raw.len() == bytes {
            return Ok(CellValue::Bytes(self.body.slice_ref(raw)));
        }
        if raw.len() > bytes {
            return Err(CellError::TooLong {
                found: raw.len(),
                expected: bytes,
            });
        }
        self.scratch.clear();
        self.scratch.extend_from_slice(raw);
        self.scratch.resize(bytes, 0);
        Ok(CellValue::Bytes(self.copy_scratch_buffer()))
    }

    /// Decodes an ENUM cell. Its index counts from 1, and 0 is the empty string that the server stores for an invalid
    /// value.
    fn decode_enum(&self, raw: &[u8], choices: u16) -> Result<CellValue, CellError> {
        let strings = self.plan.enum_or_set_members(choices);
        match uint_le(raw) {
            0 => Ok(CellValue::Text(Bytes::new())),
            found => {
                let string = usize::try_from(found - 1).ok().and_then(|index| strings.get(index));
                let expected = strings.len();
                let string = string.ok_or(CellError::Enum { found, expected })?;
                Ok(CellValue::Text(string.clone()))
            }
        }
    }

    fn decode_compressed(&mut self, raw: &[u8], limit: u32, content: StringEncoding) -> Result<CellValue, CellError> {
        self.scratch.clear();
        let bytes = match self.inflater.inflate_or_borrow_plain(raw, limit, &mut self.scratch)? {
            Some(plain) => self.body.slice_ref(plain),
            None => self.copy_scratch_buffer(),
        };
        self.decode_string_bytes(content, bytes)
    }

    /// Copies the text in the scratch buffer to longer-lived memory, and returns it.
    fn copy_scratch_buffer(&mut self) -> Bytes {
        if self.scratch.len() > MAX_CHUNK_BYTES {
            return Bytes::copy_from_slice(&self.scratch);
        }
        if self.chunk.capacity() < self.scratch.len() {
            let bytes = self.chunk_bytes.max(self.scratch.len());
            self.chunk = BytesMut::with_capacity(bytes);
            self.chunk_bytes = (2 * bytes).min(MAX_CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(&self.scratch);
        self.chunk.split().freeze()
    }
}

#[cfg(test)]
mod tests;
