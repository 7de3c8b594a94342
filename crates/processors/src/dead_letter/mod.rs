//! Builds dead letters: records that are put aside in place of events that cannot be delivered.
//!
//! A dead letter holds the application's own bytes. It also says why it was made and where the event came from.
//!
//! - For a record that the sink rejects for good, it holds the record's key, value and headers before any encoding.
//! - For an event that could not become a record, it holds a message's content, an outbox row as JSON, or a change in
//!   the native envelope.
//! - Such an event also keeps the key and headers that could be derived, and the context from which a replay rebuilds
//!   it.
//! - A *stub* has only the value's size and hash. It replaces a dead letter that is too large, or an event whose bytes
//!   the source discarded.

mod context;
mod event_position;
mod masks;
mod revival;
mod rows;
mod url_target;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use context::EventContext;
use masks::AppliedMasks;
pub use masks::find_mask_rule_missing_in_record;
pub use revival::{
    RestoredEvent, fields_of_key_conflict, is_malformed_outbox_library_row, restore_for_replay,
    was_refused_after_masking,
};
use sha2::{Digest, Sha256};
use tailpost_config::pipeline::{HeaderEncoding, UnmaskedDeadLetter};
use tailpost_config::{OversizedDeadLetter, Pipeline, pipeline};
use tailpost_core::dead_letter::{DeadLetter, DeadLetterReason, OmittedValue, RawOrigin};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::event::{Change, ChangeEvent, ChangeOrigin, SelectedAs};
use tailpost_core::position::EventPosition;
use tailpost_core::record::Record;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_json::{decode_string, strip_connect_schema, write_hex};
use url_target::UrlTarget;
pub use url_target::resolve_stored_target;

use super::ProcessError;
use super::envelope::ChangeWriter;

/// Maximum size in bytes of a text that is truncated, such as the error text.
const MAX_TEXT: usize = 1024;
/// The largest key, and the largest total of the record's headers, that a stub keeps, in bytes.
const MAX_STUB_KEY: usize = 1024;
const MAX_STUB_HEADERS: usize = 4096;

/// Builds dead letters according to the pipeline file.
#[derive(Debug)]
pub struct DeadLetterBuilder {
    /// The dead-letter topic; empty if dead letters are kept in a file.
    topic: Arc<str>,
    oversized: OversizedDeadLetter,
    unmasked: UnmaskedDeadLetter,
    /// `None` unless the sink has a URL.
    url: Option<UrlTarget>,
    pipeline: String,
    source: String,
    sink: String,
    /// Name and format of the event id header of each outbox processor.
    id_headers: Vec<(String, HeaderEncoding)>,
    changes: ChangeWriter,
    masks: AppliedMasks,
}

/// The reason why no dead letter can be made for an event. The event is still in the database's log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Failure)]
pub enum DeadLetterError {
    #[error(
        "the event is too large, and its bytes were discarded while it was read, so only a stub without the payload \
         can be dead-lettered"
    )]
    #[remedy("set `dead_letter.config.oversized: stub` to allow that")]
    Discarded,
    #[error("a mask cannot be applied to the event, so its dead letter would expose the values that the mask hides")]
    #[remedy(
        "correct the mask, or set `dead_letter.config.unmasked: store` if the store's readers may see those values"
    )]
    Unmasked,
    #[error("the event's dead letter of {bytes} bytes is also too large for the dead-letter topic `{topic}`")]
    #[remedy(
        "raise max.message.bytes of that topic (and message.max.bytes, if client_conf sets it), or set \
         `dead_letter.config.oversized: stub`"
    )]
    TooLarge { topic: Arc<str>, bytes: usize },
    #[error(
        "the dead-letter topic `{topic}` does not even take a stub of {bytes} bytes (a dead letter without the \
         payload)"
    )]
    #[remedy("raise its max.message.bytes")]
    StubTooLarge { topic: Arc<str>, bytes: usize },
}

impl DeadLetterBuilder {
    /// Returns `None` if the pipeline has no dead letters configured.
    pub fn new(pipeline: &Pipeline) -> Option<Self> {
        let config = pipeline.dead_letter.as_ref()?;
        let source = pipeline.source.id();
        Some(Self {
            topic: Arc::from(config.topic().unwrap_or_default()),
            oversized: config.oversized,
            unmasked: config.unmasked,
            url: UrlTarget::new(&pipeline.sink),
            pipeline: pipeline.name.clone(),
            source: source.to_owned(),
            sink: pipeline.sink.id().to_owned(),
            id_headers: pipeline
                .processors
                .iter()
                .filter_map(id_header_name_and_encoding)
                .collect(),
            changes: ChangeWriter::native(source),
            masks: AppliedMasks::new(&pipeline.processors),
        })
    }

    /// Builds the dead letter for an event that could not become a record. `now` is stored as the dead letter's time.
    ///
    /// # Errors
    /// When the source discarded the event's bytes and stubs are not allowed, or when the dead letter must be masked and
    /// cannot be.
    pub fn build_for_event(&mut self, error: &ProcessError, now: SystemTime) -> Result<DeadLetter, DeadLetterError> {
        let must_mask = self.unmasked == UnmaskedDeadLetter::Halt;
        if must_mask && error.progress.exposes_values {
            return Err(DeadLetterError::Unmasked);
        }
        let fully_masked = error.progress.fully_masked.as_ref().filter(|_| must_mask);
        let event: &ChangeEvent = fully_masked.unwrap_or(&error.change);
        let partial_record = &error.partial_record;
        let mut stub = None;
        let (origin, value) = match event.change.underlying_change() {
            Change::Unreadable(_) => (None, Bytes::new()),
            Change::Message(message) => (
                Some(RawOrigin::Prefix(message.prefix.to_string())),
                message.content.clone(),
            ),
            Change::Row(row) => {
                let table = format!("{}.{}", row.table.schema, row.table.name);
                let value = match event.selection {
                    SelectedAs::Outbox => self.changes.row_to_json_with_hex_fallback(event, row),
                    SelectedAs::Table => self.changes.change_to_json_with_hex_fallback(event, row),
                };
                (Some(RawOrigin::Table(table)), value)
            }
            Change::Oversized(oversized) => {
                if self.oversized == OversizedDeadLetter::Halt {
                    return Err(DeadLetterError::Discarded);
                }
                stub = Some(OmittedValue {
                    bytes: oversized.bytes,
                    sha256: None,
                });
                let origin = match &oversized.origin {
                    ChangeOrigin::Prefix(prefix) => RawOrigin::Prefix(prefix.clone()),
                    ChangeOrigin::Table(table) => RawOrigin::Table(table.clone()),
                };
                (Some(origin), Bytes::new())
            }
        };
        let has_bytes = !matches!(event.change, Change::Oversized(_));
        let context = has_bytes.then(|| EventContext::from_error(error, fully_masked, &value, &self.masks));
        let record = Record {
            topic: Arc::clone(&self.topic),
            key: partial_record.key.clone(),
            value: Some(value),
            headers: partial_record.headers.clone(),
            partition: None,
            timestamp_ms: event.commit_time_us.div_euclid(1000),
            metadata: partial_record.metadata.clone(),
            encoded_from: None,
        };
        let (reason, detail) = error.problem.dead_letter_reason_and_detail();
        let why = DeadLetterCause {
            reason,
            detail,
            error: error.diagnosis(),
            target: partial_record.topic.as_deref().map(str::to_owned),
            attempts: 0,
        };
        Ok(DeadLetter {
            origin,
            context: context.map(|context| context.to_json().into()),
            stub,
            ..self.build_with_common_fields(record, why, &error.position, now)
        })
    }

    /// Builds the dead letter for a record that the sink rejected for good. `attempts` is the number of delivery
    /// attempts.
    pub fn build_for_record(
        &self,
        mut record: Record,
        error: &DeliveryError,
        at: &EventPosition,
        attempts: u32,
        now: SystemTime,
    ) -> DeadLetter {
        let detail = match error.kind {
            DeliveryErrorKind::Record(fault) => fault,
            DeliveryErrorKind::Unavailable
            | DeliveryErrorKind::Fenced
            | DeliveryErrorKind::Refused
            | DeliveryErrorKind::Fatal
            | DeliveryErrorKind::PartlyWritten => RecordFault::Refused,
        };
        let why = DeadLetterCause {
            reason: DeadLetterReason::from_delivery_error(error),
            detail: detail.label(),
            error: error.diagnosis(),
            target: Some(record.topic.to_string()),
            attempts,
        };
        let mut schema_fields = None;
        if let Some(from) = &mut record.encoded_from {
            let fields: BTreeMap<&str, &String> = from.fields.iter().map(|(name, text)| (&**name, text)).collect();
            schema_fields = serde_json::to_vec(&fields).ok().map(Bytes::from);
            record.headers = from.headers.take().unwrap_or(record.headers);
        }
        let record = Record {
            topic: Arc::clone(&self.topic),
            // The record's partition number belongs to its original topic.
            partition: None,
            ..record.into_unencoded()
        };
        DeadLetter {
            context: self.masks.record_context().map(Bytes::from),
            schema_fields,
            ..self.build_with_common_fields(record, why, at, now)
        }
    }

    /// Replaces a dead letter that is too large for its topic by a stub with the size and hash of its value.
    ///
    /// # Errors
    /// When stubs are not allowed, or the dead letter is a stub already.
    pub fn shrink_by_omitting_value(&self, mut dead_letter: DeadLetter) -> Result<DeadLetter, DeadLetterError> {
        let (topic, bytes) = (Arc::clone(&self.topic), dead_letter.to_record().byte_len());
        if dead_letter.stub.is_some() {
            return Err(DeadLetterError::StubTooLarge { topic, bytes });
        }
        if self.oversized == OversizedDeadLetter::Halt {
            return Err(DeadLetterError::TooLarge { topic, bytes });
        }
        let record = &mut dead_letter.record;
        let mut room = MAX_STUB_HEADERS;
        record.headers.retain(|header| {
            let length = header.byte_len();
            let fits = length <= room;
            room -= if fits { length } else { 0 };
            fits
        });
        record.key.take_if(|key| key.len() > MAX_STUB_KEY);
        // Empty rather than null, which a compacted topic would take for a deletion.
        let value = record.value.replace(Bytes::new());
        dead_letter.stub = Some(OmittedValue {
            bytes: value.as_ref().map_or(0, |value| value.len() as u64),
            sha256: value.map(|value| {
                let mut hash = Vec::with_capacity(64);
                write_hex(&mut hash, &Sha256::digest(value));
                hash.into()
            }),
        });
        // A replay cannot use the context without the value.
        (dead_letter.context, dead_letter.schema_fields) = (None, None);
        dead_letter.event_id = truncate_bytes(&dead_letter.event_id);
        let DeadLetter {
            pipeline,
            source,
            sink,
            position,
            target,
            origin,
            ..
        } = &mut dead_letter;
        let origin = origin
            .as_mut()
            .map(|(RawOrigin::Prefix(text) | RawOrigin::Table(text))| text);
        for text in [pipeline, source, sink, position]
            .into_iter()
            .chain(target)
            .chain(origin)
        {
            *text = truncate_string(mem::take(text));
        }
        Ok(dead_letter)
    }

    /// Builds a dead letter around a record, with the fields that every dead letter has.
    fn build_with_common_fields(
        &self,
        record: Record,
        why: DeadLetterCause,
        at: &EventPosition,
        now: SystemTime,
    ) -> DeadLetter {
        let position = at.to_string();
        let in_header = record.headers.iter().find_map(|header| {
            let (_, form) = self.id_headers.iter().find(|(name, _)| **name == *header.name)?;
            header.value.as_ref().map(|value| header_text(value, *form))
        });
        // The header may be switched off, or have another format than the id by which a replay finds the event.
        let event_id = record
            .metadata
            .as_ref()
            .map(|metadata| Bytes::from(metadata.event_id.clone()))
            .or(in_header);
        let (error, target) = match &self.url {
            Some(url) => (
                url.hide_constants(why.error.line()),
                why.target.map(|target| url.describe(&target)),
            ),
            None => (why.error.line(), why.target),
        };
        DeadLetter {
            record,
            reason: why.reason,
            detail: why.detail,
            error: truncate_string(error),
            pipeline: self.pipeline.clone(),
            source: self.source.clone(),
            sink: self.sink.clone(),
            event_id: event_id.unwrap_or_else(|| Bytes::from(position.clone())),
            position,
            target,
            time: now,
            attempts: why.attempts,
            origin: None,
            context: None,
            schema_fields: None,
            stub: None,
            row: None,
        }
    }
}

fn id_header_name_and_encoding(processor: &pipeline::ProcessorConfig) -> Option<(String, HeaderEncoding)> {
    match processor {
        pipeline::ProcessorConfig::Outbox(outbox) => Some((outbox.header_names.event_id.clone()?, outbox.headers_as)),
        pipeline::ProcessorConfig::Filter(_)
        | pipeline::ProcessorConfig::Mask(_)
        | pipeline::ProcessorConfig::Validate(_) => None,
    }
}

/// Extracts the plain text from a header value in the given format.
pub(super) fn header_text(value: &Bytes, form: HeaderEncoding) -> Bytes {
    let text = match form {
        HeaderEncoding::Text => None,
        HeaderEncoding::Json => std::str::from_utf8(strip_connect_schema(value))
            .ok()
            .and_then(|json| decode_string(json).ok()),
    };
    text.map_or_else(|| value.clone(), |text| Bytes::copy_from_slice(text.as_bytes()))
}

/// The cause of a dead letter.
struct DeadLetterCause {
    reason: DeadLetterReason,
    detail: &'static str,
    error: Diagnosis,
    /// The topic that the record was meant for, if it is known.
    target: Option<String>,
    attempts: u32,
}

fn truncate_string(text: String) -> String {
    String::from_utf8_lossy(&truncate_bytes(&text.into())).into_owned()
}

/// Truncates a text to `MAX_TEXT` bytes, and marks the cut with an ellipsis.
fn truncate_bytes(text: &Bytes) -> Bytes {
    const SIGN: &str = "…";
    if text.len() <= MAX_TEXT {
        return text.clone();
    }
    let mut end = MAX_TEXT - SIGN.len();
    // Do not cut inside a character. UTF-8 continuation bytes begin with the bits 10.
    while end > 0 && text[end] & 0xC0 == 0x80 {
        end -= 1;
    }
    [&text[..end], SIGN.as_bytes()].concat().into()
}

#[cfg(test)]
mod tests;
