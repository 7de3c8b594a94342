//! Decompresses the part of an event that MariaDB compresses (`log_bin_compress`). It starts with one byte for the
//! algorithm and the size of the length field. The uncompressed length (big-endian) and a zlib stream follow.
//!
//! For the layout, see "Compressed Record" in MariaDB's `sql/log_event.cc`.

use std::io;

use bytes::Bytes;
use flate2::{Decompress, FlushDecompress, Status};

use super::error::BinlogError;
use super::kind::EventKind;
use super::reader::EventReader;

/// The bit that is always set in the first byte of MariaDB's compressed data.
const COMPRESSED: u8 = 0x80;
const ALGORITHM: u8 = 0x70;
const LENGTH_LEN: u8 = 0x0F;
/// The size of the first allocation for decompressed data. The buffer grows only as data arrives, because the stated
/// length may be wrong.
const CHUNK_LEN: usize = 64 << 10;

/// The compressed part of a MariaDB binlog event, which extends to the end of the event.
#[derive(Debug)]
pub(super) struct CompressedBody<'e> {
    kind: EventKind,
    expanded_len: u32,
    stream: &'e [u8],
}

impl<'e> CompressedBody<'e> {
    pub(super) fn parse(reader: &mut EventReader<'e>) -> Result<Self, BinlogError> {
        let first = reader.read_u8("compression")?;
        if first & (COMPRESSED | ALGORITHM) != COMPRESSED {
            return Err(reader.invalid_field_error("compression", first, "0x81 to 0x84 (zlib)"));
        }
        let length_len = first & LENGTH_LEN;
        if !(1..=4).contains(&length_len) {
            return Err(reader.invalid_field_error("size of the uncompressed length", length_len, "1 to 4"));
        }
        let digits = reader.read_slice("uncompressed length", u64::from(length_len))?;
        let expanded_len = digits.iter().fold(0, |len, digit| len << 8 | u32::from(*digit));
        Ok(Self {
            kind: reader.kind(),
            expanded_len,
            stream: reader.read_slice("zlib stream", reader.remaining_byte_count() as u64)?,
        })
    }

    /// The uncompressed length that the event states. Do not trust it for an allocation.
    pub(super) fn stated_uncompressed_len(&self) -> u64 {
        u64::from(self.expanded_len)
    }

    /// Decompresses the data and appends it to `out`. The caller must have checked that `out.len()` plus
    /// [`Self::stated_uncompressed_len`] is within its size limit.
    ///
    /// # Errors
    /// The data is not exactly one zlib stream, or does not decompress to the stated length.
    pub(super) fn inflate(&self, mut out: Vec<u8>) -> Result<Bytes, BinlogError> {
        let start = out.len();
        let len = usize::try_from(self.expanded_len).unwrap_or(usize::MAX);
        let end = start.saturating_add(len);
        let mut zlib = Decompress::new(true);
        let mut stream = self.stream;
        loop {
            // Reserve up to one byte more than the stated length. That byte reveals a stream that is too long, and lets
            // zlib reach the end of a correct one.
            if out.len() == out.capacity() {
                let room = end.saturating_add(1) - out.len();
                out.reserve_exact(room.min(out.len().max(CHUNK_LEN)));
            }
            let before = (zlib.total_in(), zlib.total_out());
            let status = zlib
                .decompress_vec(stream, &mut out, FlushDecompress::None)
                .map_err(|error| self.decompression_error(io::Error::other(error)))?;
            let consumed = usize::try_from(zlib.total_in() - before.0).unwrap_or(usize::MAX);
            stream = stream.get(consumed..).unwrap_or_default();
            if out.len() > end {
                return Err(self.decompressed_length_error(zlib.total_out()));
            }
            if status == Status::StreamEnd {
                break;
            }
            if before == (zlib.total_in(), zlib.total_out()) {
                return Err(self.decompression_error(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        if !stream.is_empty() {
            return Err(BinlogError::Trailing {
                kind: self.kind,
                found: stream.len(),
            });
        }
        if out.len() != end {
            return Err(self.decompressed_length_error(zlib.total_out()));
        }
        Ok(out.into())
    }

    fn decompression_error(&self, source: io::Error) -> BinlogError {
        let kind = self.kind;
        BinlogError::Decompress { kind, source }
    }

    fn decompressed_length_error(&self, found: u64) -> BinlogError {
        BinlogError::Decompressed {
            kind: self.kind,
            found,
            expected: self.stated_uncompressed_len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::BinlogEvent;
    use crate::events::tests::sample::{MAX_EVENT_BYTES, compressed, decode, mariadb, zlib};

    fn write_compressed(columns: &[u8], part: &[u8]) -> Result<BinlogEvent, BinlogError> {
        let data = [[0; 8].as_slice(), columns, part].concat();
        decode(&mut mariadb(), EventKind::WRITE_ROWS_COMPRESSED_V1, data)
    }

    #[test]
    fn compressed_rows_with_a_wrong_length_header_or_zlib_stream_are_errors() {
        let inside = vec![7; 200_000];
        let stream = zlib(&inside);
        let len = inside.len();
        assert!(write_compressed(b"\x01\x01", &compressed(len, &stream)).is_ok());
        for wrong in [0, 1, len - 1, len + 1, MAX_EVENT_BYTES - 2] {
            let error = write_compressed(b"\x01\x01", &compressed(wrong, &stream)).unwrap_err();
            assert!(matches!(error, BinlogError::Decompressed { .. }), "{wrong}: {error}");
        }
        for cut in 0..stream.len() {
            write_compressed(b"\x01\x01", &compressed(len, &stream[..cut])).unwrap_err();
        }
        let behind = [stream.as_slice(), b"more"].concat();
        let error = write_compressed(b"\x01\x01", &compressed(len, &behind)).unwrap_err();
        assert!(matches!(error, BinlogError::Trailing { found: 4, .. }), "{error}");
        let mut damaged = stream.clone();
        *damaged.last_mut().unwrap() ^= 1;
        let error = write_compressed(b"\x01\x01", &compressed(len, &damaged)).unwrap_err();
        assert!(matches!(error, BinlogError::Decompress { .. }), "{error}");

        for first in [0x04, 0x80, 0x85, 0x88, 0x94, 0xC4] {
            let mut part = compressed(len, &stream);
            part[0] = first;
            let error = write_compressed(b"\x01\x01", &part).unwrap_err();
            assert!(matches!(error, BinlogError::Field { .. }), "{first}: {error}");
        }
        // More columns than there are bytes for them.
        let error = write_compressed(b"\xFE\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF", &compressed(len, &stream)).unwrap_err();
        assert!(matches!(error, BinlogError::Short { field: "columns", .. }), "{error}");
    }
}
