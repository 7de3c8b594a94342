//! Reads a field in the form that the pipeline file names with `as`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use bytes::Bytes;
use tailpost_config::pipeline::FieldForm;

use super::{FieldText, FieldValue, field_text_or_error};
use crate::error::EventProblem;

/// `None` if the field is missing or null, and for an object or a list unless it should be Base64. `name` is for errors.
pub(crate) fn read_in_form(field: FieldValue<'_>, form: FieldForm, name: &str) -> Result<Option<Bytes>, EventProblem> {
    let content = match field {
        FieldValue::Binary(bytes) if form != FieldForm::Text => Some(bytes.clone()),
        _ => field_text_or_error(field, name)?.map(FieldText::into_bytes),
    };
    if form != FieldForm::Base64 || field == FieldValue::Missing || field.is_null() {
        return Ok(content);
    }
    let decoded = content.and_then(|text| decode_base64(&text));
    decoded
        .map(Some)
        .ok_or_else(|| EventProblem::NotBase64 { field: name.to_owned() })
}

/// Accepts the alphabet for URLs too, and the line breaks that PostgreSQL, MySQL and MIME write.
fn decode_base64(text: &[u8]) -> Option<Bytes> {
    let standard = text.iter().filter_map(|byte| match byte {
        b'\r' | b'\n' => None,
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        _ => Some(*byte),
    });
    let decoded = STANDARD_PAD_INDIFFERENT.decode(Vec::from_iter(standard));
    decoded.ok().map(Bytes::from)
}
