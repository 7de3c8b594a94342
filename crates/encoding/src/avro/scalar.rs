//! Writes one JSON token as a primitive or logical type.

use jiff::Span;
use tailpost_json::JsonToken;

use super::plan::{AvroScalar, BinarySize, SubsecondUnit};
use super::wire::{insert_count_prefix, write_length_prefixed, write_long, write_usize_as_long};
use crate::input::{
    DecimalText, Found, NANOS_PER_DAY, ShortDecimal, decode_base64_or_hex, nanos_since_1970, parse_date, parse_f32,
    parse_f64, parse_integer, parse_local_epoch_nanos, parse_nanos_since_midnight, parse_time_unit_count,
    parse_utc_epoch_nanos, parse_uuid,
};

const TIME_OUT_OF_RANGE: Found = "a time out of range";
const TOO_MANY_DIGITS: Found = "a number with too many digits";

impl AvroScalar {
    #[inline(always)]
    pub(super) fn write_token(&self, token: &JsonToken<'_>, out: &mut Vec<u8>) -> Result<(), Found> {
        match (self, token) {
            (_, JsonToken::String(text)) => self.write_string(text, out)?,
            (_, JsonToken::Number(text)) => self.write_number(text, out)?,
            (Self::Boolean, JsonToken::Boolean(flag)) => out.push((*flag).into()),
            (Self::Null, JsonToken::Null) => {}
            _ => return Err(token.describe_kind()),
        }
        Ok(())
    }

    fn write_number(&self, text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
        match *self {
            Self::Int => write_long(out, parse_integer::<i32>(text)?.into()),
            Self::Long => write_long(out, parse_integer(text)?),
            Self::Float => out.extend(parse_f32(text)?.to_le_bytes()),
            Self::Double => out.extend(parse_f64(text)?.to_le_bytes()),
            Self::Decimal { precision, scale, size } => write_decimal(text, precision, scale, size, out)?,
            Self::BigDecimal => write_big_decimal(text, out)?,
            Self::Date => write_long(out, parse_time_unit_count(text, NANOS_PER_DAY)?),
            Self::Timestamp(unit) | Self::LocalTimestamp(unit) => {
                write_long(out, parse_time_unit_count(text, unit.nanos())?);
            }
            Self::TimeOfDay(unit) => match parse_time_unit_count(text, unit.nanos())? {
                count if (0..NANOS_PER_DAY / unit.nanos()).contains(&count) => write_long(out, count),
                _ => return Err(TIME_OUT_OF_RANGE),
            },
            // MySQL's BOOLEAN columns are integers.
            Self::Boolean if matches!(text, "0" | "1") => out.push((text == "1").into()),
            _ => return Err("a number"),
        }
        Ok(())
    }

    fn write_string(&self, text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
        match self {
            Self::String => write_length_prefixed(out, text.as_bytes()),
            Self::Enum(symbols) => write_usize_as_long(out, symbols.find(text).ok_or("an unknown symbol")?),
            Self::Binary(size) => {
                let start = out.len();
                decode_base64_or_hex(text, out)?;
                size.frame_as_bytes_or_fixed(out, start)?;
            }
            Self::UuidString => {
                parse_uuid(text)?;
                write_length_prefixed(out, text.as_bytes());
            }
            Self::UuidFixed => out.extend(parse_uuid(text)?),
            Self::Date => write_long(
                out,
                nanos_to_whole_units(nanos_since_1970(parse_date(text)?), NANOS_PER_DAY)?,
            ),
            Self::TimeOfDay(unit) => write_long(
                out,
                nanos_to_whole_units(parse_nanos_since_midnight(text)?.into(), unit.nanos())?,
            ),
            Self::Timestamp(unit) => write_long(out, nanos_to_whole_units(parse_utc_epoch_nanos(text)?, unit.nanos())?),
            Self::LocalTimestamp(unit) => {
                write_long(out, nanos_to_whole_units(parse_local_epoch_nanos(text)?, unit.nanos())?);
            }
            Self::Duration => write_duration(text, out)?,
            Self::Int | Self::Long | Self::Float | Self::Double | Self::Decimal { .. } | Self::BigDecimal => {
                self.write_number(text, out)?;
            }
            Self::Null | Self::Boolean => return Err("a string"),
        }
        Ok(())
    }

    /// Describes the JSON that the type accepts.
    #[cold]
    pub(super) fn describe_expected_json(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Boolean => "a boolean".to_owned(),
            Self::Int => "an int (a whole number of 32 bits)".to_owned(),
            Self::Long => "a long (a whole number of 64 bits)".to_owned(),
            Self::Float => "a float (about 7 digits)".to_owned(),
            Self::Double => "a double (about 16 digits)".to_owned(),
            Self::String => "a string".to_owned(),
            Self::Binary(BinarySize::Variable) => "bytes in Base64".to_owned(),
            Self::Binary(BinarySize::Fixed(size)) => format!("{size} bytes"),
            Self::Enum(symbols) => symbols.format_name_list(),
            Self::Decimal { precision, scale, .. } => format!("a decimal with precision {precision} and scale {scale}"),
            Self::BigDecimal => "a decimal".to_owned(),
            Self::UuidString | Self::UuidFixed => "a UUID with hyphens".to_owned(),
            Self::Date => "a date, such as 2000-12-31".to_owned(),
            Self::TimeOfDay(unit) => format!("a time of day in whole {}, such as 23:59:59", unit.plural_name()),
            Self::Timestamp(unit) => format!(
                "a timestamp in whole {}, such as 2000-12-31T23:59:59Z",
                unit.plural_name()
            ),
            Self::LocalTimestamp(unit) => format!(
                "a local timestamp in whole {}, such as 2000-12-31T23:59:59",
                unit.plural_name()
            ),
            Self::Duration => "a duration in whole milliseconds, such as P1M2DT3.5S".to_owned(),
        }
    }
}

impl BinarySize {
    /// Turns the bytes from `start` on into a `bytes` or `fixed` value.
    pub(super) fn frame_as_bytes_or_fixed(self, out: &mut Vec<u8>, start: usize) -> Result<(), Found> {
        let length = out.len() - start;
        match self {
            Self::Variable => insert_count_prefix(out, start, length),
            Self::Fixed(size) if size == length => {}
            Self::Fixed(_) => return Err("another number of bytes"),
        }
        Ok(())
    }
}

impl SubsecondUnit {
    fn nanos(self) -> i64 {
        match self {
            Self::Millis => 1_000_000,
            Self::Micros => 1_000,
            Self::Nanos => 1,
        }
    }

    fn plural_name(self) -> &'static str {
        match self {
            Self::Millis => "milliseconds",
            Self::Micros => "microseconds",
            Self::Nanos => "nanoseconds",
        }
    }
}

fn nanos_to_whole_units(nanos: i128, nanos_per_unit: i64) -> Result<i64, Found> {
    let count = nanos / i128::from(nanos_per_unit);
    if count * i128::from(nanos_per_unit) != nanos {
        return Err("a time with too many fraction digits");
    }
    count.try_into().map_err(|_| TIME_OUT_OF_RANGE)
}

fn write_decimal(text: &str, precision: u32, scale: u32, size: BinarySize, out: &mut Vec<u8>) -> Result<(), Found> {
    if let Some(unscaled) = ShortDecimal::parse(text).and_then(|number| number.to_integer_at_scale(scale))
        && unscaled.unsigned_abs().checked_ilog10().unwrap_or(0) < precision
    {
        let sign_bits = unscaled.leading_zeros().max(unscaled.leading_ones());
        return write_unscaled_decimal(&unscaled.to_be_bytes()[(sign_bits as usize - 1) / 8..], size, out);
    }
    let number = DecimalText::parse(text)?;
    if number.precision_at_scale(scale.into()) > precision.into() {
        return Err(TOO_MANY_DIGITS);
    }
    write_unscaled_decimal(&number.to_unscaled_bytes(scale.into())?, size, out)
}

fn write_unscaled_decimal(unscaled: &[u8], size: BinarySize, out: &mut Vec<u8>) -> Result<(), Found> {
    match size {
        BinarySize::Variable => write_usize_as_long(out, unscaled.len()),
        BinarySize::Fixed(size) => {
            let sign_byte = if matches!(unscaled.first(), Some(0x80..)) {
                0xFF
            } else {
                0
            };
            out.extend(std::iter::repeat_n(
                sign_byte,
                size.checked_sub(unscaled.len()).ok_or(TOO_MANY_DIGITS)?,
            ));
        }
    }
    out.extend_from_slice(unscaled);
    Ok(())
}

fn write_big_decimal(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    let number = DecimalText::parse(text)?;
    let scale = i32::try_from(number.scale_as_written()).map_err(|_| TOO_MANY_DIGITS)?;
    let start = out.len();
    write_length_prefixed(out, &number.to_unscaled_bytes(scale.into())?);
    write_long(out, scale.into());
    BinarySize::Variable.frame_as_bytes_or_fixed(out, start)
}

fn write_duration(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    // jiff reads PostgreSQL's intervals, except for the words `mon` and `mons`.
    let span = text.parse::<Span>().or_else(|_| text.replace("mon", "month").parse());
    let span = span.map_err(|_| "a string that is not a duration")?;
    if span.is_negative() {
        return Err("a negative duration");
    }
    let months = i64::from(span.get_years()) * 12 + i64::from(span.get_months());
    let days = i64::from(span.get_weeks()) * 7 + i64::from(span.get_days());
    let time = jiff::SignedDuration::try_from(span.years(0).months(0).weeks(0).days(0));
    let millis = nanos_to_whole_units(
        time.map_err(|_| TIME_OUT_OF_RANGE)?.as_nanos(),
        SubsecondUnit::Millis.nanos(),
    )?;
    for part in [months, days, millis] {
        out.extend(u32::try_from(part).map_err(|_| TIME_OUT_OF_RANGE)?.to_le_bytes());
    }
    Ok(())
}
