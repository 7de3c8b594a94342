//! Wraps a record's JSON value with its derived schema, and in Debezium's CloudEvent.

use bytes::Bytes;
use tailpost_config::pipeline::{ConnectSchemaSource, OutboxConfig, TopicRule};
use tailpost_core::event::ChangeEvent;
use tailpost_json as json;
use tailpost_json::ConnectSchema;

use super::DebeziumColumnReader;
use super::cloudevent::DebeziumCloudEventWriter;
use crate::envelope::OutboxEvent;
use crate::error::EventProblem;
use crate::field::{EventFields, FieldRegistry, FieldSlot, FieldText};
use crate::outbox::OutboxChange;

#[derive(Debug)]
pub(in crate::outbox) struct DebeziumValueWrapper {
    schemas: Option<ValueSchemaDeriver>,
    cloudevents: Option<DebeziumCloudEventWriter>,
}

impl DebeziumValueWrapper {
    /// `None` if the processor wraps nothing.
    pub(in crate::outbox) fn new(
        config: &OutboxConfig,
        source_id: &str,
        payload: FieldSlot,
        names: &mut FieldRegistry,
    ) -> Option<Self> {
        let schemas = ValueSchemaDeriver::new(config, source_id, payload, names);
        let cloudevents = config
            .debezium_cloudevent
            .as_ref()
            .map(|config| DebeziumCloudEventWriter::new(config, source_id, names));
        (schemas.is_some() || cloudevents.is_some()).then_some(Self { schemas, cloudevents })
    }

    /// Returns `None` for a tombstone.
    pub(in crate::outbox) fn wrap_with_schema_or_cloudevent(
        &mut self,
        event: &ChangeEvent,
        outbox: OutboxEvent<'_>,
        fields: &EventFields<'_>,
        names: &FieldRegistry,
        value: &[u8],
    ) -> Result<Option<Bytes>, EventProblem> {
        let schema = self
            .schemas
            .as_ref()
            .and_then(|schemas| schemas.derive(outbox.change, fields, names, value));
        let Some(cloudevents) = &mut self.cloudevents else {
            return Ok(Some(json::wrap_with_connect_schema(schema.as_ref(), value).into()));
        };
        if value == b"null" {
            return Ok(None);
        }
        let with_null_schema =
            (self.schemas.is_some() && schema.is_none()).then(|| json::wrap_with_connect_schema(None, value));
        cloudevents
            .write(
                event,
                outbox,
                fields,
                with_null_schema.as_deref().unwrap_or(value),
                schema,
            )
            .map(Some)
    }
}

/// Derives the schema of each record's value.
#[derive(Debug)]
struct ValueSchemaDeriver {
    columns: DebeziumColumnReader,
    payload: FieldSlot,
    /// The names and fields of `envelope_fields`.
    members: Vec<(String, FieldSlot)>,
    source_id: String,
    routed_by: FieldSlot,
}

impl ValueSchemaDeriver {
    fn new(config: &OutboxConfig, source_id: &str, payload: FieldSlot, names: &mut FieldRegistry) -> Option<Self> {
        let columns = DebeziumColumnReader::new(config)
            .filter(|_| config.payload_schema == Some(ConnectSchemaSource::Derived))?;
        let routed_by = match &config.topic {
            Some(TopicRule::Route(route)) => names.register_name_or_dotted_path(&route.by),
            Some(TopicRule::Template(_)) | None => names.register_names(&config.columns.aggregate_type),
        };
        let members = config
            .envelope_fields
            .iter()
            .map(|(member, field)| (member.clone(), names.register_name_or_dotted_path(field)));
        Some(Self {
            columns,
            payload,
            members: members.collect(),
            source_id: source_id.to_owned(),
            routed_by,
        })
    }

    /// `None` if no schema fits the value.
    fn derive(
        &self,
        change: OutboxChange<'_>,
        fields: &EventFields<'_>,
        names: &FieldRegistry,
        value: &[u8],
    ) -> Option<ConnectSchema> {
        let schema_of = |slot, json: &[u8]| self.columns.derive_schema(fields, slot, names.name(slot), json);
        if self.members.is_empty() {
            return schema_of(self.payload, value);
        }
        let mut schemas = Vec::new();
        json::for_each_member(str::from_utf8(value).ok()?, |name, json| {
            let member = self.members.iter().find(|(member, _)| name.equals_text(member));
            let slot = member.map_or(self.payload, |(_, slot)| *slot);
            schemas.push(name.decoded_text().zip(schema_of(slot, json.as_bytes())));
        })
        .ok()?;
        let routed = fields.field(self.routed_by).text().ok().flatten();
        let routed = routed.as_ref().map_or("", FieldText::as_str);
        let name = match change {
            OutboxChange::Insert(row) => format!(
                "{}.{}.{}.{routed}.Value",
                self.source_id, row.table.schema, row.table.name
            ),
            OutboxChange::Message(_) => routed.to_owned(),
        };
        Some(
            ConnectSchema::struct_with_fields(schemas.into_iter().collect::<Option<Vec<_>>>()?)
                .into_required()
                .with_name(Some(name)),
        )
    }
}
