//! Shared helpers for the tests of the outbox processor.

mod fields;
mod forms;
mod headers;
mod keys;
mod payloads;
mod properties;
mod topics;

use bytes::Bytes;
use tailpost_config::pipeline::{
    HeaderNames, JsonFieldEncoding, KeyEncoding, OmittedMembers, OnNull, OutboxColumns, OutboxConfig as Config,
    PayloadEncoding, TimeUnit, TimestampColumn,
};
use tailpost_config::{RegexRewrite, Route};
use tailpost_core::row::{CellValue, ColumnKind};

use super::*;
use crate::error::ProcessErrorKind;
use crate::tests::sample::*;

const ORDER: &str =
    r#"{"id":"7f","aggregate_type":"Order","aggregate_id":42,"event_type":"Created","payload":{"total":1.50}}"#;

fn process(config: Config, content: &str) -> Record {
    published(only(config).process(message(content.to_owned())))
}

fn error(config: Config, content: &str) -> (ProcessErrorKind, String) {
    failed(only(config).process(message(content.to_owned())))
}

fn with_topic(topic: &str) -> Config {
    Config {
        topic: Some(rule(topic)),
        ..outbox()
    }
}

fn strict(topic: Option<&str>) -> Config {
    Config {
        topic: topic.map(rule),
        strict: true,
        ..outbox()
    }
}

fn with_route(regex: &str, replacement: &str) -> Config {
    let rewrite = RegexRewrite::new(regex, &template(replacement)).unwrap();
    Config {
        topic: Some(TopicRule::Route(Route::new("event_type".to_owned(), rewrite))),
        default_topic: None,
        ..outbox()
    }
}

fn with_members(payload_as: PayloadEncoding) -> Config {
    let members = ["event_type", "n", "none", "nothing"];
    Config {
        payload_as,
        envelope_fields: members.map(|name| (format!("my {name}"), name.to_owned())).to_vec(),
        ..outbox()
    }
}
