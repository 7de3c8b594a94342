//! Fits a record's headers into the ten attributes of an SQS or SNS message, so that a consumer can restore each one.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use tailpost_core::record::Header;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_sink::standard_headers::{is_trace_header, with_joined_trace_lists};

use crate::message::header_text;

/// The attribute that says how the body was made of the record's value, if it is not the value itself.
const ENCODING: &str = "tailpost-encoding";
/// The attribute with the headers that cannot be attributes of their own, as a JSON array of pairs.
const FURTHER_HEADERS: &str = "tailpost-headers";
/// A pair with this name says that the value of the pair before it is percent-encoded. JSON can only hold UTF-8.
const PERCENT_ENCODED: &str = "tailpost-percent-encoded";
const MAX_ATTRIBUTES: usize = 10;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Attribute {
    pub(super) name: Arc<str>,
    value: Bytes,
}

impl Attribute {
    fn new(name: &str, value: impl Into<Bytes>) -> Self {
        Self {
            name: name.into(),
            value: value.into(),
        }
    }

    /// The data type, `String` or `Binary`, and the value as a request has it.
    pub(super) fn type_and_text(&self) -> (&'static str, String) {
        match as_xml_safe_text(&self.value) {
            Some(text) => ("String", text.to_owned()),
            None => ("Binary", STANDARD.encode(&self.value)),
        }
    }

    pub(super) fn byte_len(&self) -> usize {
        self.name.len() + "String".len() + self.value.len()
    }
}

/// The value as text, if it has only the characters that XML allows.
pub(super) fn as_xml_safe_text(value: &[u8]) -> Option<&str> {
    let is_allowed = |c: char| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..);
    std::str::from_utf8(value)
        .ok()
        .filter(|text| text.chars().all(is_allowed))
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct MessageAttributes {
    pub(super) all: Vec<Attribute>,
    /// The names of the headers that have a value, but no attribute of their own.
    pub(super) moved: Vec<Arc<str>>,
}

impl MessageAttributes {
    pub(super) fn new(headers: &[Header], encoding: Option<&'static str>) -> Self {
        let headers = with_joined_trace_lists(headers);
        let mut all = Vec::from_iter(encoding.map(|encoding| Attribute::new(ENCODING, encoding)));
        let has_value = |header: &Header| {
            let value = header.value.as_deref();
            value.is_some_and(|value| !String::from_utf8_lossy(value).trim().is_empty())
        };
        let mut names = BTreeSet::new();
        let mut own = Vec::from_iter((0..headers.len()).filter(|at| {
            let header = &headers[*at];
            has_value(header) && is_valid_attribute_name(&header.name) && names.insert(&header.name)
        }));
        let room = MAX_ATTRIBUTES - all.len();
        if own.len() < headers.len() || own.len() > room {
            // The event's id is the record's first header.
            let stays = |name: &str| matches!(name, "ce_id" | "ce_type") || is_trace_header(name);
            own.sort_by_key(|at| !(*at == 0 || stays(&headers[*at].name)));
            own.truncate(room - 1);
        }
        let (mut further, mut moved) = (Vec::new(), Vec::new());
        for (at, header) in headers.iter().enumerate() {
            let Header { name, value } = header;
            if own.contains(&at) {
                let (name, value) = (Arc::clone(name), value.clone().unwrap_or_default());
                all.push(Attribute { name, value });
                continue;
            }
            if has_value(header) && !all.iter().any(|attribute| attribute.name == *name) {
                moved.push(Arc::clone(name));
            }
            match value.as_deref().map(|value| std::str::from_utf8(value).or(Err(value))) {
                Some(Err(bytes)) => further.extend([
                    (&**name, Some(header_text(bytes))),
                    (PERCENT_ENCODED, Some((&**name).into())),
                ]),
                text => further.push((name, text.and_then(Result::ok).map(Into::into))),
            }
        }
        if !further.is_empty() {
            // Texts can always be written as JSON. It escapes all characters that AWS forbids, except these two.
            let json = serde_json::to_string(&further).unwrap_or_default();
            let json = json.replace('\u{FFFE}', "\\uFFFE").replace('\u{FFFF}', "\\uFFFF");
            all.push(Attribute::new(FURTHER_HEADERS, json));
        }
        Self { all, moved }
    }
}

/// The warning of the log and of `tailpost check`.
pub(super) fn describe_moved_headers<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> Diagnosis {
    let names = Vec::from_iter(
        names
            .take(20)
            .map(|name| format!("`{}`", one_line_excerpt(name.as_bytes()))),
    );
    diagnosis!(
        "AWS allows {MAX_ATTRIBUTES} attributes with simple names, so these headers move into the attribute \
         `{FURTHER_HEADERS}`, where no subscription filter sees them: {}",
        names.join(", ")
    )
    .with_remedy(
        "if a consumer needs one as an attribute, send fewer headers, for example with `header_names` of the outbox \
         processor",
    )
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
    use proptest::prelude::*;

    use super::*;

    fn header(name: &str, value: Option<Vec<u8>>) -> Header {
        Header {
            name: name.into(),
            value: value.map(Bytes::from),
        }
    }

    /// Does what the manual tells a consumer.
    fn restore(attributes: &[Attribute]) -> Vec<Header> {
        let mut headers: Vec<Header> = Vec::new();
        for attribute in attributes {
            match (&*attribute.name, attribute.type_and_text()) {
                (FURTHER_HEADERS, ("String", json)) => {
                    for (name, text) in serde_json::from_str::<Vec<(String, Option<String>)>>(&json).unwrap() {
                        if name == PERCENT_ENCODED {
                            let value = headers.last_mut().unwrap().value.as_mut().unwrap();
                            *value = percent_encoding::percent_decode(value).collect();
                        } else {
                            headers.push(header(&name, text.map(String::into_bytes)));
                        }
                    }
                }
                (name, ("String", text)) => headers.push(header(name, Some(text.into_bytes()))),
                (name, (_, text)) => headers.push(header(name, Some(STANDARD.decode(text).unwrap()))),
            }
        }
        headers
    }

    #[test]
    fn the_event_id_and_the_trace_context_displace_earlier_headers() {
        let names = "id a b c d e f ce_type ce_id traceparent tracestate baggage".split(' ');
        let headers = Vec::from_iter(names.map(|name| header(name, Some(b"1".to_vec()))));
        let moved = |headers, encoding| MessageAttributes::new(headers, encoding).moved.join(" ");
        assert_eq!(moved(&headers, None), "d e f");
        assert_eq!(moved(&headers[2..], None), "");
        assert_eq!(moved(&headers[2..], Some("base64")), "e f");
    }

    proptest! {
        #[test]
        fn a_consumer_can_restore_any_headers(
            headers in prop::collection::vec(
                ("(AWS\\.)?[a-c. \"]{0,3}", prop::option::of(prop_oneof![
                    prop::collection::vec(any::<u8>(), 0..4),
                    "[a% \r\n\u{0}\u{FFFF}]{0,4}".prop_map(String::into_bytes),
                ])),
                0..25,
            ),
        ) {
            let mut headers = Vec::from_iter(headers.into_iter().map(|(name, value)| header(&name, value)));
            let attributes = MessageAttributes::new(&headers, None).all;
            prop_assert!(attributes.len() <= MAX_ATTRIBUTES);
            let mut restored = restore(&attributes);
            for list in [&mut headers, &mut restored] {
                list.sort_by_key(|header| (Arc::clone(&header.name), header.value.clone()));
            }
            prop_assert_eq!(restored, headers);
        }
    }
}
