//! Decompresses the values of MariaDB's `COMPRESSED` columns, which stay compressed in the binlog.
//!
//! A value begins with a header byte whose high four bits give the method: 0 for none, 8 for zlib. For zlib, bit 0x08
//! means that the stream has no zlib header. The low three bits give the size of the big-endian uncompressed length
//! that follows. An empty value has no header byte. For the layout, see `field_comp.cc` in MariaDB's source.

use flate2::{Decompress, FlushDecompress, Status};

use crate::byte_reader::{ByteReader, ReadError, uint_be};

/// Why a value of a `COMPRESSED` column cannot be decompressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CompressedColumnError {
    #[error("the compression method of a column value is {found}, expected 0 or 8")]
    Method { found: u8 },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the uncompressed length of a column value is {found} bytes, expected at most {expected}")]
    TooLong { found: u64, expected: u64 },
    #[error("the zlib stream of a column value is damaged, or does not decompress to the declared {expected} bytes")]
    Stream { expected: u64 },
}

/// The maximum factor by which a zlib stream can expand.
const MAX_GROWTH: u64 = 1032;

/// Decompresses column values, and reuses the zlib state between them.
pub(super) struct Inflater {
    stream: Option<Decompress>,
}

impl Inflater {
    pub(super) fn new() -> Self {
        Self { stream: None }
    }

    /// Decompresses a value of at most `limit` bytes into `out`, and returns `None`. If the value is stored
    /// uncompressed, returns it as a slice of `raw` instead.
    pub(super) fn inflate_or_borrow_plain<'r>(
        &mut self,
        raw: &'r [u8],
        limit: u32,
        out: &mut Vec<u8>,
    ) -> Result<Option<&'r [u8]>, CompressedColumnError> {
        let Some((header, rest)) = raw.split_first() else {
            return Ok(Some(raw));
        };
        match header >> 4 {
            0 => return Ok(Some(rest)),
            8 => {}
            found => return Err(CompressedColumnError::Method { found }),
        }
        let mut reader = ByteReader::new(rest);
        let length = uint_be(reader.read_slice("uncompressed length", usize::from(header & 0x7))?);
        let stream = reader.rest();
        // Check the stated length against what the stream can expand to, because that length is allocated next.
        let expected = u64::from(limit).min(MAX_GROWTH.saturating_mul(stream.len() as u64));
        if length > expected {
            return Err(CompressedColumnError::TooLong {
                found: length,
                expected,
            });
        }
        self.inflate_stream(stream, header & 0x8 == 0, length, out)?;
        Ok(None)
    }

    fn inflate_stream(
        &mut self,
        stream: &[u8],
        has_header: bool,
        length: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), CompressedColumnError> {
        let damaged = CompressedColumnError::Stream { expected: length };
        let inflater = self.stream.get_or_insert_with(|| Decompress::new(has_header));
        inflater.reset(has_header);
        let capacity = usize::try_from(length).map_err(|_| damaged)?;
        out.reserve_exact(capacity);
        let status = inflater.decompress_vec(stream, out, FlushDecompress::Finish);
        if status.is_ok_and(|status| status == Status::StreamEnd) && inflater.total_out() == length {
            Ok(())
        } else {
            Err(damaged)
        }
    }
}

#[cfg(test)]
mod tests;
