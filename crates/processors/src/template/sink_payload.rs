//! Writes a record's value from a sink's `payload_template`.
//!
//! A text is written with JSON's escapes but without quotes, so that it cannot end the string that the template puts it
//! in. The same escapes are valid in SPARQL and Turtle. Any other value is written as JSON.

use bytes::Bytes;
use tailpost_base::json;

use super::CompiledTemplate;
use crate::error::EventProblem;
use crate::field::lookup::FieldLookupResult;
use crate::field::{FieldValue, field_text_or_error};

/// `find` looks a placeholder up in the event.
pub(crate) fn render_payload_template<'a, F>(
    template: &CompiledTemplate<F>,
    find: impl Fn(&F) -> FieldLookupResult<'a>,
) -> Result<Bytes, EventProblem> {
    let mut out = Vec::new();
    template.render_bytes_with(&mut out, |out, place, name| {
        match find(place) {
            FieldLookupResult::Constant(text) => write_json_escaped(out, text),
            FieldLookupResult::NotLogged | FieldLookupResult::Field(FieldValue::Missing) => {
                return Err(EventProblem::NoSinkPayload {
                    key: "payload_template",
                    field: name.to_owned(),
                });
            }
            FieldLookupResult::Field(field) => match field_text_or_error(field, name)? {
                Some(text) => write_json_escaped(out, text.as_str()),
                // An object, an array or null.
                None => out.extend_from_slice(field.bytes().as_deref().unwrap_or(b"null")),
            },
        }
        Ok(())
    })?;
    Ok(Bytes::from(out))
}

fn write_json_escaped(out: &mut Vec<u8>, text: &str) {
    let mut quoted = Vec::with_capacity(text.len() + 2);
    json::write_string(&mut quoted, text);
    out.extend_from_slice(&quoted[1..quoted.len() - 1]);
}
