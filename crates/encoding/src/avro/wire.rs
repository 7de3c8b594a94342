//! The primitives of Avro's binary encoding.

use crate::output::write_varint;

/// Ends an array or a map.
pub(super) const EMPTY_BLOCK: u8 = 0;

/// Writes an `int` or a `long` as a zigzag varint.
#[inline]
pub(super) fn write_long(out: &mut Vec<u8>, value: i64) {
    write_varint(out, ((value << 1) ^ (value >> 63)).cast_unsigned());
}

/// Writes a length, a number of items or an index.
pub(super) fn write_usize_as_long(out: &mut Vec<u8>, count: usize) {
    write_long(out, count as i64);
}

#[inline]
pub(super) fn write_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    write_usize_as_long(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Inserts a count before the bytes from `start` on.
pub(super) fn insert_count_prefix(out: &mut Vec<u8>, start: usize, count: usize) {
    let end = out.len();
    write_usize_as_long(out, count);
    let width = out.len() - end;
    out[start..].rotate_right(width);
}

/// Removes the count that begins at `start`.
pub(super) fn remove_count_prefix(out: &mut Vec<u8>, start: usize) {
    if let Some(last) = out[start..].iter().position(|byte| *byte < 0x80) {
        out.drain(start..=start + last);
    }
}

/// Turns the `count` entries from `start` on into an array or a map.
pub(super) fn frame_as_array_or_map(out: &mut Vec<u8>, start: usize, count: usize) {
    if count > 0 {
        insert_count_prefix(out, start, count);
    }
    out.push(EMPTY_BLOCK);
}
