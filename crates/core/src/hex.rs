//! Decodes hexadecimal text.

/// Turns each pair of hexadecimal digits into a byte. Returns `None` for any other character or an odd length.
pub fn decode(digits: &[u8]) -> Option<Vec<u8>> {
    digits.chunks(2).map(decode_pair).collect()
}

/// Turns exactly two hexadecimal digits into a byte.
pub fn decode_pair(pair: &[u8]) -> Option<u8> {
    let &[high, low] = pair else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    u8::try_from(digit(high)? << 4 | digit(low)?).ok()
}
