//! Gives the headers of W3C Trace Context, W3C Baggage and CloudEvents the form that each target's libraries read.
//!
//! A record has Kafka's forms. A queue gets its own names beside them, so that consumers of either keep working.

use std::borrow::Cow;

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use tailpost_core::record::Header;

/// The bytes that CloudEvents' bindings for HTTP and NATS encode in an attribute, beside those that are not ASCII.
pub const ENCODED_IN_ATTRIBUTE: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
const CONTENT_TYPE: &str = "content-type";
const NATS_CONTENT_TYPE: &str = "ce-datacontenttype";

/// A target that has a CloudEvents binding of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloudEventsBinding {
    Nats,
    Rabbitmq,
    Pubsub,
}

pub fn is_trace_header(name: &str) -> bool {
    name.eq_ignore_ascii_case("traceparent") || is_trace_list(name)
}

fn is_trace_list(name: &str) -> bool {
    name.eq_ignore_ascii_case("tracestate") || name.eq_ignore_ascii_case("baggage")
}

/// A trace header's value as printable ASCII. It keeps each `%`, because baggage is percent-encoded already. A tab is
/// optional whitespace there.
pub fn trace_header_text(value: &[u8]) -> String {
    let spaced = Vec::from_iter(value.iter().map(|&byte| if byte == b'\t' { b' ' } else { byte }));
    percent_encode(spaced.trim_ascii(), CONTROLS).to_string()
}

/// The headers for a queue, whose consumers see one value for each name. So the parts of a trace list are joined.
pub fn with_joined_trace_lists(headers: &[Header]) -> Cow<'_, [Header]> {
    if !headers.iter().any(|header| is_trace_list(&header.name)) {
        return Cow::Borrowed(headers);
    }
    let mut joined: Vec<Header> = Vec::new();
    let mut lists: Vec<(usize, Vec<u8>)> = Vec::new();
    for header in headers {
        let Some(value) = header.value.as_ref().filter(|_| is_trace_list(&header.name)) else {
            joined.push(header.clone());
            continue;
        };
        match lists.iter_mut().find(|(at, _)| joined[*at].name == header.name) {
            Some((_, list)) => list.extend([&b","[..], value].concat()),
            None => {
                lists.push((joined.len(), value.to_vec()));
                joined.push(header.clone());
            }
        }
    }
    for (at, list) in lists {
        let is_one_line = std::str::from_utf8(&list).is_ok_and(|text| !text.contains(char::is_control));
        let list = if is_one_line {
            list
        } else {
            trace_header_text(&list).into()
        };
        joined[at].value = Some(list.into());
    }
    Cow::Owned(joined)
}

/// The further headers for this target. None of them replaces one of the record.
pub fn alias_headers(headers: &[Header], binding: CloudEventsBinding) -> Vec<Header> {
    let has = |name: &str| headers.iter().any(|header| *header.name == *name);
    let is_binary = has("ce_specversion");
    let alias = |header: &Header| {
        let value = header.value.as_ref()?;
        let (name, value) = match (&*header.name, binding) {
            (name, _) if is_binary && name.starts_with("ce_") => {
                let is_encoded = binding == CloudEventsBinding::Nats;
                let encoded = is_encoded.then(|| percent_encode(value, ENCODED_IN_ATTRIBUTE).to_string());
                (
                    name.replacen('_', "-", 1),
                    encoded.map_or_else(|| value.clone(), Bytes::from),
                )
            }
            // The binding would encode a space, and the SDK for Go would not decode it.
            (CONTENT_TYPE, CloudEventsBinding::Nats) if is_binary && !has("ce_datacontenttype") => {
                let compact = value.iter().copied().filter(|byte| *byte != b' ');
                (NATS_CONTENT_TYPE.to_owned(), compact.collect())
            }
            (CONTENT_TYPE, CloudEventsBinding::Pubsub)
                if is_binary || value.starts_with(b"application/cloudevents") =>
            {
                ("Content-Type".to_owned(), value.clone())
            }
            (name @ ("traceparent" | "tracestate"), CloudEventsBinding::Pubsub) => {
                (format!("googclient_{name}"), value.clone())
            }
            _ => return None,
        };
        (!has(&name)).then(|| Header {
            name: name.into(),
            value: Some(value),
        })
    };
    headers.iter().filter_map(alias).collect()
}

/// All headers of a message for this target.
pub fn headers_for_binding(headers: &[Header], binding: CloudEventsBinding) -> Cow<'_, [Header]> {
    let mut all = with_joined_trace_lists(headers);
    let aliases = alias_headers(&all, binding);
    if !aliases.is_empty() {
        all.to_mut().extend(aliases);
    }
    all
}

/// Whether NATS gets this header beside one of `headers`. Earlier versions sent none.
pub fn is_nats_alias(name: &str, headers: &[Header]) -> bool {
    let is_original = |header: &Header| match header.name.strip_prefix("ce_") {
        Some(attribute) => name.strip_prefix("ce-") == Some(attribute),
        None => name == NATS_CONTENT_TYPE && *header.name == *CONTENT_TYPE,
    };
    name.starts_with("ce-") && headers.iter().any(is_original)
}

#[cfg(test)]
mod tests {
    use super::CloudEventsBinding::{Nats, Pubsub, Rabbitmq};
    use super::*;

    /// Headers are written as `name: value`, with `|` between them.
    fn sent(headers: &str, binding: CloudEventsBinding) -> String {
        let parse = |line: &str| {
            let (name, value) = line.split_once(": ").unwrap();
            let (name, value) = (name.into(), Some(Bytes::from(value.to_owned())));
            Header { name, value }
        };
        let format = |header: &Header| {
            let value = String::from_utf8_lossy(header.value.as_ref().unwrap());
            format!("{}: {value}", header.name)
        };
        let headers = Vec::from_iter(headers.split('|').map(parse));
        Vec::from_iter(headers_for_binding(&headers, binding).iter().map(format)).join("|")
    }

    #[test]
    fn each_binding_gets_its_names_beside_those_of_kafka() {
        let event =
            "ce_specversion: 1.0|ce_subject: é 1%|ce_id: 1|ce-id: own|content-type: text/plain; a=b|traceparent: 00";
        for (binding, added) in [
            (Nats, "ce-subject: %C3%A9%201%25|ce-datacontenttype: text/plain;a=b"),
            (Rabbitmq, "ce-subject: é 1%"),
            (
                Pubsub,
                "ce-subject: é 1%|Content-Type: text/plain; a=b|googclient_traceparent: 00",
            ),
        ] {
            assert_eq!(sent(event, binding), format!("{event}|ce-specversion: 1.0|{added}"));
            let other = "ce_id: 1|content-type: text/plain";
            assert_eq!(sent(other, binding), other);
        }
    }

    #[test]
    fn a_trace_list_is_one_line_and_is_not_encoded_twice() {
        assert_eq!(
            sent("baggage: a=%C3%A9|x: 1|baggage: b=é,\tc=3|tracestate: s=50%", Nats),
            "baggage: a=%C3%A9,b=%C3%A9, c=3|x: 1|tracestate: s=50%"
        );
    }
}
