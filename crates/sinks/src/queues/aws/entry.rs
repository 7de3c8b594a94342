//! Turns a record into a message for SQS or SNS, which carry only text and at most ten attributes.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tailpost_base::config::AwsConfig;
use tailpost_base::model::record::{OrderingKey, Record};

use crate::queues::message::{dedup_id, event_id, header_text, printable_or_hashed_id};

/// The attribute that says how the body was made of the record's value, if it is not the value itself.
const ENCODING: &str = "tailpost-encoding";
/// The attribute with the headers that cannot be attributes of their own, as a JSON array of pairs.
const FURTHER_HEADERS: &str = "tailpost-headers";
const MOST_ATTRIBUTES: usize = 10;
/// The longest group id and deduplication id.
const LONGEST_ID: usize = 128;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct AwsEntry<'a> {
    pub(super) body: Cow<'a, str>,
    /// Names and values. All have the type `String`.
    pub(super) attributes: Vec<(&'a str, Cow<'a, str>)>,
    /// `None` for a standard queue or topic.
    pub(super) fifo: Option<FifoIds>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct FifoIds {
    pub(super) group: String,
    pub(super) deduplication: String,
}

pub(super) fn is_fifo(topic: &str) -> bool {
    topic.strip_suffix(".fifo").is_some()
}

impl<'a> AwsEntry<'a> {
    pub(super) fn new(record: &'a Record, config: &AwsConfig) -> Self {
        let (body, encoding) = encode_body(record.value.as_deref().unwrap_or_default());
        let fifo = is_fifo(&record.topic).then(|| FifoIds {
            group: message_group_id(record),
            deduplication: dedup_id(&config.id_prefix, record, LONGEST_ID),
        });
        Self {
            body,
            attributes: build_attributes(record, encoding),
            fifo,
        }
    }

    /// The size by which AWS judges the message.
    pub(super) fn byte_len(&self) -> u64 {
        let attribute = |(name, value): &(&str, Cow<'_, str>)| name.len() + "String".len() + value.len();
        (self.body.len() + self.attributes.iter().map(attribute).sum::<usize>()) as u64
    }
}

/// An upper bound for [`AwsEntry::byte_len`] that is cheap to find.
pub(super) fn entry_bytes_upper_bound(record: &Record) -> u64 {
    let value = record.value.as_deref().unwrap_or_default();
    let body = as_xml_safe_text(value).map_or(value.len().div_ceil(3) * 4, str::len);
    // No byte of a header takes more than a JSON escape.
    let headers: usize = record.headers.iter().map(|header| 6 * header.byte_len() + 16).sum();
    (body + headers + 64) as u64
}

/// The value as text, if it has only the characters that XML allows.
fn as_xml_safe_text(value: &[u8]) -> Option<&str> {
    let is_allowed = |c: char| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..);
    std::str::from_utf8(value)
        .ok()
        .filter(|text| text.chars().all(is_allowed))
}

fn encode_body(value: &[u8]) -> (Cow<'_, str>, Option<&'static str>) {
    match as_xml_safe_text(value) {
        // AWS refuses an empty body.
        Some("") => (Cow::Borrowed("null"), Some("empty")),
        Some(text) => (Cow::Borrowed(text), None),
        None => (Cow::Owned(STANDARD.encode(value)), Some("base64")),
    }
}

/// An event without an ordering key is a group of its own, so that it waits for no other event.
fn message_group_id(record: &Record) -> String {
    let group = match record.about.as_ref().map(|about| &about.ordering) {
        Some(OrderingKey::Key(key)) => key,
        Some(OrderingKey::Source) => &b"tailpost"[..],
        Some(OrderingKey::Unordered) | None => event_id(record).as_bytes(),
    };
    printable_or_hashed_id(group, LONGEST_ID)
}

fn build_attributes<'a>(record: &'a Record, encoding: Option<&'static str>) -> Vec<(&'a str, Cow<'a, str>)> {
    let mut own: Vec<(&str, Cow<'_, str>)> = encoding
        .map(|encoding| (ENCODING, encoding.into()))
        .into_iter()
        .collect();
    let mut further = Vec::new();
    for header in &record.headers {
        let name = &*header.name;
        let value = header.value.as_deref().map(header_text);
        let is_free = own.len() < MOST_ATTRIBUTES && own.iter().all(|(taken, _)| *taken != name);
        match value {
            Some(value) if is_free && is_valid_attribute_name(name) && !value.trim().is_empty() => {
                own.push((name, value));
            }
            value => further.push((name, value)),
        }
    }
    if !further.is_empty() {
        if own.len() == MOST_ATTRIBUTES {
            further.splice(..0, own.pop().map(|(name, value)| (name, Some(value))));
        }
        // Texts can always be written as JSON.
        own.push((
            FURTHER_HEADERS,
            serde_json::to_string(&further).unwrap_or_default().into(),
        ));
    }
    own
}

fn is_valid_attribute_name(name: &str) -> bool {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b));
    let is_reserved = name
        .split_once('.')
        .is_some_and(|(first, _)| first.eq_ignore_ascii_case("aws") || first.eq_ignore_ascii_case("amazon"));
    name.len() <= 256 && name.split('.').all(is_word) && !is_reserved && ![ENCODING, FURTHER_HEADERS].contains(&name)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::prelude::*;
    use tailpost_base::model::record::Header;

    use super::*;

    proptest! {
        #[test]
        fn any_record_becomes_a_valid_message_that_keeps_its_value_and_headers(
            value in prop_oneof![prop::collection::vec(any::<u8>(), 0..9), ".{0,9}".prop_map(String::into_bytes)],
            headers in prop::collection::vec(("(AWS\\.)?[a-c. \"]{0,3}", prop::option::of(prop::collection::vec(any::<u8>(), 0..4))), 0..25),
        ) {
            let header = |(name, value): (String, Option<Vec<u8>>)| Header { name: Arc::from(name), value: value.map(Bytes::from) };
            let record = Record {
                topic: Arc::from("q"),
                partition: None,
                key: None,
                value: Some(Bytes::from(value.clone())),
                headers: headers.into_iter().map(header).collect(),
                timestamp_ms: 0,
                about: None,
                encoded_from: None,
            };
            let (body, encoding) = encode_body(&value);
            let entry = AwsEntry { body, attributes: build_attributes(&record, encoding), fifo: None };
            prop_assert!(entry.byte_len() <= entry_bytes_upper_bound(&record));
            prop_assert!(entry.attributes.len() <= MOST_ATTRIBUTES && !entry.body.is_empty());
            let read = match encoding {
                None => entry.body.as_bytes().to_vec(),
                Some("empty") => Vec::new(),
                Some(_) => STANDARD.decode(&*entry.body).unwrap(),
            };
            prop_assert_eq!(read, value.clone());
            let count = |(name, text): &(&str, Cow<'_, str>)| match *name {
                ENCODING => 0,
                FURTHER_HEADERS => serde_json::from_str::<Vec<(String, Option<String>)>>(text).unwrap().len(),
                _ => 1,
            };
            prop_assert_eq!(entry.attributes.iter().map(count).sum::<usize>(), record.headers.len());
        }
    }
}
