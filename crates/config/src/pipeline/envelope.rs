//! The settings of a sink's `envelope`, which is either a type name or a mapping with a `type` key.

use serde_json::Value;

use crate::document::NodeValue;
use crate::error::text::describe_value;
use crate::key::{
    ConfigValueParser, Section, TypeTagKey, TypeTagVariant, ValueDescription, constant_section, is_mapping, is_text,
    keys, keyword_enum, text, validated_text,
};
use crate::reader::{ConfigReader, KeyLocation};

/// The default prefix of a CloudEvent's `type` attribute.
pub const DEFAULT_TYPE_PREFIX: &str = "tailpost";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Envelope {
    Native,
    Debezium { schema: DebeziumSchema },
    CloudEvents(CloudEvents),
}

/// How the `schema` member of a Debezium envelope is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DebeziumSchema {
    /// Write `"schema": null` next to the payload.
    Null,
    /// Write no schema. The payload is the whole value, as with `schemas.enable=false`.
    Omit,
}

/// Where a record carries the attributes of a CloudEvent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloudEventsMode {
    /// The attributes are in the record's value, which is a JSON object.
    Structured,
    /// The attributes are in headers, and the record's value is unchanged.
    Binary,
}

/// The part after the prefix in the CloudEvent `type` of a table change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeTypeFormat {
    /// The table and the operation, such as `public.orders.created`.
    TableAndOperation,
    /// Only the operation, such as `created`, as in DeltaForge.
    Operation,
}

keys! {
    struct DebeziumKeys {
        /// `omit` leaves out the wrapper with `schema` and `payload`.
        schema: DebeziumSchema = debezium_schema_parser().with_default(Value::Null),
    }
}

keys! {
    /// An envelope of type `cloudevents`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct CloudEvents from CloudEventsKeys {
        /// `structured` puts the whole CloudEvent into the value, and `binary` puts its attributes into headers.
        mode: CloudEventsMode =
            keyword_enum([("structured", CloudEventsMode::Structured), ("binary", CloudEventsMode::Binary)])
                .with_default("structured"),
        /// The prefix of the `type` attribute, such as `com.example`.
        type_prefix: Option<String> =
            validated_text(text().accepted_values(), TYPE_PREFIX, is_valid_event_type_prefix).optional().with_documented_default(BY_EVENT),
        /// The `source` attribute of all events, a URI reference.
        source: Option<String> = validated_text(text().accepted_values(), SOURCE, is_uri_reference).optional().with_documented_default(BY_EVENT),
        change_types: ChangeTypeFormat = change_type_format_section(),
    }
}

const BY_EVENT: &str = "[depends on the event](envelopes.md)";

pub(super) fn envelope_parser() -> ConfigValueParser<Envelope> {
    envelope_type_key()
        .into_type_name_parser()
        .or(envelope_type_key().into_mapping_parser(), is_mapping)
}

fn envelope_type_key() -> TypeTagKey<Envelope> {
    let debezium =
        DebeziumKeys::section().and_then(|_, _, keys| keys.schema.value.map(|schema| Envelope::Debezium { schema }));
    TypeTagKey {
        what: "envelope",
        meaning: "The format.",
        choices: vec![
            TypeTagVariant::new(&["native"], constant_section(Envelope::Native)),
            TypeTagVariant::new(&["debezium"], debezium),
            TypeTagVariant::new(
                &["cloudevents"],
                CloudEventsKeys::section().map_to_settings().map(Envelope::CloudEvents),
            ),
        ],
        unsupported: &[],
        guess: |_| None,
    }
}

fn change_type_format_section() -> Section<ChangeTypeFormat> {
    Section::new(Vec::new(), |reader, _| {
        if reader.is_deltaforge_file() {
            Ok(ChangeTypeFormat::Operation)
        } else {
            Ok(ChangeTypeFormat::TableAndOperation)
        }
    })
}

fn debezium_schema_parser() -> ConfigValueParser<DebeziumSchema> {
    let null = ConfigValueParser::new(ValueDescription::Null, |reader, field| match &field.node.value {
        NodeValue::Null => Ok(DebeziumSchema::Null),
        value => Err(reader.report_unexpected_value(field, "`omit`, or null", describe_value(value))),
    });
    keyword_enum([("omit", DebeziumSchema::Omit)]).or(null, |value| !is_text(value))
}

const TYPE_PREFIX: &str =
    "a text such as com.example.orders, without whitespace, control characters, or a dot at either end";

fn is_valid_event_type_prefix(prefix: &str) -> bool {
    !prefix.is_empty()
        && !prefix.starts_with('.')
        && !prefix.ends_with('.')
        && !prefix.contains(|character: char| character.is_control() || character.is_whitespace())
}

const SOURCE: &str =
    "a URI reference such as /orders or https://example.com/orders, with special characters percent-encoded (%20)";

/// Checks only the characters of a URI reference: each must be allowed by RFC 3986, and two hex digits must follow each
/// `%`.
fn is_uri_reference(text: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/?#[]@!$&'()*+,;=%".contains(&byte);
    let is_escape = |rest: &str| {
        let digits = rest.as_bytes().get(..2);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    !text.is_empty() && text.bytes().all(legal) && text.split('%').skip(1).all(is_escape)
}

/// Rejects an outbox processor's header if the envelope sets a header of the same name, because a consumer would get
/// both.
pub(super) fn check_header_conflicts(
    reader: &mut ConfigReader<'_>,
    envelope: &Envelope,
    headers: &[(String, KeyLocation)],
) {
    let Envelope::CloudEvents(CloudEvents { mode, .. }) = envelope else {
        return;
    };
    const ATTRIBUTES: [&str; 6] = [
        "ce_specversion",
        "ce_id",
        "ce_source",
        "ce_type",
        "ce_subject",
        "ce_time",
    ];
    for (name, at) in headers {
        let is_attribute = *mode == CloudEventsMode::Binary && ATTRIBUTES.contains(&name.as_str());
        if is_attribute || name == "content-type" {
            reader.refuse_value(
                at,
                format!("the sink's envelope sets the header `{name}` itself: expected another name"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_reference_needs_valid_characters_and_percent_escapes() {
        for text in [
            "/orders",
            "orders",
            "https://example.com/a?b#c",
            "urn:uuid:6e8bc430",
            "a%20b",
            "//h",
        ] {
            assert!(is_uri_reference(text), "{text}");
        }
        for text in ["", "a b", "ä", "a%2", "%zz", "a%", "\"", "<a>", "a\n", "{a}"] {
            assert!(!is_uri_reference(text), "{text:?}");
        }
    }
}
