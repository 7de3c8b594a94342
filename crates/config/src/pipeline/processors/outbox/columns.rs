//! The settings of `columns` in an `outbox` processor.

use tailpost_core::row::Table;

use super::field_source::{
    FieldNames, FieldSource, HeadersSource, field_names_parser, field_source_parser, headers_source_parser,
    joined_fields_parser,
};
use super::headers::reserve_trace_headers;
use crate::key::{
    ConfigKey, ConfigValueParser, constant_section, is_mapping, keys, keyword_enum, mapping, non_empty_text,
};
use crate::pipeline::TimeUnit;

keys! {
    /// The names of an outbox event's fields, which are JSON members of a message or columns of a row.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct OutboxColumns from ColumnKeys {
        /// The field with the payload.
        payload: FieldSource = field_source_parser().with_default("payload"),
        /// The field with the aggregate type.
        aggregate_type: FieldNames = define_standard_field_key("aggregate_type"),
        /// The field with the aggregate id.
        aggregate_id: FieldNames = define_standard_field_key("aggregate_id"),
        /// The field with the event type.
        event_type: FieldNames = define_standard_field_key("event_type"),
        /// The field with the event's own topic.
        topic: Option<FieldNames> =
            field_names_parser().optional().with_documented_default(format!("`{}`, or none with a `route`", OutboxColumns::TOPIC)),
        /// The field with the [event id](../operate/records.md#event-id); `null` derives it from the position in the
        /// log.
        event_id: EventIdField = event_id_field_parser().with_computed_default(|_| EventIdField::Default).with_documented_default("`id`, unless it is a counter that restarts"),
        /// The field with the record's [timestamp](../operate/records.md#timestamp).
        timestamp: Option<TimestampColumn> = timestamp_column_parser().optional(),
        /// The field with the partition number; without a value, the key decides. An unknown partition makes the event
        /// `rejected`.
        partition: Option<FieldNames> = field_names_parser().optional(),
        /// The field with more [headers](../operate/records.md#headers): a JSON object, a list of pairs or an `hstore`.
        headers: Option<HeadersSource> = headers_source_parser().optional(),
        /// The field that gives the headers `traceparent` and `tracestate`: a W3C `traceparent`, or Debezium's
        /// `tracingspancontext`. Other text is ignored.
        trace: Option<FieldNames> = field_names_parser().optional(),
        /// The field with the time before which the event is `invalid`, because tailpost [cannot
        /// wait](../operate/scheduled-events.md); `null` for none.
        due_at: DueField = field_names_parser().map(DueField::Named).or_null(DueField::None).with_computed_default(|_| DueField::ByName)
            .with_documented_default("a field such as `available_at`, or none with `column_formats`"),
        retry: RetryColumns = RetryColumnKeys::section().map_to_settings(),
        // Those of `aggregate_type`, `aggregate_id` and `event_type` that the file sets.
        written_keys: Vec<&'static str> = constant_section(Vec::new()),
    }
}

impl OutboxColumns {
    /// The record headers that carry the trace context.
    pub const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];

    /// The default name of the event field that holds the topic. The default does not apply when there is a route.
    pub const TOPIC: &str = "topic";

    /// Each standard name whose field has another name, with that name. In a template, the standard name means that
    /// field, unless the event has a field with the standard name too.
    pub fn standard_to_custom_names(&self) -> impl Iterator<Item = (&'static str, &FieldNames)> {
        let event_id = self.event_id.written_names();
        [
            ("aggregate_type", Some(&self.aggregate_type)),
            ("aggregate_id", Some(&self.aggregate_id)),
            ("event_type", Some(&self.event_type)),
            ("payload", Some(&self.payload.name)),
            (Self::TOPIC, self.topic.as_ref()),
            ("event_id", event_id),
            (Table::ID, event_id),
        ]
        .into_iter()
        .filter_map(|(standard, name)| Some((standard, name.filter(|name| name.all().any(|name| name != standard))?)))
    }
}

/// The field with the time at which an event is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DueField {
    /// Any field whose name says so, unless a record reads it.
    ByName,
    Named(FieldNames),
    None,
}

/// The field that holds an event's own id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventIdField {
    /// The pipeline file names no field. [`Table::ID`] is used, unless it is a counter that restarts.
    Default,
    Named(FieldNames),
    /// The id is the text of the fields in `scope`, such as `source.db`, and then of `name`, with `:` between them.
    Joined {
        scope: Vec<String>,
        name: FieldNames,
    },
    /// No field is used, so each id is derived from the event's position.
    None,
}

impl EventIdField {
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => Some(Table::ID),
            Self::Named(name) | Self::Joined { name, .. } => Some(name),
            Self::None => None,
        }
    }

    /// `None` unless the file names the field.
    pub fn written_names(&self) -> Option<&FieldNames> {
        match self {
            Self::Named(name) | Self::Joined { name, .. } => Some(name),
            Self::Default | Self::None => None,
        }
    }

    /// The fields whose text comes before that of [`Self::name`].
    pub fn scope(&self) -> &[String] {
        match self {
            Self::Joined { scope, .. } => scope,
            Self::Default | Self::Named(_) | Self::None => &[],
        }
    }
}

keys! {
    /// The names of the fields that hold per-event retry settings, for sinks of type `http`.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct RetryColumns from RetryColumnKeys {
        /// The field that overrides `retry.max_attempts` of an HTTP or queue sink.
        max_attempts: Option<String> = non_empty_text().optional(),
        /// The field that overrides `retry.base_delay`.
        base_delay_ms: Option<String> = non_empty_text().optional(),
        /// The field that overrides `retry.max_delay`.
        max_delay_ms: Option<String> = non_empty_text().optional(),
        /// The field that overrides `retry.multiplier`.
        backoff_multiplier: Option<String> = non_empty_text().optional(),
    }
}

impl RetryColumns {
    /// The keys under `columns` in the pipeline file that name the retry fields.
    pub(crate) const KEYS: [&str; 4] = ["max_attempts", "base_delay_ms", "max_delay_ms", "backoff_multiplier"];

    /// Returns the names of the retry fields, in the order of `Self::KEYS`.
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

keys! {
    /// An event field that holds a time, either as date and time text or as a number since the Unix epoch.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TimestampColumn from TimestampKeys {
        /// The field with the event's time.
        name: FieldNames = field_names_parser().with_missing_key_hint("the name of the field with the event's time").required().named("column"),
        /// The unit, if the field counts from 1970.
        unit: Option<TimeUnit> = keyword_enum(TimeUnit::NAMED)
        .optional()
        .with_documented_default("guessed from the size of the number"),
    }
}

/// A table needs such a column only if the file names it.
fn define_standard_field_key(name: &'static str) -> ConfigKey<FieldNames> {
    field_names_parser()
        .with_computed_default(move |_| name.into())
        .with_documented_default(format!("`{name}`, unless the table lacks it"))
}

pub(super) fn columns_parser() -> ConfigValueParser<OutboxColumns> {
    let columns = ColumnKeys::section().with_cross_key_check(|reader, _, keys| {
        let standard = [
            ("aggregate_type", &keys.aggregate_type),
            ("aggregate_id", &keys.aggregate_id),
            ("event_type", &keys.event_type),
        ];
        keys.written_keys.value = Ok(standard
            .iter()
            .filter(|(_, key)| key.is_set())
            .map(|(name, _)| *name)
            .collect());
        let facts = &mut reader.facts;
        facts.topic_keys.extend(
            keys.topic
                .location()
                .into_iter()
                .chain(keys.partition.location())
                .cloned(),
        );
        facts.partition_keys.extend(keys.partition.location().cloned());
        facts.retry_keys.extend_from_slice(&keys.retry.locations);
        if keys.trace.is_set() {
            reserve_trace_headers(facts);
        }
    });
    mapping(columns.map_to_settings())
}

fn event_id_field_parser() -> ConfigValueParser<EventIdField> {
    let name = field_names_parser().map(EventIdField::Named);
    let joined = joined_fields_parser().map(|(scope, name)| EventIdField::Joined {
        scope,
        name: name.into(),
    });
    name.or_null(EventIdField::None).or(joined, is_mapping)
}

fn timestamp_column_parser() -> ConfigValueParser<TimestampColumn> {
    let name = field_names_parser().map(|name| TimestampColumn { name, unit: None });
    name.or(mapping(TimestampKeys::section().map_to_settings()), is_mapping)
}

impl Default for OutboxColumns {
    fn default() -> Self {
        ColumnKeys::section().map_to_settings().into_default_settings()
    }
}
