//! The ways of writing bytes that Avro and Protobuf share.

use std::ops::Range;

/// `prost` has this function too, but it writes each byte through the slower `BufMut`.
#[inline]
pub(crate) fn write_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

/// Puts the bytes from `start` on into the order of `parts`, which must cover each of them once.
pub(crate) fn reorder_byte_ranges<'a>(out: &mut Vec<u8>, start: usize, parts: impl Iterator<Item = &'a Range<usize>>) {
    let (mut ordered_end, end) = (start, out.len());
    for part in parts.filter(|part| part.start < part.end) {
        if part.start == ordered_end && out.len() == end {
            ordered_end = part.end;
        } else if let Some(&block) = out[part.start..].first_chunk::<32>()
            && part.len() <= block.len()
        {
            // A copy of a fixed size needs no call, and most fields are short.
            let length = out.len() + part.len();
            out.extend_from_slice(&block);
            out.truncate(length);
        } else {
            out.extend_from_within(part.clone());
        }
    }
    out.copy_within(end.., ordered_end);
    out.truncate(end);
}
