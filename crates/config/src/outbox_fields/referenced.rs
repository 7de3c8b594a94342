//! Lists the fields that a pipeline file reads from an outbox event, and what each is needed for.

use tailpost_core::row::Table;

use crate::pipeline::{
    AdditionalHeader, AuditConfig, DueField, EncodingConfig, EventIdField, FieldNames, FieldTest, IdempotencyKey,
    KeyRule, OnMissing, OrderingConfig, OutboxColumns, OutboxConfig, ProcessorConfig, QueueTarget, RetryColumns,
    SinkConfig, SinkPayloadSource, SourceConfig, TopicRule, ValidateConfig,
};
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
    /// The file names the field for a part of the record, which would be wrong without it.
    Named,
    /// A filter tests the field, or a mask hides it. `rule_columns` judges its absence.
    Rule,
    /// A table may lack the field of an additional header, but not because of a rename.
    Header,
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

    fn of_outbox(setting: &str, names: &FieldNames, purpose: FieldPurpose) -> Self {
        Self {
            alternatives: names.all().skip(1).cloned().collect(),
            ..Self::new(OUTBOX_PROCESSOR, setting, names, purpose)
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
                alternatives: renamed.all().skip(1).chain([name]).cloned().collect(),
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
pub(super) fn field_that_separates_orders(outbox: &OutboxConfig, sinks: &[&SinkConfig]) -> Option<FieldNames> {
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
    use FieldPurpose::{Header, Key, Named, Optional, Required};
    let needs_key = sinks.iter().any(|sink| is_ordered_by_key(sink) && sink.key().is_none());
    let columns = &outbox.columns;
    let additional = Required.optional_unless(outbox.on_missing == OnMissing::Reject);
    let keying = Key.optional_unless(needs_key && outbox.key.is_none());
    let named = |setting: &str, name: &str, purpose| ReferencedField::new(OUTBOX_PROCESSOR, setting, name, purpose);
    let listed = ReferencedField::of_outbox;
    // Without its partition or its idempotency key, a record is wrong, and not only shorter.
    let deciding = if additional == Optional && !outbox.permits_missing_fields {
        Named
    } else {
        additional
    };
    let mut fields = fields_named_in_columns(outbox, sinks, keying, (additional, deciding));
    if outbox.strict {
        let standard = [&columns.aggregate_id, &columns.aggregate_type, &columns.event_type];
        fields.extend(standard.map(|name| listed("strict", name, Required)));
    }
    for (key, name) in RetryColumns::KEYS.into_iter().zip(columns.retry.names()) {
        fields.extend(name.map(|name| named(&format!("columns.{key}"), name, Optional)));
    }
    let of_key = Key.optional_unless(needs_key);
    match &outbox.key {
        Some(KeyRule::Template(key)) => {
            fields.extend(fields_needed_by_template(outbox, OUTBOX_PROCESSOR, "key", key, of_key));
        }
        Some(KeyRule::Field(field)) => fields.push(listed("key", &field.name, of_key)),
        Some(KeyRule::Absent) | None => {}
    }
    let of_header = if deciding == Named { Header } else { additional };
    for (name, header) in &outbox.additional_headers {
        let setting = format!("additional_headers.{name}");
        fields.extend(match header {
            AdditionalHeader::Field(field) => vec![listed(&setting, &field.name, of_header)],
            AdditionalHeader::Template(template) => {
                fields_needed_by_template(outbox, OUTBOX_PROCESSOR, &setting, template, of_header)
            }
        });
    }
    for (member, name) in &outbox.envelope_fields {
        fields.push(named(&format!("envelope_fields.{member}"), name, additional));
    }
    for name in columns.event_id.scope() {
        fields.push(named("columns.event_id", name, Named));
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
            let of_part = |part| fields_needed_by_template(outbox, OUTBOX_PROCESSOR, "idempotency_key", part, deciding);
            fields.extend(parts.iter().flat_map(of_part));
        }
        Some(key) => fields.extend(key.input_fields().map(|name| named("idempotency_key", name, deciding))),
        None => {}
    }
    fields
}

/// `keying` is the purpose of the aggregate's id. `on_missing` governs the purposes `additional` and `deciding`.
fn fields_named_in_columns(
    outbox: &OutboxConfig,
    sinks: &[&SinkConfig],
    keying: FieldPurpose,
    (additional, deciding): (FieldPurpose, FieldPurpose),
) -> Vec<ReferencedField> {
    use FieldPurpose::{Destination, Named, Optional, Required, Unsent};
    let needs_payload = sinks
        .iter()
        .any(|sink| *sink.payload_source() == SinkPayloadSource::Usual);
    let columns = &outbox.columns;
    let headers = columns.headers.as_ref();
    let header_names = headers.and_then(|headers| headers.names.clone()).map(FieldNames::from);
    let default_id = (columns.event_id == EventIdField::Default).then(|| FieldNames::from(Table::ID));
    let is_type_sent = !outbox.raw_payload || outbox.header_names.aggregate_type.is_some();
    let due = match &columns.due_at {
        DueField::Named(names) => Some(names),
        DueField::ByName | DueField::None => None,
    };
    let standard = [
        ("aggregate_id", &columns.aggregate_id, keying),
        (
            "aggregate_type",
            &columns.aggregate_type,
            if is_type_sent { Optional } else { Unsent },
        ),
        ("event_type", &columns.event_type, Optional),
    ];
    let standard =
        standard.map(|(key, names, purpose)| (key, Some(names), purpose, !columns.written_keys.contains(&key)));
    let id = (
        "event_id",
        columns.event_id.written_names().or(default_id.as_ref()),
        Optional,
        default_id.is_some(),
    );
    let identifying = standard
        .into_iter()
        .chain([id])
        .map(|(key, names, purpose, is_default)| {
            (
                key,
                names,
                if purpose == Optional && !is_default {
                    Named
                } else {
                    purpose
                },
                is_default,
            )
        });
    let others = [
        ("payload", needs_payload.then_some(&columns.payload.name), Required),
        (
            "topic",
            columns.topic.as_ref(),
            Destination.optional_unless(outbox.topic.is_none()),
        ),
        (
            "timestamp",
            columns.timestamp.as_ref().map(|column| &column.name),
            additional,
        ),
        ("partition", columns.partition.as_ref(), deciding),
        ("headers", headers.map(|headers| &headers.values.name), additional),
        ("headers", header_names.as_ref(), additional),
        ("trace", columns.trace.as_ref(), Optional),
        ("due_at", due, Named),
    ];
    let all = identifying.chain(others.map(|(key, names, purpose)| (key, names, purpose, false)));
    let fields = all.filter_map(|(key, names, purpose, is_default)| {
        Some(ReferencedField {
            is_default,
            ..ReferencedField::of_outbox(&format!("columns.{key}"), names?, purpose)
        })
    });
    fields.collect()
}

/// The fields of the topic rule, of the sinks and of the audit log.
pub(super) fn fields_needed_for_delivery(
    outbox: &OutboxConfig,
    source: &SourceConfig,
    sinks: &[&SinkConfig],
    audit: Option<&AuditConfig>,
    is_deltaforge_file: bool,
) -> Vec<ReferencedField> {
    let may_fall_back = (is_deltaforge_file || outbox.permits_missing_fields) && !outbox.strict;
    let has_last_topic = outbox.default_topic.is_some() || sinks.iter().all(|sink| sink.topic().is_some());
    let mut fields = match &outbox.topic {
        Some(TopicRule::Template(topic)) => {
            let purpose = FieldPurpose::Destination.optional_unless(!(may_fall_back && has_last_topic));
            let mut fields = fields_needed_by_template(outbox, OUTBOX_PROCESSOR, "topic", topic, purpose);
            for field in fields.iter_mut().filter(|_| may_fall_back) {
                field
                    .alternatives
                    .extend(outbox.topic_column().iter().flat_map(FieldNames::all).cloned());
            }
            fields
        }
        Some(TopicRule::Route(route)) => vec![ReferencedField::new(
            OUTBOX_PROCESSOR,
            "route.by",
            &route.by,
            FieldPurpose::Destination.optional_unless(!(may_fall_back && outbox.default_topic.is_some())),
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
    let unless_table_has = |columns: &FieldNames, mut fields: Vec<ReferencedField>| {
        fields
            .iter_mut()
            .for_each(|field| field.alternatives.extend(columns.all().cloned()));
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
            unless_table_has(&OutboxColumns::TOPIC.into(), of_template(setting, topic, Destination))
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

/// The columns of a sink's key and ordering key for the changes of captured tables.
pub(super) fn keys_of_changes(sink: &SinkConfig) -> Vec<ReferencedField> {
    let ordering = match sink.ordering() {
        Some(OrderingConfig::Template(template)) => Some(template),
        _ => None,
    };
    let section = format!("sink `{}`", sink.id());
    let templates = [("key", sink.key()), ("ordering_key", ordering)].into_iter();
    let fields = templates.flat_map(|(setting, template)| {
        let columns = template
            .into_iter()
            .flat_map(Template::fields)
            .filter_map(column_of_path);
        Vec::from_iter(columns.map(|name| ReferencedField::new(&section, setting, name, FieldPurpose::Key)))
    });
    fields.collect()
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
                names.map(|name| ("where", name, FieldPurpose::Rule)).collect(),
            )
        }
        ProcessorConfig::Mask(mask) if !mask.tables.is_empty() || !source.selects_non_outbox_tables() => {
            let names = mask
                .rules
                .iter()
                .filter_map(|rule| Some(("rules", rule.first_name()?, FieldPurpose::Rule)));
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
