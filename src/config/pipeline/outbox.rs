//! The settings of an `outbox` processor.

use jiff::tz::TimeZone;

use super::TableLayout;
use crate::config::syntax::pattern::OutboxPattern;
use crate::config::syntax::route::Route;
use crate::config::syntax::template::Template;
use crate::model::row::Table;
use crate::model::time::moment::TimeForm;
pub use crate::model::time::moment::TimeUnit;

/// A processor that turns outbox events into records. By default it handles every outbox.
#[derive(Debug, Clone)]
pub struct Outbox {
    /// The processor's name in metrics. The default is `outbox`.
    pub id: String,
    /// The outboxes that this processor handles; empty means all. Each pattern is a message prefix, a table, or
    /// `schema.table`.
    pub tables: Vec<OutboxPattern>,
    /// The library whose table this is. The source unpacks its rows into events with the default fields.
    pub layout: Option<TableLayout>,
    /// Whether MassTransit's messages keep their envelope.
    pub keep_envelope: bool,
    /// The names of Wolverine's further Kafka brokers.
    pub named_brokers: Vec<String>,
    /// The zone of times without an offset; `None` for UTC.
    pub time_zone: Option<TimeZone>,
    /// The first choice for a record's topic. If it gives no topic, the event's topic field is tried, and then
    /// `default_topic`.
    pub topic: Option<TopicRule>,
    pub columns: Columns,
    /// The topic to use if neither `topic` nor the event's topic field gives one. Always a valid topic name.
    pub default_topic: Option<String>,
    /// The template for the record's key. `None` uses the aggregate id.
    pub key: Option<Template>,
    pub key_as: KeyAs,
    /// A Kafka Connect schema, as JSON, to wrap the key with. Used only with [`KeyAs::Json`].
    pub key_schema: Option<String>,
    /// Whether an empty aggregate id gives an empty key instead of no key.
    pub keep_empty_key: bool,
    pub headers_as: HeadersAs,
    pub json_as: JsonAs,
    pub header_names: HeaderNames,
    /// Pairs of a header name and the event field that fills the header, in the order of the file.
    pub additional_headers: Vec<(String, String)>,
    /// The settings of the idempotency header. `None` if records have no such header.
    pub idempotency: Option<Idempotency>,
    /// Pairs of a JSON member name and the event field that fills the member, in the order of the file. If there are
    /// any, the record's value is an object with `payload` and these members. Used only when the payload is sent raw.
    pub envelope_fields: Vec<(String, String)>,
    pub on_missing: OnMissing,
    pub on_null: OnNull,
    /// Whether the record's value is the bare payload, without an envelope.
    pub raw_payload: bool,
    pub payload_as: PayloadAs,
    /// The JSON members to drop from the payload. Used only with [`PayloadAs::Compact`] and [`PayloadAs::Expanded`].
    pub left_out: LeftOut,
    /// A Kafka Connect schema, as JSON, to wrap the value with. Used only with [`PayloadAs::JsonString`].
    pub payload_schema: Option<String>,
    /// Whether an empty or blank payload becomes a tombstone (a null value). Used only when the payload is sent raw.
    pub tombstone_on_empty: bool,
    /// Whether a missing field makes an event invalid.
    pub strict: bool,
    pub on_update: OnUpdate,
}

impl Outbox {
    pub fn time_form(&self) -> TimeForm {
        TimeForm {
            unit: self.columns.timestamp.as_ref().and_then(|column| column.unit),
            zone: self.time_zone.clone(),
        }
    }

    /// Returns the event field that holds the topic, which is the second choice after `topic`. With a route, the field
    /// is used only if the pipeline file names it, so that a value the route rejects does not become a topic.
    pub fn topic_column(&self) -> Option<&str> {
        match (&self.topic, &self.columns.topic) {
            (_, Some(name)) => Some(name),
            (Some(TopicRule::Route(_)), None) => None,
            (Some(TopicRule::Template(_)) | None, None) => Some(Columns::TOPIC),
        }
    }
}

/// The rule that computes a topic from an event's fields.
#[derive(Debug, Clone)]
pub enum TopicRule {
    Template(Template),
    Route(Route),
}

impl TopicRule {
    pub fn template(&self) -> Option<&Template> {
        match self {
            Self::Template(template) => Some(template),
            Self::Route(_) => None,
        }
    }
}

/// The names of an outbox event's fields, which are JSON members of a message or columns of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Columns {
    pub payload: String,
    pub aggregate_type: String,
    pub aggregate_id: String,
    pub event_type: String,
    /// The field that holds the topic. `None` if the pipeline file names no such field; see [`Outbox::topic_column`].
    pub topic: Option<String>,
    pub event_id: EventIdField,
    /// The field that holds the record's timestamp. If the field is not configured, missing or null, the commit time is
    /// used.
    pub timestamp: Option<TimestampColumn>,
    /// The field that holds the record's partition. If the field is not configured, missing or null, the key decides
    /// the partition.
    pub partition: Option<String>,
    /// The field with a JSON object or an hstore whose members become headers.
    pub headers: Option<String>,
    /// The field that holds the context of a distributed trace.
    pub trace: Option<String>,
    pub retry: RetryColumns,
}

/// The field that holds an event's own id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventIdField {
    /// The pipeline file names no field. [`Table::ID`] is used, unless it is a counter that restarts.
    Default,
    Named(String),
    /// No field is used, so each id is derived from the event's position.
    None,
}

impl EventIdField {
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => Some(Table::ID),
            Self::Named(name) => Some(name),
            Self::None => None,
        }
    }
}

/// The names of the fields that hold per-event retry settings, for sinks of type `http`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryColumns {
    pub max_attempts: Option<String>,
    pub base_delay_ms: Option<String>,
    pub max_delay_ms: Option<String>,
    pub backoff_multiplier: Option<String>,
}

impl RetryColumns {
    /// The keys under `columns` in the pipeline file that name the retry fields.
    pub const KEYS: [&str; 4] = ["max_attempts", "base_delay_ms", "max_delay_ms", "backoff_multiplier"];

    /// Returns the names of the retry fields, in the order of [`Self::KEYS`].
    pub fn names(&self) -> [Option<&String>; 4] {
        [
            &self.max_attempts,
            &self.base_delay_ms,
            &self.max_delay_ms,
            &self.backoff_multiplier,
        ]
        .map(Option::as_ref)
    }
}

/// An event field that holds a time, either as date and time text or as a number since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimestampColumn {
    pub name: String,
    /// The unit of a numeric timestamp. If `None`, the unit is guessed from the size of the number.
    pub unit: Option<TimeUnit>,
}

impl Columns {
    /// The record headers that carry the trace context.
    pub const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];

    /// The default name of the event field that holds the topic. The default does not apply when there is a route.
    pub const TOPIC: &str = "topic";
}

/// The names of the headers that carry an event's standard fields. `None` omits that header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderNames {
    pub event_id: Option<String>,
    pub aggregate_type: Option<String>,
    pub aggregate_id: Option<String>,
    pub event_type: Option<String>,
}

impl HeaderNames {
    /// Returns the names of the headers that are enabled.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let all = [
            &self.event_id,
            &self.aggregate_type,
            &self.aggregate_id,
            &self.event_type,
        ];
        all.into_iter().flatten().map(String::as_str)
    }
}

/// The header that lets consumers detect an event that they have already processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Idempotency {
    /// The name of the idempotency header. No other header has this name.
    pub header: String,
    pub key: IdempotencyKey,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdempotencyKey {
    /// The idempotency key is the value of this event field.
    Column(String),
    /// The idempotency key is the hex SHA-256 of the rendered parts, joined by the separator.
    Sha256 { parts: Vec<Template>, separator: String },
}

impl IdempotencyKey {
    /// Returns the event fields that the idempotency key is built from.
    pub fn fields(&self) -> impl Iterator<Item = &String> {
        let (column, parts) = match self {
            Self::Column(name) => (Some(name), &[][..]),
            Self::Sha256 { parts, .. } => (None, &parts[..]),
        };
        let of_parts = parts.iter().flat_map(Template::fields);
        column.into_iter().chain(of_parts.filter_map(|path| path.first()))
    }
}

/// The action to take when an event lacks the field for a header, a member of the value, a timestamp or a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnMissing {
    /// Send the record without the missing item.
    #[default]
    Skip,
    /// Treat the event as invalid.
    Reject,
}

/// The action to take when the field for an additional header is null.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnNull {
    /// Send the record without the header.
    #[default]
    Skip,
    /// Send the header with a null value.
    Keep,
}

/// How a record's key is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeyAs {
    /// Write the key as plain text.
    #[default]
    Text,
    /// Write the key as JSON: numbers and booleans unquoted, other text as a string, and a missing key as `null`.
    Json,
}

/// How the values of a record's headers are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HeadersAs {
    /// Write header values as plain text.
    #[default]
    Text,
    /// Write header values as JSON: numbers and booleans unquoted, other text as a string, and a null as `null`.
    Json,
}

/// How a JSON field is written into a header, and how a JSON column is written into a member next to the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum JsonAs {
    /// Use the JSON value. A header gets the text of a scalar, but objects and arrays have no such text. A member gets
    /// JSON.
    #[default]
    Value,
    /// Use the JSON source text, also for objects and arrays. A JSON column is always written as a string.
    Text,
    /// Use the JSON source text, without whitespace between tokens.
    Compact,
}

/// The action to take for an UPDATE of an outbox row, which is not an event. The variants are ordered from mild to
/// strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum OnUpdate {
    /// Count the UPDATE as skipped.
    #[default]
    Skip,
    /// Count the UPDATE as skipped, and log a warning.
    Warn,
    /// Stop the pipeline.
    Halt,
}

/// How a raw payload is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PayloadAs {
    /// Write the payload unchanged.
    #[default]
    Raw,
    /// Write a JSON string without its quotes and escapes. Write any other payload unchanged.
    Text,
    /// Encode the payload's text as a JSON string, unless it already is a JSON string in a message. A null becomes
    /// `null`.
    JsonString,
    /// Write JSON without whitespace between tokens. Write any other payload unchanged.
    Compact,
    /// Write a JSON object the way Kafka Connect serializes it. Write any other payload as [`Self::JsonString`] does.
    Expanded,
}

/// Selects the members to drop from the JSON objects in a payload, at every depth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeftOut {
    /// Whether to drop members whose value is null.
    pub null_members: bool,
    /// Whether to drop members whose value is an empty array.
    pub empty_arrays: bool,
}
