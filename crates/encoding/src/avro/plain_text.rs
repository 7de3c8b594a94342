//! Writes plain text, such as a key, as the single value of a schema.

use tailpost_json::JsonToken;

use super::plan::{AvroPlan, AvroScalar, AvroShape, AvroTypeId, MAX_DEPTH};
use super::wire::write_usize_as_long;
use crate::input::{Found, ValueMismatch, is_canonical_integer};

pub(super) fn encode_text_as_single_value(
    plan: &AvroPlan,
    root: AvroTypeId,
    text: &str,
    out: &mut Vec<u8>,
) -> Result<(), ValueMismatch> {
    let mut id = root;
    // A record can have itself as its only field.
    for _ in 0..MAX_DEPTH {
        id = match &plan[id].shape {
            AvroShape::Scalar(scalar) => {
                return write_text_as_scalar(scalar, text, out)
                    .map_err(|found| ValueMismatch::new(found, scalar.describe_expected_json()));
            }
            AvroShape::Record(record) if record.fields.len() == 1 => record.fields[0].type_id,
            AvroShape::Union(branches) => {
                let string = plan.position_of_sole_match(branches, |branch| branch.name == "string");
                let Some(index) = string.or_else(|| plan.position_of_sole_match(branches, |branch| !branch.is_null()))
                else {
                    break;
                };
                write_usize_as_long(out, index);
                branches[index]
            }
            _ => break,
        };
    }
    Err(ValueMismatch::new(
        "plain text",
        format!("{}, with `input: json`", plan.describe_expected_json(id)),
    ))
}

fn write_text_as_scalar(scalar: &AvroScalar, text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    let token = match scalar {
        AvroScalar::Binary(size) => {
            let start = out.len();
            out.extend_from_slice(text.as_bytes());
            return size.frame_as_bytes_or_fixed(out, start);
        }
        // The keys `42` and `42.0` must not become one key.
        AvroScalar::Int | AvroScalar::Long if !is_canonical_integer(text) => {
            return Err("text that is not a plain integer");
        }
        AvroScalar::Boolean if matches!(text, "true" | "false") => JsonToken::Boolean(text == "true"),
        _ => JsonToken::String(text.into()),
    };
    scalar.write_token(&token, out)
}
