//! The envelopes that a pipeline file can choose to wrap around a record's value, behind one interface.
//!
//! [`EnvelopeWriter::Native`] and [`EnvelopeWriter::Debezium`] change only the value. A CloudEvent can instead put its attributes
//! in headers and leave the value unchanged, so an envelope also gets the record's headers. An event produces the same
//! bytes on every delivery.

mod cell;
mod change;
mod cloudevents;

use bytes::Bytes;
pub(super) use cell::{write_field_as_json, write_payload};
pub(super) use change::ChangeWriter;
use cloudevents::CloudEventWriter;
use tailpost_config::pipeline;
use tailpost_config::pipeline::DebeziumSchema;
use tailpost_core::event::{ChangeEvent, RowChange};
use tailpost_core::record::HeaderList;

use super::error::EventProblem;
use super::field::FieldValue;
use super::outbox::OutboxChange;

/// Wraps the events of one source in the envelope that the sink is configured with.
#[derive(Debug, Clone)]
pub(super) enum EnvelopeWriter {
    Native(ChangeWriter),
    Debezium {
        changes: ChangeWriter,
        /// Whether the change is wrapped as `{"schema":null,"payload":...}`.
        is_wrapped: bool,
    },
    CloudEvents(Box<CloudEventWriter>),
}

/// The parts of an outbox event that an envelope uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct OutboxEvent<'a> {
    pub(super) change: OutboxChange<'a>,
    pub(super) payload: FieldValue<'a>,
    /// The event's own id; `None` if the id is derived from the event's position.
    pub(super) id: Option<&'a str>,
    pub(super) event_type: Option<&'a str>,
    pub(super) aggregate_id: Option<&'a str>,
    /// The event's own time, in microseconds since 1970.
    pub(super) time_us: Option<i64>,
}

impl EnvelopeWriter {
    pub(super) fn new(config: &pipeline::Envelope, source_id: &str) -> Self {
        match config {
            pipeline::Envelope::Native => Self::Native(ChangeWriter::native(source_id)),
            pipeline::Envelope::Debezium { schema } => Self::Debezium {
                changes: ChangeWriter::debezium(source_id),
                is_wrapped: *schema == DebeziumSchema::Null,
            },
            pipeline::Envelope::CloudEvents(config) => {
                Self::CloudEvents(Box::new(CloudEventWriter::new(config, source_id)))
            }
        }
    }

    /// Builds the record's value for a change of a captured table. Any headers of the envelope are added to `headers`.
    pub(super) fn encode_row_change(
        &mut self,
        event: &ChangeEvent,
        change: &RowChange,
        headers: &mut HeaderList,
    ) -> Result<Bytes, EventProblem> {
        let mut out = Vec::with_capacity(change::estimate_json_size(change));
        match self {
            Self::Native(changes) => changes.write_row_change(&mut out, event, change)?,
            Self::Debezium { changes, is_wrapped } => {
                write_schema_wrapper_start(&mut out, *is_wrapped);
                changes.write_row_change(&mut out, event, change)?;
                write_schema_wrapper_end(&mut out, *is_wrapped);
            }
            Self::CloudEvents(cloudevents) => cloudevents.write_row_change(&mut out, event, change, headers)?,
        }
        Ok(Bytes::from(out))
    }

    /// Wraps an outbox event's payload in the envelope, and adds the envelope's headers. Returns `None` for a
    /// tombstone.
    pub(super) fn encode_outbox_event(
        &mut self,
        event: &ChangeEvent,
        outbox: OutboxEvent<'_>,
        headers: &mut HeaderList,
    ) -> Result<Option<Bytes>, EventProblem> {
        let mut out = Vec::with_capacity(512);
        let OutboxEvent { change, payload, .. } = outbox;
        match self {
            Self::Native(changes) => changes.write_outbox_event_as_change(&mut out, event, change, payload)?,
            Self::Debezium { changes, is_wrapped } => {
                write_schema_wrapper_start(&mut out, *is_wrapped);
                changes.write_outbox_event_as_change(&mut out, event, change, payload)?;
                write_schema_wrapper_end(&mut out, *is_wrapped);
            }
            Self::CloudEvents(cloudevents) => return cloudevents.encode_outbox_event(event, outbox, headers),
        }
        Ok(Some(Bytes::from(out)))
    }

    /// Adds the envelope's headers for an outbox event whose payload is sent unwrapped. `outbox` is called only for
    /// CloudEvents.
    #[inline]
    pub(super) fn add_headers_for_unwrapped_payload<'a>(
        &mut self,
        event: &ChangeEvent,
        outbox: impl FnOnce() -> OutboxEvent<'a>,
        value: Option<&Bytes>,
        headers: &mut HeaderList,
    ) -> Result<(), EventProblem> {
        match self {
            Self::Native(_) | Self::Debezium { .. } => Ok(()),
            Self::CloudEvents(cloudevents) => {
                cloudevents.add_headers_for_unwrapped_payload(event, outbox(), value, headers)
            }
        }
    }

    /// The row's key columns as a JSON object; `None` if the table or the change has no key.
    pub(super) fn row_key_json(
        &mut self,
        event: &ChangeEvent,
        change: &RowChange,
    ) -> Result<Option<Bytes>, EventProblem> {
        let changes = match self {
            Self::Native(changes) | Self::Debezium { changes, .. } => changes,
            Self::CloudEvents(cloudevents) => cloudevents.change_writer_mut(),
        };
        changes.row_key_json(event, change)
    }
}

fn write_schema_wrapper_start(out: &mut Vec<u8>, is_wrapped: bool) {
    if is_wrapped {
        out.extend_from_slice(br#"{"schema":null,"payload":"#);
    }
}

fn write_schema_wrapper_end(out: &mut Vec<u8>, is_wrapped: bool) {
    if is_wrapped {
        out.push(b'}');
    }
}

#[cfg(test)]
mod tests;
