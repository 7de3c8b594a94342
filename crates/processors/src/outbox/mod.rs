//! The outbox processor, which turns an application's message or an inserted outbox row into a record.
//!
//! Edge cases are handled as follows:
//! - If a JSON member occurs twice, the last value wins, as in jsonb. The payload's contents are not inspected.
//! - Empty text does not count as a topic or key. An empty header is kept.
//! - An event is invalid if a field for its topic, key or headers cannot be converted to text (half a surrogate pair,
//!   or bytes that are not UTF-8). An object, an array or null only counts as having no text.
//! - SQL NULL is a null payload. The JSON text `null` in a json column is a payload of four bytes.
//! - The key comes from the processor's template or, without a template, from the aggregate id. If that gives no key,
//!   the sink's template is used.
//! - A derived event id is the text of the event's position, without a prefix.
//! - In an envelope, a payload of unknown type (a text or binary column, or a message that is not an object) is
//!   embedded as JSON if it parses as JSON. Otherwise it becomes a JSON string.

mod almost_json;
mod connect_json;
mod debezium;
mod due_time;
mod duplicate_ids;
mod field_headers;
mod id_scope;
mod idempotency;
mod library_envelope;
mod noted_outboxes;
mod payload;
mod record_parts;
mod retry_overrides;
mod stored_headers;

use std::convert::Infallible;
use std::sync::Arc;

use connect_json::SchemaEnvelope;
use debezium::{DebeziumColumnReader, DebeziumValueWrapper, build_fixed_headers};
use due_time::DueTimeCheck;
use duplicate_ids::DuplicateIdDetector;
use field_headers::TraceColumn;
pub(super) use id_scope::EventIdNamespaces;
use idempotency::IdempotencyHeader;
use noted_outboxes::NotedOutboxes;
use payload::PayloadEncoder;
use record_parts::{ColumnSlots, FormedField, HeaderMapping, KeySource, RecordMapping, register_required_fields};
use retry_overrides::RetryFieldSlots;
pub use stored_headers::stored_header_values;
use tailpost_config::pipeline::{
    AdditionalHeader, ConnectSchemaSource, EventIdField, FieldForm, KeyRule, OnMissing, OnUpdate, SinkPayloadSource,
    TopicRule,
};
use tailpost_config::syntax::pattern::OutboxPattern;
use tailpost_config::{MongodbSourceConfig, pipeline};
use tailpost_core::event::{Change, ChangeEvent, LogMessage, Operation, RowChange, SelectedAs};
use tailpost_core::record::{EventMetadata, HeaderList, OrderingKey, Record};
use tailpost_core::skip::SkipReason;

use super::encoding::{RecordToEncode, SchemaSelectorFields};
use super::envelope::EnvelopeWriter;
use super::error::{EventProblem, PartialRecord, ProcessError};
use super::field::lookup::{ChangeProperties, OutboxField};
use super::field::{EventFields, FieldRegistry, FieldValue};
use super::routing::exchange::ExchangeTemplate;
use super::routing::ordering::CompiledOrdering;
use super::routing::topic::{ProcessorTopic, SinkTopic, TopicNameBuilder, TopicResolver};
use super::routing::url::UrlTemplate;
use super::template::CompiledTemplate;
use super::template::sink_payload::PayloadTemplate;
use super::{ProcessEvent, ProcessOutcome, SinkRecordSettings, SinkTarget, StepOutcome};

/// A processor of type `outbox`.
#[derive(Debug)]
pub(crate) struct OutboxProcessor {
    pub(super) id: Arc<str>,
    /// The number of events that this processor took since the count was last taken.
    taken: u64,
    tables: Vec<OutboxPattern>,
    on_update: OnUpdate,
    source_id: String,
    mapping: RecordMapping,
    type_header: Option<Arc<str>>,
    target: OutboxDestinationResolver,
    /// The ordering to put in each record's metadata; `None` if records need no metadata.
    metadata_ordering: Option<CompiledOrdering<OutboxField>>,
    /// `None` unless the sink's target compares ids.
    id_scopes: Option<EventIdNamespaces>,
    /// The templates of the extra fields for the audit log, in the configured order.
    audited: Vec<CompiledTemplate<OutboxField>>,
    /// How to write a payload that is sent unwrapped; `None` if the payload is wrapped in the envelope.
    payload_form: Option<PayloadEncoder>,
    value_wrapper: Option<DebeziumValueWrapper>,
    /// The sink's template for the value, which replaces the payload and the envelope.
    payload_template: Option<PayloadTemplate<OutboxField>>,
    envelope: EnvelopeWriter,
    /// `None` unless the sink encodes this processor's records.
    schema_fields: Option<SchemaSelectorFields>,
    /// The outboxes whose events lacked the aggregate id for their key.
    keyless: NotedOutboxes,
    due_time: DueTimeCheck,
    /// `None` with a library's layout: a library may send one message to several destinations under one id.
    duplicate_ids: Option<DuplicateIdDetector>,
    permits_null_values: bool,
    permits_non_transactional: bool,
    library: Option<pipeline::TableLayout>,
}

/// Determines the topic or URL of an event's record.
#[derive(Debug)]
enum OutboxDestinationResolver {
    Topic(TopicResolver),
    /// The topic is a routing key within an exchange.
    Exchange(TopicResolver, Box<ExchangeTemplate<OutboxField>>),
    Url(UrlTemplate<OutboxField>),
}

impl OutboxDestinationResolver {
    fn new(
        config: &pipeline::OutboxConfig,
        sink: &SinkRecordSettings<'_>,
        own: Option<ProcessorTopic>,
        names: &mut FieldRegistry,
    ) -> Self {
        let topic = match sink.target {
            SinkTarget::Url(url) => return Self::Url(UrlTemplate::new(url, |path| OutboxField::new(path, names))),
            SinkTarget::Topic(topic) => topic,
        };
        let cascade = TopicResolver {
            own,
            sink: SinkTopic::new(topic, sink.has_tables, names),
            sink_key: sink.naming.key,
            column: config.topic_column().map(|name| names.register_names(&name)),
            default_topic: config.default_topic.clone(),
            strict: config.strict,
            names: TopicNameBuilder::for_sink(sink.naming),
        };
        match sink.naming.exchange {
            None => Self::Topic(cascade),
            Some(exchange) => {
                let exchange = ExchangeTemplate::new(exchange, |path| OutboxField::new(path, names));
                Self::Exchange(cascade, Box::new(exchange))
            }
        }
    }

    fn resolve_destination<'a>(
        &mut self,
        fields: &EventFields<'a>,
        facts: ChangeProperties<'a>,
        names: &FieldRegistry,
    ) -> Result<Arc<str>, EventProblem> {
        match self {
            Self::Topic(cascade) => cascade.resolve_topic(fields, facts, names),
            Self::Exchange(cascade, exchange) => {
                let routing_key = cascade.resolve_topic(fields, facts, names)?;
                exchange.prepend_exchange(&routing_key, |place, name| place.text(fields, facts, name))
            }
            Self::Url(template) => template.render_url(|place, name| place.text(fields, facts, name)),
        }
    }
}

/// A change that can be an outbox event.
#[derive(Debug, Clone, Copy)]
pub(super) enum OutboxChange<'a> {
    Message(&'a LogMessage),
    Insert(&'a RowChange),
}

impl<'a> OutboxChange<'a> {
    fn change_properties(self, source_id: &'a str) -> ChangeProperties<'a> {
        match self {
            Self::Message(message) => ChangeProperties::from_message(source_id, message),
            Self::Insert(row) => ChangeProperties::from_row(source_id, row),
        }
    }

    fn id_generation(self) -> Option<i64> {
        match self {
            Self::Message(_) => None,
            Self::Insert(row) => row.table.id_generation,
        }
    }

    pub(super) fn from_event(event: &'a ChangeEvent) -> Option<Self> {
        match &event.change {
            _ if event.selection != SelectedAs::Outbox => None,
            Change::Message(message) => Some(Self::Message(message)),
            Change::Row(row) => (row.operation == Operation::Insert).then_some(Self::Insert(row)),
            Change::Oversized(_) | Change::Unreadable(_) => None,
        }
    }
}

/// Registers the fields that `columns` names. Retry fields apply only to a sink that retries single events.
fn register_outbox_column_names(
    config: &pipeline::OutboxConfig,
    sink: &SinkRecordSettings<'_>,
    names: &mut FieldRegistry,
) -> ColumnSlots {
    let headers = config.columns.headers.as_ref();
    ColumnSlots {
        payload: match sink.payload {
            SinkPayloadSource::Field(name) => names.register_name_or_dotted_path(name),
            SinkPayloadSource::Usual | SinkPayloadSource::Template(_) => {
                names.register_names(&config.columns.payload.name)
            }
        },
        is_payload_base64: *sink.payload == SinkPayloadSource::Usual
            && config.columns.payload.form == FieldForm::Base64,
        aggregate_type: names.register_names(&config.columns.aggregate_type),
        aggregate_id: names.register_names(&config.columns.aggregate_id),
        event_type: names.register_names(&config.columns.event_type),
        event_id: match config.columns.event_id.written_names() {
            Some(written) => Some(names.register_names(written)),
            None => config.columns.event_id.name().map(|name| names.register_name(name)),
        },
        document_id: config
            .reads_documents
            .then(|| names.register_name_or_dotted_path(MongodbSourceConfig::KEY)),
        event_id_scope: Vec::from_iter(
            config
                .columns
                .event_id
                .scope()
                .iter()
                .map(|name| names.register_name_or_dotted_path(name)),
        ),
        is_default_id: config.columns.event_id == EventIdField::Default,
        timestamp: config
            .columns
            .timestamp
            .as_ref()
            .map(|column| (names.register_names(&column.name), config.timestamp_unit_and_zone())),
        partition: config.columns.partition.as_ref().map(|name| names.register_names(name)),
        headers: headers.map(|headers| FormedField::new(&headers.values, names)),
        header_names: headers
            .and_then(|headers| headers.names.as_ref())
            .map(|name| names.register_name_or_dotted_path(name)),
        trace: config
            .columns
            .trace
            .as_ref()
            .map(|name| TraceColumn::new(names.register_names(name))),
        retry: if sink.retries {
            RetryFieldSlots::new(&config.columns.retry, names)
        } else {
            RetryFieldSlots::new(&pipeline::RetryColumns::default(), names)
        },
    }
}

fn build_header_mapping(config: &pipeline::OutboxConfig, names: &mut FieldRegistry) -> HeaderMapping {
    let (mut additional, mut binary, mut templates) = (Vec::new(), Vec::new(), Vec::new());
    for (name, header) in &config.additional_headers {
        let name = Arc::<str>::from(name.as_str());
        match header {
            AdditionalHeader::Field(field) if field.form == FieldForm::Text => {
                additional.push((name, names.register_names(&field.name)));
            }
            AdditionalHeader::Field(field) => binary.push((name, FormedField::new(field, names))),
            AdditionalHeader::Template(template) => {
                templates.push((name, CompiledTemplate::new(template, |path| names.register_path(path))));
            }
        }
    }
    let name = |name: &Option<String>| name.as_deref().map(Arc::from);
    HeaderMapping {
        event_id: name(&config.header_names.event_id),
        aggregate_type: name(&config.header_names.aggregate_type),
        aggregate_id: name(&config.header_names.aggregate_id),
        event_type: name(&config.header_names.event_type),
        additional,
        binary,
        templates,
        on_missing: config.on_missing,
        fixed: build_fixed_headers(config),
        has_schemas: config.has_header_schemas,
        on_null: config.on_null,
        form: config.headers_as,
        json_as: config.json_as,
    }
}

impl OutboxProcessor {
    /// Builds the processor from its configuration and from the sink's templates.
    pub(super) fn new(
        config: &pipeline::OutboxConfig,
        sink: &SinkRecordSettings<'_>,
        envelope: EnvelopeWriter,
    ) -> Self {
        let mut names = FieldRegistry::with_origin(sink.database_of_messages);
        let columns = register_outbox_column_names(config, sink, &mut names);
        for (standard, name) in config.columns.standard_to_custom_names() {
            names.register_alias(standard, name);
        }
        let template = config.topic.as_ref().and_then(TopicRule::template);
        let template = template.map(|topic| CompiledTemplate::new(topic, |path| names.register_path(path)));
        let key = config.key.as_ref().map(|key| match key {
            KeyRule::Template(key) => KeySource::Template(CompiledTemplate::new(key, |path| names.register_path(path))),
            KeyRule::Field(field) => KeySource::Field(FormedField::new(field, &mut names)),
            KeyRule::Absent => KeySource::Absent,
        });
        let mut place = |path: &[String]| OutboxField::new(path, &mut names);
        let sink_key = sink.key.map(|template| CompiledTemplate::new(template, &mut place));
        let metadata_ordering = sink
            .metadata_ordering
            .map(|ordering| CompiledOrdering::new(ordering, &mut place));
        let audited = sink.audited.iter();
        let audited = audited
            .map(|(_, template)| CompiledTemplate::new(template, &mut place))
            .collect();
        let own = match &config.topic {
            Some(TopicRule::Route(route)) => Some(ProcessorTopic::Route {
                by: names.register_name_or_dotted_path(&route.by),
                route: route.clone(),
            }),
            Some(TopicRule::Template(_)) | None => template.map(ProcessorTopic::Template),
        };
        let target = OutboxDestinationResolver::new(config, sink, own, &mut names);
        let payload_template = match sink.payload {
            SinkPayloadSource::Template(template) => Some(PayloadTemplate::new(template, |path| {
                OutboxField::new(path, &mut names)
            })),
            SinkPayloadSource::Usual | SinkPayloadSource::Field(_) => None,
        };
        let headers = build_header_mapping(config, &mut names);
        let idempotency = config
            .idempotency
            .as_ref()
            .map(|idempotency| IdempotencyHeader::new(idempotency, &mut names));
        let payload_form = config
            .raw_payload
            .then(|| PayloadEncoder::new(config, columns.payload, &mut names));
        let value_wrapper = DebeziumValueWrapper::new(config, sink.source_id, columns.payload, &mut names);
        let demanded = match config.on_missing {
            OnMissing::Skip => Vec::new(),
            OnMissing::Reject => register_required_fields(config, &mut names),
        };
        let schema_fields = SchemaSelectorFields::new(sink.encoding, config, &mut names);
        let due_time = DueTimeCheck::new(config, &mut names);
        let mapping = RecordMapping {
            names,
            columns,
            headers,
            idempotency,
            key,
            sink_key,
            key_as: config.key_as,
            key_schema: SchemaEnvelope::from_fixed_schema(config.key_schema.as_ref()),
            derives_key_schema: config.key_schema == Some(ConnectSchemaSource::Derived),
            debezium: DebeziumColumnReader::new(config),
            keep_empty_key: config.keep_empty_key,
            demanded,
            strict: config.strict,
            permits_missing_fields: config.permits_missing_fields,
            names_aggregate_id: config.columns.written_keys.contains(&"aggregate_id")
                && !config.columns.aggregate_id.contains('.'),
            is_ordered_by_key: sink.is_ordered_by_key(),
            needs_payload: payload_template.is_none(),
        };
        Self {
            id: Arc::from(config.id.as_str()),
            taken: 0,
            source_id: sink.source_id.to_owned(),
            tables: config.tables.clone(),
            on_update: config.on_update,
            type_header: mapping.event_type_header_name(),
            mapping,
            target,
            metadata_ordering,
            id_scopes: sink.id_scopes.clone(),
            audited,
            payload_form,
            value_wrapper,
            payload_template,
            envelope,
            schema_fields,
            keyless: NotedOutboxes::default(),
            due_time,
            duplicate_ids: config.layout.is_none().then(DuplicateIdDetector::default),
            permits_null_values: config.tombstone_on_null || config.tombstone_on_empty,
            permits_non_transactional: config.allow_non_transactional,
            library: config.layout,
        }
    }

    /// The names of the message members and columns that this processor reads.
    pub(super) fn field_names(&self) -> &[String] {
        self.mapping.names.names()
    }

    pub(super) fn take_event_count(&mut self) -> u64 {
        std::mem::take(&mut self.taken)
    }

    /// The outboxes whose events lacked the aggregate id since the last call, each with the name of that field.
    pub(super) fn take_outboxes_without_key(&mut self) -> Vec<(String, String)> {
        let field = self.mapping.names.name(self.mapping.columns.aggregate_id);
        let outboxes = self.keyless.take_unreported().into_iter();
        outboxes.map(|outbox| (outbox, field.to_owned())).collect()
    }

    pub(super) fn allow_reused_ids(&mut self) {
        self.duplicate_ids = None;
    }

    /// The outboxes that gave one id to two events since the last call.
    pub(super) fn take_outboxes_with_duplicate_ids(&mut self) -> Vec<String> {
        let detector = self.duplicate_ids.as_mut();
        detector.map_or_else(Vec::new, DuplicateIdDetector::take_outboxes_with_duplicate_ids)
    }

    /// The event's id, if this processor made the record. The id is then the record's first header.
    pub(super) fn event_id_of_record<'r>(&self, record: &'r Record) -> Option<&'r [u8]> {
        let (names, header) = (&self.mapping.headers, record.headers.first()?);
        let is_own = Arc::ptr_eq(names.event_id.as_ref()?, &header.name);
        header
            .value
            .as_deref()
            .filter(|_| is_own)
            .map(|id| names.strip_schema_and_quotes(id))
    }

    /// The event's type, if this processor made the record and put the type into a header.
    pub(super) fn event_type_of_record<'r>(&self, record: &'r Record) -> Option<&'r [u8]> {
        let name = self.type_header.as_ref()?;
        let header = record.headers.iter().find(|header| Arc::ptr_eq(name, &header.name))?;
        Some(self.mapping.headers.strip_schema_and_quotes(header.value.as_deref()?))
    }

    /// The event's message or inserted row; `None` if the event does not belong to this processor's outboxes.
    pub(super) fn matching_outbox_change<'a>(&self, event: &'a ChangeEvent) -> Option<OutboxChange<'a>> {
        let change = OutboxChange::from_event(event)?;
        let is_taken = match change {
            OutboxChange::Message(message) => {
                self.matches_table_patterns(|pattern| pattern.matches_prefix(&message.prefix))
            }
            OutboxChange::Insert(row) => self.selects_table_of_row(row),
        };
        is_taken.then_some(change)
    }

    /// Whether the event is an UPDATE of one of this processor's outbox tables.
    fn is_outbox_update(&self, event: &ChangeEvent) -> bool {
        match &event.change {
            Change::Row(row) if event.selection == SelectedAs::Outbox && row.operation == Operation::Update => {
                self.selects_table_of_row(row)
            }
            _ => false,
        }
    }

    fn selects_table_of_row(&self, row: &RowChange) -> bool {
        self.matches_table_patterns(|pattern| {
            pattern.matches_table_with_case(row.table.name_case, &row.table.schema, &row.table.name)
        })
    }

    fn matches_table_patterns(&self, matches: impl Fn(&OutboxPattern) -> bool) -> bool {
        self.tables.is_empty() || self.tables.iter().any(matches)
    }

    /// Refuses a message that may stand for no committed change, or that has lost its fields.
    fn require_whole_message(
        &self,
        event: &ChangeEvent,
        message: &LogMessage,
        fields: &EventFields<'_>,
    ) -> Result<(), EventProblem> {
        if event.position.is_outside_transaction() && !self.permits_non_transactional {
            return Err(EventProblem::NotTransactional);
        }
        if !matches!(fields, EventFields::None { .. }) || self.mapping.permits_missing_fields {
            return Ok(());
        }
        let fault = almost_json::describe_fault(&message.content, &self.mapping);
        fault.map_or(Ok(()), |fault| Err(EventProblem::AlmostJson { fault }))
    }

    fn build_record(&mut self, event: &ChangeEvent, change: OutboxChange<'_>) -> Result<Record, EventProblem> {
        self.mapping.resolve_origin(change);
        let (fields, payload) = self.mapping.fields_and_payload(change)?;
        if let OutboxChange::Message(message) = change {
            self.require_whole_message(event, message, &fields)?;
        }
        self.mapping.require_room_for_generation(change)?;
        self.due_time.require_due(event, change, &fields, &self.mapping.names)?;
        let decoded = self.mapping.decode_payload(payload)?;
        let payload = decoded.as_ref().map_or(payload, FieldValue::Binary);
        let text = |slot| self.mapping.field_text(&fields, slot);
        let texts = self.mapping.read_standard_fields(change, &fields, text)?;
        if let Some(duplicate_ids) = &mut self.duplicate_ids {
            duplicate_ids.sample_id_for_duplicate_check(event, change, &texts, payload);
        }
        if self.mapping.strict {
            self.mapping.require_standard_fields(&texts)?;
        }
        self.mapping.require_additional_fields(&fields)?;
        let facts = change.change_properties(&self.source_id);
        let topic = self.target.resolve_destination(&fields, facts, &self.mapping.names)?;
        let ordering = self.metadata_ordering.as_ref();
        let metadata = ordering.map(|ordering| {
            let mut metadata = self
                .mapping
                .build_metadata(event, (&fields, facts), &texts, ordering, &self.audited)?;
            if let Some(scopes) = &mut self.id_scopes {
                scopes.set_scope(&mut metadata, event, texts.explicit_event_id().map(|_| change));
            }
            Ok::<_, EventProblem>(metadata)
        });
        let timestamp_ms = self.mapping.timestamp_ms(&fields)?;
        let outbox = || texts.to_outbox_event(change, payload, timestamp_ms);
        let mut beside = HeaderList::new();
        let value = match (&self.payload_template, &self.payload_form) {
            (Some(template), _) => {
                let value = Some(template.render(event, |place| place.find(&fields, facts))?);
                self.envelope
                    .add_headers_for_unwrapped_payload(event, outbox, value.as_ref(), &mut beside)?;
                value
            }
            (None, Some(form)) => {
                let field = self.mapping.names.name(self.mapping.columns.payload);
                let value = match (
                    form.build_record_value(payload, field, &fields)?,
                    &mut self.value_wrapper,
                ) {
                    (Some(value), Some(wrapper)) => {
                        wrapper.wrap_with_schema_or_cloudevent(event, outbox(), &fields, &self.mapping.names, &value)?
                    }
                    (value, _) => value,
                };
                self.envelope
                    .add_headers_for_unwrapped_payload(event, outbox, value.as_ref(), &mut beside)?;
                value
            }
            (None, None) => self.envelope.encode_outbox_event(event, outbox(), &mut beside)?,
        };
        if value.is_none() && !self.permits_null_values {
            let field = self.mapping.names.name(self.mapping.columns.payload).to_owned();
            return Err(EventProblem::NullPayload { field });
        }
        let (mut headers, aggregate_id) = self.mapping.build_headers(event, &fields, texts, text)?;
        if !beside.is_empty() {
            headers.append(&mut beside);
        }
        self.mapping
            .push_idempotency_and_context_headers(&fields, &mut headers)?;
        let key = self.mapping.build_key(&fields, facts, aggregate_id)?;
        if key.is_none() && self.mapping.lacks_default_key(&fields) {
            self.keyless.note(change);
        }
        let by_key = matches!(self.metadata_ordering, Some(CompiledOrdering::Key));
        let metadata = metadata.map(|metadata| {
            Ok::<_, EventProblem>(EventMetadata {
                retry: self.mapping.read_retry_overrides(&fields)?,
                ..metadata?
            })
        });
        let metadata = metadata.transpose()?.map(|mut metadata| {
            if let (true, Some(key)) = (by_key, &key) {
                metadata.ordering = OrderingKey::Key(key.clone());
            }
            Box::new(metadata)
        });
        Ok(Record {
            topic,
            partition: self.mapping.partition(&fields)?,
            key,
            value,
            headers,
            timestamp_ms: timestamp_ms.unwrap_or_else(|| event.commit_time_us.div_euclid(1000)),
            metadata,
            encoded_from: self
                .schema_fields
                .as_ref()
                .map(|wanted| wanted.read(&fields, facts))
                .transpose()?,
        })
    }

    /// The known parts of the record for an event that another processor rejected; `None` if this processor would not
    /// take the event.
    pub(super) fn partial_record_if_matching(&mut self, event: &ChangeEvent) -> Option<PartialRecord> {
        let change = self.matching_outbox_change(event)?;
        self.mapping.resolve_origin(change);
        Some(self.partial_record(event, change))
    }

    /// The known parts of a record that could not be built. Fields without usable text are left out.
    fn partial_record(&mut self, event: &ChangeEvent, change: OutboxChange<'_>) -> PartialRecord {
        let fields = self
            .mapping
            .all_fields(change)
            .unwrap_or_else(|| self.mapping.names.fields_without_members());
        let facts = change.change_properties(&self.source_id);
        let text = |slot| Ok::<_, Infallible>(self.mapping.field_text(&fields, slot).ok().flatten());
        let Ok(texts) = self.mapping.read_standard_fields(change, &fields, text);
        let ordering = self.metadata_ordering.as_ref();
        let metadata = ordering.and_then(|ordering| {
            let metadata = self
                .mapping
                .build_metadata(event, (&fields, facts), &texts, ordering, &self.audited);
            let mut metadata = metadata.ok()?;
            if let Some(scopes) = &mut self.id_scopes {
                scopes.set_scope(&mut metadata, event, texts.explicit_event_id().map(|_| change));
            }
            Some(metadata)
        });
        let Ok((mut headers, aggregate_id)) = self.mapping.build_headers(event, &fields, texts, text);
        // Ignore errors here: one of these headers may be the reason why the record failed.
        let _ = self.mapping.push_idempotency_and_context_headers(&fields, &mut headers);
        PartialRecord {
            topic: self
                .target
                .resolve_destination(&fields, facts, &self.mapping.names)
                .ok(),
            key: self.mapping.build_key(&fields, facts, aggregate_id).ok().flatten(),
            headers,
            metadata: metadata.map(Box::new),
        }
    }
}

impl ProcessEvent for OutboxProcessor {
    /// Takes the messages and inserted rows that match both the source's `outbox` and this processor's `tables`.
    /// Applies `on_update` to updated outbox rows, and passes all other events on.
    fn process(&mut self, event: ChangeEvent) -> Result<StepOutcome, ProcessError> {
        if self.is_outbox_update(&event) {
            return match self.on_update {
                OnUpdate::Skip => Ok(StepOutcome::Done(ProcessOutcome::Skip(SkipReason::OutboxUpdate))),
                on_update => {
                    let problem = EventProblem::Updated { on_update };
                    Err(ProcessError::new(event, problem, PartialRecord::default()))
                }
            };
        }
        let Some(change) = self.matching_outbox_change(&event) else {
            return Ok(StepOutcome::Pass(event));
        };
        self.taken += 1;
        let record = match self.library {
            None => self.build_record(&event, change),
            Some(library) => library_envelope::wrap_in_outbox_library_envelope(library, &event).and_then(|wrapped| {
                let event = wrapped.as_ref().unwrap_or(&event);
                let change = self.matching_outbox_change(event).unwrap_or(change);
                self.build_record(event, change)
            }),
        };
        match record {
            Ok(record) if record.encoded_from.is_some() => Ok(StepOutcome::Encode(RecordToEncode { event, record })),
            Ok(record) => Ok(StepOutcome::Done(ProcessOutcome::Publish(record))),
            Err(problem) => {
                let partial_record = self.partial_record(&event, change);
                Err(ProcessError::new(event, problem, partial_record))
            }
        }
    }
}

#[cfg(test)]
mod tests;
