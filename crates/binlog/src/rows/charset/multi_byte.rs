//! Decodes the character sets that equal, or nearly equal, an encoding of the WHATWG Encoding Standard.
//!
//! The servers' East Asian sets map some codes differently from the standard, mostly symbols that Unicode has twice.
//! Those codes are decoded here, and the text between them by the standard's decoder. An error is the byte offset of
//! the first invalid character.

use std::borrow::Cow;

use encoding_rs::{DecoderResult, Encoding};

/// A WHATWG encoding, with overrides for the characters that the database server maps differently.
pub(super) struct EncodingWithOverrides {
    standard: &'static Encoding,
    /// Returns the length in bytes of a text's first character, according to the WHATWG encoding.
    character_len: fn(&[u8]) -> usize,
    /// Returns the database server's character for a code, if it differs from the WHATWG encoding.
    own: fn(&[u8]) -> Option<char>,
}

pub(super) static BIG5: EncodingWithOverrides = EncodingWithOverrides {
    standard: encoding_rs::BIG5,
    character_len: double_byte_charset_char_len,
    own: big5_override,
};
pub(super) static EUCJPMS: EncodingWithOverrides = EncodingWithOverrides {
    standard: encoding_rs::EUC_JP,
    character_len: euc_jp_char_len,
    own: eucjpms_override,
};
pub(super) static GB18030: EncodingWithOverrides = EncodingWithOverrides {
    standard: encoding_rs::GB18030,
    character_len: gb18030_char_len,
    own: gb18030_override,
};
pub(super) static GB2312: EncodingWithOverrides = EncodingWithOverrides {
    standard: encoding_rs::GBK,
    character_len: double_byte_charset_char_len,
    own: gb2312_override,
};
pub(super) static SJIS: EncodingWithOverrides = EncodingWithOverrides {
    standard: encoding_rs::SHIFT_JIS,
    character_len: shift_jis_char_len,
    own: sjis_override,
};
pub(super) static UJIS: EncodingWithOverrides = EncodingWithOverrides {
    standard: encoding_rs::EUC_JP,
    character_len: euc_jp_char_len,
    own: ujis_override,
};

pub(super) fn decode_without_overrides<'b>(
    standard: &'static Encoding,
    bytes: &'b [u8],
) -> Result<Cow<'b, str>, usize> {
    standard
        .decode_without_bom_handling_and_without_replacement(bytes)
        .ok_or_else(|| first_error_offset(standard, bytes))
}

/// Returns the byte offset of the first character that is invalid in this encoding.
fn first_error_offset(standard: &'static Encoding, bytes: &[u8]) -> usize {
    let mut decoder = standard.new_decoder_without_bom_handling();
    let text_len = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = vec![0; text_len.unwrap_or_default()];
    match decoder.decode_to_utf8_without_replacement(bytes, &mut text, true) {
        (DecoderResult::Malformed(wrong, behind), read, _) => {
            read.saturating_sub(usize::from(wrong) + usize::from(behind))
        }
        (DecoderResult::InputEmpty | DecoderResult::OutputFull, read, _) => read,
    }
}

pub(super) fn decode_with_overrides<'b>(
    adapted: &EncodingWithOverrides,
    bytes: &'b [u8],
) -> Result<Cow<'b, str>, usize> {
    // The bytes from `plain_at` to `at` contain no server-specific character, so the standard's decoder handles them.
    let (mut plain_at, mut at) = (0, 0);
    let plain = |from: usize, to: usize| {
        decode_without_overrides(adapted.standard, bytes.get(from..to).unwrap_or_default())
            .map_err(|wrong| from + wrong)
    };
    let mut text = String::new();
    while let Some(rest @ [_, ..]) = bytes.get(at..) {
        let len = (adapted.character_len)(rest);
        if let Some(own) = rest.get(..len).and_then(adapted.own) {
            text.push_str(&plain(plain_at, at)?);
            text.push(own);
            plain_at = at + len;
        }
        at += len;
    }
    let last = plain(plain_at, bytes.len())?;
    if text.is_empty() {
        return Ok(last);
    }
    text.push_str(&last);
    Ok(Cow::Owned(text))
}

fn double_byte_charset_char_len(text: &[u8]) -> usize {
    match text {
        [0x81..=0xFF, ..] => 2,
        _ => 1,
    }
}

fn shift_jis_char_len(text: &[u8]) -> usize {
    match text {
        [0x81..=0x9F | 0xE0..=0xFC, ..] => 2,
        _ => 1,
    }
}

fn euc_jp_char_len(text: &[u8]) -> usize {
    match text {
        [0x8F, ..] => 3,
        [0x8E | 0xA1..=0xFE, ..] => 2,
        _ => 1,
    }
}

fn gb18030_char_len(text: &[u8]) -> usize {
    match text {
        [0x81..=0xFF, b'0'..=b'9', ..] => 4,
        [0x81..=0xFF, ..] => 2,
        _ => 1,
    }
}

/// Returns the character that is `distance` code points after `first`.
fn add_to_code_point(first: char, distance: u8) -> Option<char> {
    char::from_u32(u32::from(first) + u32::from(distance))
}

/// The server's overrides for Big5: some symbols, and the kana, Cyrillic letters and numbers of the ETEN extension in
/// rows C6 and C7.
fn big5_override(character: &[u8]) -> Option<char> {
    match *character {
        [0xA1, 0x45] => Some('•'),
        [0xA1, 0x4E] => Some('､'),
        [0xA1, 0xC2] => Some('‾'),
        [0xA1, 0xE3] => Some('∼'),
        [0xA1, 0xF2] => Some('♁'),
        [0xA1, 0xF3] => Some('☉'),
        [0xA2, 0x41] => Some('／'),
        [0xA2, 0x42] => Some('＼'),
        [0xA2, 0x44] => Some('¥'),
        [0xA2, 0x46] => Some('¢'),
        [0xA2, 0x47] => Some('£'),
        [0xC6, 0xA1] => Some('ヾ'),
        [0xC6, 0xA2] => Some('ゝ'),
        [0xC6, 0xA3] => Some('ゞ'),
        [0xC6, 0xA4] => Some('々'),
        [0xC6, cell @ 0xA5..=0xF7] => add_to_code_point('ぁ', cell - 0xA5),
        [0xC6, cell @ 0xF8..=0xFE] => add_to_code_point('ァ', cell - 0xF8),
        [0xC7, cell @ 0x40..=0x7E] => add_to_code_point('エ', cell - 0x40),
        [0xC7, cell @ 0xA1..=0xB0] => add_to_code_point('ョ', cell - 0xA1),
        [0xC7, 0xB1] => Some('Д'),
        [0xC7, 0xB2] => Some('Е'),
        [0xC7, 0xB3] => Some('Ё'),
        [0xC7, cell @ 0xB4..=0xBA] => add_to_code_point('Ж', cell - 0xB4),
        [0xC7, cell @ 0xBB..=0xCD] => add_to_code_point('У', cell - 0xBB),
        [0xC7, 0xCE] => Some('ё'),
        [0xC7, cell @ 0xCF..=0xE8] => add_to_code_point('ж', cell - 0xCF),
        [0xC7, cell @ 0xE9..=0xF2] => add_to_code_point('①', cell - 0xE9),
        [0xC7, cell @ 0xF3..=0xFC] => add_to_code_point('⑴', cell - 0xF3),
        _ => None,
    }
}

/// The server's overrides for Shift JIS: symbols that Unicode has in two widths.
fn sjis_override(character: &[u8]) -> Option<char> {
    match *character {
        [0x81, 0x5F] => Some('\\'),
        [0x81, 0x60] => Some('〜'),
        [0x81, 0x61] => Some('‖'),
        [0x81, 0x7C] => Some('−'),
        [0x81, 0x91] => Some('¢'),
        [0x81, 0x92] => Some('£'),
        [0x81, 0xCA] => Some('¬'),
        _ => None,
    }
}

/// The server's overrides for ujis: the symbols of [`sjis_override`] at their EUC-JP codes, and the user-defined rows.
fn ujis_override(character: &[u8]) -> Option<char> {
    match *character {
        [0xA1, 0xC0] => Some('\\'),
        [0xA1, 0xC1] => Some('〜'),
        [0xA1, 0xC2] => Some('‖'),
        [0xA1, 0xDD] => Some('−'),
        [0xA1, 0xF1] => Some('¢'),
        [0xA1, 0xF2] => Some('£'),
        [0xA2, 0xCC] => Some('¬'),
        [0x8F, 0xA2, 0xB7] => Some('~'),
        _ => user_defined_char(character),
    }
}

/// The server's overrides for eucjpms: the user-defined rows, and IBM's extension after JIS X 0212.
fn eucjpms_override(character: &[u8]) -> Option<char> {
    match *character {
        [0x8F, 0xA2, 0xC3] => Some('￤'),
        [0x8F, 0xF3, cell @ 0xF3..=0xFE] => ibm_extension_char(usize::from(cell - 0xF3)),
        [0x8F, 0xF4, cell @ 0xA1..=0xFE] => ibm_extension_char(usize::from(cell - 0xA1) + 12),
        _ => user_defined_char(character),
    }
}

fn ibm_extension_char(index: usize) -> Option<char> {
    IBM_EXTENSION
        .get(index)
        .and_then(|&unit| char::from_u32(u32::from(unit)))
}

/// The characters of IBM's extension in eucjpms: the last twelve of row F3, and all of row F4.
static IBM_EXTENSION: [u16; 106] = [
    0x2170, 0x2171, 0x2172, 0x2173, 0x2174, 0x2175, 0x2176, 0x2177, 0x2178, 0x2179, 0x2160, 0x2161, 0x2162, 0x2163,
    0x2164, 0x2165, 0x2166, 0x2167, 0x2168, 0x2169, 0xFF07, 0xFF02, 0x3231, 0x2116, 0x2121, 0x70BB, 0x4EFC, 0x50F4,
    0x51EC, 0x5307, 0x5324, 0xFA0E, 0x548A, 0x5759, 0xFA0F, 0xFA10, 0x589E, 0x5BEC, 0x5CF5, 0x5D53, 0xFA11, 0x5FB7,
    0x6085, 0x6120, 0x654E, 0x663B, 0x6665, 0xFA12, 0xF929, 0x6801, 0xFA13, 0xFA14, 0x6A6B, 0x6AE2, 0x6DF8, 0x6DF2,
    0x7028, 0xFA15, 0xFA16, 0x7501, 0x7682, 0x769E, 0xFA17, 0x7930, 0xFA18, 0xFA19, 0xFA1A, 0xFA1B, 0x7AE7, 0xFA1C,
    0xFA1D, 0x7DA0, 0x7DD6, 0xFA1E, 0x8362, 0xFA1F, 0x85B0, 0xFA20, 0xFA21, 0x8807, 0xFA22, 0x8B7F, 0x8CF4, 0x8D76,
    0xFA23, 0xFA24, 0xFA25, 0x90DE, 0xFA26, 0x9115, 0xFA27, 0xFA28, 0x9592, 0xF9DC, 0xFA29, 0x973B, 0x974D, 0x9751,
    0xFA2A, 0xFA2B, 0xFA2C, 0x999E, 0x9AD9, 0x9B72, 0xFA2D, 0x9ED1,
];

/// Maps the user-defined rows F5 to FE of both EUC-JP planes to the start of Unicode's private use area. Each row has
/// 94 characters.
fn user_defined_char(character: &[u8]) -> Option<char> {
    let (first, row, cell) = match *character {
        [row @ 0xF5..=0xFE, cell @ 0xA1..=0xFE] => (0xE000, row, cell),
        [0x8F, row @ 0xF5..=0xFE, cell @ 0xA1..=0xFE] => (0xE3AC, row, cell),
        _ => return None,
    };
    char::from_u32(first + 94 * u32::from(row - 0xF5) + u32::from(cell - 0xA1))
}

fn gb2312_override(character: &[u8]) -> Option<char> {
    match *character {
        [0xA1, 0xA4] => Some('・'),
        [0xA1, 0xAA] => Some('―'),
        _ => None,
    }
}

/// The server's overrides for GB18030: characters that the 2005 edition still mapped to the private use area.
fn gb18030_override(character: &[u8]) -> Option<char> {
    match *character {
        [0xA3, 0xA0] => Some('\u{E5E5}'),
        [0xA6, cell @ 0xD9..=0xDF] => add_to_code_point('\u{E78D}', cell - 0xD9),
        [0xA6, cell @ 0xEC..=0xED] => add_to_code_point('\u{E794}', cell - 0xEC),
        [0xA6, 0xF3] => Some('\u{E796}'),
        [0xFE, 0x59] => Some('\u{E81E}'),
        [0xFE, 0x61] => Some('\u{E826}'),
        [0xFE, 0x66] => Some('\u{E82B}'),
        [0xFE, 0x67] => Some('\u{E82C}'),
        [0xFE, 0x6D] => Some('\u{E832}'),
        [0xFE, 0x7E] => Some('\u{E843}'),
        [0xFE, 0x90] => Some('\u{E854}'),
        [0xFE, 0xA0] => Some('\u{E864}'),
        _ => None,
    }
}
