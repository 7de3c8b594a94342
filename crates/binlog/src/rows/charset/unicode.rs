//! Decodes UCS-2, UTF-16 and UTF-32. Like the servers, it treats a byte order mark as an ordinary character.
//!
//! An error is the byte offset of the first invalid character.

/// Decodes UCS-2, which is UTF-16 without surrogate pairs. A surrogate is an error, although the servers allow it in a
/// ucs2 column.
pub(super) fn decode_ucs2(bytes: &[u8]) -> Result<String, usize> {
    decode_fixed_width_code_units(bytes, |&unit| char::from_u32(u32::from(u16::from_be_bytes(unit))))
}

pub(super) fn decode_utf32(bytes: &[u8]) -> Result<String, usize> {
    decode_fixed_width_code_units(bytes, |&unit| char::from_u32(u32::from_be_bytes(unit)))
}

fn decode_fixed_width_code_units<const N: usize>(
    bytes: &[u8],
    character: impl Fn(&[u8; N]) -> Option<char>,
) -> Result<String, usize> {
    let (units, rest) = bytes.as_chunks::<N>();
    let mut text = String::with_capacity(bytes.len());
    for (index, unit) in units.iter().enumerate() {
        text.push(character(unit).ok_or(N * index)?);
    }
    match rest {
        [] => Ok(text),
        _ => Err(N * units.len()),
    }
}

pub(super) fn decode_utf16(bytes: &[u8], unit: impl Fn([u8; 2]) -> u16) -> Result<String, usize> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(bytes.len());
    let mut at = 0;
    for character in char::decode_utf16(pairs.iter().map(|&pair| unit(pair))) {
        let character = character.map_err(|_| at)?;
        text.push(character);
        at += 2 * character.len_utf16();
    }
    match rest {
        [] => Ok(text),
        _ => Err(at),
    }
}
