//! Decodes the binary DECIMAL format that the servers use in rows and inside JSON: groups of nine decimal digits, most
//! significant first.
//!
//! A full group takes four bytes. The leftover digits, at the outer end on each side of the decimal point, take as few
//! bytes as possible. The first bit is flipped, and for a negative number all bits are inverted too, so that the bytes
//! sort like the numbers. For the layout, see `decimal2bin` in the servers' source.

#[cfg(test)]
mod tests;

use std::iter::{once, repeat_n};
use std::{mem, slice};

/// The number of decimal digits in a full group of a stored DECIMAL.
const GROUP_DIGITS: usize = 9;
/// The size in bytes of a DECIMAL digit group, indexed by its number of digits.
const GROUP_LEN: [usize; GROUP_DIGITS + 1] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];
/// The largest DECIMAL precision in the servers' internal arithmetic. A column has at most 65 digits.
const MAX_PRECISION: u8 = 81;
/// The bit that is flipped in a DECIMAL's first byte, so that positive numbers sort after negative ones.
const SIGN_BIT: u8 = 0x80;

/// Why bytes are not a valid DECIMAL of the given precision and scale.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecimalError {
    #[error(
        "decimal({precision},{scale}) is not a valid column type: expected a precision of 1 to 81 and a scale of at \
         most the precision"
    )]
    Shape { precision: u8, scale: u8 },
    #[error("a decimal({precision},{scale}) value has the wrong length: found {found} bytes, expected {expected}")]
    Length {
        precision: u8,
        scale: u8,
        found: usize,
        expected: usize,
    },
    #[error("a decimal({precision},{scale}) value is damaged: a group of {digits} digits holds a larger number")]
    Group { precision: u8, scale: u8, digits: usize },
}

/// Returns the stored size in bytes of a DECIMAL with this precision and scale.
///
/// # Errors
/// The precision or the scale is out of range.
pub(super) fn decimal_len(precision: u8, scale: u8) -> Result<usize, DecimalError> {
    if precision == 0 || precision > MAX_PRECISION || scale > precision {
        return Err(DecimalError::Shape { precision, scale });
    }
    Ok(integer_or_fraction_byte_len(precision - scale) + integer_or_fraction_byte_len(scale))
}

/// The stored size in bytes of the digits on one side of the decimal point.
fn integer_or_fraction_byte_len(digits: u8) -> usize {
    let digits = usize::from(digits);
    digits / GROUP_DIGITS * digit_group_byte_len(GROUP_DIGITS) + digit_group_byte_len(digits % GROUP_DIGITS)
}

fn digit_group_byte_len(digits: usize) -> usize {
    GROUP_LEN.get(digits).copied().unwrap_or_default()
}

/// Appends a DECIMAL as the server prints it: without extra leading zeros, and with exactly `scale` digits after the
/// point.
///
/// # Errors
/// `bytes` is not a valid DECIMAL of this precision and scale. Partial output stays in `out`.
pub(super) fn write_decimal(bytes: &[u8], precision: u8, scale: u8, out: &mut Vec<u8>) -> Result<(), DecimalError> {
    let expected = decimal_len(precision, scale)?;
    let (found, negative) = match bytes {
        [first, ..] => (bytes.len(), first & SIGN_BIT == 0),
        [] => (0, false),
    };
    if found != expected {
        return Err(DecimalError::Length {
            precision,
            scale,
            found,
            expected,
        });
    }
    let mut groups = DigitGroups {
        bytes: bytes.iter(),
        turned: if negative { 0xFF } else { 0 },
        turned_first: SIGN_BIT,
    };
    let mut group = |digits| {
        groups.next_group(digits).ok_or(DecimalError::Group {
            precision,
            scale,
            digits,
        })
    };

    if negative {
        out.push(b'-');
    }
    let (whole, fraction) = (usize::from(precision - scale), usize::from(scale));
    let start = out.len();
    for digits in once(whole % GROUP_DIGITS).chain(repeat_n(GROUP_DIGITS, whole / GROUP_DIGITS)) {
        match group(digits)? {
            0 if out.len() == start => {}
            value if out.len() == start => out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes()),
            value => write_zero_padded(value, digits, out),
        }
    }
    if out.len() == start {
        out.push(b'0');
    }
    if fraction > 0 {
        out.push(b'.');
        for digits in repeat_n(GROUP_DIGITS, fraction / GROUP_DIGITS).chain(once(fraction % GROUP_DIGITS)) {
            write_zero_padded(group(digits)?, digits, out);
        }
    }
    Ok(())
}

/// Appends a number padded with leading zeros to `digits` digits.
pub(super) fn write_zero_padded(mut value: u32, digits: usize, out: &mut Vec<u8>) {
    out.resize(out.len() + digits, b'0');
    for place in out.iter_mut().rev().take(digits) {
        *place = b"0123456789"[(value % 10) as usize];
        value /= 10;
    }
}

/// Reads the digit groups of a stored DECIMAL, most significant first.
struct DigitGroups<'b> {
    bytes: slice::Iter<'b, u8>,
    /// The XOR mask for every byte: 0xFF for a negative number, otherwise 0.
    turned: u8,
    /// An extra XOR mask for the first byte only, which undoes the flipped sign bit.
    turned_first: u8,
}

impl DigitGroups<'_> {
    /// Reads the next group of `digits` decimal digits. Returns `None` if the bytes run out or the value has too many
    /// digits.
    fn next_group(&mut self, digits: usize) -> Option<u32> {
        let mut value = 0;
        for _ in 0..digit_group_byte_len(digits) {
            let byte = self.bytes.next()? ^ self.turned ^ mem::take(&mut self.turned_first);
            value = value << 8 | u32::from(byte);
        }
        let limit = 10_u32.pow(u32::try_from(digits).ok()?);
        (value < limit).then_some(value)
    }
}
