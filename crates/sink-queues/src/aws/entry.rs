//! Turns a record into a message for SQS or SNS, which carry only text and at most ten attributes.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tailpost_config::AwsConfig;
use tailpost_core::record::{OrderingKey, Record};

use super::attributes::{Attribute, MessageAttributes, as_xml_safe_text};
use crate::message::{dedup_id, event_id, printable_or_hashed_id};

/// The longest group id and deduplication id.
const MAX_ID: usize = 128;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct AwsEntry<'a> {
    pub(super) body: Cow<'a, str>,
    pub(super) attributes: MessageAttributes,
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
            deduplication: dedup_id(&config.id_prefix, record, MAX_ID),
        });
        Self {
            body,
            attributes: MessageAttributes::new(&record.headers, encoding),
            fifo,
        }
    }

    /// The size by which AWS judges the message.
    pub(super) fn byte_len(&self) -> u64 {
        (self.body.len() + self.attributes.all.iter().map(Attribute::byte_len).sum::<usize>()) as u64
    }
}

/// An upper bound for [`AwsEntry::byte_len`] that is cheap to find.
pub(super) fn entry_bytes_upper_bound(record: &Record) -> u64 {
    let value = record.value.as_deref().unwrap_or_default();
    let body = as_xml_safe_text(value).map_or(value.len().div_ceil(3) * 4, str::len);
    // No byte of a header takes more than a JSON escape, and a name can come twice.
    let headers: usize = record
        .headers
        .iter()
        .map(|header| 6 * (header.byte_len() + header.name.len()) + 48)
        .sum();
    (body + headers + 64) as u64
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
    let group = match record.metadata.as_ref().map(|metadata| &metadata.ordering) {
        Some(OrderingKey::Key(key)) => key,
        Some(OrderingKey::Source) => &b"tailpost"[..],
        Some(OrderingKey::Unordered) | None => event_id(record).as_bytes(),
    };
    printable_or_hashed_id(group, MAX_ID)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::prelude::*;
    use tailpost_core::record::Header;

    use super::*;

    proptest! {
        #[test]
        fn any_record_becomes_a_valid_message_that_keeps_its_value(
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
                metadata: None,
                encoded_from: None,
            };
            let (body, encoding) = encode_body(&value);
            let entry = AwsEntry { body, attributes: MessageAttributes::new(&record.headers, encoding), fifo: None };
            prop_assert!(entry.byte_len() <= entry_bytes_upper_bound(&record));
            prop_assert!(entry.attributes.all.len() <= 10 && !entry.body.is_empty());
            let read = match encoding {
                None => entry.body.as_bytes().to_vec(),
                Some("empty") => Vec::new(),
                Some(_) => STANDARD.decode(&*entry.body).unwrap(),
            };
            prop_assert_eq!(read, value.clone());
        }
    }
}
