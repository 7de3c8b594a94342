//! Reads the fields of one pgoutput message without allocating. Every length is checked here before it is used.

use bytes::Bytes;
use tailpost_core::position::Lsn;

use super::DecodeError;
use super::tuple::{Tuple, TupleCell};
use super::wire::{MessageTag, postgres_to_unix_us};

/// A cursor in a pgoutput message. Each read takes the field's name for use in errors.
#[derive(Debug, Clone)]
pub(crate) struct MessageReader<'p> {
    tag: MessageTag,
    payload: &'p Bytes,
    rest: &'p [u8],
}

impl<'p> MessageReader<'p> {
    /// Creates a reader that starts after the message's tag byte.
    pub(crate) fn from_message(payload: &'p Bytes) -> Result<Self, DecodeError> {
        let (tag, rest) = payload.split_first().ok_or(DecodeError::Empty)?;
        Ok(Self {
            tag: MessageTag(*tag),
            payload,
            rest,
        })
    }

    /// Creates a reader that starts at a tuple's first cell.
    pub(crate) fn from_cells(cells: &'p Bytes) -> Self {
        Self {
            tag: MessageTag(b'N'),
            payload: cells,
            rest: cells,
        }
    }

    pub(crate) fn tag(&self) -> MessageTag {
        self.tag
    }

    /// Fails if the message has unread bytes.
    pub(crate) fn check_fully_read(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            return Ok(());
        }
        let found = self.payload.len();
        Err(DecodeError::Trailing {
            tag: self.tag,
            found,
            expected: found - self.rest.len(),
        })
    }

    pub(crate) fn read_u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        self.read_array(field).map(u8::from_be_bytes)
    }

    pub(crate) fn read_u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        self.read_array(field).map(u16::from_be_bytes)
    }

    pub(crate) fn read_u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        self.read_array(field).map(u32::from_be_bytes)
    }

    pub(crate) fn read_i32(&mut self, field: &'static str) -> Result<i32, DecodeError> {
        self.read_array(field).map(i32::from_be_bytes)
    }

    pub(crate) fn read_lsn(&mut self, field: &'static str) -> Result<Lsn, DecodeError> {
        self.read_array(field).map(|bytes| Lsn(u64::from_be_bytes(bytes)))
    }

    /// Reads a timestamp and converts it to Unix microseconds.
    pub(crate) fn read_time_us(&mut self, field: &'static str) -> Result<i64, DecodeError> {
        self.read_array(field)
            .map(|bytes| postgres_to_unix_us(i64::from_be_bytes(bytes)))
    }

    /// Reads a byte of flags, and fails if a bit outside `known` is set.
    pub(crate) fn read_flags(&mut self, field: &'static str, known: u8) -> Result<u8, DecodeError> {
        let flags = self.read_u8(field)?;
        if flags & !known == 0 {
            Ok(flags)
        } else {
            Err(DecodeError::UnknownFlags {
                tag: self.tag,
                field,
                flags,
            })
        }
    }

    /// Reads a zero-terminated UTF-8 string.
    pub(crate) fn read_c_string(&mut self, field: &'static str) -> Result<&'p str, DecodeError> {
        let tag = self.tag;
        let unended = DecodeError::Unended { tag, field };
        let end = memchr::memchr(0, self.rest).ok_or(unended)?;
        let text = self.read_bytes(field, end)?;
        self.read_u8(field)?;
        str::from_utf8(text).map_err(|_| DecodeError::NotUtf8 { tag, field })
    }

    /// Reads a 32-bit length and that many bytes. The result shares the message's memory.
    pub(crate) fn read_length_prefixed_shared(&mut self, field: &'static str) -> Result<Bytes, DecodeError> {
        let content = self.read_length_prefixed(field)?;
        Ok(self.payload.slice_ref(content))
    }

    /// Validates a tuple's cells without storing them, so that a false cell count cannot cause an allocation.
    pub(crate) fn read_tuple(&mut self) -> Result<Tuple, DecodeError> {
        let count = self.read_u16("cell count")?;
        let start = self.rest;
        for _ in 0..count {
            self.read_cell()?;
        }
        let (cells, _) = start.split_at(start.len() - self.rest.len());
        Ok(Tuple::new(count, self.payload.slice_ref(cells)))
    }

    pub(crate) fn read_cell(&mut self) -> Result<TupleCell<'p>, DecodeError> {
        match self.read_u8("cell kind")? {
            b'n' => Ok(TupleCell::Null),
            b'u' => Ok(TupleCell::Unchanged),
            b't' => self.read_length_prefixed("cell").map(TupleCell::Text),
            b'b' => self.read_length_prefixed("cell").map(TupleCell::Binary),
            kind => Err(self.unknown_kind_error("cell kind", kind)),
        }
    }

    pub(crate) fn unknown_kind_error(&self, field: &'static str, kind: u8) -> DecodeError {
        DecodeError::UnknownKind {
            tag: self.tag,
            field,
            kind: MessageTag(kind),
        }
    }

    fn read_length_prefixed(&mut self, field: &'static str) -> Result<&'p [u8], DecodeError> {
        let length = self.read_u32(field)?;
        // A length that does not fit `usize` exceeds any message, so `take` reports it as too short.
        self.read_bytes(field, usize::try_from(length).unwrap_or(usize::MAX))
    }

    fn read_array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self
            .rest
            .split_first_chunk()
            .ok_or_else(|| self.too_short_error(field, N))?;
        self.rest = rest;
        Ok(*head)
    }

    fn read_bytes(&mut self, field: &'static str, length: usize) -> Result<&'p [u8], DecodeError> {
        let (head, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or_else(|| self.too_short_error(field, length))?;
        self.rest = rest;
        Ok(head)
    }

    fn too_short_error(&self, field: &'static str, expected: usize) -> DecodeError {
        DecodeError::Short {
            tag: self.tag,
            field,
            found: self.rest.len(),
            expected,
        }
    }
}
