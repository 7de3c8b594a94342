//! Builds dead letters: records that are put aside in place of events that cannot be delivered.
//!
//! A dead letter holds the application's own bytes. Its last headers say why it was made and where the event came from.
//!
//! - For a record that the sink rejects for good, it holds the record's key, value and headers.
//! - For an event that could not become a record, it holds a message's content, an outbox row as JSON, or a change in
//!   the native envelope.
//! - Such an event also keeps the key and headers that could be derived, and the context from which a replay rebuilds
//!   it.
//! - A *stub* has only the value's size and hash. It replaces a dead letter that is too large, or an event whose bytes
//!   the source discarded.

mod context;
mod masks;
mod place;
mod revival;
mod rows;

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::ProcessError;
use super::envelope::ChangeWriter;
use crate::config::pipeline::HeadersAs;
use crate::config::{OversizedDeadLetter, Pipeline, pipeline};
use crate::json::{unescaped, write_hex};
use crate::model::calendar::rfc3339;
use crate::model::dead_letter::DeadLetterReason;
use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::model::event::{Change, ChangeEvent, Origin, Selection};
use crate::model::position::EventPosition;
use crate::model::record::{Header, Record};
use context::EventContext;
use masks::AppliedMasks;

pub(crate) use revival::Revived;

use crate::model::dead_letter::letter_headers::*;

/// Maximum size in bytes of a header value that is truncated, such as the error text.
const MAX_TEXT: usize = 1024;
/// The largest key, and the largest total of the record's headers, that a stub keeps, in bytes.
const MAX_STUB_KEY: usize = 1024;
const MAX_STUB_HEADERS: usize = 4096;

/// Builds dead letters according to the pipeline file.
#[derive(Debug)]
pub struct DeadLetters {
    /// The dead-letter topic; empty if dead letters are kept in a file.
    topic: Arc<str>,
    oversized: OversizedDeadLetter,
    pipeline: Bytes,
    source: Bytes,
    sink: Bytes,
    /// Name and format of the event id header of each outbox processor.
    id_headers: Vec<(String, HeadersAs)>,
    changes: ChangeWriter,
    masks: AppliedMasks,
}

/// The reason why no dead letter can be made for an event. The event is still in the database's log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unparkable {
    #[error(
        "its bytes were discarded while it was read, so only a stub without the payload can be dead-lettered: set \
         `dead_letter.config.oversized: stub` to allow that"
    )]
    Discarded,
    #[error(
        "its dead letter of {bytes} bytes is also too large for the dead-letter topic `{topic}`: raise \
         max.message.bytes of that topic (and message.max.bytes, if client_conf sets it), or set \
         `dead_letter.config.oversized: stub`"
    )]
    TooLarge { topic: Arc<str>, bytes: usize },
    #[error(
        "the dead-letter topic `{topic}` does not even take a stub of {bytes} bytes (a dead letter without the \
         payload): raise its max.message.bytes"
    )]
    StubTooLarge { topic: Arc<str>, bytes: usize },
}

impl DeadLetters {
    /// Returns `None` if the pipeline has no dead letters configured.
    pub fn new(pipeline: &Pipeline) -> Option<Self> {
        let config = pipeline.dead_letter.as_ref()?;
        let source = pipeline.source.id();
        Some(Self {
            topic: Arc::from(config.topic().unwrap_or_default()),
            oversized: config.oversized,
            pipeline: Bytes::from(pipeline.name.clone()),
            source: Bytes::from(source.to_owned()),
            sink: Bytes::from(pipeline.sink.id().to_owned()),
            id_headers: pipeline.processors.iter().filter_map(id_header).collect(),
            changes: ChangeWriter::native(source),
            masks: AppliedMasks::new(&pipeline.processors),
        })
    }

    /// Builds the dead letter for an event that could not become a record. `now` is stored as the dead letter's time.
    ///
    /// # Errors
    /// When the source discarded the event's bytes and stubs are not allowed.
    pub fn of_event(&mut self, error: &ProcessError, now: SystemTime) -> Result<Record, Unparkable> {
        let event: &ChangeEvent = &error.change;
        let outline = &error.outline;
        let (reason, detail) = error.problem.dead_letter_reason();
        let mut headers = outline.headers.clone();
        let why = Why {
            reason,
            detail,
            error: error.to_string(),
            topic: outline.topic.as_deref(),
            attempts: 0,
        };
        self.push_headers(&mut headers, why, &error.position, now);
        let value = match event.change.salvaged() {
            Change::Unreadable(_) => Bytes::new(),
            Change::Message(message) => {
                push(&mut headers, PREFIX, message.prefix.to_string());
                message.content.clone()
            }
            Change::Row(row) => {
                push(&mut headers, TABLE, format!("{}.{}", row.table.schema, row.table.name));
                match event.selection {
                    Selection::Outbox => self.changes.any_row(event, row),
                    Selection::Table => self.changes.any_change(event, row),
                }
            }
            Change::Oversized(oversized) => {
                if self.oversized == OversizedDeadLetter::Halt {
                    return Err(Unparkable::Discarded);
                }
                match &oversized.origin {
                    Origin::Prefix(prefix) => push(&mut headers, PREFIX, prefix.clone()),
                    Origin::Table(table) => push(&mut headers, TABLE, table.clone()),
                }
                push(&mut headers, STUB, "true");
                push(&mut headers, SIZE, oversized.bytes.to_string());
                Bytes::new()
            }
        };
        if !matches!(event.change, Change::Oversized(_)) {
            push(
                &mut headers,
                CONTEXT,
                EventContext::of(error, &value, &self.masks).to_json(),
            );
        }
        Ok(Record {
            topic: Arc::clone(&self.topic),
            key: outline.key.clone(),
            value: Some(value),
            headers,
            partition: None,
            timestamp_ms: event.commit_time_us.div_euclid(1000),
            about: outline.about.clone(),
        })
    }

    /// Builds the dead letter for a record that the sink rejected for good. `attempts` is the number of delivery
    /// attempts.
    pub fn of_record(
        &self,
        record: Record,
        error: &DeliveryError,
        at: &EventPosition,
        attempts: u32,
        now: SystemTime,
    ) -> Record {
        let detail = match error.kind {
            DeliveryErrorKind::Record(fault) => fault,
            DeliveryErrorKind::Unavailable | DeliveryErrorKind::Fenced | DeliveryErrorKind::Refused => {
                RecordFault::Refused
            }
        };
        let mut headers = record.headers;
        let why = Why {
            reason: DeadLetterReason::of_delivery(error),
            detail: detail.label(),
            error: error.to_string(),
            topic: Some(&record.topic),
            attempts,
        };
        self.push_headers(&mut headers, why, at, now);
        Record {
            topic: Arc::clone(&self.topic),
            // The record's partition number belongs to its original topic.
            partition: None,
            headers,
            ..record
        }
    }

    /// Replaces a dead letter that is too large for its topic by a stub with the size and hash of its value.
    ///
    /// # Errors
    /// When stubs are not allowed, or the dead letter is a stub already.
    pub fn stub(&self, letter: Record) -> Result<Record, Unparkable> {
        let bytes = letter.byte_len();
        let topic = || Arc::clone(&self.topic);
        let own = letter.headers.iter().rposition(|header| &*header.name == REASON);
        let (kept, own) = letter.headers.split_at(own.unwrap_or(letter.headers.len()));
        if own.iter().any(|header| &*header.name == STUB) {
            return Err(Unparkable::StubTooLarge { topic: topic(), bytes });
        }
        if self.oversized == OversizedDeadLetter::Halt {
            return Err(Unparkable::TooLarge { topic: topic(), bytes });
        }
        let mut room = MAX_STUB_HEADERS;
        let kept = kept.iter().filter(|header| {
            let length = header.byte_len();
            let fits = length <= room;
            room -= if fits { length } else { 0 };
            fits
        });
        let mut headers: Vec<Header> = kept.cloned().collect();
        // Drop the context header: a replay cannot use it without the value.
        let own = own.iter().filter(|header| &*header.name != CONTEXT);
        headers.extend(own.map(|header| Header {
            name: Arc::clone(&header.name),
            value: header.value.as_ref().map(cut),
        }));
        push(&mut headers, STUB, "true");
        push(
            &mut headers,
            SIZE,
            letter.value.as_ref().map_or(0, Bytes::len).to_string(),
        );
        if let Some(value) = &letter.value {
            let mut hash = Vec::with_capacity(64);
            write_hex(&mut hash, &Sha256::digest(value));
            push(&mut headers, SHA256, hash);
        }
        Ok(Record {
            topic: letter.topic,
            key: letter.key.filter(|key| key.len() <= MAX_STUB_KEY),
            // Empty rather than null, which a compacted topic would take for a deletion.
            value: Some(Bytes::new()),
            headers,
            partition: None,
            timestamp_ms: letter.timestamp_ms,
            about: letter.about,
        })
    }

    /// Appends the headers that every dead letter has, after the record's own headers.
    fn push_headers(&self, headers: &mut Vec<Header>, why: Why<'_>, at: &EventPosition, now: SystemTime) {
        let at = at.to_string();
        let mut ids = headers.iter().filter_map(|header| {
            let (_, form) = self.id_headers.iter().find(|(name, _)| **name == *header.name)?;
            header.value.as_ref().map(|value| id_text(value, *form))
        });
        let event_id = ids.next();
        let event_id = event_id.unwrap_or_else(|| Bytes::from(at.clone()));
        push(headers, REASON, why.reason.label());
        push(headers, DETAIL, why.detail);
        push(headers, ERROR, cut(&Bytes::from(why.error)));
        push(headers, PIPELINE, self.pipeline.clone());
        push(headers, SOURCE, self.source.clone());
        push(headers, SINK, self.sink.clone());
        push(headers, POSITION, at);
        push(headers, EVENT_ID, event_id);
        if let Some(topic) = why.topic {
            push(headers, TOPIC, topic.to_owned());
        }
        push(headers, TIME, rfc3339(now));
        push(headers, ATTEMPTS, why.attempts.to_string());
    }
}

fn id_header(processor: &pipeline::Processor) -> Option<(String, HeadersAs)> {
    match processor {
        pipeline::Processor::Outbox(outbox) => Some((outbox.header_names.event_id.clone()?, outbox.headers_as)),
        pipeline::Processor::Filter(_) | pipeline::Processor::Mask(_) | pipeline::Processor::Validate(_) => None,
    }
}

/// Extracts the event id as plain text from a header value in the given format.
fn id_text(value: &Bytes, form: HeadersAs) -> Bytes {
    let text = match form {
        HeadersAs::Text => None,
        HeadersAs::Json => std::str::from_utf8(value).ok().and_then(|json| unescaped(json).ok()),
    };
    text.map_or_else(|| value.clone(), |text| Bytes::copy_from_slice(text.as_bytes()))
}

/// The cause of a dead letter, as its headers state it.
struct Why<'a> {
    reason: DeadLetterReason,
    detail: &'static str,
    error: String,
    /// The topic that the record was meant for, if it is known.
    topic: Option<&'a str>,
    attempts: u32,
}

fn push(headers: &mut Vec<Header>, name: &str, value: impl Into<Bytes>) {
    headers.push(Header {
        name: Arc::from(name),
        value: Some(value.into()),
    });
}

/// Truncates a text to `MAX_TEXT` bytes, and marks the cut with an ellipsis.
fn cut(text: &Bytes) -> Bytes {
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
