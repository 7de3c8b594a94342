//! Prints the opaque values in binary JSON, which have a MySQL column type instead of a JSON type.
//!
//! A DECIMAL is printed as a number. Dates, times and VAR_STRING are printed as strings. Any other value is printed in
//! base64, prefixed with its type code.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::write_quoted_json_string;
use crate::rows::decimal;
use crate::rows::decimal::DecimalError;

/// Column type codes from MySQL's `enum_field_types`.
const TIMESTAMP: u8 = 7;
const DATE: u8 = 10;
const TIME: u8 = 11;
const DATETIME: u8 = 12;
const NEWDECIMAL: u8 = 246;
const VAR_STRING: u8 = 253;

/// The number of characters in a line of base64. The server breaks base64 into lines as MIME does.
const LINE_LEN: usize = 76;
const LINE_BYTES: usize = LINE_LEN / 4 * 3;

/// Why an opaque value in binary JSON is not valid for its column type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JsonbOpaqueValueError {
    #[error(
        "a DECIMAL value in a JSON document is truncated: found {found} bytes, expected 3 or more, with precision \
         and scale"
    )]
    NoShape { found: usize },
    #[error("a DECIMAL value in a JSON document is invalid")]
    Decimal { source: DecimalError },
    #[error("a date or time in a JSON document has the wrong length: found {found} bytes, expected 8")]
    TemporalLength { found: usize },
    #[error("a date or time in a JSON document is out of range")]
    Temporal,
}

/// Appends an opaque value as JSON text.
///
/// # Errors
/// The bytes are not a valid value of `column_type`. Partial output stays in `out`.
pub(super) fn write(column_type: u8, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), JsonbOpaqueValueError> {
    match column_type {
        NEWDECIMAL => {
            let &[precision, scale, ref digits @ ..] = bytes else {
                return Err(JsonbOpaqueValueError::NoShape { found: bytes.len() });
            };
            decimal::write_decimal(digits, precision, scale, out)
                .map_err(|source| JsonbOpaqueValueError::Decimal { source })?;
        }
        DATE | TIME | DATETIME | TIMESTAMP => {
            let packed = bytes
                .try_into()
                .map_err(|_| JsonbOpaqueValueError::TemporalLength { found: bytes.len() })?;
            let temporal =
                Temporal::unpack(column_type, i64::from_le_bytes(packed)).ok_or(JsonbOpaqueValueError::Temporal)?;
            out.push(b'"');
            temporal.write(out);
            out.push(b'"');
        }
        VAR_STRING => write_quoted_json_string(bytes, out),
        _ => {
            out.extend_from_slice(b"\"base64:type");
            out.extend_from_slice(itoa::Buffer::new().format(column_type).as_bytes());
            out.push(b':');
            write_base64(bytes, out);
            out.push(b'"');
        }
    }
    Ok(())
}

/// A date, a time or both, as stored in binary JSON.
enum Temporal {
    Date(JsonbDate),
    Time { negative: bool, time: JsonbTime },
    DateTime(JsonbDate, JsonbTime),
}

/// A MySQL date. Any or all of its parts may be zero.
struct JsonbDate {
    year: u32,
    month: u32,
    day: u32,
}

struct JsonbTime {
    hour: u32,
    minute: u32,
    second: u32,
    microsecond: u32,
}

/// Removes the lowest `count` bits from a packed number, and returns them.
fn pop_low_bits(packed: &mut u64, count: u32) -> u32 {
    let low = *packed & ((1 << count) - 1);
    *packed >>= count;
    u32::try_from(low).unwrap_or(u32::MAX)
}

impl Temporal {
    /// Unpacks MySQL's packed date or time. From the lowest bit, it has 24 bits for microseconds, 6 for seconds and 6
    /// for minutes. A TIME then has 10 bits for hours. The other types have 5 bits for hours, 5 for the day, and then
    /// 13 × year + month.
    fn unpack(column_type: u8, packed: i64) -> Option<Self> {
        let negative = packed < 0;
        let mut rest = packed.unsigned_abs();
        let (microsecond, second, minute) = (
            pop_low_bits(&mut rest, 24),
            pop_low_bits(&mut rest, 6),
            pop_low_bits(&mut rest, 6),
        );
        let hour = pop_low_bits(&mut rest, if column_type == TIME { 10 } else { 5 });
        let time = JsonbTime {
            hour,
            minute,
            second,
            microsecond,
        };
        if microsecond > 999_999 || second > 59 || minute > 59 {
            return None;
        }
        if column_type == TIME {
            // A TIME ranges from -838:59:59 to 838:59:59.
            return (hour <= 838 && rest == 0).then_some(Self::Time { negative, time });
        }
        let day = pop_low_bits(&mut rest, 5);
        let months = u32::try_from(rest).ok()?;
        let (year, month) = (months / 13, months % 13);
        if negative || hour > 23 || year > 9999 {
            return None;
        }
        let date = JsonbDate { year, month, day };
        Some(match column_type {
            DATE => Self::Date(date),
            _ => Self::DateTime(date, time),
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Date(date) => date.write(out),
            Self::Time { negative, time } => {
                if *negative {
                    out.push(b'-');
                }
                time.write(out);
            }
            Self::DateTime(date, time) => {
                date.write(out);
                out.push(b' ');
                time.write(out);
            }
        }
    }
}

impl JsonbDate {
    fn write(&self, out: &mut Vec<u8>) {
        decimal::write_zero_padded(self.year, 4, out);
        out.push(b'-');
        decimal::write_zero_padded(self.month, 2, out);
        out.push(b'-');
        decimal::write_zero_padded(self.day, 2, out);
    }
}

impl JsonbTime {
    fn write(&self, out: &mut Vec<u8>) {
        decimal::write_zero_padded(self.hour, if self.hour < 100 { 2 } else { 3 }, out);
        out.push(b':');
        decimal::write_zero_padded(self.minute, 2, out);
        out.push(b':');
        decimal::write_zero_padded(self.second, 2, out);
        out.push(b'.');
        decimal::write_zero_padded(self.microsecond, 6, out);
    }
}

/// Appends padded base64, with an escaped line feed between its lines.
fn write_base64(bytes: &[u8], out: &mut Vec<u8>) {
    for (index, line) in bytes.chunks(LINE_BYTES).enumerate() {
        if index > 0 {
            out.extend_from_slice(b"\\n");
        }
        out.extend_from_slice(BASE64_STANDARD.encode(line).as_bytes());
    }
}
