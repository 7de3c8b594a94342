//! Writes the values that are not messages.

use std::borrow::Cow;

use prost::encoding::WireType;
use tailpost_json::JsonToken;

use super::layout::{IntegerRange, IntegerWireForm, ProtobufScalar};
use super::wire::{LengthPlaceholder, write_length_prefixed};
use crate::input::{
    Found, ValueMismatch, decode_base64_or_hex, is_canonical_integer, parse_f32, parse_f64, parse_integer,
};
use crate::output::write_varint;

impl ProtobufScalar {
    pub(super) fn wire_type(&self) -> WireType {
        match self {
            Self::Float | Self::Integer(_, IntegerWireForm::FourBytes) => WireType::ThirtyTwoBit,
            Self::Double | Self::Integer(_, IntegerWireForm::EightBytes) => WireType::SixtyFourBit,
            Self::Integer(..) | Self::Bool | Self::Enum(_) => WireType::Varint,
            Self::String | Self::Bytes => WireType::LengthDelimited,
        }
    }

    pub(super) fn can_represent_null(&self) -> bool {
        matches!(self, Self::Enum(values) if values.full_name() == "google.protobuf.NullValue")
    }

    /// Writes a JSON value without a tag.
    pub(super) fn write_token(&self, token: &JsonToken<'_>, out: &mut Vec<u8>) -> Result<(), ValueMismatch> {
        self.try_write_token(token, out)
            .map_err(|found| self.mismatch_error(found))
    }

    /// Writes the key of a record or of a map, without a tag. An integer has only one spelling, so keys stay different.
    pub(super) fn encode_text_as_single_value(&self, text: &str, out: &mut Vec<u8>) -> Result<(), ValueMismatch> {
        match (self, text) {
            (Self::Integer(..), _) if !is_canonical_integer(text) => {
                Err(self.mismatch_error("text that is not a plain integer"))
            }
            (Self::Bool, "true" | "false") => self.write_token(&JsonToken::Boolean(text == "true"), out),
            (Self::Bytes, _) => Self::String.encode_text_as_single_value(text, out),
            _ => self.write_token(&JsonToken::String(Cow::Borrowed(text)), out),
        }
    }

    fn try_write_token(&self, token: &JsonToken<'_>, out: &mut Vec<u8>) -> Result<(), Found> {
        match (self, token) {
            (Self::String, JsonToken::String(text)) => write_length_prefixed(out, text.as_bytes()),
            (Self::Integer(range, form), _) => form.write(range.parse_as_i64_bit_pattern(number_text(token)?)?, out),
            (Self::Float, _) => out.extend_from_slice(&parse_f32(number_text(token)?)?.to_le_bytes()),
            (Self::Double, _) => out.extend_from_slice(&parse_f64(number_text(token)?)?.to_le_bytes()),
            (Self::Bool, JsonToken::Boolean(value)) => out.push(u8::from(*value)),
            (Self::Bytes, JsonToken::String(text)) => {
                let length = LengthPlaceholder::reserve(out);
                decode_base64_or_hex(text, out)?;
                length.write_final_length(out);
            }
            (Self::Enum(_), JsonToken::Null) if self.can_represent_null() => out.push(0),
            (Self::Enum(values), _) => {
                let value = match token {
                    JsonToken::String(name) => values.get_value_by_name(name).ok_or("an unknown name")?,
                    _ => values
                        .get_value(parse_integer(number_text(token)?)?)
                        .ok_or("an unknown number")?,
                };
                IntegerWireForm::Varint.write(value.number().into(), out);
            }
            _ => return Err(token.describe_kind()),
        }
        Ok(())
    }

    #[cold]
    fn mismatch_error(&self, found: Found) -> ValueMismatch {
        let expected = match self {
            Self::Integer(IntegerRange::I32, _) => "a 32-bit integer",
            Self::Integer(IntegerRange::I64, _) => "a 64-bit integer",
            Self::Integer(IntegerRange::U32, _) => "an unsigned 32-bit integer",
            Self::Integer(IntegerRange::U64, _) => "an unsigned 64-bit integer",
            Self::Float => "a number that fits a float",
            Self::Double => "a number that fits a double",
            Self::Bool => "true or false",
            Self::String => "a string",
            Self::Bytes => "bytes in Base64",
            Self::Enum(values) => {
                return ValueMismatch::new(found, format!("a value of the enum `{}`", values.full_name()));
            }
        };
        ValueMismatch::new(found, expected)
    }
}

/// Protobuf's JSON mapping allows quotes around any number.
pub(super) fn number_text<'a>(token: &'a JsonToken<'_>) -> Result<&'a str, Found> {
    match token {
        JsonToken::Number(text) => Ok(text),
        JsonToken::String(text) => Ok(text),
        other => Err(other.describe_kind()),
    }
}

impl IntegerRange {
    /// Returns the integer's 64 bits, so a large `u64` looks negative.
    fn parse_as_i64_bit_pattern(self, text: &str) -> Result<i64, Found> {
        match self {
            Self::I32 => parse_integer::<i32>(text).map(i64::from),
            Self::U32 => parse_integer::<u32>(text).map(i64::from),
            Self::I64 => parse_integer(text),
            Self::U64 => parse_integer(text).map(u64::cast_signed),
        }
    }
}

impl IntegerWireForm {
    fn write(self, bits: i64, out: &mut Vec<u8>) {
        match self {
            Self::Varint => write_varint(out, bits.cast_unsigned()),
            Self::Zigzag => write_varint(out, ((bits << 1) ^ (bits >> 63)).cast_unsigned()),
            Self::FourBytes => out.extend_from_slice(&bits.to_le_bytes()[..4]),
            Self::EightBytes => out.extend_from_slice(&bits.to_le_bytes()),
        }
    }
}
