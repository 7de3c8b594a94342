//! Streams the body of a rows event that is too large to hold in memory. The pieces are decompressed, and exclude the
//! header and checksum.

use std::io;
use std::ops::Range;

use bytes::{Buf, BytesMut};
use flate2::{Decompress, FlushDecompress, Status};

use super::error::BinlogError;
use super::format::Checksum;
use super::header::EventHeader;
use super::reader::EventReader;
use super::rows::{RowsHeader, is_compressed};

const PIECE_LEN: usize = 64 << 10;

#[derive(Debug)]
pub struct LargeRowsEventBody {
    pub head: RowsHeader,
    header: EventHeader,
    /// The offset in the binlog event up to which bytes have been pushed.
    given: usize,
    /// The range of byte offsets that the body occupies in the binlog event.
    body: Range<usize>,
    hasher: crc32fast::Hasher,
    checksum: Vec<u8>,
    input: BytesMut,
    stage: LargeStage,
}

#[derive(Debug)]
enum LargeStage {
    Plain,
    /// The length of the uncompressed column count and bitmaps at the start of the body. MariaDB compresses only the
    /// rows after them.
    BeforeZlib(usize),
    Zlib(Box<Decompress>),
}

impl LargeRowsEventBody {
    /// `lead` is the range of event offsets that is pushed first but precedes the body. `reader` must be at the start
    /// of the body.
    pub(super) fn new(
        header: EventHeader,
        head: RowsHeader,
        lead: Range<usize>,
        has_checksum: bool,
        reader: &mut EventReader<'_>,
    ) -> Result<Self, BinlogError> {
        let mut stage = LargeStage::Plain;
        if is_compressed(header.kind) {
            let before = reader.remaining_byte_count();
            let count = reader.read_length_encoded("column count")?;
            let bitmaps = u16::try_from(count.div_ceil(8) * head.kind.column_bitmap_count());
            let bitmaps = bitmaps.map_err(|_| reader.invalid_field_error("column count", count, "at most 4096"))?;
            stage = LargeStage::BeforeZlib(before - reader.remaining_byte_count() + usize::from(bitmaps));
        }
        let end = header.event_len() - if has_checksum { Checksum::CRC32_LEN } else { 0 };
        Ok(Self {
            head,
            header,
            given: lead.start,
            body: lead.end..end,
            hasher: crc32fast::Hasher::new(),
            checksum: Vec::new(),
            input: BytesMut::new(),
            stage,
        })
    }

    /// Appends the next bytes of the large rows event, and updates its checksum.
    pub fn push(&mut self, bytes: &[u8]) {
        let (covered, trailer) = bytes.split_at(self.body.end.saturating_sub(self.given).min(bytes.len()));
        self.hasher.update(covered);
        self.checksum
            .extend(trailer.iter().take(Checksum::CRC32_LEN - self.checksum.len()));
        self.input.extend_from_slice(
            covered
                .get(self.body.start.saturating_sub(self.given)..)
                .unwrap_or_default(),
        );
        self.given += bytes.len();
    }

    /// Returns the next piece of the event's body, which may be empty. Returns `None` if more bytes must be pushed
    /// first.
    pub fn next_piece(&mut self) -> Result<Option<BytesMut>, BinlogError> {
        match &mut self.stage {
            LargeStage::Plain => Ok((!self.input.is_empty()).then(|| self.input.split())),
            LargeStage::BeforeZlib(plain) => {
                // The low four bits of the first compressed byte give the size of the field that holds the uncompressed
                // length.
                let framing = self.input.get(*plain).map(|first| 1 + usize::from(first & 0x0F));
                let Some(framing) = framing.filter(|framing| self.input.len() >= *plain + framing) else {
                    return Ok(None);
                };
                let piece = self.input.split_to(*plain);
                self.input.advance(framing);
                self.stage = LargeStage::Zlib(Box::new(Decompress::new(true)));
                Ok(Some(piece))
            }
            LargeStage::Zlib(zlib) => {
                let (before, mut out) = (zlib.total_in(), Vec::with_capacity(PIECE_LEN));
                let status = zlib.decompress_vec(&self.input, &mut out, FlushDecompress::None);
                let consumed = usize::try_from(zlib.total_in() - before).unwrap_or(self.input.len());
                self.input.advance(consumed);
                if status.map_err(|error| self.decompression_error(io::Error::other(error)))? == Status::StreamEnd {
                    self.stage = LargeStage::Plain;
                }
                Ok((consumed > 0 || !out.is_empty()).then(|| BytesMut::from(&out[..])))
            }
        }
    }

    /// Whether all bytes of the binlog event have been pushed.
    pub fn is_fully_received(&self) -> bool {
        self.given >= self.header.event_len()
    }

    /// Verifies the event's size and checksum. Call this after the last piece.
    pub fn finish(self) -> Result<(), BinlogError> {
        let EventHeader {
            kind, next_position, ..
        } = self.header;
        if self.given != self.header.event_len() {
            return Err(BinlogError::Size {
                kind,
                found: self.given,
                expected: self.header.event_len(),
            });
        }
        if !matches!(self.stage, LargeStage::Plain) {
            return Err(self.decompression_error(io::ErrorKind::UnexpectedEof.into()));
        }
        let expected = self.hasher.finalize();
        match self.checksum.first_chunk().copied().map(u32::from_le_bytes) {
            Some(found) if found != expected => Err(BinlogError::Checksum {
                kind,
                size: self.given,
                next_position,
                found,
                expected,
            }),
            _ => Ok(()),
        }
    }

    fn decompression_error(&self, source: io::Error) -> BinlogError {
        BinlogError::Decompress {
            kind: self.header.kind,
            source,
        }
    }
}
