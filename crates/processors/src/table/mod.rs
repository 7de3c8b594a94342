//! Builds the record for a change of a captured table, with the sink's topic, key and envelope.
//!
//! Without a key template, the key is the table's own key as a JSON object. If the template finds a null, the record
//! has no key. If the log lacks a value that the template needs, the change is an error. Otherwise it could go to a
//! different partition than the other changes of the same row.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_config::SinkPayloadSource;
use tailpost_core::event::{ChangeEvent, Operation, RowChange};
use tailpost_core::position::DatabaseKind;
use tailpost_core::record::{EventMetadata, HeaderList, OrderingKey, Record, RetryOverrides};

use super::envelope::EnvelopeWriter;
use super::error::{EventProblem, MissingValueRemedy, PartialRecord, ProcessErrorKind};
use super::field::lookup::{ChangeFieldRef, FieldLookup, FieldLookupResult};
use super::field::{FieldRegistry, FieldValue};
use super::outbox::EventIdNamespaces;
use super::routing::exchange::ExchangeTemplate;
use super::routing::ordering::CompiledOrdering;
use super::routing::topic::TopicNameBuilder;
use super::routing::url::UrlTemplate;
use super::template::sink_payload::PayloadTemplate;
use super::template::{CompiledTemplate, RenderOutcome};
use super::{SinkRecordSettings, SinkTarget};

/// Builds records from the changes of captured tables.
#[derive(Debug)]
pub(super) struct TableRecordBuilder {
    source_id: String,
    names: FieldRegistry,
    target: TableTarget,
    value: TableValue,
    key: Option<CompiledTemplate<ChangeFieldRef>>,
    /// The ordering to put in each record's metadata; `None` if records need no metadata.
    metadata_ordering: Option<CompiledOrdering<ChangeFieldRef>>,
    /// `None` unless the sink's target compares ids.
    id_scopes: Option<EventIdNamespaces>,
    /// The templates of the extra fields for the audit log, in the configured order.
    audited: Vec<CompiledTemplate<ChangeFieldRef>>,
    envelope: EnvelopeWriter,
}

#[derive(Debug)]
enum TableTarget {
    Topic {
        template: Option<CompiledTemplate<ChangeFieldRef>>,
        /// The sink's key for the template, for messages.
        key: &'static str,
        names: TopicNameBuilder,
        exchange: Option<ExchangeTemplate<ChangeFieldRef>>,
    },
    Url(UrlTemplate<ChangeFieldRef>),
}

/// Chooses the source of a record's value for a change of this table.
#[derive(Debug)]
enum TableValue {
    /// The whole change in the sink's envelope.
    Change,
    /// One field, with its name.
    Field(ChangeFieldRef, String),
    Template(PayloadTemplate<ChangeFieldRef>),
}

impl TableRecordBuilder {
    pub(super) fn new(sink: &SinkRecordSettings<'_>, envelope: EnvelopeWriter) -> Self {
        let mut names = FieldRegistry::default();
        let mut place = |path: &[String]| ChangeFieldRef::new(path, &mut names);
        let target = match sink.target {
            SinkTarget::Topic(topic) => TableTarget::Topic {
                template: topic.map(|template| CompiledTemplate::new(template, &mut place)),
                key: sink.naming.key,
                names: TopicNameBuilder::for_sink(sink.naming),
                exchange: sink
                    .naming
                    .exchange
                    .map(|template| ExchangeTemplate::new(template, &mut place)),
            },
            SinkTarget::Url(url) => TableTarget::Url(UrlTemplate::new(url, &mut place)),
        };
        let value = match sink.payload {
            SinkPayloadSource::Usual => TableValue::Change,
            SinkPayloadSource::Field(name) => {
                let path: Vec<String> = name.split('.').map(str::to_owned).collect();
                TableValue::Field(place(&path), name.clone())
            }
            SinkPayloadSource::Template(template) => TableValue::Template(PayloadTemplate::new(template, &mut place)),
        };
        let key = sink.key.map(|template| CompiledTemplate::new(template, &mut place));
        let metadata_ordering = sink
            .metadata_ordering
            .map(|ordering| CompiledOrdering::new(ordering, &mut place));
        let audited = sink.audited.iter();
        let audited = audited
            .map(|(_, template)| CompiledTemplate::new(template, &mut place))
            .collect();
        Self {
            source_id: sink.source_id.to_owned(),
            target,
            value,
            key,
            metadata_ordering,
            id_scopes: sink.id_scopes.clone(),
            audited,
            names,
            envelope,
        }
    }

    pub(super) fn build_record(&mut self, event: &ChangeEvent, change: &RowChange) -> Result<Record, EventProblem> {
        if matches!(change.operation, Operation::Insert | Operation::Update) && change.after.is_none() {
            return Err(EventProblem::NoNewRow);
        }
        let mut headers = HeaderList::new();
        let (topic, key) = (self.resolve_topic(event, change)?, self.build_key(event, change)?);
        Ok(Record {
            metadata: self.build_metadata(event, change, key.as_ref())?,
            topic,
            key,
            value: self.build_value(event, change, &mut headers)?,
            headers,
            partition: None,
            timestamp_ms: event.commit_time_us.div_euclid(1000),
            encoded_from: None,
        })
    }

    /// Builds the record's value, and adds the envelope's headers. The table's columns must already have been looked up.
    fn build_value(
        &mut self,
        event: &ChangeEvent,
        change: &RowChange,
        headers: &mut HeaderList,
    ) -> Result<Option<Bytes>, EventProblem> {
        let places = FieldLookup::for_row(&self.names, &self.source_id, change);
        match &self.value {
            TableValue::Change => self.envelope.encode_row_change(event, change, headers).map(Some),
            TableValue::Template(template) => template.render(event, |place| places.find(place)).map(Some),
            TableValue::Field(place, name) => match places.find(place) {
                FieldLookupResult::NotLogged | FieldLookupResult::Field(FieldValue::Missing) => {
                    Err(EventProblem::NoSinkPayload {
                        key: "payload_field",
                        field: name.clone(),
                    })
                }
                FieldLookupResult::Field(field) => Ok(field.bytes()),
                FieldLookupResult::Constant(text) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
            },
        }
    }

    /// Builds the record's metadata. The event id is the change's position; a table's change has no event type or
    /// aggregate.
    fn build_metadata(
        &self,
        event: &ChangeEvent,
        change: &RowChange,
        key: Option<&Bytes>,
    ) -> Result<Option<Box<EventMetadata>>, EventProblem> {
        let Some(ordering) = &self.metadata_ordering else {
            return Ok(None);
        };
        let ordering = match ordering {
            CompiledOrdering::Unordered => OrderingKey::Unordered,
            CompiledOrdering::Source => OrderingKey::Source,
            CompiledOrdering::Key => key.map_or(OrderingKey::Unordered, |key| OrderingKey::Key(key.clone())),
            CompiledOrdering::Template(template) => self
                .render_key_template("ordering_key", template, event, change)?
                .map_or(OrderingKey::Unordered, OrderingKey::Key),
        };
        let mut metadata = Box::new(EventMetadata {
            event_id: event.position.to_string(),
            id_scope: None,
            event_type: None,
            aggregate_type: None,
            aggregate_id: None,
            ordering,
            retry: RetryOverrides::default(),
            audited: {
                let places = FieldLookup::for_row(&self.names, &self.source_id, change);
                let found = |template: &CompiledTemplate<ChangeFieldRef>| {
                    template.render_if_complete(|place, name| places.text(place, name))
                };
                self.audited.iter().map(found).collect()
            },
        });
        if let Some(scopes) = &self.id_scopes {
            scopes.tag_derived_id(&mut metadata, event);
        }
        Ok(Some(metadata))
    }

    /// Renders a key template; `None` if the result is empty or a field has no text. The table's columns must already
    /// have been looked up.
    fn render_key_template(
        &self,
        key: &'static str,
        template: &CompiledTemplate<ChangeFieldRef>,
        event: &ChangeEvent,
        change: &RowChange,
    ) -> Result<Option<Bytes>, EventProblem> {
        let places = FieldLookup::for_row(&self.names, &self.source_id, change);
        let mut text = String::new();
        let rendering = template.render(&mut text, |place, name| match places.find(place) {
            FieldLookupResult::NotLogged => Err(EventProblem::KeyNotLogged {
                key,
                field: name.to_owned(),
                remedy: advice_for_value_missing_from_log(event, ProcessErrorKind::Invalid),
            }),
            found => found.text(name),
        })?;
        Ok((rendering == RenderOutcome::Whole && !text.is_empty()).then(|| Bytes::from(text)))
    }

    /// The known parts of a record that could not be built.
    pub(super) fn partial_record(&mut self, event: &ChangeEvent, change: &RowChange) -> PartialRecord {
        PartialRecord {
            topic: self.resolve_topic(event, change).ok(),
            key: self.build_key(event, change).ok().flatten(),
            headers: [].into(),
            metadata: self.build_metadata(event, change, None).ok().flatten(),
        }
    }

    fn resolve_topic(&mut self, event: &ChangeEvent, change: &RowChange) -> Result<Arc<str>, EventProblem> {
        self.names.resolve_columns_if_new_table(&change.table);
        let places = FieldLookup::for_row(&self.names, &self.source_id, change);
        let mut remedy = match change.operation {
            Operation::Truncate => MissingValueRemedy::NoRow,
            _ => MissingValueRemedy::Text,
        };
        let text = |place: &ChangeFieldRef, name: &str| match places.find(place) {
            FieldLookupResult::NotLogged => {
                remedy = advice_for_value_missing_from_log(event, ProcessErrorKind::Unroutable);
                Ok(None)
            }
            found => found.text(name),
        };
        let (template, key, names, exchange) = match &mut self.target {
            TableTarget::Topic {
                template,
                key,
                names,
                exchange,
            } => (template, *key, names, exchange),
            TableTarget::Url(url) => {
                return url.render_url(text).map_err(|problem| match problem {
                    EventProblem::NoUrl { field } => EventProblem::NoTableUrl { field, remedy },
                    problem => problem,
                });
            }
        };
        let template = template.as_ref().ok_or_else(|| EventProblem::NoTableTopic {
            tried: format!("the sink has no `{key}`"),
            remedy: MissingValueRemedy::SetTopic(key),
        })?;
        if let RenderOutcome::Lacks(name) = template.render(names.clear_and_borrow_name_buffer(), text)? {
            return Err(EventProblem::NoTableTopic {
                tried: format!("the sink's `{key}` finds no text in `{name}`"),
                remedy,
            });
        }
        let topic = names
            .validated_name_from_buffer()
            .map_err(|fault| EventProblem::IllegalTopic {
                origin: format!("the sink's `topic: {}`", template.template_text()),
                fault,
            })?;
        match exchange {
            Some(exchange) => exchange.prepend_exchange(&topic, |place, name| places.text(place, name)),
            None => Ok(topic),
        }
    }

    /// Builds the record's key. The table's columns must already have been looked up.
    fn build_key(&mut self, event: &ChangeEvent, change: &RowChange) -> Result<Option<Bytes>, EventProblem> {
        let Some(template) = &self.key else {
            return self.envelope.row_key_json(event, change);
        };
        self.render_key_template("key", template, event, change)
    }
}

/// The advice on how to make this database log a missing value. `kind` is the error kind that the advice mentions.
fn advice_for_value_missing_from_log(event: &ChangeEvent, kind: ProcessErrorKind) -> MissingValueRemedy {
    match event.position.database_kind() {
        DatabaseKind::Postgres => MissingValueRemedy::ReplicaIdentity(kind),
        DatabaseKind::Mysql | DatabaseKind::Mariadb | DatabaseKind::Mongodb => MissingValueRemedy::RowImage(kind),
    }
}

#[cfg(test)]
mod tests;
