//! Decides in which form the payload, the key and the headers are stored, so that records equal those of a poller.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use tailpost_config::pipeline::FieldForm;
use tailpost_learn::field::{EventField, name_contains_any_part};
use tailpost_learn::mapping::ColumnMapping;
use tailpost_processors::stored_header_values;
use tailpost_source::discovery::{FoundColumn, StoredType};

use super::dialogue::UserDialogue;

pub(super) struct StoredForms {
    pub(super) payload: FieldForm,
    pub(super) key: FieldForm,
    pub(super) headers: FieldForm,
}

/// The result of decoding some values as Base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Decoded {
    /// There are no values, or one is not Base64.
    Nothing,
    Bytes,
    Text,
    /// JSON or XML.
    Document,
}

impl StoredForms {
    pub(super) fn infer(mapping: &ColumnMapping<'_>, dialogue: &mut UserDialogue) -> Self {
        let mut choose = |field: EventField, guess: &dyn Fn(&FoundColumn) -> (FieldForm, bool)| {
            let (None, Some(column)) = (mapping.given_form(field), mapping.column(field)) else {
                return mapping.given_form(field).unwrap_or(FieldForm::Text);
            };
            let (form, is_certain) = guess(column);
            if !is_certain {
                warn_of_guessed_form(field, &column.name, form, dialogue);
            }
            form
        };
        let payload = choose(EventField::Payload, &guess_payload_form);
        let is_base64 = payload == FieldForm::Base64;
        let key_field = mapping.key_field();
        Self {
            payload,
            key: choose(key_field, &|column| guess_key_form(column, key_field, is_base64)),
            headers: choose(EventField::Headers, &guess_headers_form),
        }
    }
}

fn warn_of_guessed_form(field: EventField, column: &str, form: FieldForm, dialogue: &mut UserDialogue) {
    let effect = match form {
        FieldForm::Base64 => "is decoded",
        FieldForm::Text | FieldForm::Bytes => "is sent as it is",
    };
    let field = field.name();
    dialogue.add_warning(format!(
        "`{column}` may have Base64, and {effect}. Choose with --column {field}={column}:base64, or {field}={column}:text."
    ));
}

/// Returns the form, and whether it is certain.
fn guess_payload_form(column: &FoundColumn) -> (FieldForm, bool) {
    // Numbers and hexadecimal digits are valid Base64 too.
    let is_number = column.all_samples_match(|value| value.iter().all(u8::is_ascii_hexdigit));
    match decode_all(column.non_null_samples()) {
        Decoded::Document => (FieldForm::Base64, true),
        Decoded::Text | Decoded::Bytes if !is_number => (FieldForm::Base64, false),
        _ if !column.all_samples_match(|_| true) && name_contains_any_part(&column.name, "base64") => {
            (FieldForm::Base64, false)
        }
        _ => (FieldForm::Text, true),
    }
}

fn guess_key_form(column: &FoundColumn, field: EventField, is_payload_base64: bool) -> (FieldForm, bool) {
    let is_uuid = column.all_samples_match(|value| value.len() == 16 && !is_printable(value));
    if column.stored_as == StoredType::Binary && !(is_uuid && field == EventField::AggregateId) {
        return (FieldForm::Bytes, true);
    }
    let is_padded = column.non_null_samples().any(|value| value.ends_with(b"="));
    match decode_all(column.non_null_samples()) {
        Decoded::Text | Decoded::Document if is_payload_base64 => (FieldForm::Base64, true),
        Decoded::Nothing => {
            let is_unseen = column.non_null_samples().next().is_none();
            (FieldForm::Text, !(is_unseen && is_payload_base64))
        }
        _ if is_padded && is_payload_base64 => (FieldForm::Base64, false),
        _ => (FieldForm::Text, !is_padded && !is_payload_base64),
    }
}

/// Go and Java write the bytes of a header into JSON as Base64.
fn guess_headers_form(column: &FoundColumn) -> (FieldForm, bool) {
    if column.stored_as == StoredType::BinaryArray {
        return (FieldForm::Bytes, true);
    }
    let values = column.whole_samples().filter_map(stored_header_values);
    let values: Vec<Bytes> = values.flatten().flatten().collect();
    match decode_all(values.iter().map(|value| &value[..])) {
        Decoded::Text | Decoded::Document => (FieldForm::Base64, false),
        Decoded::Bytes => (FieldForm::Text, !values.iter().any(|value| value.ends_with(b"="))),
        Decoded::Nothing => (FieldForm::Text, true),
    }
}

/// The least that all values decode to.
fn decode_all<'v>(values: impl Iterator<Item = &'v [u8]>) -> Decoded {
    let decode = |value: &[u8]| {
        let unquoted = value
            .strip_prefix(b"\"")
            .map_or(value, |rest| rest.strip_suffix(b"\"").unwrap_or(rest));
        let mut text = Vec::from_iter(unquoted.iter().copied().filter(|byte| !b"\r\n".contains(byte)));
        // A long sample was cut short.
        text.truncate(1024);
        match STANDARD.decode(text) {
            Err(_) => Decoded::Nothing,
            Ok(bytes) if !is_printable(&bytes) => Decoded::Bytes,
            Ok(bytes) if matches!(bytes.trim_ascii_start(), [b'{' | b'[' | b'<', ..]) => Decoded::Document,
            Ok(_) => Decoded::Text,
        }
    };
    values
        .filter(|value| !value.is_empty())
        .map(decode)
        .min()
        .unwrap_or(Decoded::Nothing)
}

/// The last character may be incomplete if the text is long.
fn is_printable(bytes: &[u8]) -> bool {
    let is_text = str::from_utf8(bytes).map_or_else(|error| bytes.len() > 64 && error.error_len().is_none(), |_| true);
    is_text
        && !bytes
            .iter()
            .any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
}
