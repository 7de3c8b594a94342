//! A dead letter on its way to a sink, the reasons for one, and the names of its headers.

mod stored;

use std::sync::Arc;
use std::time::SystemTime;
pub use stored::StoredDeadLetter;

use bytes::Bytes;

use crate::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::receipt::RowDigest;
use crate::record::{Header, Record};
use tailpost_time::calendar::format_rfc3339_millis;

/// An event that is put aside, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The application's key, value and headers, addressed to the dead-letter topic.
    pub record: Record,
    pub reason: DeadLetterReason,
    /// A word that names the cause more exactly than `reason`.
    pub detail: &'static str,
    pub error: String,
    pub pipeline: String,
    pub source: String,
    pub sink: String,
    /// The event's position in the source's log, as text.
    pub position: String,
    pub event_id: Bytes,
    /// The topic that the event was meant for, or the server and fields of its URL, if they are known.
    pub target: Option<String>,
    pub time: SystemTime,
    pub attempts: u32,
    /// Where the event came from; `None` if the dead letter holds a finished record.
    pub origin: Option<RawOrigin>,
    /// The JSON from which a replay rebuilds an event that never became a record, or learns the masks of a record.
    pub context: Option<Bytes>,
    /// The fields that chose the schemas of an encoded record, as a JSON object. A replay encodes the record again.
    pub schema_fields: Option<Bytes>,
    /// `Some` if the dead letter lacks the event's value.
    pub stub: Option<OmittedValue>,
    /// The outbox row that is marked or deleted when the event has arrived; `None` if there is no such row.
    pub row: Option<RowDigest>,
}

/// Splits a URL into its server and the rest, which may hold a secret. A topic has no rest.
pub fn split_after_server(target: &str) -> (&str, &str) {
    let after_scheme = target.split_once("://").map_or("", |(_, rest)| rest);
    let rest = after_scheme
        .find(['/', '?', '#'])
        .map_or(0, |at| after_scheme.len() - at);
    target.split_at(target.len() - rest)
}

/// The origin of an event that never became a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RawOrigin {
    /// The prefix of a logical message.
    Prefix(String),
    /// The table of a row, with its schema.
    Table(String),
}

/// Describes a value that a dead letter could not keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OmittedValue {
    pub bytes: u64,
    /// The value's hash in hexadecimal; `None` for a tombstone, or if the source discarded the value.
    pub sha256: Option<Bytes>,
}

impl DeadLetter {
    /// Begins a `target` that has only the server and the field values of a URL, because the rest may be a secret.
    pub const URL_TEMPLATE: &str = "template:";

    /// Advice for the operator. `tailpost dlq replay` skips a stub, so a stub needs other advice than its reason has.
    pub fn remedy(&self) -> &'static str {
        match self.stub {
            Some(_) => {
                "a stub has no payload: raise the size limit, then send the event with `tailpost replay` while the log or \
                 the table has it, or let the application write it again"
            }
            None => self.reason.remedy(),
        }
    }

    /// The dead letter as a topic stores it: the record, with a header for each other field after its own headers.
    pub fn to_record(&self) -> Record {
        use dead_letter_headers::*;
        let text = |text: &str| Some(Bytes::copy_from_slice(text.as_bytes()));
        let fields = [
            (REASON, text(self.reason.label())),
            (DETAIL, text(self.detail)),
            (ERROR, text(&self.error)),
            (PIPELINE, text(&self.pipeline)),
            (SOURCE, text(&self.source)),
            (SINK, text(&self.sink)),
            (POSITION, text(&self.position)),
            (EVENT_ID, Some(self.event_id.clone())),
            (TOPIC, self.target.as_deref().and_then(text)),
            (TIME, text(&format_rfc3339_millis(self.time))),
            (ATTEMPTS, text(&self.attempts.to_string())),
        ];
        let fields = fields.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let mut record = self.record.clone();
        record
            .headers
            .extend(fields.chain(self.optional_headers()).map(|(name, value)| Header {
                name: Arc::from(name),
                value: Some(value),
            }));
        record
    }

    /// The details that only some dead letters have, under the names of their headers.
    pub(crate) fn optional_headers(&self) -> Vec<(&'static str, Bytes)> {
        use dead_letter_headers::*;
        let mut notes = Vec::new();
        match &self.origin {
            Some(RawOrigin::Prefix(prefix)) => notes.push((PREFIX, prefix.clone().into())),
            Some(RawOrigin::Table(table)) => notes.push((TABLE, table.clone().into())),
            None => {}
        }
        let id_scope = self
            .record
            .metadata
            .as_ref()
            .and_then(|metadata| metadata.id_scope.as_deref());
        notes.extend(id_scope.map(|scope| (ID_SCOPE, scope.to_owned().into())));
        notes.extend(self.context.clone().map(|context| (CONTEXT, context)));
        notes.extend(self.schema_fields.clone().map(|fields| (SCHEMA_FIELDS, fields)));
        notes.extend(self.row.clone().map(|RowDigest(digest)| (ROW, digest.into())));
        if let Some(OmittedValue { bytes, sha256 }) = &self.stub {
            notes.extend([(STUB, "true".into()), (SIZE, bytes.to_string().into())]);
            notes.extend(sha256.clone().map(|hash| (SHA256, hash)));
        }
        notes
    }
}

/// The names of the headers that tailpost adds to a dead letter. `REASON` is always the first of them.
pub mod dead_letter_headers {
    pub const REASON: &str = "tailpost-dlq-reason";
    pub(crate) const DETAIL: &str = "tailpost-dlq-detail";
    pub const ERROR: &str = "tailpost-dlq-error";
    pub const PIPELINE: &str = "tailpost-dlq-pipeline";
    pub const SOURCE: &str = "tailpost-dlq-source";
    pub const SINK: &str = "tailpost-dlq-sink";
    pub const POSITION: &str = "tailpost-dlq-position";
    pub const EVENT_ID: &str = "tailpost-dlq-event-id";
    pub(crate) const ID_SCOPE: &str = "tailpost-dlq-id-scope";
    pub const TOPIC: &str = "tailpost-dlq-topic";
    pub const PREFIX: &str = "tailpost-dlq-prefix";
    pub const TABLE: &str = "tailpost-dlq-table";
    pub const CONTEXT: &str = "tailpost-dlq-context";
    pub const SCHEMA_FIELDS: &str = "tailpost-dlq-schema-fields";
    pub const ROW: &str = "tailpost-dlq-row";
    pub const TIME: &str = "tailpost-dlq-time";
    pub const ATTEMPTS: &str = "tailpost-dlq-attempts";
    pub const STUB: &str = "tailpost-dlq-stub";
    pub const SIZE: &str = "tailpost-dlq-size";
    pub(crate) const SHA256: &str = "tailpost-dlq-sha256";
    /// Headers of a replay marker, the record that says when a dead letter was replayed and with what outcome.
    pub const REPLAYED: &str = "tailpost-dlq-replayed";
    pub const OUTCOME: &str = "tailpost-dlq-replayed-outcome";

    /// The standard headers of a dead letter, each of which is read into a field of its own.
    pub(crate) const OF_FIELDS: [&str; 11] = [
        REASON, DETAIL, ERROR, PIPELINE, SOURCE, SINK, POSITION, EVENT_ID, TOPIC, TIME, ATTEMPTS,
    ];
}

/// Why an event became a dead letter: the value of `tailpost-dlq-reason`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DeadLetterReason {
    /// The event cannot be turned into a record, or cannot be masked.
    PoisonMessage,
    /// The event fails the checks of `strict` or of a `validate` processor, or cannot be encoded by its schema.
    SchemaValidationFailed,
    /// The target rejects the record for good.
    PermanentFailure,
    /// Every allowed attempt to deliver the record failed.
    MaxRetriesExceeded,
    /// The last allowed attempt got no answer in time, or `retry.give_up_after` is over.
    ProcessingTimeout,
}

impl DeadLetterReason {
    pub const ALL: [Self; 5] = [
        Self::PoisonMessage,
        Self::SchemaValidationFailed,
        Self::PermanentFailure,
        Self::MaxRetriesExceeded,
        Self::ProcessingTimeout,
    ];

    /// The reason for a record whose delivery failed with this error.
    pub fn from_delivery_error(error: &DeliveryError) -> Self {
        match error.kind {
            DeliveryErrorKind::Record(RecordFault::Exhausted) => Self::MaxRetriesExceeded,
            DeliveryErrorKind::Record(RecordFault::TimedOut | RecordFault::Expired) => Self::ProcessingTimeout,
            _ => Self::PermanentFailure,
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::PoisonMessage => "poison_message",
            Self::SchemaValidationFailed => "schema_validation_failed",
            Self::PermanentFailure => "permanent_failure",
            Self::MaxRetriesExceeded => "max_retries_exceeded",
            Self::ProcessingTimeout => "processing_timeout",
        }
    }

    /// Advice for the operator on dead letters with this reason.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::PoisonMessage | Self::SchemaValidationFailed => {
                "fix the application that writes such events, or fix the pipeline file and run `tailpost dlq \
                 replay`; `tailpost dlq show` shows the event"
            }
            Self::PermanentFailure | Self::MaxRetriesExceeded | Self::ProcessingTimeout => {
                "fix the target or the pipeline file, then send the event again with `tailpost dlq replay`"
            }
        }
    }
}

/// The parts of a dead letter that describe its event.
#[derive(Debug, Clone, Copy)]
pub struct StoredEvent<'a> {
    pub value: &'a Bytes,
    /// The dead letter's further headers, by name.
    pub notes: &'a [(String, String)],
    pub position: &'a str,
    pub error: &'a str,
    pub timestamp_ms: i64,
}
