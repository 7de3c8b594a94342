//! Recognises a message that was meant as a JSON object and is none. A message in any other format is sent whole.

use bytes::Bytes;
use tailpost_json::{decode_string, find_syntax_error, is_valid_json};

use super::RecordMapping;
use crate::field::FieldValue;

/// Completes the words "the message"; `None` if the content is in another format.
pub(super) fn describe_fault(content: &[u8], mapping: &RecordMapping) -> Option<String> {
    let text = str::from_utf8(content)
        .ok()?
        .trim_start_matches('\u{feff}')
        .trim_ascii();
    // Protobuf can begin with a line break and a brace, and even go on with a quote. But its tags are control characters.
    if content.starts_with(b"\n")
        && content
            .iter()
            .any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
    {
        return None;
    }
    if text
        .strip_prefix('{')
        .is_some_and(|rest| rest.trim_ascii_start().starts_with(['"', '\'', '\\']))
    {
        return Some(format!("is not valid JSON ({})", find_syntax_error(content)?));
    }
    if !text.starts_with("\"{") || !is_valid_json(text) {
        return None;
    }
    let inner = Bytes::from(decode_string(text).ok()?.into_owned());
    let fields = mapping.names.extract_message_fields(&inner)?;
    let is_event = [mapping.columns.payload, mapping.columns.aggregate_id]
        .iter()
        .any(|slot| fields.field(*slot) != FieldValue::Missing);
    is_event.then(|| "is a JSON string that holds an event, because it was serialised twice".to_owned())
}
