//! Writes a record's value from a sink's `payload_template`.
//!
//! A text is written with JSON's escapes but without quotes, so that it cannot end the string that the template puts it
//! in. The same escapes are valid in SPARQL and Turtle. Any other value is written as JSON.
//! A placeholder with a conversion always gives one whole JSON value.

use bytes::Bytes;
use jiff::Timestamp;
use tailpost_base::config::syntax::template::FieldConversion;
use tailpost_base::json;
use tailpost_base::model::time::time_format::TimeFormat;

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
    template.render_bytes_with(&mut out, |out, place, name, conversion| {
        match find(place) {
            FieldLookupResult::Constant(text) if conversion.is_some() => json::write_string(out, text),
            FieldLookupResult::Constant(text) => write_json_escaped(out, text),
            // Only some kinds of events may have a member of the payload.
            FieldLookupResult::Field(FieldValue::Missing) if conversion.is_some() && name.contains('.') => {
                out.extend_from_slice(b"null");
            }
            FieldLookupResult::NotLogged | FieldLookupResult::Field(FieldValue::Missing) => {
                return Err(EventProblem::NoSinkPayload {
                    key: "payload_template",
                    field: name.to_owned(),
                });
            }
            FieldLookupResult::Field(field) => write_field(out, field, name, conversion)?,
        }
        Ok(())
    })?;
    Ok(Bytes::from(out))
}

fn write_field(
    out: &mut Vec<u8>,
    field: FieldValue<'_>,
    name: &str,
    conversion: Option<FieldConversion>,
) -> Result<(), EventProblem> {
    let Some(text) = field_text_or_error(field, name)? else {
        // An object, an array or null.
        match conversion.and_then(|_| field.nested_text()) {
            Some(compact) => out.extend_from_slice(compact.as_str().as_bytes()),
            None => out.extend_from_slice(field.bytes().as_deref().unwrap_or(b"null")),
        }
        return Ok(());
    };
    let text = text.as_str();
    match conversion {
        None => write_json_escaped(out, text),
        Some(FieldConversion::Json) if field.is_number_or_boolean() => out.extend_from_slice(text.as_bytes()),
        Some(FieldConversion::Json) => {
            let document = json::compact(text, Default::default());
            match document.filter(|json| !field.is_json() && matches!(json[..], [b'{' | b'[', ..])) {
                Some(document) => out.extend_from_slice(&document),
                None => json::write_string(out, text),
            }
        }
        Some(FieldConversion::Time) => {
            let micros = TimeFormat::default().parse_epoch_micros(text.as_bytes());
            let time = micros.and_then(|micros| Timestamp::from_microsecond(micros).ok());
            let time = time.ok_or_else(|| EventProblem::NoTimestamp { field: name.to_owned() })?;
            json::write_string(out, &time.to_string());
        }
    }
    Ok(())
}

fn write_json_escaped(out: &mut Vec<u8>, text: &str) {
    let mut quoted = Vec::with_capacity(text.len() + 2);
    json::write_string(&mut quoted, text);
    out.extend_from_slice(&quoted[1..quoted.len() - 1]);
}

#[cfg(test)]
mod tests {
    use tailpost_base::model::row::ColumnKind::{Boolean, Integer, Json, Text};

    use super::*;

    #[test]
    fn a_conversion_gives_one_json_value_for_each_kind_of_column() {
        use FieldConversion::{Json as AsJson, Time};
        for (conversion, kind, cell, expected) in [
            (AsJson, Json, r#"{"a": [1, 2.50]}"#, Some(r#"{"a":[1,2.50]}"#)),
            (AsJson, Text, r#" {"a": "b c"}"#, Some(r#"{"a":"b c"}"#)),
            (AsJson, Text, r#"1, "admin": true"#, Some(r#""1, \"admin\": true""#)),
            (AsJson, Text, "7", Some(r#""7""#)),
            (AsJson, Json, r#""[1]""#, Some(r#""[1]""#)),
            (AsJson, Integer, "7", Some("7")),
            (AsJson, Boolean, "t", Some("true")),
            (
                Time,
                Text,
                "2026-01-02 04:04:05.25+01",
                Some(r#""2026-01-02T03:04:05.25Z""#),
            ),
            (Time, Text, "2026-01-02 03:04:05", Some(r#""2026-01-02T03:04:05Z""#)),
            (Time, Json, "null", Some("null")),
            (Time, Text, "soon", None),
        ] {
            let (text, mut out) = (&Bytes::from(cell), Vec::new());
            let written = write_field(&mut out, FieldValue::Cell { text, kind }, "f", Some(conversion));
            assert_eq!(written.ok().map(|()| str::from_utf8(&out).unwrap()), expected, "{cell}");
        }
    }
}
