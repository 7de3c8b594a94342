//! The settings of an `outbox` processor.

mod choices;
mod columns;
mod debezium;
mod headers;
mod topic;

use jiff::tz::TimeZone;

use super::{check_processor_id_unique, define_processor_id_key};
use crate::config::key::{
    ConfigValueParser, Section, boolean, free_form_mapping_with_reader, keys, keyword_enum, list, name_pattern_list,
    non_empty_text,
};
use crate::config::pipeline::TableLayout;
use crate::config::pipeline::template::{non_checkpoint_topic_parser, template_parser};
use crate::config::reader::{ConfigField, ConfigReader};
use crate::config::syntax::pattern::OutboxPattern;
use crate::config::syntax::template::Template;
use crate::model::time::time_format::TimeFormat;

pub use choices::{HeaderEncoding, JsonFieldEncoding, KeyEncoding, OnMissing, OnNull, OnUpdate, PayloadEncoding};
pub use columns::{EventIdField, OutboxColumns, RetryColumns, TimestampColumn};
pub use debezium::{
    BinaryMode, ConnectSchemaSource, DebeziumCloudEvent, DebeziumFormats, DecimalMode, IntervalMode, TimeMode,
};
pub use headers::{HeaderNames, IdempotencyConfig, IdempotencyKey};
pub use topic::TopicRule;

keys! {
    /// A processor that turns outbox events into records. By default it handles every outbox.
    #[derive(Debug, Clone)]
    pub struct OutboxConfig from OutboxKeys {
        id: String = define_processor_id_key("outbox"),
        /// The outboxes whose events this processor takes. Each is a message prefix, a table, or `schema.table`.
        tables: Vec<OutboxPattern> = outbox_patterns_parser().or_empty().with_documented_default("all"),
        /// The [library](../migrate/libraries.md) that made the outbox table. Its rows become events with the default
        /// fields, and `raw_payload` is `true` unless it is set. Cannot be combined with `columns`.
        layout: Option<TableLayout> = keyword_enum(TableLayout::NAMED).optional(),
        /// With `true` and `layout: masstransit`, a record has the envelope, content type and destination that
        /// [MassTransit's own consumers](../migrate/libraries.md#masstransit) expect.
        keep_envelope: bool = boolean().with_default(false),
        /// With `layout: wolverine`: the names of the further Kafka brokers whose messages tailpost publishes too.
        named_brokers: Vec<String> = list("list of names", non_empty_text()).or_empty(),
        /// The zone in which the application writes times that have no offset, such as `Asia/Shanghai`. It applies to
        /// `columns.timestamp` and to the table's [time column](../operate/cleanup.md#the-time-column). Do not set it
        /// for MySQL's type `TIMESTAMP`, which tailpost always reads in UTC.
        time_zone: Option<TimeZone> = time_zone_parser().optional().with_documented_default("UTC"),
        // The first choice for a record's topic. If it gives no topic, the event's topic field is tried, and then
        // `default_topic`.
        topic: Option<TopicRule> = topic::topic_rule_section(),
        // Always a valid topic name.
        /// The topic for events whose fields do not give a topic. It also takes the events of a `topic` with a misspelt
        /// field. tailpost warns of that for a table, but not for a message.
        default_topic: Option<String> = non_checkpoint_topic_parser().optional(),
        /// The record's key.
        key: Option<Template> = template_parser().optional().with_documented_default("the aggregate id"),
        /// How the key is encoded. With `json`, numbers and booleans are unquoted, other text is a JSON string, and a
        /// missing key is `null`.
        key_as: KeyEncoding = keyword_enum([("text", KeyEncoding::Text), ("json", KeyEncoding::Json)]).with_default("text"),
        /// A Kafka Connect schema for the key. The key becomes `{"schema":…,"payload":…}`. Needs `key_as: json`.
        key_schema: Option<ConnectSchemaSource> = debezium::connect_schema_parser().optional(),
        /// With `true`, an empty aggregate id gives an empty key instead of no key. Cannot be combined with `key`.
        keep_empty_key: bool = boolean().with_default(false),
        /// The names of the event's fields, which are JSON members of a message or columns of a row.
        columns: OutboxColumns = columns::columns_parser().or_empty_mapping(),
        /// Renames the four standard headers. `null` leaves a header out.
        header_names: HeaderNames = headers::header_names_parser().or_empty_mapping(),
        /// More headers, each with the field that fills it. A header is left out if its field is missing or null.
        additional_headers: Vec<(String, String)> = headers::additional_headers_parser().or_empty(),
        /// Headers that have the same text in every record. They follow `additional_headers`.
        fixed_headers: Vec<(String, String)> = headers::fixed_headers_parser().or_empty(),
        // The settings of the idempotency header. `None` if records have no such header.
        idempotency: Option<IdempotencyConfig> = headers::idempotency_section(),
        /// How all header values are encoded, including those from `columns.headers` and `columns.trace`. With `json`,
        /// numbers and booleans are unquoted, other text is a JSON string, and a null that `on_null` keeps is `null`.
        headers_as: HeaderEncoding = keyword_enum([("text", HeaderEncoding::Text), ("json", HeaderEncoding::Json)]).with_default("text"),
        /// [How JSON values are written](#json-as) in `additional_headers`, `columns.headers` and `envelope_fields`.
        json_as: JsonFieldEncoding =
            keyword_enum([("value", JsonFieldEncoding::Value), ("text", JsonFieldEncoding::Text), ("compact", JsonFieldEncoding::Compact)]).with_default("value"),
        /// With `reject`, an event is `invalid` if it lacks a field that `additional_headers`, `envelope_fields`,
        /// `columns.timestamp`, `columns.partition`, `columns.headers` or `idempotency_key` names. A null field does
        /// not count as missing.
        on_missing: OnMissing = keyword_enum([("skip", OnMissing::Skip), ("reject", OnMissing::Reject)]).with_default("skip"),
        /// This key applies when the field of an additional header is null. `skip` leaves the header out, and `keep`
        /// sends it with a null value.
        on_null: OnNull = keyword_enum([("skip", OnNull::Skip), ("keep", OnNull::Keep)]).with_default("skip"),
        /// With `true`, the record's value is the payload's bytes. With `false`, the value is the sink's envelope, with
        /// the payload in `after`.
        raw_payload: bool = boolean().with_default(false),
        /// How the payload is written. Needs `raw_payload`. `text` removes the quotes and escapes of a JSON string.
        /// `json_string` encodes the payload's text as a JSON string, unless it is already a string in a message, and
        /// writes a null payload as `null`. `compact` removes the whitespace from the JSON of a message or a JSON
        /// column (not in MariaDB, where JSON is a `LONGTEXT`). `text` and `compact` leave other payloads unchanged.
        /// `expanded` [rewrites objects](#expanded) as Kafka Connect does.
        payload_as: PayloadEncoding = keyword_enum([
            ("raw", PayloadEncoding::Raw),
            ("text", PayloadEncoding::Text),
            ("json_string", PayloadEncoding::JsonString),
            ("compact", PayloadEncoding::Compact),
            ("expanded", PayloadEncoding::Expanded),
        ])
        .with_default("raw"),
        // The JSON members to drop from the payload. Used only with [`PayloadEncoding::Compact`] and [`PayloadEncoding::Expanded`].
        left_out: OmittedMembers = LeftOutKeys::section().map_to_settings(),
        /// A Kafka Connect schema for the value. The value becomes `{"schema":…,"payload":…}`, even for a null payload.
        /// Needs `payload_as: json_string`. A [derived](debezium-formats.md#schemas) schema also works with `expanded`.
        payload_schema: Option<ConnectSchemaSource> = debezium::connect_schema_parser().optional(),
        /// With `derived`, each header becomes `{"schema":…,"payload":…}`. Needs `headers_as: json`.
        has_header_schemas: bool = keyword_enum([("none", false), ("derived", true)]).with_default("none").named("header_schema"),
        /// How times, decimals, bytes and arrays are written in headers, the key and `envelope_fields`: as the server
        /// prints them, or [as Debezium does](debezium-formats.md). A mapping sets Debezium's options.
        column_formats: Option<DebeziumFormats> = debezium::column_formats_parser().with_default("server"),
        /// The columns that are not optional in a derived schema, besides the primary key.
        not_null_columns: Vec<String> = list("list of names", non_empty_text()).or_empty(),
        /// Makes the value the data of [Debezium's CloudEvent](debezium-formats.md#cloudevents). Needs
        /// `payload_as: expanded` or `json_string`.
        debezium_cloudevent: Option<DebeziumCloudEvent> = debezium::cloudevent_parser().optional(),
        /// Makes the value a JSON object with the member `payload` and these members, each filled from a field. A
        /// payload that is not JSON becomes a string. Needs `raw_payload`.
        envelope_fields: Vec<(String, String)> = envelope_fields_parser().or_empty(),
        /// With `true`, a payload that is empty or blank text becomes a null value (a tombstone). This never applies to
        /// binary payloads (`bytea`, `BLOB`, or a message that is not a JSON object), because zero bytes can be a valid
        /// message in their format. Needs `raw_payload`.
        tombstone_on_empty: bool = boolean().with_default(false),
        /// With `true`, an event is `invalid` if it lacks its topic, aggregate type, aggregate id or event type.
        strict: bool = boolean().with_default(false),
        /// This key applies to an [UPDATE](#update) of an outbox row, which is not an event. `skip` counts the update,
        /// and `warn` also logs a warning. `halt` stops the pipeline, regardless of `spec.errors`.
        on_update: OnUpdate =
            keyword_enum([("skip", OnUpdate::Skip), ("warn", OnUpdate::Warn), ("halt", OnUpdate::Halt)]).with_default("skip"),
    }
}

impl OutboxConfig {
    pub fn timestamp_unit_and_zone(&self) -> TimeFormat {
        TimeFormat {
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
            (Some(TopicRule::Template(_)) | None, None) => Some(OutboxColumns::TOPIC),
        }
    }
}

keys! {
    /// Selects the members to drop from the JSON objects in a payload, at every depth.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct OmittedMembers from LeftOutKeys {
        /// With `true`, members that are null are removed from the payload, at every depth. Null items of arrays stay.
        /// Needs `payload_as: compact` or `expanded`.
        null_members: bool = boolean().with_default(false).named("drop_null_members"),
        /// With `true`, members that are empty arrays are removed from the payload, at every depth. Needs
        /// `payload_as: compact` or `expanded`.
        empty_arrays: bool = boolean().with_default(false).named("drop_empty_arrays"),
    }
}

pub(crate) fn outbox_section() -> Section<OutboxConfig> {
    OutboxKeys::section()
        .with_cross_key_check(check_layout_and_set_defaults)
        .with_cross_key_check(reject_keys_without_effect)
        .with_cross_key_check(reject_keys_needing_connect_json)
        .with_cross_key_check(remember_keys_for_later_checks)
        .map_to_settings()
}

fn time_zone_parser() -> ConfigValueParser<TimeZone> {
    non_empty_text().and_then(|reader, field, name| {
        TimeZone::get(&name)
            .map_err(|_| reader.refuse_value(field, "expected the name of a time zone, such as `Europe/Berlin`"))
    })
}

fn check_layout_and_set_defaults(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut OutboxKeys) {
    let may_be = |layout| keys.layout.value.ok().is_none_or(|named| named == Some(layout));
    keys.keep_envelope.reject_if_set_but_not_allowed(
        may_be(TableLayout::MassTransit),
        reader,
        "has no effect without `layout: masstransit`",
    );
    keys.named_brokers.reject_if_set_but_not_allowed(
        may_be(TableLayout::Wolverine),
        reader,
        "has no effect without `layout: wolverine`",
    );
    let Some(at) = keys.layout.location() else { return };
    reader.facts.layouts.push(at.clone());
    let message = "cannot be combined with `layout`, which names the fields itself: remove it";
    keys.columns.reject_if_set_but_not_allowed(false, reader, message);
    if let Ok(columns) = &mut keys.columns.value {
        columns.headers = Some(TableLayout::HEADERS.to_owned());
    }
    if !keys.raw_payload.is_set() {
        keys.raw_payload.value = Ok(true);
    }
}

/// Rejects keys that have no effect with the values of the other keys.
fn reject_keys_without_effect(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut OutboxKeys) {
    const NEEDS_RAW: &str = "has no effect without `raw_payload: true`";
    check_processor_id_unique(reader, &mut keys.id);
    let is_json = matches!(keys.key_as.value, Ok(KeyEncoding::Json) | Err(_));
    keys.key_schema
        .reject_if_set_but_not_allowed(is_json, reader, "has no effect without `key_as: json`");
    let message = "has no effect together with `key`: that template gives no key if one of its fields is empty";
    keys.keep_empty_key
        .reject_if_set_but_not_allowed(!keys.key.is_set(), reader, message);

    let is_raw = keys.raw_payload.value.unwrap_or(true);
    keys.envelope_fields
        .reject_if_set_but_not_allowed(is_raw, reader, NEEDS_RAW);
    keys.payload_as.reject_if_set_but_not_allowed(is_raw, reader, NEEDS_RAW);
    keys.tombstone_on_empty
        .reject_if_set_but_not_allowed(is_raw, reader, NEEDS_RAW);

    let is_rewritten = matches!(
        keys.payload_as.value,
        Ok(PayloadEncoding::Compact | PayloadEncoding::Expanded) | Err(_)
    );
    let message = "has no effect without `payload_as: compact` or `payload_as: expanded`";
    keys.left_out
        .reject_if_set_but_not_allowed(is_rewritten, reader, message);
}

/// Rejects schemas and CloudEvents whose content would not be Kafka Connect's JSON.
fn reject_keys_needing_connect_json(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut OutboxKeys) {
    const NEEDS_JSON: &str = "has no effect without `payload_as: json_string` or `payload_as: expanded`";
    const NEEDS_FORMATS: &str = "a derived schema describes Debezium's formats: set `column_formats: debezium`";
    let derives_key = matches!(keys.key_schema.value, Ok(Some(ConnectSchemaSource::Derived)));
    let derives_value = matches!(keys.payload_schema.value, Ok(Some(ConnectSchemaSource::Derived)));
    let derives_headers = matches!(keys.has_header_schemas.value, Ok(true));

    let is_string = matches!(keys.payload_as.value, Ok(PayloadEncoding::JsonString) | Err(_));
    let is_json = is_string || matches!(keys.payload_as.value, Ok(PayloadEncoding::Expanded));
    match derives_value {
        true => keys
            .payload_schema
            .reject_if_set_but_not_allowed(is_json, reader, NEEDS_JSON),
        false => keys.payload_schema.reject_if_set_but_not_allowed(
            is_string,
            reader,
            "has no effect without `payload_as: json_string`",
        ),
    }
    keys.debezium_cloudevent
        .reject_if_set_but_not_allowed(is_json, reader, NEEDS_JSON);
    let has_json_headers = !matches!(keys.headers_as.value, Ok(HeaderEncoding::Text));
    keys.has_header_schemas.reject_if_set_but_not_allowed(
        has_json_headers || !derives_headers,
        reader,
        "has no effect without `headers_as: json`",
    );

    if matches!(keys.column_formats.value, Ok(None)) {
        keys.key_schema
            .reject_if_set_but_not_allowed(!derives_key, reader, NEEDS_FORMATS);
        keys.payload_schema
            .reject_if_set_but_not_allowed(!derives_value, reader, NEEDS_FORMATS);
        keys.has_header_schemas
            .reject_if_set_but_not_allowed(!derives_headers, reader, NEEDS_FORMATS);
    }
    let message = "has no effect unless `key_schema`, `payload_schema` or `header_schema` is `derived`";
    keys.not_null_columns.reject_if_set_but_not_allowed(
        derives_key || derives_value || derives_headers,
        reader,
        message,
    );
}

fn remember_keys_for_later_checks(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut OutboxKeys) {
    let facts = &mut reader.facts;
    // The next processor may use the same header names.
    facts.taken_headers.clear();
    facts.topic_keys.extend_from_slice(&keys.topic.locations);
    facts.topic_keys.extend(keys.default_topic.location().cloned());
    if matches!(keys.payload_as.value, Ok(PayloadEncoding::Compact)) {
        facts.json_column_keys.extend(keys.payload_as.location().cloned());
    }
    let strictest = facts.on_update.as_ref().map_or(OnUpdate::Skip, |(_, known)| *known);
    if let (Some(at), Ok(on_update)) = (keys.on_update.location(), keys.on_update.value)
        && on_update > strictest
    {
        facts.on_update = Some((at.clone(), on_update));
    }
}

fn outbox_patterns_parser() -> ConfigValueParser<Vec<OutboxPattern>> {
    name_pattern_list(OutboxPattern::parse).and_then(|reader, field, patterns| {
        let locations = reader.read_list(field)?.into_iter().map(|item| item.at);
        reader
            .facts
            .outbox_patterns
            .extend(locations.zip(patterns.iter().cloned()));
        Ok(patterns)
    })
}

fn envelope_fields_parser() -> ConfigValueParser<Vec<(String, String)>> {
    free_form_mapping_with_reader("`{name: column}`", non_empty_text(), |reader, field, name, values| {
        let column = values.read(reader, field);
        match name {
            "payload" => Err(reader.refuse_key(
                field,
                "the name `payload` is reserved for the payload itself: choose another name",
            )),
            name => Ok((name.to_owned(), column?)),
        }
    })
}
