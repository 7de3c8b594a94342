//! Publishes records to JetStream or to core NATS. This file has the form of their messages.

mod answers;
mod consumers;
mod core;
mod header_order;
mod jetstream;
mod preflight;
mod requests;
mod runs;
mod stream_visibility;

use async_nats::header::{NATS_EXPECTED_STREAM, NATS_MESSAGE_ID};
use async_nats::{HeaderMap, HeaderName, HeaderValue};
pub(crate) use jetstream::JetstreamClient;
pub(crate) use preflight::check_nats_sink;
use tailpost_config::NatsConfig;
use tailpost_core::delivery::RecordFault;
use tailpost_core::record::Record;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_sink::engine::DeliveryVerdict;
use tailpost_sink::standard_headers::{CloudEventsBinding, headers_for_binding};

pub(crate) use self::core::CoreNatsClient;
use super::message::{dedup_id, header_text};

/// The server closes a connection whose command line is longer than 4 KiB.
const MAX_SUBJECT: usize = 1024;
const MAX_ID: usize = 1024;

/// Leaves out headers whose name NATS does not allow. An event's own `Nats-` headers are left out too, because they
/// would be commands to the server, such as one that empties the stream.
pub fn build_headers(config: &NatsConfig, record: &Record) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for header in &*headers_for_binding(&record.headers, CloudEventsBinding::Nats) {
        let is_command = header
            .name
            .get(..5)
            .is_some_and(|start| start.eq_ignore_ascii_case("nats-"));
        if let (Ok(name), Some(value)) = (header.name.parse::<HeaderName>(), &header.value)
            && !is_command
            && !header.name.is_empty()
        {
            headers.append(name, HeaderValue::from_lossy(&header_text(value)));
        }
    }
    let id = dedup_id(&config.id_prefix, record, MAX_ID);
    headers.insert(NATS_MESSAGE_ID, HeaderValue::from_lossy(&id));
    if let Some(stream) = &config.stream {
        headers.insert(NATS_EXPECTED_STREAM, HeaderValue::from_lossy(stream));
    }
    headers
}

fn too_large_verdict(name: &str, record: &Record, limit: usize) -> DeliveryVerdict {
    let why = diagnosis!(
        "the message has about {} bytes with its headers, expected at most {limit}",
        record.byte_len()
    )
    .with_remedy(format!("raise `max_payload` of {name}"));
    DeliveryVerdict::refused(RecordFault::TooLarge, why)
}

fn no_stream_error_text(name: &str, subject: &str) -> Diagnosis {
    diagnosis!("{name} has no stream for subject `{subject}`, expected one")
        .with_remedy("create the stream, or add the subject to a stream")
}

/// Refuses a subject that a publisher may not use. Subjects that begin with `$` are the server's own API.
fn refuse_invalid_subject(subject: &str) -> Option<DeliveryVerdict> {
    let is_token = |token: &str| !["", "*", ">"].contains(&token);
    let is_sound = subject.len() <= MAX_SUBJECT
        && !subject.starts_with('$')
        && !subject.contains(|c: char| c.is_whitespace() || c.is_control())
        && subject.split('.').all(is_token);
    let why = || {
        format!(
            "the event's subject is not valid in NATS: expected words that dots separate, at most {MAX_SUBJECT} \
             bytes, without spaces, wildcards or a leading `$`"
        )
    };
    (!is_sound).then(|| DeliveryVerdict::refused(RecordFault::UnknownTopic, why().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_cannot_choose_a_subject_that_is_a_wildcard_or_a_command() {
        for subject in [
            "",
            "a..b",
            "a.",
            "a b",
            "a.*",
            "a.>",
            "$JS.API.STREAM.DELETE.orders",
            "a\r\nPUB b",
        ] {
            assert!(refuse_invalid_subject(subject).is_some(), "{subject:?}");
        }
        for subject in ["a", "orders.é:1/2", "a*b.$c"] {
            assert_eq!(refuse_invalid_subject(subject), None, "{subject:?}");
        }
    }
}
