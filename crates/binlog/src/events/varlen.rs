//! The variable-length integers of MySQL's serialization library, which GTID_TAGGED events use.
//!
//! The first byte has one low 1 bit for each byte that follows, then a 0 bit, then the low bits of the value. If all
//! eight bits are 1, the value is in the next eight bytes. A signed integer has its sign in the lowest bit, and is
//! complemented if negative. See "Variable-length integers" in the readme of MySQL's `libs/mysql/serialization`.

use super::error::BinlogError;
use super::reader::EventReader;
use crate::byte_reader::uint_le;

/// The maximum number of bytes after the first byte of a variable-length integer. They then hold the whole value.
const MAX_FOLLOWING: u32 = 8;

/// Reads an unsigned variable-length integer of 1 to 9 bytes.
pub(super) fn read_unsigned_varint(reader: &mut EventReader<'_>, field: &'static str) -> Result<u64, BinlogError> {
    let first = reader.read_u8(field)?;
    let following = first.trailing_ones();
    let behind = uint_le(reader.read_slice(field, u64::from(following))?);
    if following == MAX_FOLLOWING {
        return Ok(behind);
    }
    // At most seven bytes follow the first one here, so the shift loses no bits.
    let all = behind << 8 | u64::from(first);
    Ok(all >> (following + 1))
}

/// Reads a signed variable-length integer of 1 to 9 bytes.
pub(super) fn read_signed_varint(reader: &mut EventReader<'_>, field: &'static str) -> Result<i64, BinlogError> {
    let encoded = read_unsigned_varint(reader, field)?;
    let magnitude = (encoded >> 1).cast_signed();
    Ok(if encoded & 1 == 0 { magnitude } else { !magnitude })
}

/// Reads a `u8` that is encoded as a variable-length integer of one or two bytes.
pub(super) fn read_u8(reader: &mut EventReader<'_>, field: &'static str) -> Result<u8, BinlogError> {
    let value = read_unsigned_varint(reader, field)?;
    u8::try_from(value).map_err(|_| reader.invalid_field_error(field, value, "0 to 255"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::events::EventKind;

    fn read<T>(bytes: &[u8], with: fn(&mut EventReader<'_>, &'static str) -> Result<T, BinlogError>) -> Option<T> {
        let data = Bytes::copy_from_slice(bytes);
        let mut reader = EventReader::new(EventKind::GTID_TAGGED, &data);
        let value = with(&mut reader, "value").ok()?;
        reader.check_fully_read().ok()?;
        Some(value)
    }

    fn write(value: u64) -> Vec<u8> {
        let bits = u64::BITS - value.leading_zeros();
        let len = bits.div_ceil(7).max(1);
        if len > MAX_FOLLOWING {
            return [&[0xFF], value.to_le_bytes().as_slice()].concat();
        }
        let all = value << len | ((1 << (len - 1)) - 1);
        all.to_le_bytes()[..len as usize].to_vec()
    }

    #[test]
    fn documented_varint_examples_decode_to_their_documented_values() {
        assert_eq!(
            read(&[0b1111_1011, 0xFF, 0b0000_0111], read_unsigned_varint),
            Some(65_535)
        );
        assert_eq!(
            read(&[0b1111_0011, 0xFF, 0b0000_1111], read_signed_varint),
            Some(65_535)
        );
        assert_eq!(
            read(&[0b1110_1011, 0xFF, 0b0000_1111], read_signed_varint),
            Some(-65_535)
        );
        assert_eq!(
            read(&[0b1111_1011, 0xFF, 0b0000_1111], read_signed_varint),
            Some(-65_536)
        );
    }

    #[test]
    fn boundary_values_of_each_encoded_length_round_trip() {
        for bits in 0..64 {
            for value in [1_u64 << bits, (1 << bits) - 1, u64::MAX >> bits] {
                let bytes = write(value);
                assert_eq!(read(&bytes, read_unsigned_varint), Some(value), "{bytes:?}");
                assert_eq!(read(&bytes[..bytes.len() - 1], read_unsigned_varint), None);
            }
        }
        assert_eq!(read(&write(u64::MAX), read_signed_varint), Some(i64::MIN));
        assert_eq!(read(&write(u64::MAX - 1), read_signed_varint), Some(i64::MAX));
        assert_eq!(
            (read(&write(255), read_u8), read(&write(256), read_u8)),
            (Some(255), None)
        );
    }

    proptest! {
        #[test]
        fn any_signed_or_unsigned_integer_round_trips(value: u64) {
            prop_assert_eq!(read(&write(value), read_unsigned_varint), Some(value));
            let zigzag = (value << 1) ^ (value.cast_signed() >> 63).cast_unsigned();
            prop_assert_eq!(read(&write(zigzag), read_signed_varint), Some(value.cast_signed()));
        }
    }
}
