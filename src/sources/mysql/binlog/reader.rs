//! Reads the fields of one binlog event, and checks every length before it is used. Only names are copied to new
//! memory.

use bytes::Bytes;

use super::error::BinlogError;
use super::kind::EventKind;
use crate::sources::mysql::binlog::xid::XidError;

/// A cursor over the bytes of a binlog event. Integers are little-endian. Each read takes the field's name for error
/// messages.
#[derive(Debug, Clone)]
pub(super) struct EventReader<'e> {
    kind: EventKind,
    data: &'e Bytes,
    rest: &'e [u8],
}

impl<'e> EventReader<'e> {
    pub(super) fn new(kind: EventKind, data: &'e Bytes) -> Self {
        Self { kind, data, rest: data }
    }

    pub(super) fn kind(&self) -> EventKind {
        self.kind
    }

    /// The number of unread bytes.
    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Returns an error if the event has unread bytes left.
    pub(super) fn finish(&self) -> Result<(), BinlogError> {
        match self.rest.len() {
            0 => Ok(()),
            found => Err(BinlogError::Trailing { kind: self.kind, found }),
        }
    }

    pub(super) fn u8(&mut self, field: &'static str) -> Result<u8, BinlogError> {
        self.array(field).map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self, field: &'static str) -> Result<u16, BinlogError> {
        self.array(field).map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self, field: &'static str) -> Result<u32, BinlogError> {
        self.array(field).map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self, field: &'static str) -> Result<u64, BinlogError> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// Reads a little-endian integer of `N` bytes. `N` must be at most 8.
    pub(super) fn uint<const N: usize>(&mut self, field: &'static str) -> Result<u64, BinlogError> {
        let bytes: [u8; N] = self.array(field)?;
        Ok(little_endian(&bytes))
    }

    pub(super) fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], BinlogError> {
        let (head, rest) = self
            .rest
            .split_first_chunk()
            .ok_or_else(|| self.short(field, N as u64))?;
        self.rest = rest;
        Ok(*head)
    }

    /// Reads MySQL's length-encoded integer. A first byte up to 250 is the value itself, and a higher one says how many
    /// bytes follow.
    ///
    /// # Errors
    /// The first byte is 251, which means NULL in a text row, or 255.
    pub(super) fn length_encoded(&mut self, field: &'static str) -> Result<u64, BinlogError> {
        match self.u8(field)? {
            0xFC => self.uint::<2>(field),
            0xFD => self.uint::<3>(field),
            0xFE => self.uint::<8>(field),
            found @ (0xFB | 0xFF) => Err(self.unexpected(field, found, "a length-encoded integer")),
            small => Ok(u64::from(small)),
        }
    }

    /// Reads `length` bytes without copying them.
    pub(super) fn bytes(&mut self, field: &'static str, length: u64) -> Result<Bytes, BinlogError> {
        let bytes = self.take(field, length)?;
        Ok(self.data.slice_ref(bytes))
    }

    pub(super) fn skip(&mut self, field: &'static str, length: u64) -> Result<(), BinlogError> {
        self.take(field, length).map(drop)
    }

    pub(super) fn text(&mut self, field: &'static str, length: u64) -> Result<String, BinlogError> {
        let kind = self.kind;
        let text = self.take(field, length)?;
        str::from_utf8(text)
            .map(str::to_owned)
            .map_err(|_| BinlogError::NotUtf8 { kind, field })
    }

    /// Consumes all remaining bytes without copying them.
    pub(super) fn rest(&mut self) -> Bytes {
        self.data.slice_ref(std::mem::take(&mut self.rest))
    }

    /// Returns the remaining bytes without consuming them.
    pub(super) fn peek(&self) -> &'e [u8] {
        self.rest
    }

    pub(super) fn take(&mut self, field: &'static str, length: u64) -> Result<&'e [u8], BinlogError> {
        let cut = usize::try_from(length)
            .ok()
            .and_then(|length| self.rest.split_at_checked(length));
        let (head, rest) = cut.ok_or_else(|| self.short(field, length))?;
        self.rest = rest;
        Ok(head)
    }

    /// Builds the error for a field that has an invalid value.
    pub(super) fn unexpected(&self, field: &'static str, found: impl Into<u64>, expected: &'static str) -> BinlogError {
        BinlogError::Field {
            kind: self.kind,
            field,
            found: found.into(),
            expected,
        }
    }

    pub(super) fn malformed_xid(&self, source: XidError) -> BinlogError {
        let kind = self.kind;
        BinlogError::Xid { kind, source }
    }

    fn short(&self, field: &'static str, expected: u64) -> BinlogError {
        BinlogError::Short {
            kind: self.kind,
            field,
            found: self.rest.len(),
            expected,
        }
    }
}

/// Decodes a little-endian integer from at most 8 bytes, and ignores any further bytes.
pub(super) fn little_endian(bytes: &[u8]) -> u64 {
    let mut wide = [0; 8];
    for (to, from) in wide.iter_mut().zip(bytes) {
        *to = *from;
    }
    u64::from_le_bytes(wide)
}
