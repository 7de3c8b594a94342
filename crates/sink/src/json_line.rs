//! Formats a record as a JSON object on one line. The `stdout` and `file` sinks write this format, and the `http` sink
//! uses it for `body: envelope`.
//!
//! ```json
//! {"topic":"orders","key":"7","timestamp_ms":1700000000000,"headers":{"df-event-id":"7f"},"value":{"a":1.50}}
//! ```
//! A JSON value is embedded unchanged, except that line breaks become spaces. Other text goes into `value_text`, and
//! binary data into `value_base64`. A tombstone is `"value":null`, so a payload that is the JSON `null` is written as
//! text. A binary key goes into `key_base64`. A repeated header becomes a list, and a binary header becomes `{"base64":
//! ...}`. An encoded key or value always counts as binary.

use std::io::Write as _;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use tailpost_core::record::encoded::RecordPart;
use tailpost_core::record::{Header, Record};
use tailpost_json::is_valid_json;

/// Whether the bytes are exactly one valid JSON document.
pub fn is_json(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(is_valid_json)
}

/// Appends `json` with its line breaks replaced by spaces. The input must be valid JSON, whose strings contain no raw
/// line breaks.
pub fn write_json_on_one_line(out: &mut Vec<u8>, json: &[u8]) {
    out.extend(json.iter().map(|&byte| match byte {
        b'\n' | b'\r' => b' ',
        byte => byte,
    }));
}

/// Like [`write_record`], for people: it shows the unencoded key and value, and names their schemas.
pub fn write_readable_record(out: &mut Vec<u8>, record: &Record, topic: bool) {
    write_record(out, &record.clone().into_unencoded(), topic);
    out.pop();
    for part in [RecordPart::Value, RecordPart::Key] {
        if let Some(encoded) = record.encoded_part(part) {
            let _ = write!(out, ",\"{}\":", part.config_key());
            let _ = serde_json::to_writer(&mut *out, &*encoded.schema);
        }
    }
    out.push(b'}');
}

/// Appends the record as a JSON object. `topic` says whether to include the record's topic.
pub fn write_record(out: &mut Vec<u8>, record: &Record, topic: bool) {
    out.push(b'{');
    if topic {
        out.extend_from_slice(b"\"topic\":");
        write_json_string(out, &record.topic);
        out.push(b',');
    }
    match record.key.as_deref().map(std::str::from_utf8) {
        None => out.extend_from_slice(b"\"key\":null"),
        Some(Ok(key)) if record.encoded_part(RecordPart::Key).is_none() => {
            out.extend_from_slice(b"\"key\":");
            write_json_string(out, key);
        }
        Some(_) => {
            out.extend_from_slice(b"\"key_base64\":");
            write_base64(out, record.key.as_deref().unwrap_or_default());
        }
    }
    // Writing to a vector cannot fail.
    let _ = write!(out, ",\"timestamp_ms\":{}", record.timestamp_ms);
    if let Some(partition) = record.partition {
        let _ = write!(out, ",\"partition\":{partition}");
    }
    out.extend_from_slice(b",\"headers\":{");
    write_headers(out, &record.headers);
    out.extend_from_slice(b"},");
    match record.value.as_deref() {
        None => out.extend_from_slice(b"\"value\":null"),
        Some(value) if value.trim_ascii() != b"null" && is_json(value) => {
            out.extend_from_slice(b"\"value\":");
            write_json_on_one_line(out, value);
        }
        Some(value) => match std::str::from_utf8(value) {
            Ok(text) if record.encoded_part(RecordPart::Value).is_none() => {
                out.extend_from_slice(b"\"value_text\":");
                write_json_string(out, text);
            }
            _ => {
                out.extend_from_slice(b"\"value_base64\":");
                write_base64(out, value);
            }
        },
    }
    out.push(b'}');
}

/// Writes each header name once, at its first occurrence. The values of a repeated header form a list.
fn write_headers(out: &mut Vec<u8>, headers: &[Header]) {
    for (index, header) in headers.iter().enumerate() {
        if headers[..index].iter().any(|before| before.name == header.name) {
            continue;
        }
        if index > 0 {
            out.push(b',');
        }
        write_json_string(out, &header.name);
        out.push(b':');
        let mut same = headers[index..].iter().filter(|other| other.name == header.name);
        if headers[index + 1..].iter().any(|other| other.name == header.name) {
            out.push(b'[');
            if let Some(first) = same.next() {
                write_header_value(out, first.value.as_ref());
            }
            for value in same {
                out.push(b',');
                write_header_value(out, value.value.as_ref());
            }
            out.push(b']');
        } else {
            write_header_value(out, header.value.as_ref());
        }
    }
}

fn write_header_value(out: &mut Vec<u8>, value: Option<&Bytes>) {
    match value.map(|value| (value, std::str::from_utf8(value))) {
        None => out.extend_from_slice(b"null"),
        Some((_, Ok(text))) => write_json_string(out, text),
        Some((bytes, Err(_))) => {
            out.extend_from_slice(b"{\"base64\":");
            write_base64(out, bytes);
            out.push(b'}');
        }
    }
}

fn write_json_string(out: &mut Vec<u8>, text: &str) {
    // Any text is valid as a JSON string, and writing to a vector cannot fail.
    let _ = serde_json::to_writer(out, text);
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    let _ = write!(out, "\"{}\"", Base64Display::new(bytes, &STANDARD));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn record(value: Option<&[u8]>) -> Record {
        Record {
            topic: Arc::from("orders"),
            partition: None,
            key: Some(Bytes::from_static(b"7")),
            value: value.map(Bytes::copy_from_slice),
            headers: [].into(),
            timestamp_ms: 5,
            metadata: None,
            encoded_from: None,
        }
    }

    fn line(record: &Record) -> String {
        let mut out = Vec::new();
        write_record(&mut out, record, true);
        String::from_utf8(out).unwrap()
    }

    fn header(name: &str, value: Option<&'static [u8]>) -> Header {
        Header {
            name: Arc::from(name),
            value: value.map(Bytes::from_static),
        }
    }

    #[test]
    fn a_json_value_is_written_unchanged_except_for_line_breaks() {
        assert_eq!(
            line(&record(Some(b"{ \"a\" :\r\n 1.50 }"))),
            r#"{"topic":"orders","key":"7","timestamp_ms":5,"headers":{},"value":{ "a" :   1.50 }}"#
        );
    }

    #[test]
    fn a_non_json_value_is_written_to_the_value_text_or_value_base64_field() {
        let members = |record: Record| {
            let parsed: Value = serde_json::from_str(&line(&record)).unwrap();
            (
                parsed.get("value").cloned(),
                parsed.get("value_text").cloned(),
                parsed.get("value_base64").cloned(),
            )
        };
        assert_eq!(members(record(None)), (Some(Value::Null), None, None));
        assert_eq!(members(record(Some(b"a\nb"))), (None, Some(json!("a\nb")), None));
        assert_eq!(members(record(Some(b""))), (None, Some(json!("")), None));
        assert_eq!(members(record(Some(b"\xff"))), (None, None, Some(json!("/w=="))));
        // A JSON null is a value, not a tombstone.
        assert_eq!(members(record(Some(b" null\n"))), (None, Some(json!(" null\n")), None));
        // A string with invalid UTF-8 is not valid JSON.
        assert_eq!(members(record(Some(b"\"\xff\""))).2, Some(json!("Iv8i")));
    }

    #[test]
    fn the_values_of_a_repeated_header_are_written_as_a_list() {
        let record = Record {
            headers: thin_vec::thin_vec![
                header("a", Some(b"1")),
                header("b", None),
                header("a", Some(b"\xff")),
                header("c", Some(b"x\"y")),
            ],
            key: Some(Bytes::from_static(b"\xfe")),
            ..record(None)
        };
        let parsed: Value = serde_json::from_str(&line(&record)).unwrap();
        assert_eq!(
            parsed["headers"],
            json!({"a": ["1", {"base64": "/w=="}], "b": null, "c": "x\"y"})
        );
        assert_eq!(parsed["key_base64"], json!("/g=="));
    }

    proptest! {
        #[test]
        fn every_record_is_one_line_of_json(
            value in prop::option::of(prop::collection::vec(any::<u8>(), 0..20)),
            key in prop::option::of(prop::collection::vec(any::<u8>(), 0..5)),
            names in prop::collection::vec("[ab\"\\n]", 0..5),
        ) {
            let record = Record {
                key: key.map(Bytes::from),
                value: value.map(Bytes::from),
                headers: names.iter().map(|name| header(name, Some(b"v"))).collect(),
                ..record(None)
            };
            let line = line(&record);
            prop_assert!(!line.contains('\n'));
            prop_assert!(serde_json::from_str::<Value>(&line).unwrap().is_object());
        }
    }
}
