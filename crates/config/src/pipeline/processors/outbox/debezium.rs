//! The keys of an `outbox` processor that make its records equal to Debezium's.

use serde::Deserialize;

use crate::key::{
    ConfigValueParser, boolean, describe_text_format, is_mapping, keys, keyword_enum, mapping, text_parsed_with,
};
use crate::pipeline::template::template_parser;
use crate::syntax::template::Template;

keys! {
    /// Debezium's options for the formats of column values.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct DebeziumFormats from DebeziumFormatKeys {
        /// Debezium's `time.precision.mode`.
        times: TimeMode = keyword_enum(TimeMode::NAMED).with_default("adaptive"),
        /// Debezium's `decimal.handling.mode`; `numeric` is `precise` with `decimal.format: NUMERIC`.
        decimals: DecimalMode = keyword_enum(DecimalMode::NAMED).with_default("precise"),
        /// Debezium's `binary.handling.mode`, also for a binary payload.
        bytes: BinaryMode = keyword_enum(BinaryMode::NAMED).with_default("bytes"),
        /// Debezium's `interval.handling.mode`.
        intervals: IntervalMode = keyword_enum(IntervalMode::NAMED).with_default("numeric"),
    }
}

impl Default for DebeziumFormats {
    fn default() -> Self {
        DebeziumFormatKeys::section().map_to_settings().into_default_settings()
    }
}

/// Debezium's formats of dates and times without a zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeMode {
    Adaptive,
    AdaptiveTimeMicroseconds,
    Connect,
    IsoString,
    Microseconds,
    Nanoseconds,
}

impl TimeMode {
    pub const NAMED: [(&str, Self); 6] = [
        ("adaptive", Self::Adaptive),
        ("adaptive_time_microseconds", Self::AdaptiveTimeMicroseconds),
        ("connect", Self::Connect),
        ("isostring", Self::IsoString),
        ("microseconds", Self::Microseconds),
        ("nanoseconds", Self::Nanoseconds),
    ];
}

/// Debezium's formats of exact numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecimalMode {
    Precise,
    Numeric,
    String,
    Double,
}

impl DecimalMode {
    pub const NAMED: [(&str, Self); 4] = [
        ("precise", Self::Precise),
        ("numeric", Self::Numeric),
        ("string", Self::String),
        ("double", Self::Double),
    ];
}

/// Debezium's formats of binary columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BinaryMode {
    Bytes,
    Base64,
    Base64UrlSafe,
    Hex,
}

impl BinaryMode {
    pub const NAMED: [(&str, Self); 4] = [
        ("bytes", Self::Bytes),
        ("base64", Self::Base64),
        ("base64_url_safe", Self::Base64UrlSafe),
        ("hex", Self::Hex),
    ];
}

/// Debezium's formats of intervals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IntervalMode {
    Numeric,
    String,
}

impl IntervalMode {
    pub const NAMED: [(&str, Self); 2] = [("numeric", Self::Numeric), ("string", Self::String)];
}

keys! {
    /// The attributes of the CloudEvent that Debezium's `CloudEventsConverter` writes.
    #[derive(Debug, Clone)]
    pub struct DebeziumCloudEvent from DebeziumCloudEventKeys {
        /// Makes `id` the position in the log, which several events can share.
        id_from_position: bool = boolean().with_default(false),
        /// The attribute `type`.
        event_type: Option<Template> = template_parser()
            .optional()
            .named("type")
            .with_documented_default("`io.debezium.connector.….DataChangeEvent`"),
        /// With `false`, the attributes `iodebezium…` are left out.
        extensions: bool = boolean().with_default(true),
    }
}

/// Where the Kafka Connect schema of a key or a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectSchemaSource {
    /// The schema as JSON.
    Fixed(String),
    /// The columns' types and the event's JSON give the schema.
    Derived,
}

impl ConnectSchemaSource {
    pub fn fixed_schema_json(&self) -> Option<&str> {
        match self {
            Self::Fixed(json) => Some(json),
            Self::Derived => None,
        }
    }
}

/// `None` stands for the text that the server prints.
pub(super) fn column_formats_parser() -> ConfigValueParser<Option<DebeziumFormats>> {
    let by_name =
        keyword_enum([("server", false), ("debezium", true)]).map(|is_set| is_set.then(DebeziumFormats::default));
    by_name.or(
        mapping(DebeziumFormatKeys::section().map_to_settings()).map(Some),
        is_mapping,
    )
}

pub(super) fn cloudevent_parser() -> ConfigValueParser<DebeziumCloudEvent> {
    mapping(DebeziumCloudEventKeys::section().map_to_settings())
}

/// A fixed schema is given as a string, so that its members keep their order. Only its `type` is checked; the rest is
/// left to the consumers.
pub(super) fn connect_schema_parser() -> ConfigValueParser<ConnectSchemaSource> {
    const SCHEMA: &str = "a Connect schema as JSON, such as '{\"type\": \"string\", \"optional\": true}', or `derived`";
    #[derive(Deserialize)]
    struct ConnectSchemaKeys {
        #[serde(rename = "type")]
        _kind: String,
    }
    let format = describe_text_format("`derived`, or JSON of a Connect schema", r"^\s*\{|^derived$");
    text_parsed_with(format, SCHEMA, |text| match text {
        "derived" => Some(ConnectSchemaSource::Derived),
        json => serde_json::from_str::<ConnectSchemaKeys>(json)
            .is_ok()
            .then(|| ConnectSchemaSource::Fixed(json.to_owned())),
    })
}
