//! Reads the fields of one binlog event, and checks every length before it is used. Only names are copied to new
//! memory.

use bytes::Bytes;

use super::error::BinlogError;
use super::kind::EventKind;
use crate::byte_reader::{ByteReader, ReadError, saturating_to_usize};
use crate::events::xid::XidError;

/// A [`ByteReader`] whose errors name the kind of the event, and whose slices share the event's buffer.
#[derive(Debug, Clone)]
pub(super) struct EventReader<'e> {
    kind: EventKind,
    data: &'e Bytes,
    bytes: ByteReader<'e>,
}

impl<'e> EventReader<'e> {
    pub(super) fn new(kind: EventKind, data: &'e Bytes) -> Self {
        Self {
            kind,
            data,
            bytes: ByteReader::new(data),
        }
    }

    pub(super) fn kind(&self) -> EventKind {
        self.kind
    }

    /// The number of unread bytes.
    pub(super) fn remaining_byte_count(&self) -> usize {
        self.bytes.rest().len()
    }

    /// Returns an error if the event has unread bytes left.
    pub(super) fn check_fully_read(&self) -> Result<(), BinlogError> {
        match self.bytes.rest().len() {
            0 => Ok(()),
            found => Err(BinlogError::Trailing { kind: self.kind, found }),
        }
    }

    pub(super) fn read_u8(&mut self, field: &'static str) -> Result<u8, BinlogError> {
        self.read_array(field).map(u8::from_le_bytes)
    }

    pub(super) fn read_u16(&mut self, field: &'static str) -> Result<u16, BinlogError> {
        self.read_array(field).map(u16::from_le_bytes)
    }

    pub(super) fn read_u32(&mut self, field: &'static str) -> Result<u32, BinlogError> {
        self.read_array(field).map(u32::from_le_bytes)
    }

    pub(super) fn read_u64(&mut self, field: &'static str) -> Result<u64, BinlogError> {
        self.read_array(field).map(u64::from_le_bytes)
    }

    /// Reads a little-endian integer of `N` bytes. `N` must be at most 8.
    pub(super) fn read_uint<const N: usize>(&mut self, field: &'static str) -> Result<u64, BinlogError> {
        self.bytes
            .read_uint(field, N)
            .map_err(|error| self.to_binlog_error(error))
    }

    pub(super) fn read_array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], BinlogError> {
        self.bytes
            .read_array(field)
            .map_err(|error| self.to_binlog_error(error))
    }

    pub(super) fn read_length_encoded(&mut self, field: &'static str) -> Result<u64, BinlogError> {
        self.bytes
            .read_length_encoded(field)
            .map_err(|error| self.to_binlog_error(error))
    }

    /// Reads `length` bytes without copying them.
    pub(super) fn read_bytes(&mut self, field: &'static str, length: u64) -> Result<Bytes, BinlogError> {
        let bytes = self.read_slice(field, length)?;
        Ok(self.data.slice_ref(bytes))
    }

    pub(super) fn skip(&mut self, field: &'static str, length: u64) -> Result<(), BinlogError> {
        self.read_slice(field, length).map(drop)
    }

    pub(super) fn read_text(&mut self, field: &'static str, length: u64) -> Result<String, BinlogError> {
        let kind = self.kind;
        let text = self.read_slice(field, length)?;
        str::from_utf8(text)
            .map(str::to_owned)
            .map_err(|_| BinlogError::NotUtf8 { kind, field })
    }

    /// Consumes all remaining bytes without copying them.
    pub(super) fn read_rest(&mut self) -> Bytes {
        self.data.slice_ref(std::mem::take(&mut self.bytes).rest())
    }

    /// Returns the remaining bytes without consuming them.
    pub(super) fn peek_rest(&self) -> &'e [u8] {
        self.bytes.rest()
    }

    pub(super) fn read_slice(&mut self, field: &'static str, length: u64) -> Result<&'e [u8], BinlogError> {
        self.bytes
            .read_slice(field, saturating_to_usize(length))
            .map_err(|error| self.to_binlog_error(error))
    }

    /// Builds the error for a field that has an invalid value.
    pub(super) fn invalid_field_error(
        &self,
        field: &'static str,
        found: impl Into<u64>,
        expected: &'static str,
    ) -> BinlogError {
        BinlogError::Field {
            kind: self.kind,
            field,
            found: found.into(),
            expected,
        }
    }

    pub(super) fn malformed_xid_error(&self, source: XidError) -> BinlogError {
        let kind = self.kind;
        BinlogError::Xid { kind, source }
    }

    fn to_binlog_error(&self, error: ReadError) -> BinlogError {
        match error {
            ReadError::Short { field, found, expected } => BinlogError::Short {
                kind: self.kind,
                field,
                found,
                expected: expected as u64,
            },
            ReadError::NotALength { field, found } => {
                self.invalid_field_error(field, found, "a length-encoded integer")
            }
        }
    }
}
