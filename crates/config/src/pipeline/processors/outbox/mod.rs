//! The settings of an `outbox` processor.

mod choices;
mod columns;
mod debezium;
mod field_source;
mod headers;
mod topic;

pub use choices::{HeaderEncoding, JsonFieldEncoding, KeyEncoding, OnMissing, OnNull, OnUpdate, PayloadEncoding};
pub use columns::{DueField, EventIdField, OutboxColumns, RetryColumns, TimestampColumn};
pub use debezium::{
    BinaryMode, ConnectSchemaSource, DebeziumCloudEvent, DebeziumFormats, DecimalMode, IntervalMode, TimeMode,
};
pub use field_source::{FieldForm, FieldNames, FieldSource, HeadersSource, KeyRule};
pub use headers::{AdditionalHeader, HeaderNames, IdempotencyConfig, IdempotencyKey};
use jiff::tz::TimeZone;
use tailpost_core::report::diagnosis;
use tailpost_time::time_format::TimeFormat;
pub use topic::TopicRule;

use super::{check_processor_id_unique, define_processor_id_key};
use crate::key::{
    ConfigValueParser, Section, boolean, free_form_mapping_with_reader, keys, keyword_enum, list, name_pattern_list,
    non_empty_text,
};
use crate::pipeline::TableLayout;
use crate::pipeline::template::non_checkpoint_topic_parser;
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::pattern::OutboxPattern;

keys! {
    /// A processor that turns outbox events into records. By default it handles every outbox.
    #[derive(Debug, Clone)]
    pub struct OutboxConfig from OutboxKeys {
        id: String = define_processor_id_key("outbox"),
        /// The outboxes that this processor takes: message prefixes or tables.
        tables: Vec<OutboxPattern> = outbox_patterns_parser().or_empty().with_documented_default("all"),
        /// The [library](../migrate/libraries.md) that made the table. It replaces `columns`, and makes `raw_payload`
        /// default to `true`.
        layout: Option<TableLayout> = keyword_enum(TableLayout::NAMED).optional(),
        /// Writes the records that [MassTransit's own consumers](../migrate/libraries.md#masstransit) expect. Needs
        /// `layout: masstransit`.
        keep_envelope: bool = boolean().with_default(false),
        /// The further Kafka brokers of `layout: wolverine` whose messages are published too.
        named_brokers: Vec<String> = list("list of names", non_empty_text()).or_empty(),
        /// The zone of times without an offset, such as `Asia/Shanghai`, in `columns.timestamp` and the [time
        /// column](../operate/cleanup.md#the-time-column). It does not apply to MySQL's `TIMESTAMP`, which is always
        /// read in UTC.
        time_zone: Option<TimeZone> = time_zone_parser().optional().with_documented_default("UTC"),
        // The first choice for a record's topic. If it gives no topic, the event's topic field is tried, and then
        // `default_topic`.
        topic: Option<TopicRule> = topic::topic_rule_section(),
        // Always a valid topic name.
        /// The topic for events whose fields give none.
        default_topic: Option<String> = non_checkpoint_topic_parser().optional(),
        /// The record's key; `null` for none.
        key: Option<KeyRule> = field_source::key_rule_parser().optional().with_documented_default("the aggregate id"),
        /// With `json`, the key is a JSON number, boolean or string, or `null` if it is missing.
        key_as: KeyEncoding = keyword_enum([("text", KeyEncoding::Text), ("json", KeyEncoding::Json)]).with_default("text"),
        /// Wraps the key as `{"schema":…,"payload":…}`. Needs `key_as: json`.
        key_schema: Option<ConnectSchemaSource> = debezium::connect_schema_parser().optional(),
        /// An empty aggregate id gives an empty key instead of none. It cannot be combined with `key`.
        keep_empty_key: bool = boolean().with_default(false),
        /// The names of the event's fields.
        columns: OutboxColumns = columns::columns_parser().or_empty_mapping(),
        /// Renames the standard headers; `null` leaves one out.
        header_names: HeaderNames = headers::header_names_parser().or_empty_mapping(),
        /// More headers, each from a field or a [template](../operate/records.md#headers).
        additional_headers: Vec<(String, AdditionalHeader)> = headers::additional_headers_parser().or_empty(),
        /// Headers with the same text in every record.
        fixed_headers: Vec<(String, String)> = headers::fixed_headers_parser().or_empty(),
        // The settings of the idempotency header. `None` if records have no such header.
        idempotency: Option<IdempotencyConfig> = headers::idempotency_section(),
        /// With `json`, each header is a JSON number, boolean, string or `null`.
        headers_as: HeaderEncoding = keyword_enum([("text", HeaderEncoding::Text), ("json", HeaderEncoding::Json)]).with_default("text"),
        /// [How JSON is written](#json-in-headers) in `additional_headers`, `columns.headers` and `envelope_fields`.
        json_as: JsonFieldEncoding =
            keyword_enum([("value", JsonFieldEncoding::Value), ("text", JsonFieldEncoding::Text), ("compact", JsonFieldEncoding::Compact)]).with_default("value"),
        /// With `reject`, an event is `invalid` if it lacks a field of `additional_headers`, `envelope_fields`,
        /// `idempotency_key`, `columns.timestamp`, `columns.partition` or `columns.headers`. A null is not missing.
        /// A written `skip` also permits some [wrong records](../operate/records.md#wrong-records).
        on_missing: OnMissing = keyword_enum([("skip", OnMissing::Skip), ("reject", OnMissing::Reject)]).with_default("skip")
            .with_documented_default("`skip`, unless the record would be wrong"),
        // Whether the file sets `on_missing: skip`.
        permits_missing_fields: bool = crate::key::constant_section(false),
        /// With `keep`, a null field gives a header with a null value instead of no header.
        on_null: OnNull = keyword_enum([("skip", OnNull::Skip), ("keep", OnNull::Keep)]).with_default("skip"),
        /// With `true`, the value is the payload's bytes instead of the sink's envelope.
        raw_payload: bool = boolean().with_default(false),
        /// How `raw_payload` is written. `text` unquotes a JSON string, `json_string` quotes the text, `compact`
        /// removes JSON's whitespace (not in MariaDB), and [`expanded`](#expanded) follows Kafka Connect.
        payload_as: PayloadEncoding = keyword_enum([
            ("raw", PayloadEncoding::Raw),
            ("text", PayloadEncoding::Text),
            ("json_string", PayloadEncoding::JsonString),
            ("compact", PayloadEncoding::Compact),
            ("expanded", PayloadEncoding::Expanded),
        ])
        .with_default("raw"),
        // Whether the source is MongoDB.
        reads_documents: bool = crate::key::constant_section(false),
        // The JSON members to drop from the payload. Used only with [`PayloadEncoding::Compact`] and [`PayloadEncoding::Expanded`].
        left_out: OmittedMembers = LeftOutKeys::section().map_to_settings(),
        /// Wraps the value, even a null, as `{"schema":…,"payload":…}`. Needs `payload_as: json_string`, or `expanded`
        /// with a `derived` schema.
        payload_schema: Option<ConnectSchemaSource> = debezium::connect_schema_parser().optional(),
        /// `derived` wraps each header as `{"schema":…,"payload":…}`. Needs `headers_as: json`.
        has_header_schemas: bool = keyword_enum([("none", false), ("derived", true)]).with_default("none").named("header_schema"),
        /// Writes times, decimals, bytes and arrays in headers, the key and `envelope_fields` as the server or [as
        /// Debezium](debezium-formats.md) does.
        column_formats: Option<DebeziumFormats> = debezium::column_formats_parser().with_default("server"),
        /// The columns that are not optional in a derived schema, besides the primary key.
        not_null_columns: Vec<String> = list("list of names", non_empty_text()).or_empty(),
        /// Wraps the value in [Debezium's CloudEvent](debezium-formats.md). Needs `payload_as: expanded` or
        /// `json_string`.
        debezium_cloudevent: Option<DebeziumCloudEvent> = debezium::cloudevent_parser().optional(),
        /// Makes the value a JSON object with `payload` and these members. Needs `raw_payload`.
        envelope_fields: Vec<(String, String)> = envelope_fields_parser().or_empty(),
        /// Sends a null payload as a null value. Otherwise its event is `invalid`, unless an envelope wraps the null.
        tombstone_on_null: bool = boolean().with_default(false).with_documented_default("`false`, unless `column_formats` or `layout: wolverine` is set"),
        /// Like `tombstone_on_null`, but also for an empty or blank text that is not binary. Needs `raw_payload`.
        tombstone_on_empty: bool = boolean().with_default(false),
        /// Makes an event `invalid` if it lacks its topic, aggregate type, aggregate id or event type.
        strict: bool = boolean().with_default(false),
        /// Sends a message that was written outside its transaction, which may have rolled back. Otherwise it is
        /// `invalid`.
        allow_non_transactional: bool = boolean().with_default(false).with_documented_default("`false`, unless `column_formats` is set"),
        /// The action for an [UPDATE](../operate/records.md#limits) of an outbox row, which is never an event.
        on_update: OnUpdate =
            keyword_enum([("skip", OnUpdate::Skip), ("warn", OnUpdate::Warn), ("halt", OnUpdate::Halt)])
                .with_default("skip")
                .with_documented_default(
                    "`skip`, unless a [unique index](../application.md#unique-indexes) makes the key required",
                ),
        // Whether the file sets `on_update`, or is DeltaForge's.
        permits_unique_indexes: bool = crate::key::constant_section(false),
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
    pub fn topic_column(&self) -> Option<FieldNames> {
        match (&self.topic, &self.columns.topic) {
            (_, Some(name)) => Some(name.clone()),
            (Some(TopicRule::Route(_)), None) => None,
            (Some(TopicRule::Template(_)) | None, None) => Some(OutboxColumns::TOPIC.into()),
        }
    }

    /// The settings that list several names for a record's key, value or header.
    pub fn name_lists(&self) -> impl Iterator<Item = &FieldNames> {
        let columns = &self.columns;
        let others = [
            self.key.as_ref().and_then(KeyRule::field).map(|field| &field.name),
            columns.headers.as_ref().map(|headers| &headers.values.name),
        ];
        let headers = self
            .additional_headers
            .iter()
            .filter_map(|(_, header)| Some(&header.field()?.name));
        let standard = columns.standard_to_custom_names().map(|(_, names)| names);
        standard
            .chain(others.into_iter().flatten())
            .chain(headers)
            .filter(|names| names.is_list())
    }
}

keys! {
    /// Selects the members to drop from the JSON objects in a payload, at every depth.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct OmittedMembers from LeftOutKeys {
        /// Removes null members at every depth. Needs `payload_as: compact` or `expanded`.
        null_members: bool = boolean().with_default(false).named("drop_null_members"),
        /// Removes members that are empty arrays, at every depth. Needs `payload_as: compact` or `expanded`.
        empty_arrays: bool = boolean().with_default(false).named("drop_empty_arrays"),
    }
}

pub(crate) fn outbox_section() -> Section<OutboxConfig> {
    OutboxKeys::section()
        .with_cross_key_check(warn_of_deltaforge_header)
        .with_cross_key_check(check_layout_and_set_defaults)
        .with_cross_key_check(set_default_permissions)
        .with_cross_key_check(reject_keys_without_effect)
        .with_cross_key_check(reject_keys_needing_connect_json)
        .with_cross_key_check(remember_keys_for_later_checks)
        .map_to_settings()
        .and_then(reject_forms_in_connect_formats)
}

/// Kafka Connect's formats write a field by its column's type, so they would undo another form.
fn reject_forms_in_connect_formats(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    config: OutboxConfig,
) -> ReadResult<OutboxConfig> {
    let has_form = |field: &FieldSource| field.form != FieldForm::Text;
    let has_key_form = config.key.as_ref().and_then(KeyRule::field).is_some_and(has_form);
    let own_headers = config.columns.headers.iter().map(|headers| &headers.values);
    let additional_headers = config
        .additional_headers
        .iter()
        .filter_map(|(_, header)| header.field());
    let has_header_form = own_headers.chain(additional_headers).any(has_form);
    let clashes = [
        ("key_as", has_key_form && config.key_as == KeyEncoding::Json),
        (
            "headers_as",
            has_header_form && config.headers_as == HeaderEncoding::Json,
        ),
        (
            "column_formats",
            has_form(&config.columns.payload) && config.column_formats.is_some(),
        ),
    ];
    match clashes
        .iter()
        .find_map(|(key, clashes)| whole.child(key).filter(|_| *clashes))
    {
        Some(field) => {
            Err(reader.refuse_value(&field, "cannot be combined with a field's `as`: remove one of the two"))
        }
        None => Ok(config),
    }
}

fn warn_of_deltaforge_header(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>, keys: &mut OutboxKeys) {
    let fixed = keys.fixed_headers.value.iter().flatten().map(|(name, _)| name);
    let additional = keys.additional_headers.value.iter().flatten().map(|(name, _)| name);
    if reader.is_deltaforge_file() && !fixed.chain(additional).any(|name| name == "df-source-kind") {
        reader.add_warning(
            whole,
            diagnosis!("unlike DeltaForge, tailpost sends no header `df-source-kind`")
                .with_remedy("to keep it, add `fixed_headers: {df-source-kind: outbox}`"),
        );
    }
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
        columns.headers = Some(TableLayout::HEADERS.to_owned().into());
    }
    if !keys.raw_payload.is_set() {
        keys.raw_payload.value = Ok(true);
    }
}

/// A file with Debezium's formats sends what Debezium sends, and Wolverine writes tombstones on purpose.
fn set_default_permissions(_: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut OutboxKeys) {
    let follows_debezium = matches!(keys.column_formats.value, Ok(Some(_)));
    if !keys.tombstone_on_null.is_set() {
        keys.tombstone_on_null.value =
            Ok(follows_debezium || matches!(keys.layout.value, Ok(Some(TableLayout::Wolverine))));
    }
    if !keys.allow_non_transactional.is_set() {
        keys.allow_non_transactional.value = Ok(follows_debezium);
    }
    if let Ok(columns) = &mut keys.columns.value
        && follows_debezium
        && columns.due_at == DueField::ByName
    {
        columns.due_at = DueField::None;
    }
    keys.permits_missing_fields.value =
        Ok(keys.on_missing.is_set() && matches!(keys.on_missing.value, Ok(OnMissing::Skip)));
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
    if derives_value {
        keys.payload_schema
            .reject_if_set_but_not_allowed(is_json, reader, NEEDS_JSON);
    } else {
        keys.payload_schema.reject_if_set_but_not_allowed(
            is_string,
            reader,
            "has no effect without `payload_as: json_string`",
        );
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
    keys.permits_unique_indexes.value = Ok(keys.on_update.is_set() || reader.is_deltaforge_file());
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
