//! Reads the bytes of a binlog event without allocating, and checks every length before it is used. Numbers are
//! little-endian.

/// A cursor over the bytes of a binlog event. Each read takes the field's name for error messages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ByteReader<'b> {
    rest: &'b [u8],
}

/// Why a field of a binlog event cannot be read: the bytes end too early, or a length prefix is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("the field `{field}` of a binlog event is truncated: found {found} bytes, expected {expected}")]
    Short {
        field: &'static str,
        found: usize,
        expected: usize,
    },
    #[error(
        "the field `{field}` of a binlog event starts with the byte {found:#04x}, expected a length-encoded integer"
    )]
    NotALength { field: &'static str, found: u8 },
}

impl<'b> ByteReader<'b> {
    pub(crate) fn new(bytes: &'b [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The bytes that have not been read yet.
    pub(crate) fn rest(&self) -> &'b [u8] {
        self.rest
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn read_u8(&mut self, field: &'static str) -> Result<u8, ReadError> {
        let (first, rest) = self.rest.split_first().ok_or_else(|| self.too_short_error(field, 1))?;
        self.rest = rest;
        Ok(*first)
    }

    pub(crate) fn read_array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], ReadError> {
        let (head, rest) = self
            .rest
            .split_first_chunk()
            .ok_or_else(|| self.too_short_error(field, N))?;
        self.rest = rest;
        Ok(*head)
    }

    pub(crate) fn read_slice(&mut self, field: &'static str, length: usize) -> Result<&'b [u8], ReadError> {
        let (head, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or_else(|| self.too_short_error(field, length))?;
        self.rest = rest;
        Ok(head)
    }

    /// Reads a little-endian unsigned integer of `width` bytes, at most eight.
    pub(crate) fn read_uint(&mut self, field: &'static str, width: usize) -> Result<u64, ReadError> {
        self.read_slice(field, width).map(uint_le)
    }

    /// Reads MySQL's `Protocol::LengthEncodedInteger`, whose first byte is either the value or says how many bytes
    /// follow.
    pub(crate) fn read_length_encoded(&mut self, field: &'static str) -> Result<u64, ReadError> {
        match self.read_u8(field)? {
            0xFC => self.read_uint(field, 2),
            0xFD => self.read_uint(field, 3),
            0xFE => self.read_uint(field, 8),
            found @ (0xFB | 0xFF) => Err(ReadError::NotALength { field, found }),
            value => Ok(u64::from(value)),
        }
    }

    /// Reads a byte string that is prefixed with its length as a length-encoded integer.
    pub(crate) fn read_length_encoded_bytes(&mut self, field: &'static str) -> Result<&'b [u8], ReadError> {
        let length = self.read_length_encoded(field)?;
        self.read_slice(field, saturating_to_usize(length))
    }

    /// Reads a byte string that is prefixed with a length field of `width` bytes.
    pub(crate) fn read_length_prefixed(&mut self, field: &'static str, width: usize) -> Result<&'b [u8], ReadError> {
        let length = self.read_uint(field, width)?;
        self.read_slice(field, saturating_to_usize(length))
    }

    fn too_short_error(&self, field: &'static str, expected: usize) -> ReadError {
        ReadError::Short {
            field,
            found: self.rest.len(),
            expected,
        }
    }
}

/// Decodes a little-endian unsigned integer of up to eight bytes.
pub(crate) fn uint_le(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Decodes a big-endian unsigned integer of up to eight bytes.
pub(crate) fn uint_be(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Returns one bit of a bitmap that starts with the least significant bit. Bits past the end count as unset.
pub(crate) fn is_bit_set(bitmap: &[u8], index: usize) -> bool {
    bitmap.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1)
}

/// Converts a length to `usize`, saturating on overflow. No event can be that long, so the read then fails.
pub(crate) fn saturating_to_usize(length: u64) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_encoded_integers_of_every_width_are_decoded() {
        let cases: [(&[u8], u64); 5] = [
            (b"\x00", 0),
            (b"\xFA", 250),
            (b"\xFC\xFF\x00", 255),
            (b"\xFD\x00\x00\x01", 65_536),
            (b"\xFE\x00\x00\x00\x00\x00\x00\x00\x80", 1 << 63),
        ];
        for (bytes, expected) in cases {
            let mut reader = ByteReader::new(bytes);
            assert_eq!(reader.read_length_encoded("length"), Ok(expected));
            assert!(reader.is_empty());
        }
    }

    #[test]
    fn a_bad_length_prefix_is_an_error_that_names_the_field_and_the_bytes_found() {
        let error = ByteReader::new(b"\xFE\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x7Fab").read_length_encoded_bytes("column name");
        let found = error.unwrap_err().to_string();
        assert_eq!(
            found,
            "the field `column name` of a binlog event is truncated: found 2 bytes, expected 9223372036854775807"
        );
        let error = ByteReader::new(b"\xFB")
            .read_length_encoded("column name")
            .unwrap_err()
            .to_string();
        assert_eq!(
            error,
            "the field `column name` of a binlog event starts with the byte 0xfb, expected a length-encoded integer"
        );
    }
}
