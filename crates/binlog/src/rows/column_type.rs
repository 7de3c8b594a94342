//! The column types in a TABLE_MAP event. They determine the byte layout of a cell, but not its character set or
//! signedness.
//!
//! For the codes and metadata, see `enum_field_types` and `Table_map_event` in MySQL's source. `COLUMN_TYPE` 140 and
//! 141 are in MariaDB's source.

use std::fmt;

use super::decimal::{self, DecimalError};
use super::table_map::TableMapFlavor;
use crate::byte_reader::{ByteReader, ReadError};

/// How a column's cells are laid out in a rows event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnType {
    /// An integer type, from TINYINT to BIGINT.
    Integer {
        bytes: u8,
    },
    Year,
    Float,
    Double,
    Decimal {
        precision: u8,
        scale: u8,
        bytes: u8,
    },
    Bit {
        bits: u16,
    },
    Date,
    Time {
        digits: u8,
    },
    DateTime {
        digits: u8,
    },
    Timestamp {
        digits: u8,
    },
    /// A TIME in the format used before MySQL 5.6, which MariaDB can still write. Its size depends on the number of
    /// fractional digits, which the binlog does not record.
    OldTime,
    OldDateTime,
    OldTimestamp,
    /// A CHAR or BINARY column with a maximum length of `bytes`.
    Char {
        bytes: u16,
    },
    /// A VARCHAR or VARBINARY column with a maximum length of `bytes`.
    VarChar {
        bytes: u16,
    },
    /// A TEXT or BLOB column of any size. Each value has a length prefix of `length_bytes` bytes.
    Blob {
        length_bytes: u8,
    },
    /// MariaDB's VARCHAR COMPRESSED. `bytes` is the maximum length, including the compression header.
    CompressedVarChar {
        bytes: u16,
    },
    CompressedBlob {
        length_bytes: u8,
    },
    Enum {
        bytes: u8,
    },
    Set {
        bytes: u8,
    },
    Json {
        length_bytes: u8,
    },
    Geometry {
        length_bytes: u8,
    },
    Vector {
        length_bytes: u8,
    },
}

/// Why a column's type in a TABLE_MAP event cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TypeError {
    #[error("the binlog has the unknown column type {found}")]
    Unknown { found: u8 },
    #[error("a time column has {found} fractional digits, expected at most 6")]
    FractionalDigits { found: u8 },
    #[error("a BIT column has {found} bits, expected 1 to 64")]
    Bits { found: u16 },
    #[error("a column's length prefix, ENUM index or SET bitmask has {found} bytes, expected 1 to {expected}")]
    Width { found: u8, expected: u8 },
    #[error(transparent)]
    Decimal(#[from] DecimalError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

const METADATA: &str = "column metadata";

impl ColumnType {
    /// Parses a column's type from its type code and its entry in the table map's metadata.
    pub(super) fn parse(code: u8, metadata: &mut ByteReader<'_>) -> Result<Self, TypeError> {
        Ok(match code {
            1 => Self::Integer { bytes: 1 },
            2 => Self::Integer { bytes: 2 },
            3 => Self::Integer { bytes: 4 },
            4 => {
                metadata.read_u8(METADATA)?;
                Self::Float
            }
            5 => {
                metadata.read_u8(METADATA)?;
                Self::Double
            }
            7 => Self::OldTimestamp,
            8 => Self::Integer { bytes: 8 },
            9 => Self::Integer { bytes: 3 },
            // Code 14 is the server's internal code for the same DATE format.
            10 | 14 => Self::Date,
            11 => Self::OldTime,
            12 => Self::OldDateTime,
            13 => Self::Year,
            15 => Self::VarChar {
                bytes: read_u16(metadata)?,
            },
            16 => parse_bit_type(metadata)?,
            17 => Self::Timestamp {
                digits: read_fractional_digits(metadata)?,
            },
            18 => Self::DateTime {
                digits: read_fractional_digits(metadata)?,
            },
            19 => Self::Time {
                digits: read_fractional_digits(metadata)?,
            },
            140 => Self::CompressedBlob {
                length_bytes: read_width_in_range(metadata, 4)?,
            },
            141 => Self::CompressedVarChar {
                bytes: read_u16(metadata)?,
            },
            242 => Self::Vector {
                length_bytes: read_width_in_range(metadata, 4)?,
            },
            245 => Self::Json {
                length_bytes: read_width_in_range(metadata, 4)?,
            },
            246 => parse_decimal_type(metadata)?,
            247 | 248 | 254 => parse_string_type(metadata)?,
            252 => Self::Blob {
                length_bytes: read_width_in_range(metadata, 4)?,
            },
            255 => Self::Geometry {
                length_bytes: read_width_in_range(metadata, 4)?,
            },
            found => return Err(TypeError::Unknown { found }),
        })
    }

    /// Whether the column has a bit in the SIGNEDNESS field of the table map.
    pub(super) fn is_numeric(self) -> bool {
        matches!(
            self,
            Self::Integer { .. } | Self::Year | Self::Float | Self::Double | Self::Decimal { .. }
        )
    }

    /// Whether the column holds a text string or a binary string.
    pub(super) fn is_string(self) -> bool {
        matches!(
            self,
            Self::Char { .. }
                | Self::VarChar { .. }
                | Self::Blob { .. }
                | Self::CompressedVarChar { .. }
                | Self::CompressedBlob { .. }
        )
    }

    /// Whether the column has an entry in the table map's DEFAULT_CHARSET and COLUMN_CHARSET fields. VECTOR and
    /// MariaDB's GEOMETRY have one, although they hold no text.
    pub(super) fn has_charset_in_table_map(self, flavor: TableMapFlavor) -> bool {
        match self {
            Self::Vector { .. } => true,
            Self::Geometry { .. } => flavor == TableMapFlavor::MariaDb,
            _ => self.is_string(),
        }
    }
}

/// Prints the type as in an SQL column definition, as far as the binlog has that information.
impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Integer { bytes } => write!(f, "an integer of {bytes} bytes"),
            Self::Year => f.write_str("YEAR"),
            Self::Float => f.write_str("FLOAT"),
            Self::Double => f.write_str("DOUBLE"),
            Self::Decimal { precision, scale, .. } => write!(f, "DECIMAL({precision},{scale})"),
            Self::Bit { bits } => write!(f, "BIT({bits})"),
            Self::Date => f.write_str("DATE"),
            Self::Time { digits } => write!(f, "TIME({digits})"),
            Self::DateTime { digits } => write!(f, "DATETIME({digits})"),
            Self::Timestamp { digits } => write!(f, "TIMESTAMP({digits})"),
            Self::OldTime => f.write_str("TIME in the old format"),
            Self::OldDateTime => f.write_str("DATETIME in the old format"),
            Self::OldTimestamp => f.write_str("TIMESTAMP in the old format"),
            Self::Char { bytes } => write!(f, "CHAR or BINARY of {bytes} bytes"),
            Self::VarChar { bytes } => write!(f, "VARCHAR or VARBINARY of {bytes} bytes"),
            Self::Blob { length_bytes } => write!(f, "TEXT or BLOB with a length prefix of {length_bytes} bytes"),
            Self::CompressedVarChar { bytes } => write!(f, "VARCHAR COMPRESSED of {bytes} bytes"),
            Self::CompressedBlob { length_bytes } => {
                write!(
                    f,
                    "TEXT or BLOB COMPRESSED with a length prefix of {length_bytes} bytes"
                )
            }
            Self::Enum { bytes } => write!(f, "ENUM of {bytes} bytes"),
            Self::Set { bytes } => write!(f, "SET of {bytes} bytes"),
            Self::Json { .. } => f.write_str("JSON"),
            Self::Geometry { .. } => f.write_str("GEOMETRY"),
            Self::Vector { .. } => f.write_str("VECTOR"),
        }
    }
}

fn read_u16(metadata: &mut ByteReader<'_>) -> Result<u16, TypeError> {
    let bytes = metadata.read_slice(METADATA, 2)?;
    Ok(bytes
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | u16::from(*byte)))
}

fn read_width_in_range(metadata: &mut ByteReader<'_>, expected: u8) -> Result<u8, TypeError> {
    check_width_in_range(metadata.read_u8(METADATA)?, expected)
}

fn check_width_in_range(found: u8, expected: u8) -> Result<u8, TypeError> {
    if (1..=expected).contains(&found) {
        Ok(found)
    } else {
        Err(TypeError::Width { found, expected })
    }
}

fn read_fractional_digits(metadata: &mut ByteReader<'_>) -> Result<u8, TypeError> {
    match metadata.read_u8(METADATA)? {
        digits @ 0..=6 => Ok(digits),
        found => Err(TypeError::FractionalDigits { found }),
    }
}

fn parse_decimal_type(metadata: &mut ByteReader<'_>) -> Result<ColumnType, TypeError> {
    let (precision, scale) = (metadata.read_u8(METADATA)?, metadata.read_u8(METADATA)?);
    let bytes = decimal::decimal_len(precision, scale)?;
    Ok(ColumnType::Decimal {
        precision,
        scale,
        // A DECIMAL takes at most 36 bytes, so the conversion cannot fail.
        bytes: u8::try_from(bytes).unwrap_or(u8::MAX),
    })
}

/// Parses the metadata of a BIT column: first the number of bits beyond whole bytes, then the number of whole bytes.
fn parse_bit_type(metadata: &mut ByteReader<'_>) -> Result<ColumnType, TypeError> {
    let (over, whole) = (metadata.read_u8(METADATA)?, metadata.read_u8(METADATA)?);
    match u16::from(whole) * 8 + u16::from(over) {
        bits @ 1..=64 if over < 8 => Ok(ColumnType::Bit { bits }),
        found => Err(TypeError::Bits { found }),
    }
}

/// Parses the metadata of a CHAR, ENUM or SET column. These share a type code, and the first metadata byte holds the
/// real code. For a CHAR over 255 bytes, that byte also holds the two high bits of the length, inverted, in bits that
/// every real code has set.
fn parse_string_type(metadata: &mut ByteReader<'_>) -> Result<ColumnType, TypeError> {
    let (code, low) = (metadata.read_u8(METADATA)?, metadata.read_u8(METADATA)?);
    match code | 0x30 {
        254 => Ok(ColumnType::Char {
            bytes: u16::from(!code & 0x30) << 4 | u16::from(low),
        }),
        247 if code == 247 => Ok(ColumnType::Enum {
            bytes: check_width_in_range(low, 2)?,
        }),
        248 if code == 248 => Ok(ColumnType::Set {
            bytes: check_width_in_range(low, 8)?,
        }),
        _ => Err(TypeError::Unknown { found: code }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(code: u8, metadata: &[u8]) -> Result<ColumnType, TypeError> {
        let mut reader = ByteReader::new(metadata);
        let found = ColumnType::parse(code, &mut reader)?;
        assert!(reader.is_empty(), "type {code}");
        Ok(found)
    }

    #[test]
    fn a_char_length_over_255_is_decoded_from_both_metadata_bytes() {
        for (metadata, bytes) in [
            ([0xFE, 0x10], 16),
            ([0xFE, 0xFF], 255),
            ([0xEE, 0x00], 256),
            ([0xCE, 0xFC], 1020),
        ] {
            assert_eq!(read(254, &metadata), Ok(ColumnType::Char { bytes }));
        }
    }

    #[test]
    fn invalid_column_type_metadata_is_an_error() {
        let cases: [(u8, &[u8], &str); 12] = [
            (0, b"", "the binlog has the unknown column type 0"),
            (20, b"\x01\x04", "the binlog has the unknown column type 20"),
            (253, b"\x10\x00", "the binlog has the unknown column type 253"),
            (254, b"\xF5\x04", "the binlog has the unknown column type 245"),
            (247, b"\xC7\x01", "the binlog has the unknown column type 199"),
            (
                247,
                b"\xF7\x03",
                "a column's length prefix, ENUM index or SET bitmask has 3 bytes, expected 1 to 2",
            ),
            (
                252,
                b"\x05",
                "a column's length prefix, ENUM index or SET bitmask has 5 bytes, expected 1 to 4",
            ),
            (
                245,
                b"\x00",
                "a column's length prefix, ENUM index or SET bitmask has 0 bytes, expected 1 to 4",
            ),
            (19, b"\x07", "a time column has 7 fractional digits, expected at most 6"),
            (16, b"\x01\x08", "a BIT column has 65 bits, expected 1 to 64"),
            (
                246,
                b"\x02\x03",
                "decimal(2,3) is not a valid column type: expected a precision of 1 to 81 and a scale of at most the precision",
            ),
            (
                15,
                b"\x10",
                "the field `column metadata` of a binlog event is truncated: found 1 bytes, expected 2",
            ),
        ];
        for (code, metadata, expected) in cases {
            let error = ColumnType::parse(code, &mut ByteReader::new(metadata)).unwrap_err();
            assert_eq!(error.to_string(), expected);
        }
    }
}
