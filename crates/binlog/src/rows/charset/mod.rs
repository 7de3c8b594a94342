//! Looks up the character sets of MySQL and MariaDB by collation id or by name, and decodes their text to UTF-8.
//!
//! The result matches the server's own conversion. A single byte that the server cannot convert is an error, and is
//! never replaced. The server converts some valid East Asian codes to `?`. These get their character from the WHATWG
//! Encoding Standard, which is what applications mean by them.

mod known;
mod multi_byte;
mod single_byte;
#[cfg(test)]
mod tests;
mod unicode;

use std::borrow::Cow;
use std::fmt;

use self::known::{CharsetDecoding, CharsetDefinition, KNOWN};

/// A character set of MySQL or MariaDB. Cheap to copy.
#[derive(Clone, Copy)]
pub struct Charset(&'static CharsetDefinition);

/// Why a string cannot be decoded from its character set to UTF-8.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CharsetError {
    #[error("the column's text is not valid {charset}: invalid character at byte {at}")]
    NoCharacter { charset: &'static str, at: usize },
    #[error("cannot decode a binary string as text: expected a column with a character set")]
    Binary,
}

impl Charset {
    /// Looks up the character set of a collation id. Ids from 1024 to 2047 are taken as MariaDB's. MySQL reserves them
    /// for user-defined collations, whose meaning only that server knows.
    pub fn from_collation(id: u16) -> Option<Self> {
        KNOWN.iter().find(|known| (known.has_collation)(id)).map(Self)
    }

    /// Looks up a character set by its MySQL or MariaDB name, ignoring case. `utf8` means utf8mb3.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = if name.eq_ignore_ascii_case("utf8") {
            "utf8mb3"
        } else {
            name
        };
        KNOWN
            .iter()
            .find(|known| known.name.eq_ignore_ascii_case(name))
            .map(Self)
    }

    pub(crate) fn name(self) -> &'static str {
        self.0.name
    }

    /// Whether the character set needs no conversion to UTF-8: utf8mb4, utf8mb3 and ascii. The bytes still need
    /// validation, because MariaDB allows non-ASCII bytes in ascii columns and surrogates in UTF-8 columns.
    pub(crate) fn is_utf8(self) -> bool {
        matches!(self.0.decoding, CharsetDecoding::Utf8)
    }

    /// Whether this is the `binary` character set, whose values are bytes rather than text.
    pub(crate) fn is_binary(self) -> bool {
        matches!(self.0.decoding, CharsetDecoding::Binary)
    }

    /// Decodes a string to UTF-8, without copying it if it needs no conversion.
    ///
    /// # Errors
    /// The bytes contain an invalid character, or the character set is `binary`.
    pub fn decode(self, bytes: &[u8]) -> Result<Cow<'_, str>, CharsetError> {
        let decoded = match self.0.decoding {
            CharsetDecoding::Utf8 => str::from_utf8(bytes)
                .map(Cow::Borrowed)
                .map_err(|error| error.valid_up_to()),
            CharsetDecoding::Table(table) => single_byte::decode(table, bytes),
            CharsetDecoding::Swe7 => single_byte::decode_swe7(bytes).map(Cow::Owned),
            CharsetDecoding::Standard(encoding) => multi_byte::decode_without_overrides(encoding, bytes),
            CharsetDecoding::Adapted(adapted) => multi_byte::decode_with_overrides(adapted, bytes),
            CharsetDecoding::Ucs2 => unicode::decode_ucs2(bytes).map(Cow::Owned),
            CharsetDecoding::Utf16 => unicode::decode_utf16(bytes, u16::from_be_bytes).map(Cow::Owned),
            CharsetDecoding::Utf16Le => unicode::decode_utf16(bytes, u16::from_le_bytes).map(Cow::Owned),
            CharsetDecoding::Utf32 => unicode::decode_utf32(bytes).map(Cow::Owned),
            CharsetDecoding::Binary => return Err(CharsetError::Binary),
        };
        let charset = self.name();
        decoded.map_err(|at| CharsetError::NoCharacter { charset, at })
    }
}

impl PartialEq for Charset {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Charset {}

impl fmt::Debug for Charset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Charset({})", self.name())
    }
}
