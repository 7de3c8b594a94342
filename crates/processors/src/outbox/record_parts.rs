//! Reads the parts of a record from an outbox event's fields: payload, key, headers, timestamp and partition.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_config::pipeline;
use tailpost_config::pipeline::{
    FieldForm, FieldSource, HeaderEncoding, JsonFieldEncoding, KeyEncoding, OnMissing, OnNull,
};
use tailpost_core::event::ChangeEvent;
use tailpost_core::record::{EventMetadata, Header, HeaderList, OrderingKey, RetryOverrides};
use tailpost_core::row::{DeclaredType, SqlScalar};
use tailpost_json::strip_connect_schema;
use tailpost_time::time_format::TimeFormat;

use super::connect_json::SchemaEnvelope;
use super::debezium::{DebeziumColumnReader, wrap_with_inferred_schema};
use super::field_headers::TraceColumn;
use super::idempotency::IdempotencyHeader;
use super::retry_overrides::RetryFieldSlots;
use super::{OutboxChange, connect_json, field_headers};
use crate::envelope::OutboxEvent;
use crate::error::EventProblem;
use crate::field::form::read_in_form;
use crate::field::lookup::{ChangeProperties, OutboxField};
use crate::field::{EventFields, FieldPath, FieldRegistry, FieldSlot, FieldText, FieldValue, field_text_or_error};
use crate::routing::ordering::CompiledOrdering;
use crate::template::header::{RenderedHeader, render_header_template};
use crate::template::{CompiledTemplate, RenderOutcome};

/// The configured mapping from an event's fields to the parts of its record.
#[derive(Debug)]
pub(super) struct RecordMapping {
    pub(super) names: FieldRegistry,
    pub(super) columns: ColumnSlots,
    pub(super) headers: HeaderMapping,
    pub(super) idempotency: Option<IdempotencyHeader>,
    pub(super) key: Option<KeySource>,
    pub(super) sink_key: Option<CompiledTemplate<OutboxField>>,
    pub(super) key_as: KeyEncoding,
    pub(super) key_schema: Option<SchemaEnvelope>,
    pub(super) derives_key_schema: bool,
    /// `None` if columns are written as the server prints them.
    pub(super) debezium: Option<DebeziumColumnReader>,
    pub(super) keep_empty_key: bool,
    /// The additional fields that an event must have, each with a description of its use for the error message.
    pub(super) demanded: Vec<(String, FieldSlot)>,
    pub(super) strict: bool,
    pub(super) permits_missing_fields: bool,
    /// Whether the pipeline file names a top-level field as the aggregate id.
    pub(super) names_aggregate_id: bool,
    pub(super) is_ordered_by_key: bool,
    /// Whether an event must have the payload's field.
    pub(super) needs_payload: bool,
}

#[derive(Debug)]
pub(super) enum KeySource {
    Template(CompiledTemplate<FieldPath>),
    Field(FormedField),
    Absent,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FormedField {
    pub(super) slot: FieldSlot,
    pub(super) form: FieldForm,
}

impl FormedField {
    pub(super) fn new(source: &FieldSource, names: &mut FieldRegistry) -> Self {
        Self {
            slot: names.register_names(&source.name),
            form: source.form,
        }
    }
}

#[derive(Debug)]
pub(super) struct ColumnSlots {
    pub(super) payload: FieldSlot,
    pub(super) is_payload_base64: bool,
    pub(super) aggregate_type: FieldSlot,
    pub(super) aggregate_id: FieldSlot,
    pub(super) event_type: FieldSlot,
    /// `None` if each id is derived.
    pub(super) event_id: Option<FieldSlot>,
    /// The field `_id`; `None` unless the rows are MongoDB's documents.
    pub(super) document_id: Option<FieldSlot>,
    /// The fields whose text comes before that of `event_id`.
    pub(super) event_id_scope: Vec<FieldSlot>,
    /// Whether the pipeline file leaves the field with the id to the default.
    pub(super) is_default_id: bool,
    pub(super) timestamp: Option<(FieldSlot, TimeFormat)>,
    pub(super) partition: Option<FieldSlot>,
    pub(super) headers: Option<FormedField>,
    /// The array with the names for the values in `headers`.
    pub(super) header_names: Option<FieldSlot>,
    pub(super) trace: Option<TraceColumn>,
    pub(super) retry: RetryFieldSlots,
}

#[derive(Debug)]
pub(super) struct HeaderMapping {
    pub(super) event_id: Option<Arc<str>>,
    pub(super) aggregate_type: Option<Arc<str>>,
    pub(super) aggregate_id: Option<Arc<str>>,
    pub(super) event_type: Option<Arc<str>>,
    pub(super) additional: Vec<(Arc<str>, FieldSlot)>,
    /// The additional headers that are not text.
    pub(super) binary: Vec<(Arc<str>, FormedField)>,
    pub(super) templates: Vec<(Arc<str>, CompiledTemplate<FieldPath>)>,
    pub(super) on_missing: OnMissing,
    pub(super) on_null: OnNull,
    pub(super) form: HeaderEncoding,
    pub(super) json_as: JsonFieldEncoding,
    pub(super) has_schemas: bool,
    pub(super) fixed: HeaderList,
}

impl HeaderMapping {
    /// A header's value without its schema and its quotes.
    pub(super) fn strip_schema_and_quotes<'v>(&self, value: &'v [u8]) -> &'v [u8] {
        match self.form {
            HeaderEncoding::Text => value,
            HeaderEncoding::Json => match strip_connect_schema(value) {
                [b'"', text @ .., b'"'] => text,
                literal => literal,
            },
        }
    }

    fn push_template_headers(&self, fields: &EventFields<'_>, headers: &mut HeaderList) -> Result<(), EventProblem> {
        for (name, template) in &self.templates {
            let value = match render_header_template(template, fields)? {
                RenderedHeader::Text(text) => Some(connect_json::encode_text_header(self.form, &text)),
                RenderedHeader::Null if self.on_null == OnNull::Keep => {
                    connect_json::encode_header(self.form, FieldValue::Null, None)
                }
                RenderedHeader::Missing(field) if self.on_missing == OnMissing::Reject => {
                    return Err(EventProblem::NoAdditionalField {
                        place: format!("the header `{name}`"),
                        field: field.to_owned(),
                    });
                }
                RenderedHeader::Null | RenderedHeader::Nested | RenderedHeader::Missing(_) => continue,
            };
            let name = Arc::clone(name);
            headers.push(Header { name, value });
        }
        Ok(())
    }

    /// Gives headers that come from no column their schemas, if headers have schemas.
    fn add_inferred_schemas(&self, headers: &mut [Header]) {
        for Header { name, value } in headers.iter_mut().filter(|_| self.has_schemas) {
            *value = value.as_ref().map(|json| wrap_with_inferred_schema(name, json));
        }
    }
}

/// The text of an event's four standard fields, which become headers.
pub(super) struct StandardFieldTexts<'a> {
    /// The event's own id, and its field if it comes from only one.
    event_id: Option<(Option<FieldSlot>, FieldText<'a>)>,
    aggregate_type: Option<FieldText<'a>>,
    pub(super) aggregate_id: Option<FieldText<'a>>,
    pub(super) event_type: Option<FieldText<'a>>,
}

impl StandardFieldTexts<'_> {
    /// `None` if the event's id is derived from its position.
    pub(super) fn explicit_event_id(&self) -> Option<&str> {
        self.event_id.as_ref().map(|(_, id)| id.as_str())
    }

    /// Collects the parts of the event that an envelope uses. `timestamp_ms` is the event's own timestamp, if it has
    /// one.
    pub(super) fn to_outbox_event<'e>(
        &'e self,
        change: OutboxChange<'e>,
        payload: FieldValue<'e>,
        timestamp_ms: Option<i64>,
    ) -> OutboxEvent<'e> {
        OutboxEvent {
            change,
            payload,
            id: self.explicit_event_id(),
            event_type: self.event_type.as_ref().map(FieldText::as_str),
            aggregate_id: self.aggregate_id.as_ref().map(FieldText::as_str),
            time_us: timestamp_ms.map(|millis| millis.saturating_mul(1000)),
        }
    }
}

/// The additional configured fields that `on_missing: reject` requires. The trace field is not required, because a
/// missing trace must not reject an event.
pub(super) fn register_required_fields(
    config: &pipeline::OutboxConfig,
    names: &mut FieldRegistry,
) -> Vec<(String, FieldSlot)> {
    let of_header = |header: &str| format!("the header `{header}`");
    let headers = config.additional_headers.iter();
    let headers = headers.filter_map(|(name, header)| Some((of_header(name), header.field()?.name.clone())));
    let members = config.envelope_fields.iter();
    let members = members.map(|(member, field)| (format!("the value's member `{member}`"), field.clone().into()));
    let columns = &config.columns;
    let columns = [
        (
            "columns.timestamp",
            columns.timestamp.as_ref().map(|column| &column.name),
        ),
        ("columns.partition", columns.partition.as_ref()),
        (
            "columns.headers",
            columns.headers.as_ref().map(|headers| &headers.values.name),
        ),
    ];
    let columns = columns
        .into_iter()
        .filter_map(|(key, field)| Some((format!("`{key}`"), field?.clone())));
    let idempotency = config.idempotency.iter().flat_map(|idempotency| {
        let place = of_header(&idempotency.header);
        idempotency
            .key
            .input_fields()
            .map(move |field| (place.clone(), field.clone().into()))
    });
    headers
        .chain(members)
        .chain(columns)
        .chain(idempotency)
        .map(|(place, field)| (place, names.register_names(&field)))
        .collect()
}

impl RecordMapping {
    /// The header with the event's type: the standard one, or else an additional one. Debezium's column is `type`.
    pub(super) fn event_type_header_name(&self) -> Option<Arc<str>> {
        let is_type = |slot| slot == self.columns.event_type || self.names.name(slot) == "type";
        let additional = self.headers.additional.iter().find(|(_, slot)| is_type(*slot));
        self.headers
            .event_type
            .as_ref()
            .or(additional.map(|(name, _)| name))
            .cloned()
    }

    pub(super) fn resolve_origin(&mut self, change: OutboxChange<'_>) {
        match change {
            OutboxChange::Insert(row) => _ = self.names.resolve_columns_if_new_table(&row.table),
            OutboxChange::Message(message) => self.names.resolve_prefix(&message.prefix),
        }
    }

    /// Returns the event's fields and its payload, after [`Self::resolve_origin`].
    pub(super) fn fields_and_payload<'a>(
        &'a self,
        change: OutboxChange<'a>,
    ) -> Result<(EventFields<'a>, FieldValue<'a>), EventProblem> {
        let fields = match (self.all_fields(change), change) {
            (Some(fields), _) => fields,
            (None, OutboxChange::Message(message)) => {
                return Ok((
                    self.names.fields_without_members(),
                    FieldValue::Binary(&message.content),
                ));
            }
            (None, OutboxChange::Insert(_)) => return Err(EventProblem::NoNewRow),
        };
        match fields.field(self.columns.payload) {
            FieldValue::Missing if self.needs_payload => Err(EventProblem::NoPayload {
                field: self.names.name(self.columns.payload).to_owned(),
            }),
            payload => Ok((fields, payload)),
        }
    }

    /// The payload's bytes if the field has them in Base64. An empty text stays, because it may mean a tombstone.
    #[inline]
    pub(super) fn decode_payload(&self, payload: FieldValue<'_>) -> Result<Option<Bytes>, EventProblem> {
        if !self.columns.is_payload_base64 {
            return Ok(None);
        }
        let decoded = read_in_form(payload, FieldForm::Base64, self.names.name(self.columns.payload))?;
        Ok(decoded.filter(|bytes| !bytes.is_empty() || payload.is_json_string()))
    }

    fn read_formed_field(&self, fields: &EventFields<'_>, field: FormedField) -> Result<Option<Bytes>, EventProblem> {
        read_in_form(fields.field(field.slot), field.form, self.names.name(field.slot))
    }

    /// The event's fields; `None` for a message that is not a JSON object, or for a change without a new row.
    pub(super) fn all_fields<'a>(&'a self, change: OutboxChange<'a>) -> Option<EventFields<'a>> {
        match change {
            OutboxChange::Message(message) => self.names.extract_message_fields(&message.content),
            OutboxChange::Insert(row) => Some(self.names.row_fields(&row.table, row.after.as_ref()?, None)),
        }
    }

    pub(super) fn field_text<'a>(
        &self,
        fields: &EventFields<'a>,
        slot: FieldSlot,
    ) -> Result<Option<FieldText<'a>>, EventProblem> {
        field_text_or_error(fields.field(slot), self.names.name(slot))
    }

    /// Reads the four standard fields that become headers.
    pub(super) fn read_standard_fields<'a, E>(
        &self,
        change: OutboxChange<'_>,
        fields: &EventFields<'a>,
        text: impl Fn(FieldSlot) -> Result<Option<FieldText<'a>>, E>,
    ) -> Result<StandardFieldTexts<'a>, E> {
        let event_id = match (self.columns.event_id, change) {
            (_, OutboxChange::Insert(row)) if row.table.id_restarts && self.columns.is_default_id => None,
            (Some(slot), _) if self.columns.event_id_scope.is_empty() => text(slot)?
                .filter(|id| !id.as_str().is_empty())
                .map(|id| (Some(slot), id)),
            (Some(slot), _) => self.join_event_id(slot, &text)?.map(|id| (None, FieldText::Made(id))),
            (None, _) => None,
        };
        let event_id = match (event_id, change.id_generation()) {
            (Some((_, id)), Some(generation)) => Some((None, FieldText::Made(format!("{}-{generation}", id.as_str())))),
            (event_id, _) => event_id,
        };
        let mut texts = StandardFieldTexts {
            event_id,
            aggregate_type: text(self.columns.aggregate_type)?,
            aggregate_id: text(self.columns.aggregate_id)?,
            event_type: text(self.columns.event_type)?,
        };
        if let Some(document_id) = self.columns.document_id {
            self.complete_texts_of_document(&mut texts, fields, document_id);
        }
        Ok(texts)
    }

    /// A nested document can be a key or an id. An id never comes from the position, which a backfill does not have.
    fn complete_texts_of_document<'a>(
        &self,
        texts: &mut StandardFieldTexts<'a>,
        fields: &EventFields<'a>,
        document_id: FieldSlot,
    ) {
        let nested = |slot| fields.field(slot).nested_text();
        // Debezium has its own form of a nested key.
        if texts.aggregate_id.is_none() && self.debezium.is_none() {
            texts.aggregate_id = nested(self.columns.aggregate_id);
        }
        if let (None, Some(slot)) = (&texts.event_id, self.columns.event_id) {
            let named = nested(slot).filter(|_| self.columns.event_id_scope.is_empty());
            let own = || nested(document_id).or_else(|| fields.field(document_id).text().ok()?);
            texts.event_id = named
                .or_else(own)
                .filter(|id| !id.as_str().is_empty())
                .map(|id| (None, id));
        }
    }

    /// `None` if a part has no text. The id is then derived, which keeps it unique.
    #[cold]
    fn join_event_id<'a, E>(
        &self,
        last: FieldSlot,
        text: &impl Fn(FieldSlot) -> Result<Option<FieldText<'a>>, E>,
    ) -> Result<Option<String>, E> {
        let mut parts = Vec::new();
        for slot in self.columns.event_id_scope.iter().chain([&last]) {
            match text(*slot)? {
                Some(part) if !part.as_str().is_empty() => parts.push(part.as_str().to_owned()),
                _ => return Ok(None),
            }
        }
        Ok(Some(parts.join(":")))
    }

    /// Refuses a reused number if the id's header has a type, because a suffix would change that type.
    pub(super) fn require_room_for_generation(&self, change: OutboxChange<'_>) -> Result<(), EventProblem> {
        let is_typed = self.headers.event_id.is_some() && self.headers.form == HeaderEncoding::Json;
        if change.id_generation().is_some() && is_typed && self.columns.event_id_scope.is_empty() {
            return Err(EventProblem::ReusedId);
        }
        Ok(())
    }

    /// The check for `strict`: aggregate type, aggregate id and event type must not be missing or empty.
    pub(super) fn require_standard_fields(&self, texts: &StandardFieldTexts<'_>) -> Result<(), EventProblem> {
        let wanted = [
            (&texts.aggregate_type, self.columns.aggregate_type),
            (&texts.aggregate_id, self.columns.aggregate_id),
            (&texts.event_type, self.columns.event_type),
        ];
        let missing = wanted
            .iter()
            .filter(|(text, _)| text.as_ref().is_none_or(|text| text.as_str().is_empty()));
        let missing: Vec<_> = missing
            .map(|(_, slot)| format!("`{}`", self.names.name(*slot)))
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(EventProblem::StrictFields {
            fields: missing.join(", "),
        })
    }

    /// The check for `on_missing: reject`: every additional configured field must exist, although it may be null.
    pub(super) fn require_additional_fields(&self, fields: &EventFields<'_>) -> Result<(), EventProblem> {
        let missing = self
            .demanded
            .iter()
            .find(|(_, slot)| fields.field(*slot) == FieldValue::Missing);
        missing.map_or(Ok(()), |(place, slot)| {
            Err(EventProblem::NoAdditionalField {
                place: place.clone(),
                field: self.names.name(*slot).to_owned(),
            })
        })
    }

    /// Builds the record's headers. Also returns the aggregate id, for use as the key.
    pub(super) fn build_headers<'a, E>(
        &self,
        event: &ChangeEvent,
        fields: &EventFields<'_>,
        texts: StandardFieldTexts<'a>,
        text: impl Fn(FieldSlot) -> Result<Option<FieldText<'a>>, E>,
    ) -> Result<(HeaderList, Option<Bytes>), E> {
        let names = &self.headers;
        let value = |slot, text| {
            self.encode_field_header(fields, slot, || {
                connect_json::encode_header(names.form, fields.field(slot), text)
            })
        };
        let mut headers = HeaderList::with_capacity(4 + names.additional.len() + names.fixed.len());
        let mut push = |name: &Arc<str>, value: Option<Bytes>| {
            headers.push(Header {
                name: Arc::clone(name),
                value,
            });
        };
        if let Some(name) = &names.event_id {
            let made = |id: &str| {
                let id = connect_json::encode_text_header(names.form, id);
                Some(if names.has_schemas {
                    wrap_with_inferred_schema(name, &id)
                } else {
                    id
                })
            };
            let id = match texts.event_id {
                Some((Some(slot), id)) => value(slot, Some(id)),
                Some((None, id)) => made(id.as_str()),
                None => made(&event.position.to_string()),
            };
            push(name, id);
        }
        if let (Some(name), Some(text)) = (&names.aggregate_type, texts.aggregate_type) {
            push(name, value(self.columns.aggregate_type, Some(text)));
        }
        let aggregate_id = texts.aggregate_id;
        if let (Some(name), Some(id)) = (&names.aggregate_id, &aggregate_id) {
            push(name, value(self.columns.aggregate_id, Some(id.clone())));
        }
        let aggregate_id = aggregate_id.map(FieldText::into_bytes);
        if let (Some(name), Some(text)) = (&names.event_type, texts.event_type) {
            push(name, value(self.columns.event_type, Some(text)));
        }
        for (name, slot) in &names.additional {
            let field = fields.field(*slot);
            if let Some(json) = connect_json::encode_raw_json_header(names.form, names.json_as, field) {
                push(name, self.encode_field_header(fields, *slot, || Some(json)));
                continue;
            }
            match text(*slot)? {
                None if names.on_null != OnNull::Keep || !field.is_null() => {}
                text => push(name, value(*slot, text)),
            }
        }
        headers.extend_from_slice(&names.fixed);
        Ok((headers, aggregate_id))
    }

    /// `as_printed` encodes the field without Debezium's formats.
    #[inline]
    fn encode_field_header(
        &self,
        fields: &EventFields<'_>,
        slot: FieldSlot,
        as_printed: impl FnOnce() -> Option<Bytes>,
    ) -> Option<Bytes> {
        let Some(debezium) = &self.debezium else {
            return as_printed();
        };
        let value = match (debezium.read_value(fields, slot), self.headers.form) {
            (Some(value), HeaderEncoding::Text) => value.into_text()?,
            (Some(value), HeaderEncoding::Json) => value.into_json(),
            (None, _) => as_printed()?,
        };
        Some(if self.headers.has_schemas {
            debezium.wrap_field_with_schema(fields, slot, self.names.name(slot), &value)
        } else {
            value
        })
    }

    /// Adds the headers from templates, the idempotency key, the trace context and the event's own headers. If one
    /// fails, the others are still added.
    pub(super) fn push_idempotency_and_context_headers(
        &self,
        fields: &EventFields<'_>,
        headers: &mut HeaderList,
    ) -> Result<(), EventProblem> {
        let first = headers.len();
        let of_templates = self.headers.push_template_headers(fields, headers);
        let of_idempotency = self.push_idempotency_header(fields, headers);
        let of_event = self.push_trace_and_custom_headers(fields, headers);
        self.headers.add_inferred_schemas(&mut headers[first..]);
        of_templates.and(of_idempotency).and(of_event)
    }

    fn push_idempotency_header(&self, fields: &EventFields<'_>, headers: &mut HeaderList) -> Result<(), EventProblem> {
        self.idempotency.as_ref().map_or(Ok(()), |idempotency| {
            idempotency.append_to_headers(headers, fields, &self.names, self.headers.form)
        })
    }

    /// Adds the headers from the event's trace field, its binary fields and its headers field.
    fn push_trace_and_custom_headers(
        &self,
        fields: &EventFields<'_>,
        headers: &mut HeaderList,
    ) -> Result<(), EventProblem> {
        if let Some(trace) = &self.columns.trace
            && let Ok(Some(text)) = fields.field(trace.slot).text()
        {
            trace.push_trace_headers(headers, &text, self.headers.form);
        }
        let keeps_null = self.headers.on_null == OnNull::Keep;
        for (name, field) in &self.headers.binary {
            let value = self.read_formed_field(fields, *field)?;
            if value.is_some() || (keeps_null && fields.field(field.slot).is_null()) {
                let name = Arc::clone(name);
                headers.push(Header { name, value });
            }
        }
        self.columns.headers.map_or(Ok(()), |FormedField { slot, form }| {
            let carried = field_headers::HeaderMapSettings {
                keeps_null,
                form: self.headers.form,
                json_as: self.headers.json_as,
                stored_as: form,
                is_binary_array: fields
                    .column(slot)
                    .is_some_and(|(_, column)| column.declared == DeclaredType::Array(SqlScalar::Binary)),
            };
            let names = self.columns.header_names.map(|names| fields.field(names));
            carried.push_members_as_headers(headers, names, fields.field(slot), self.names.name(slot))
        })
    }

    /// Builds the record's metadata. If events are ordered by the record's key, the caller must fill in the ordering
    /// key.
    pub(super) fn build_metadata<'a>(
        &self,
        event: &ChangeEvent,
        (fields, facts): (&EventFields<'a>, ChangeProperties<'a>),
        texts: &StandardFieldTexts<'_>,
        ordering: &CompiledOrdering<OutboxField>,
        audited: &[CompiledTemplate<OutboxField>],
    ) -> Result<EventMetadata, EventProblem> {
        let owned = |text: &Option<FieldText<'_>>| text.as_ref().map(|text| text.as_str().to_owned());
        let ordering = match ordering {
            CompiledOrdering::Key | CompiledOrdering::Unordered => OrderingKey::Unordered,
            CompiledOrdering::Source => OrderingKey::Source,
            CompiledOrdering::Template(template) => {
                let mut key = String::new();
                match template.render(&mut key, |place, name| place.text(fields, facts, name))? {
                    RenderOutcome::Whole => OrderingKey::Key(Bytes::from(key)),
                    RenderOutcome::Lacks(_) => OrderingKey::Unordered,
                }
            }
        };
        Ok(EventMetadata {
            event_id: texts
                .explicit_event_id()
                .map_or_else(|| event.position.to_string(), str::to_owned),
            id_scope: None,
            event_type: owned(&texts.event_type),
            aggregate_type: owned(&texts.aggregate_type),
            aggregate_id: owned(&texts.aggregate_id),
            ordering,
            audited: audited
                .iter()
                .map(|template| template.render_if_complete(|place, name| place.text(fields, facts, name)))
                .collect(),
            retry: RetryOverrides::default(),
        })
    }

    /// The event's own timestamp in milliseconds since 1970; `None` if the event has none.
    pub(super) fn timestamp_ms(&self, fields: &EventFields<'_>) -> Result<Option<i64>, EventProblem> {
        let Some((slot, form)) = &self.columns.timestamp else {
            return Ok(None);
        };
        let is_in_utc = form.zone.is_some() && fields.column(*slot).is_some_and(|(_, column)| column.is_instant());
        let form = if is_in_utc { &TimeFormat::UTC } else { form };
        // Kafka has no timestamps before 1970, and librdkafka treats 0 as the current time.
        let millis = |text: &str| form.parse_epoch_millis(text).filter(|millis| *millis > 0);
        self.parse_field(fields, *slot, millis, |field| EventProblem::NoTimestamp { field })
    }

    pub(super) fn partition(&self, fields: &EventFields<'_>) -> Result<Option<i32>, EventProblem> {
        let Some(slot) = self.columns.partition else {
            return Ok(None);
        };
        let number = |text: &str| text.parse().ok().filter(|number: &i32| *number >= 0);
        self.parse_field(fields, slot, number, |field| EventProblem::NoPartition { field })
    }

    /// Parses a field's text with `read`. Returns `None` if the field is missing or null. An object, a list or
    /// unparsable text is an error.
    pub(super) fn parse_field<T>(
        &self,
        fields: &EventFields<'_>,
        slot: FieldSlot,
        read: impl Fn(&str) -> Option<T>,
        problem: impl Fn(String) -> EventProblem,
    ) -> Result<Option<T>, EventProblem> {
        let field = fields.field(slot);
        if field == FieldValue::Missing || field.is_null() {
            return Ok(None);
        }
        let said = self.field_text(fields, slot)?.and_then(|text| read(text.as_str()));
        said.map(Some).ok_or_else(|| problem(self.names.name(slot).to_owned()))
    }

    pub(super) fn build_key<'a>(
        &self,
        fields: &EventFields<'a>,
        facts: ChangeProperties<'a>,
        aggregate_id: Option<Bytes>,
    ) -> Result<Option<Bytes>, EventProblem> {
        let slot = self.columns.aggregate_id;
        let has_id = aggregate_id
            .as_ref()
            .is_some_and(|id| self.keep_empty_key || !id.is_empty());
        let text = self.key_text(fields, facts, aggregate_id)?;
        // A key from a template is text, whatever the types of its fields are.
        let debezium = self
            .debezium
            .as_ref()
            .filter(|_| self.key.is_none() && (has_id || text.is_none()));
        let value = debezium
            .filter(|_| has_id)
            .and_then(|debezium| debezium.read_value(fields, slot));
        let json = match (self.key_as, value) {
            (KeyEncoding::Text, None) => return Ok(text),
            (KeyEncoding::Text, Some(value)) => return Ok(value.into_text()),
            (KeyEncoding::Json, None) => self.encode_record_key_as_json(fields, text),
            (KeyEncoding::Json, Some(value)) => value.into_json(),
        };
        let name = self.names.name(slot);
        Ok(Some(match (&self.key_schema, debezium) {
            (Some(schema), _) => schema.wrap_value(&json),
            _ if !self.derives_key_schema => json,
            (None, Some(debezium)) => debezium.wrap_field_with_schema(fields, slot, name, &json),
            (None, None) => wrap_with_inferred_schema(name, &json),
        }))
    }

    fn encode_record_key_as_json(&self, fields: &EventFields<'_>, text: Option<Bytes>) -> Bytes {
        let Some(text) = text else {
            return Bytes::from_static(b"null");
        };
        if self.key.is_none() && fields.field(self.columns.aggregate_id).is_number_or_boolean() {
            return text;
        }
        connect_json::encode_json_string(&String::from_utf8_lossy(&text))
    }

    fn key_text<'a>(
        &self,
        fields: &EventFields<'a>,
        facts: ChangeProperties<'a>,
        aggregate_id: Option<Bytes>,
    ) -> Result<Option<Bytes>, EventProblem> {
        let mut key = String::new();
        let own = match &self.key {
            Some(KeySource::Field(field)) => self.read_formed_field(fields, *field)?,
            Some(KeySource::Template(template)) => {
                let rendering = template.render(&mut key, |place, name| {
                    field_text_or_error(fields.field_at_path(place), name)
                })?;
                take_key_if_complete(rendering, &mut key)
            }
            Some(KeySource::Absent) => None,
            None => aggregate_id.filter(|id| self.keep_empty_key || !id.is_empty()),
        };
        let key = match (own, &self.sink_key) {
            (None, Some(template)) => {
                key.clear();
                let rendering = template.render(&mut key, |place, name| place.text(fields, facts, name))?;
                take_key_if_complete(rendering, &mut key)
            }
            (own, _) => own,
        };
        match key.is_none().then(|| self.find_lacking_key_field(fields)).flatten() {
            Some(field) => Err(EventProblem::NoKey {
                field: field.to_owned(),
            }),
            None => Ok(key),
        }
    }

    /// The field because of which `key` gives no text. `None` if all its fields are null or empty, which means "no key".
    #[cold]
    fn find_lacking_key_field(&self, fields: &EventFields<'_>) -> Option<&str> {
        let parts = match &self.key {
            _ if self.permits_missing_fields => return None,
            Some(KeySource::Absent) => return None,
            // No table guard has judged a document. A message, or the JSON inside a column, may have no aggregate id.
            None => {
                let slot = self.columns.aggregate_id;
                let is_expected = || {
                    self.names_aggregate_id && matches!(fields, EventFields::Cells { .. })
                        || self.is_ordered_by_key && fields.has_other_spelling_of(&self.names, slot)
                };
                return (fields.field(slot) == FieldValue::Missing && is_expected()).then(|| self.names.name(slot));
            }
            Some(KeySource::Field(field)) => vec![(fields.field(field.slot), self.names.name(field.slot))],
            Some(KeySource::Template(template)) => Vec::from_iter(
                template
                    .placeholders()
                    .map(|(path, name)| (fields.field_at_path(path), name)),
            ),
        };
        let is_empty = |field: FieldValue<'_>| field.text().ok().flatten().map(|text| text.as_str().is_empty());
        let is_blank = parts
            .iter()
            .all(|(field, _)| field.is_null() || is_empty(*field) == Some(true));
        let (_, name) = parts
            .iter()
            .find(|(field, _)| !is_blank && is_empty(*field) != Some(false))?;
        Some(name)
    }

    /// Whether the key is the aggregate id, and the event has other fields but not that one.
    pub(super) fn lacks_default_key(&self, fields: &EventFields<'_>) -> bool {
        self.key.is_none()
            && !matches!(fields, EventFields::None { .. })
            && fields.field(self.columns.aggregate_id) == FieldValue::Missing
    }
}

/// Turns a rendered template into a key; `None` if the text is empty or a field was missing.
fn take_key_if_complete(rendering: RenderOutcome<'_>, text: &mut String) -> Option<Bytes> {
    (rendering == RenderOutcome::Whole && !text.is_empty()).then(|| Bytes::from(std::mem::take(text)))
}
