//! Encodes the fields' defaults in advance.
//!
//! A default follows Avro's rules, not those for events: each character of a string is one byte, a logical type has
//! its underlying value, and a union takes the first branch that fits.

use serde_json::Value;
use tailpost_json::{JsonToken, is_number};

use super::plan::{AvroPlan, AvroScalar, AvroShape, AvroTypeId, BinarySize, MAX_DEPTH};
use super::wire::{frame_as_array_or_map, write_length_prefixed, write_long, write_usize_as_long};
use crate::input::decode_base64_or_hex;

/// The default of a record includes the defaults of its fields, so it can grow exponentially or have no end.
const MAX_VALUES_IN_DEFAULT: usize = 10_000;
const MAX_DEFAULT_BYTES: usize = 1 << 20;

/// Sets `bytes_if_missing` of each field. Registries accept invalid defaults, so such a field only becomes required.
pub(super) fn precompute_field_default_bytes(plan: &mut AvroPlan) {
    for index in 0..plan.types.len() {
        let AvroShape::Record(record) = &plan.types[index].shape else {
            continue;
        };
        let encoded = record.fields.iter().map(|field| {
            let mut writer = FieldDefaultWriter {
                plan,
                out: Vec::new(),
                values_left: MAX_VALUES_IN_DEFAULT,
            };
            writer.write_value(
                field.type_id,
                field.declared_default.as_ref().unwrap_or(&Value::Null),
                0,
            )?;
            Some(writer.out)
        });
        let encoded: Vec<_> = encoded.collect();
        if let AvroShape::Record(record) = &mut plan.types[index].shape {
            for (field, bytes) in record.fields.iter_mut().zip(encoded) {
                field.bytes_if_missing = bytes;
            }
        }
    }
}

/// Its methods return `None` if the default is invalid or too large.
struct FieldDefaultWriter<'a> {
    plan: &'a AvroPlan,
    out: Vec<u8>,
    values_left: usize,
}

impl FieldDefaultWriter<'_> {
    fn write_value(&mut self, id: AvroTypeId, value: &Value, depth: usize) -> Option<()> {
        let start = self.out.len();
        if depth > MAX_DEPTH || start > MAX_DEFAULT_BYTES {
            self.values_left = 0;
        }
        self.values_left = self.values_left.checked_sub(1)?;
        match (&self.plan[id].shape, value) {
            (AvroShape::Scalar(scalar), _) => write_scalar_default(scalar, value, &mut self.out)?,
            (AvroShape::Array(item_type), Value::Array(items)) => {
                items
                    .iter()
                    .try_for_each(|item| self.write_value(*item_type, item, depth + 1))?;
                frame_as_array_or_map(&mut self.out, start, items.len());
            }
            (AvroShape::Map(value_type), Value::Object(entries)) => {
                for (key, value) in entries {
                    write_length_prefixed(&mut self.out, key.as_bytes());
                    self.write_value(*value_type, value, depth + 1)?;
                }
                frame_as_array_or_map(&mut self.out, start, entries.len());
            }
            (AvroShape::Record(record), Value::Object(members)) => {
                for field in &record.fields {
                    let value = members.get(&field.name).or(field.declared_default.as_ref());
                    self.write_value(field.type_id, value.unwrap_or(&Value::Null), depth + 1)?;
                }
            }
            (AvroShape::Union(branches), _) => branches.iter().enumerate().find_map(|(index, &branch)| {
                self.out.truncate(start);
                write_usize_as_long(&mut self.out, index);
                self.write_value(branch, value, depth)
            })?,
            _ => return None,
        }
        Some(())
    }
}

fn write_scalar_default(scalar: &AvroScalar, value: &Value, out: &mut Vec<u8>) -> Option<()> {
    use AvroScalar as Type;
    match (scalar, value) {
        (Type::Null, Value::Null) => {}
        (Type::Boolean, Value::Bool(flag)) => out.push((*flag).into()),
        (Type::Float, Value::Number(number)) => {
            out.extend(
                Some(number.as_f64()? as f32)
                    .filter(|float| float.is_finite())?
                    .to_le_bytes(),
            );
        }
        (Type::Double, Value::Number(number)) => out.extend(number.as_f64()?.to_le_bytes()),
        (Type::Long | Type::Timestamp(_) | Type::LocalTimestamp(_), _) => write_long(out, value.as_i64()?),
        (Type::Date, _) => write_scalar_default(&Type::Int, value, out)?,
        (Type::Int | Type::TimeOfDay(_), Value::Number(number)) => {
            scalar.write_token(&JsonToken::Number(&number.to_string()), out).ok()?;
        }
        (Type::String | Type::UuidString | Type::Enum(_) | Type::Float | Type::Double, Value::String(text)) => {
            scalar.write_token(&JsonToken::String(text.into()), out).ok()?;
        }
        // The author of "0.00" meant zero, but these four bytes are 808,333,360. Kafka Connect writes zero as "AA==".
        (Type::Decimal { .. } | Type::BigDecimal, Value::String(text))
            if text.is_empty() || is_number(text.as_bytes()) || is_padded_base64(text) =>
        {
            return None;
        }
        (Type::Binary(size) | Type::Decimal { size, .. }, _) => write_string_as_latin1(*size, value, out)?,
        (Type::BigDecimal, _) => write_string_as_latin1(BinarySize::Variable, value, out)?,
        (Type::UuidFixed, _) => write_string_as_latin1(BinarySize::UUID, value, out)?,
        (Type::Duration, _) => write_string_as_latin1(BinarySize::DURATION, value, out)?,
        _ => return None,
    }
    Some(())
}

fn is_padded_base64(text: &str) -> bool {
    text.ends_with('=') && decode_base64_or_hex(text, &mut Vec::new()).is_ok()
}

fn write_string_as_latin1(size: BinarySize, value: &Value, out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    for character in value.as_str()?.chars() {
        out.push(character.try_into().ok()?);
    }
    size.frame_as_bytes_or_fixed(out, start).ok()
}
