//! Parses rows events and TABLE_MAP events into the table id, the kind of change and the undecoded body.
//!
//! All versions of rows events, including MariaDB's compressed ones, yield the same body, which starts with the column
//! count. For the layouts, see `Rows_event` and `Table_map_event` in MySQL's `libs/mysql/binlog/event/rows_event`, and
//! MariaDB's `sql/log_event.cc` for the compressed events.

use bytes::Bytes;

use super::error::BinlogError;
use super::format::FormatDescription;
use super::inflate::CompressedBody;
use super::kind::EventKind;
use super::reader::EventReader;

/// The flag that marks the last rows event of a statement.
const STATEMENT_END: u16 = 1;

/// The post-header size in old rows and TABLE_MAP events: a 4-byte table id and the flags.
const POST_HEADER_LEN_OLD: u8 = 4 + 2;
/// The post-header size in TABLE_MAP events and version 1 rows events: a 6-byte table id and the flags.
const POST_HEADER_LEN_V1: u8 = 6 + 2;
/// The post-header size in version 2 rows events: a 6-byte table id, the flags and the length of the extra data.
const POST_HEADER_LEN_V2: u8 = 6 + 2 + 2;

/// The kind of change that a rows event records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RowsKind {
    /// An INSERT. Each row has one image, with the new values.
    Write,
    /// An UPDATE. Each row has two images, with the old and the new values.
    Update,
    /// A DELETE. Each row has one image, with the old values.
    Delete,
    /// An [`Update`](Self::Update) whose new image may hold JSON columns as diffs (`binlog_row_value_options`).
    PartialUpdate,
}

/// The fields at the start of a rows event, which identify the table and the kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowsHeader {
    pub kind: RowsKind,
    /// The id that an earlier TABLE_MAP event assigned to the table.
    pub table_id: u64,
    /// Whether this is the last rows event of its statement.
    pub(crate) statement_end: bool,
}

/// A binlog event with changed rows of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowsEvent {
    pub head: RowsHeader,
    /// The undecoded body: the column count, a bitmap of the present columns (two for an update), and the rows.
    pub body: Bytes,
}

/// A TABLE_MAP event, which assigns a table id for the rows events that follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableMapEvent {
    pub table_id: u64,
    /// The undecoded bytes after the post-header: schema name, table name and column descriptions.
    pub body: Bytes,
}

impl RowsKind {
    /// The kind of row change for a binlog event type; `None` if the type is not a rows event.
    pub fn from_event_kind(kind: EventKind) -> Option<Self> {
        match kind {
            EventKind::WRITE_ROWS_V1
            | EventKind::WRITE_ROWS
            | EventKind::WRITE_ROWS_COMPRESSED_V1
            | EventKind::WRITE_ROWS_COMPRESSED => Some(Self::Write),
            EventKind::UPDATE_ROWS_V1
            | EventKind::UPDATE_ROWS
            | EventKind::UPDATE_ROWS_COMPRESSED_V1
            | EventKind::UPDATE_ROWS_COMPRESSED => Some(Self::Update),
            EventKind::DELETE_ROWS_V1
            | EventKind::DELETE_ROWS
            | EventKind::DELETE_ROWS_COMPRESSED_V1
            | EventKind::DELETE_ROWS_COMPRESSED => Some(Self::Delete),
            EventKind::PARTIAL_UPDATE_ROWS => Some(Self::PartialUpdate),
            _ => None,
        }
    }

    /// The number of column bitmaps that precede the rows: one for each row image.
    pub(super) fn column_bitmap_count(self) -> u64 {
        match self {
            Self::Write | Self::Delete => 1,
            Self::Update | Self::PartialUpdate => 2,
        }
    }
}

impl RowsHeader {
    /// Whether this is a dummy rows event, which only ends a statement that changed no row. Its `m_table_id` is
    /// 0xFFFFFF and names no table.
    pub fn is_empty_statement_marker(&self) -> bool {
        self.table_id == 0xFF_FFFF
    }

    /// Parses the table id and the flags of a rows event. Returns `None` for other event types.
    pub(super) fn parse(format: &FormatDescription, reader: &mut EventReader<'_>) -> Result<Option<Self>, BinlogError> {
        let Some(kind) = RowsKind::from_event_kind(reader.kind()) else {
            return Ok(None);
        };
        let post_header_len = format.post_header_len(reader.kind())?;
        if !matches!(
            post_header_len,
            POST_HEADER_LEN_OLD | POST_HEADER_LEN_V1 | POST_HEADER_LEN_V2
        ) {
            return Err(reader.invalid_field_error("post-header length", post_header_len, "6, 8 or 10"));
        }
        Ok(Some(Self {
            kind,
            table_id: read_table_id(post_header_len, reader)?,
            statement_end: reader.read_u16("flags")? & STATEMENT_END != 0,
        }))
    }
}

impl RowsEvent {
    /// Parses a rows event, and decompresses its rows if necessary. Returns `None` for other event types.
    ///
    /// # Errors
    /// [`BinlogError::Expands`] if the decompressed rows would be longer than `max_event_bytes`.
    pub(super) fn parse(
        format: &FormatDescription,
        max_event_bytes: usize,
        reader: &mut EventReader<'_>,
    ) -> Result<Option<Self>, BinlogError> {
        let Some(head) = RowsHeader::parse(format, reader)? else {
            return Ok(None);
        };
        let kind = reader.kind();
        skip_extra_data(format, reader)?;
        let body = if is_compressed(kind) {
            decompress_body(head, max_event_bytes, reader)?
        } else {
            reader.read_rest()
        };
        Ok(Some(Self { head, body }))
    }
}

impl TableMapEvent {
    pub(super) fn parse(format: &FormatDescription, reader: &mut EventReader<'_>) -> Result<Self, BinlogError> {
        let post_header_len = format.post_header_len(reader.kind())?;
        if !matches!(post_header_len, POST_HEADER_LEN_OLD | POST_HEADER_LEN_V1) {
            return Err(reader.invalid_field_error("post-header length", post_header_len, "6 or 8"));
        }
        let table_id = read_table_id(post_header_len, reader)?;
        reader.skip("flags", 2)?;
        Ok(Self {
            table_id,
            body: reader.read_rest(),
        })
    }
}

pub(super) fn skip_extra_data(format: &FormatDescription, reader: &mut EventReader<'_>) -> Result<(), BinlogError> {
    if format.post_header_len(reader.kind())? == POST_HEADER_LEN_V2 {
        // Version 2 rows events have extra data from the storage engine. Its two-byte length includes the length field
        // itself.
        let extra_len = reader.read_u16("extra data length")?;
        let Some(extra_len) = extra_len.checked_sub(2) else {
            return Err(reader.invalid_field_error("extra data length", extra_len, "2 or more"));
        };
        reader.skip("extra data", u64::from(extra_len))?;
    }
    Ok(())
}

/// Reads a table id, which has 6 bytes, or 4 bytes before MySQL 5.1.4.
fn read_table_id(post_header_len: u8, reader: &mut EventReader<'_>) -> Result<u64, BinlogError> {
    match post_header_len {
        POST_HEADER_LEN_OLD => reader.read_uint::<4>("table id"),
        _ => reader.read_uint::<6>("table id"),
    }
}

pub(super) fn is_compressed(kind: EventKind) -> bool {
    (EventKind::WRITE_ROWS_COMPRESSED_V1.0..=EventKind::DELETE_ROWS_COMPRESSED.0).contains(&kind.0)
}

/// Rebuilds the uncompressed body of a MariaDB rows event. Only the rows are compressed, not the column count and
/// bitmaps before them.
fn decompress_body(
    head: RowsHeader,
    max_event_bytes: usize,
    reader: &mut EventReader<'_>,
) -> Result<Bytes, BinlogError> {
    let kind = reader.kind();
    let from = reader.peek_rest();
    let column_count = reader.read_length_encoded("column count")?;
    for _ in 0..head.kind.column_bitmap_count() {
        reader.skip("columns", column_count.div_ceil(8))?;
    }
    let columns_len = from.len() - reader.remaining_byte_count();
    let columns = from.get(..columns_len).unwrap_or_default().to_vec();
    let compressed = CompressedBody::parse(reader)?;
    let size = compressed.stated_uncompressed_len().saturating_add(columns_len as u64);
    if size > max_event_bytes as u64 {
        return Err(BinlogError::Expands {
            kind,
            size,
            limit: max_event_bytes,
            rows: Some(head),
        });
    }
    compressed.inflate(columns)
}

#[cfg(test)]
mod tests;
