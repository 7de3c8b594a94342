//! Writes JSON in the same way as Kafka Connect's `JsonConverter`.

use bytes::Bytes;
use tailpost_config::pipeline::{ConnectSchemaSource, HeaderEncoding, JsonFieldEncoding, OmittedMembers};
use tailpost_core::row::ColumnKind;
use tailpost_json as json;

use crate::field::{FieldText, FieldValue};

/// Encodes text as a JSON string.
pub(super) fn encode_json_string(text: &str) -> Bytes {
    let mut out = Vec::with_capacity(text.len() + 2);
    json::write_kafka_connect_string(&mut out, text);
    Bytes::from(out)
}

/// Encodes a field's text as JSON. A number or a boolean stays unquoted.
pub(super) fn encode_json_scalar(field: FieldValue<'_>, text: FieldText<'_>) -> Bytes {
    if field.is_number_or_boolean() {
        text.into_bytes()
    } else {
        encode_json_string(text.as_str())
    }
}

/// Encodes a field as a header's value. Returns `None` for a null header.
pub(super) fn encode_header(form: HeaderEncoding, field: FieldValue<'_>, text: Option<FieldText<'_>>) -> Option<Bytes> {
    match (form, text) {
        (HeaderEncoding::Text, text) => text.map(FieldText::into_bytes),
        (HeaderEncoding::Json, Some(text)) => Some(encode_json_scalar(field, text)),
        (HeaderEncoding::Json, None) => Some(Bytes::from_static(b"null")),
    }
}

/// A header's value with a field's whole JSON text, as `json_as` specifies. Returns `None` if the caller must use the
/// field's scalar value instead.
pub(super) fn encode_raw_json_header(
    form: HeaderEncoding,
    json_as: JsonFieldEncoding,
    field: FieldValue<'_>,
) -> Option<Bytes> {
    match form {
        HeaderEncoding::Text => json_field_text(json_as, field),
        HeaderEncoding::Json => encode_raw_json_value(json_as, field),
    }
}

/// Encodes a field's whole JSON text as a JSON value. A JSON column becomes a string, as in a Connect schema, and a
/// message's member stays JSON. Returns `None` if the caller must use the field's scalar value instead.
pub(super) fn encode_raw_json_value(json_as: JsonFieldEncoding, field: FieldValue<'_>) -> Option<Bytes> {
    let written = json_field_text(json_as, field)?;
    match field {
        FieldValue::Cell { .. } => std::str::from_utf8(&written).ok().map(encode_json_string),
        _ => Some(written),
    }
}

/// The JSON text of a JSON column, or of a message's member that is an object or list. `None` for other fields, and for
/// `JsonFieldEncoding::Value`.
fn json_field_text(json_as: JsonFieldEncoding, field: FieldValue<'_>) -> Option<Bytes> {
    let is_whole = match field {
        FieldValue::Json { text, .. } => text.starts_with(['{', '[']),
        FieldValue::Cell { kind, .. } => kind == ColumnKind::Json,
        FieldValue::Missing | FieldValue::Null | FieldValue::Binary(_) => false,
    };
    match (json_as, is_whole) {
        (JsonFieldEncoding::Value, _) | (_, false) => None,
        (JsonFieldEncoding::Text, true) => field.bytes(),
        (JsonFieldEncoding::Compact, true) => {
            let (text, _) = field.raw_text_and_buffer().ok()??;
            json::compact(text, OmittedMembers::default()).map(Bytes::from)
        }
    }
}

/// Encodes a header's value from text that is not a field of the event.
pub(super) fn encode_text_header(form: HeaderEncoding, text: &str) -> Bytes {
    match form {
        HeaderEncoding::Text => Bytes::copy_from_slice(text.as_bytes()),
        HeaderEncoding::Json => encode_json_string(text),
    }
}

/// Wraps a value in an object with its schema, as Kafka Connect's `schemas.enable` does.
#[derive(Debug)]
pub(super) struct SchemaEnvelope {
    /// The JSON text that comes before the value, including the schema.
    head: Vec<u8>,
}

impl SchemaEnvelope {
    pub(super) fn from_fixed_schema(source: Option<&ConnectSchemaSource>) -> Option<Self> {
        source?.fixed_schema_json().map(Self::new)
    }

    /// `schema` must be a JSON object. It may contain white space.
    pub(super) fn new(schema: &str) -> Self {
        let schema = json::compact(schema, OmittedMembers::default()).unwrap_or_else(|| schema.as_bytes().to_vec());
        Self {
            head: [&br#"{"schema":"#[..], &schema, br#","payload":"#].concat(),
        }
    }

    /// Wraps a JSON value as `{"schema":...,"payload":...}`.
    pub(super) fn wrap_value(&self, value: &[u8]) -> Bytes {
        Bytes::from([&self.head, value, b"}"].concat())
    }
}
