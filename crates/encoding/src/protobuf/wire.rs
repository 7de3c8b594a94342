//! The parts of Protobuf's wire format that need no schema.

use prost::encoding::{WireType, encoded_len_varint};

use crate::output::write_varint;

pub(super) fn write_tag(out: &mut Vec<u8>, field_number: u32, wire_type: WireType) {
    write_varint(out, u64::from(field_number) << 3 | wire_type as u64);
}

pub(super) fn write_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    write_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn write_bytes_field(out: &mut Vec<u8>, field_number: u32, bytes: &[u8]) {
    write_tag(out, field_number, WireType::LengthDelimited);
    write_length_prefixed(out, bytes);
}

/// Writes proto3 integer fields, each given with its number. A zero is left out.
pub(super) fn write_integer_fields(out: &mut Vec<u8>, fields: &[(u32, i64)]) {
    for (field_number, value) in fields.iter().filter(|(_, value)| *value != 0) {
        write_tag(out, *field_number, WireType::Varint);
        write_varint(out, value.cast_unsigned());
    }
}

/// The place of a length that is known only after its content is written.
#[must_use]
pub(super) struct LengthPlaceholder(usize);

impl LengthPlaceholder {
    /// Reserves one byte, which is enough for most lengths.
    pub(super) fn reserve(out: &mut Vec<u8>) -> Self {
        out.push(0);
        Self(out.len() - 1)
    }

    pub(super) fn write_final_length(self, out: &mut Vec<u8>) {
        let content = self.0 + 1..out.len();
        if let Ok(length @ ..0x80) = u8::try_from(content.len()) {
            out[self.0] = length;
            return;
        }
        let length = content.len() as u64;
        let new_start = self.0 + encoded_len_varint(length);
        out.resize(new_start + content.len(), 0);
        out.copy_within(content, new_start);
        prost::encoding::encode_varint(length, &mut &mut out[self.0..new_start]);
    }
}

/// The count and the indexes as zigzag varints. Confluent writes the first message of a file as a single zero.
pub(super) fn encode_message_indexes(indexes: &[usize]) -> Vec<u8> {
    let indexes = if indexes == [0] { &[] } else { indexes };
    let mut encoded = Vec::new();
    for number in [indexes.len()].iter().chain(indexes) {
        write_varint(&mut encoded, *number as u64 * 2);
    }
    encoded
}
