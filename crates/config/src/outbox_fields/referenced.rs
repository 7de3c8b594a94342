//! Lists the fields that a pipeline file reads from an outbox event, and what each is needed for.

use crate::pipeline::{
    AdditionalHeader, AuditConfig, EncodingConfig, FieldTest, IdempotencyKey, KeyRule, OnMissing, OrderingConfig,
    OutboxColumns, OutboxConfig, ProcessorConfig, QueueTarget, RetryColumns, SinkConfig, SinkPayloadSource,
    SourceConfig, TopicRule, ValidateConfig,
};
use crate::syntax::path::PathStep;
use crate::syntax::pattern::OutboxPattern;
use crate::syntax::template::{ROW_ORIGIN_FIELDS, Template, column_of_path, is_change_metadata};

const OUTBOX_PROCESSOR: &str = "the outbox processor";

#[derive(Debug, Clone)]
pub(super) struct ReferencedField {
    pub(super) name: String,
    /// The key in the pipeline file that names the field.
    pub(super) setting: String,
    /// The part of the file that has that key, such as "sink `k1`".
    pub(super) section: String,
    /// Whether the column name is tailpost's default. If so, a table may lack the column on purpose.
    pub(super) is_default: bool,
    pub(super) purpose: FieldPurpose,
    /// The fields that are read instead of `name`, if the table has one of them.
    pub(super) alternatives: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldPurpose {
    /// Neither a header nor the value has the field.
    Unsent,
    Key,
    /// A topic, an exchange or a URL.
    Destination,
    /// An event without the field is invalid.
    Required,
    /// An event without the field still becomes a record.
    Optional,
}

/// The fields of a filter, mask or validate processor.
#[derive(Debug, Clone)]
pub(super) struct InspectedFields {
    /// Empty if the processor applies to all tables.
    pub(super) tables: Vec<OutboxPattern>,
    pub(super) fields: Vec<ReferencedField>,
}

impl FieldPurpose {
    fn optional_unless(self, applies: bool) -> Self {
        if applies { self } else { Self::Optional }
    }
}

impl ReferencedField {
    fn new(section: &str, setting: &str, name: &str, purpose: FieldPurpose) -> Self {
        Self {
            name: name.to_owned(),
            setting: setting.to_owned(),
            section: section.to_owned(),
            is_default: false,
            purpose,
            alternatives: Vec::new(),
        }
    }

    /// Whether this field is read from `column`. A field name with dots may be a path into a JSON column.
    pub(super) fn reads_column(&self, column: &str) -> bool {
        let mut names = self.alternatives.iter().chain([&self.name]);
        names.any(|name| name == column || name.split('.').next() == Some(column))
    }
}

/// The fields of a template, in which a standard name follows `columns`.
fn fields_needed_by_template(
    outbox: &OutboxConfig,
    section: &str,
    setting: &str,
    template: &Template,
    purpose: FieldPurpose,
) -> Vec<ReferencedField> {
    // The outbox processor's own templates know neither `op` nor `source.name`.
    let is_built_in = |path: &[String]| {
        ROW_ORIGIN_FIELDS.contains(&path.join(".").as_str())
            || (section != OUTBOX_PROCESSOR && is_change_metadata(path))
    };
    let paths = template.fields().filter(|path| !is_built_in(path));
    let fields = paths.filter_map(<[String]>::first).map(|name| {
        match outbox
            .columns
            .standard_to_custom_names()
            .find(|(standard, _)| standard == name)
        {
            Some((_, renamed)) => ReferencedField {
                alternatives: vec![name.clone()],
                ..ReferencedField::new(section, setting, renamed, purpose)
            },
            None => ReferencedField::new(section, setting, name, purpose),
        }
    });
    fields.collect()
}

fn is_ordered_by_key(sink: &SinkConfig) -> bool {
    sink.ordering().is_none_or(|ordering| *ordering == OrderingConfig::Key)
}

/// The field that is the record's key, if all sinks keep their order by that key.
pub(super) fn field_that_separates_orders(outbox: &OutboxConfig, sinks: &[&SinkConfig]) -> Option<String> {
    let uses_record_key = |sink: &&SinkConfig| is_ordered_by_key(sink) && sink.key().is_none();
    match &outbox.key {
        _ if outbox.layout.is_some() || !sinks.iter().all(uses_record_key) => None,
        None => Some(outbox.columns.aggregate_id.clone()),
        Some(KeyRule::Field(field)) => Some(field.name.clone()),
        Some(KeyRule::Template(_) | KeyRule::Absent) => None,
    }
}

/// The fields for a record's key, value and headers.
pub(super) fn fields_needed_for_record(outbox: &OutboxConfig, sinks: &[&SinkConfig]) -> Vec<ReferencedField> {
    use FieldPurpose::{Key, Optional, Required};
    let needs_key = sinks.iter().any(|sink| is_ordered_by_key(sink) && sink.key().is_none());
    let columns = &outbox.columns;
    let additional = Required.optional_unless(outbox.on_missing == OnMissing::Reject);
    let keying = Key.optional_unless(needs_key && outbox.key.is_none());
    let named = |setting: &str, name: &str, purpose| ReferencedField::new(OUTBOX_PROCESSOR, setting, name, purpose);
    let mut fields = fields_named_in_columns(outbox, sinks, keying, additional);
    if outbox.strict {
        let standard = [&columns.aggregate_id, &columns.aggregate_type, &columns.event_type];
        fields.extend(standard.map(|name| named("strict", name, Required)));
    }
    for (key, name) in RetryColumns::KEYS.into_iter().zip(columns.retry.names()) {
        fields.extend(name.map(|name| named(&format!("columns.{key}"), name, Optional)));
    }
    let of_key = Key.optional_unless(needs_key);
    match &outbox.key {
        Some(KeyRule::Template(key)) => {
            fields.extend(fields_needed_by_template(outbox, OUTBOX_PROCESSOR, "key", key, of_key));
        }
        Some(KeyRule::Field(field)) => fields.push(named("key", &field.name, of_key)),
        Some(KeyRule::Absent) | None => {}
    }
    for (name, header) in &outbox.additional_headers {
        let setting = format!("additional_headers.{name}");
        fields.extend(match header {
            AdditionalHeader::Field(field) => vec![named(&setting, &field.name, additional)],
            AdditionalHeader::Template(template) => {
                fields_needed_by_template(outbox, OUTBOX_PROCESSOR, &setting, template, additional)
            }
        });
    }
    for (member, name) in &outbox.envelope_fields {
        fields.push(named(&format!("envelope_fields.{member}"), name, additional));
    }
    for name in columns.event_id.scope() {
        fields.push(named("columns.event_id", name, Optional));
    }
    fields.extend(
        outbox
            .not_null_columns
            .iter()
            .map(|name| named("not_null_columns", name, Optional)),
    );
    if let Some(template) = outbox
        .debezium_cloudevent
        .as_ref()
        .and_then(|event| event.event_type.as_ref())
    {
        fields.extend(fields_needed_by_template(
            outbox,
            OUTBOX_PROCESSOR,
            "debezium_cloudevent.type",
            template,
            Optional,
        ));
    }
    match outbox.idempotency.as_ref().map(|idempotency| &idempotency.key) {
        // `on_missing: reject` asks for the names as they are written.
        Some(IdempotencyKey::Sha256 { parts, .. }) if additional == Optional => {
            let of_part = |part| fields_needed_by_template(outbox, OUTBOX_PROCESSOR, "idempotency_key", part, Optional);
            fields.extend(parts.iter().flat_map(of_part));
        }
        Some(key) => fields.extend(
            key.input_fields()
                .map(|name| named("idempotency_key", name, additional)),
        ),
        None => {}
    }
    fields
}

/// `keying` is the purpose of the aggregate's id, and `additional` is the purpose of a field that `on_missing` governs.
fn fields_named_in_columns(
    outbox: &OutboxConfig,
    sinks: &[&SinkConfig],
    keying: FieldPurpose,
    additional: FieldPurpose,
) -> Vec<ReferencedField> {
    use FieldPurpose::{Optional, Required};
    let needs_payload = sinks
        .iter()
        .any(|sink| *sink.payload_source() == SinkPayloadSource::Usual);
    let columns = &outbox.columns;
    let headers = columns.headers.as_ref();
    let defaults = OutboxColumns::default();
    let [id, default_id] = [columns, &defaults].map(|columns| columns.event_id.name().map(str::to_owned));
    let mut fields = Vec::new();
    for (key, name, default, purpose) in [
        (
            "aggregate_id",
            Some(&columns.aggregate_id),
            Some(&defaults.aggregate_id),
            keying,
        ),
        (
            "aggregate_type",
            Some(&columns.aggregate_type),
            Some(&defaults.aggregate_type),
            if outbox.raw_payload && outbox.header_names.aggregate_type.is_none() {
                FieldPurpose::Unsent
            } else {
                Optional
            },
        ),
        (
            "event_type",
            Some(&columns.event_type),
            Some(&defaults.event_type),
            Optional,
        ),
        ("event_id", id.as_ref(), default_id.as_ref(), Optional),
        (
            "payload",
            needs_payload.then_some(&columns.payload.name),
            None,
            Required,
        ),
        (
            "topic",
            columns.topic.as_ref(),
            None,
            FieldPurpose::Destination.optional_unless(outbox.topic.is_none()),
        ),
        (
            "timestamp",
            columns.timestamp.as_ref().map(|column| &column.name),
            None,
            additional,
        ),
        ("partition", columns.partition.as_ref(), None, additional),
        ("headers", headers.map(|headers| &headers.values.name), None, additional),
        (
            "headers",
            headers.and_then(|headers| headers.names.as_ref()),
            None,
            additional,
        ),
        ("trace", columns.trace.as_ref(), None, Optional),
    ] {
        fields.extend(name.map(|name| ReferencedField {
            is_default: Some(name) == default,
            ..ReferencedField::new(OUTBOX_PROCESSOR, &format!("columns.{key}"), name, purpose)
        }));
    }
    fields
}

/// The fields of the topic rule, of the sinks and of the audit log.
pub(super) fn fields_needed_for_delivery(
    outbox: &OutboxConfig,
    source: &SourceConfig,
    sinks: &[&SinkConfig],
    audit: Option<&AuditConfig>,
) -> Vec<ReferencedField> {
    let mut fields = match &outbox.topic {
        Some(TopicRule::Template(topic)) => {
            fields_needed_by_template(outbox, OUTBOX_PROCESSOR, "topic", topic, FieldPurpose::Destination)
        }
        Some(TopicRule::Route(route)) => vec![ReferencedField::new(
            OUTBOX_PROCESSOR,
            "route.by",
            &route.by,
            FieldPurpose::Destination,
        )],
        None => Vec::new(),
    };
    fields.extend(
        sinks
            .iter()
            .flat_map(|sink| fields_needed_by_sink(outbox, source, sink)),
    );
    for (name, template) in audit.iter().flat_map(|audit| &audit.fields) {
        fields.extend(fields_needed_by_template(
            outbox,
            "the audit log",
            &format!("fields.{name}"),
            template,
            FieldPurpose::Optional,
        ));
    }
    fields
}

fn fields_needed_by_sink(outbox: &OutboxConfig, source: &SourceConfig, sink: &SinkConfig) -> Vec<ReferencedField> {
    use FieldPurpose::{Destination, Key, Required};
    let section = format!("sink `{}`", sink.id());
    let of_template =
        |setting, template, purpose| fields_needed_by_template(outbox, &section, setting, template, purpose);
    let unless_table_has = |column: &str, mut fields: Vec<ReferencedField>| {
        fields
            .iter_mut()
            .for_each(|field| field.alternatives.push(column.to_owned()));
        fields
    };
    let has_topic =
        outbox.topic.is_some() || outbox.columns.topic.is_some() || (outbox.default_topic.is_some() && !outbox.strict);
    let is_for_tables = |topic: &Template| source.selects_non_outbox_tables() && topic.uses_only_change_metadata();
    let mut fields = match (sink, sink.topic()) {
        (SinkConfig::Http(http), _) => of_template("url", &http.url, Destination),
        _ if has_topic => Vec::new(),
        (_, Some(topic)) if !outbox.strict && !is_for_tables(topic) => {
            let setting = sink.queue_target().map_or("topic", QueueTarget::topic_setting_name);
            unless_table_has(OutboxColumns::TOPIC, of_template(setting, topic, Destination))
        }
        _ => vec![ReferencedField::new(
            OUTBOX_PROCESSOR,
            "topic",
            OutboxColumns::TOPIC,
            Destination,
        )],
    };
    if let Some(QueueTarget::Rabbitmq(rabbitmq)) = sink.queue_target() {
        fields.extend(of_template("exchange", &rabbitmq.exchange, Destination));
    }
    if let (Some(key), None) = (sink.key(), &outbox.key) {
        let of_key = of_template("key", key, Key.optional_unless(is_ordered_by_key(sink)));
        fields.extend(unless_table_has(&outbox.columns.aggregate_id, of_key));
    }
    if let Some(OrderingConfig::Template(template)) = sink.ordering() {
        fields.extend(of_template("ordering_key", template, Key));
    }
    for (part, encoding) in sink.encoding().encodings_by_part() {
        for template in encoding.templates() {
            let template = template.with_field_replaced(EncodingConfig::TOPIC, "");
            fields.extend(fields_needed_by_template(
                outbox,
                &section,
                part.config_key(),
                &template,
                Required,
            ));
        }
    }
    match sink.payload_source() {
        SinkPayloadSource::Usual => {}
        SinkPayloadSource::Field(name) => fields.push(ReferencedField::new(&section, "payload_field", name, Required)),
        SinkPayloadSource::Template(template) => fields.extend(of_template("payload_template", template, Required)),
    }
    fields
}

/// `None` for an outbox processor, and for a processor that may be meant only for captured tables.
pub(super) fn fields_read_by_processor(processor: &ProcessorConfig, source: &SourceConfig) -> Option<InspectedFields> {
    let (id, tables, names): (_, _, Vec<_>) = match processor {
        ProcessorConfig::Filter(filter) if filter.outboxes => {
            let conditions = filter
                .conditions
                .iter()
                .filter(|condition| !matches!(condition.test, FieldTest::Exists(false)));
            let names = conditions.filter_map(|condition| column_of_path(&condition.field));
            (
                &filter.id,
                &filter.tables,
                names.map(|name| ("where", name, FieldPurpose::Optional)).collect(),
            )
        }
        ProcessorConfig::Mask(mask) if !mask.tables.is_empty() || !source.selects_non_outbox_tables() => {
            let names = mask.rules.iter().filter_map(|rule| match rule.path.steps().first()? {
                PathStep::Member(name) => Some(("rules", name, FieldPurpose::Optional)),
                PathStep::Item(_) | PathStep::EveryItem => None,
            });
            (&mask.id, &mask.tables, names.collect())
        }
        ProcessorConfig::Validate(validate) => (&validate.id, &validate.tables, fields_read_by_validator(validate)),
        ProcessorConfig::Outbox(_) | ProcessorConfig::Filter(_) | ProcessorConfig::Mask(_) => return None,
    };
    let section = format!("processor `{id}`");
    let fields = names
        .into_iter()
        .map(|(setting, name, purpose)| ReferencedField::new(&section, setting, name, purpose));
    Some(InspectedFields {
        tables: tables.clone(),
        fields: fields.collect(),
    })
}

/// The fields that a validate processor reads, each after the key that names it.
fn fields_read_by_validator(validate: &ValidateConfig) -> Vec<(&'static str, &String, FieldPurpose)> {
    use FieldPurpose::{Optional, Required};
    let mut paths = Vec::from_iter(
        validate
            .require_fields
            .iter()
            .map(|path| ("require_fields", path, Required)),
    );
    if validate.schemas.is_some() || !validate.require.is_empty() {
        paths.push(("payload", &validate.payload, Required));
    }
    if validate.schemas.is_some() || validate.require.iter().any(|rule| rule.event_types.is_some()) {
        paths.push(("event_type", &validate.event_type, Optional));
    }
    let version = validate.schemas.iter().flat_map(|schemas| &schemas.version);
    paths.extend(version.map(|path| ("version", path, Optional)));
    if let Some(sequence) = &validate.sequence {
        paths.push(("sequence.field", &sequence.field, Optional));
        paths.extend(sequence.per.iter().map(|path| ("sequence.per", path, Optional)));
    }
    let unique = validate.unique.iter().flat_map(|unique| &unique.key);
    paths.extend(unique.map(|path| ("unique.key", path, Optional)));
    let names = paths
        .into_iter()
        .filter_map(|(setting, path, purpose)| Some((setting, path.first()?, purpose)));
    names.collect()
}
