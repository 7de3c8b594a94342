//! The reasons why an event cannot become a record, with their messages and remedies.

use tailpost_config::pipeline::{BrokenRuleAction, OnUpdate};
use tailpost_core::dead_letter::DeadLetterReason;
use tailpost_core::record::encoded::RecordPart;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_core::sequence_fault::SequenceFault;
use tailpost_json::{LimitExceeded, TextFault};

use super::ProcessErrorKind;

/// The reason why an event cannot become a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Failure)]
pub enum EventProblem {
    #[error(
        "there is no field `{field}` for the payload: expected the JSON member or column that `columns.payload` \
         names (its value may be null)"
    )]
    NoPayload { field: String },
    #[error("there is no field `{field}` for {place}")]
    #[remedy("add this JSON member or column (its value may be null), or set `on_missing: skip`")]
    NoAdditionalField { place: String, field: String },
    #[error(
        "`{field}` is not a time from 1970 to 9999-12-30: expected a date and time, or a number of s, ms, us or ns since 1970 \
         (`columns.timestamp.unit` sets the unit, and is required for numbers below 10^8)"
    )]
    NoTimestamp { field: String },
    #[error(
        "`{field}` is not a time, which `${{{prefix}{field}}}` needs: expected a date and time, or a number of s, ms, us \
         or ns since 1970 that is at least 10^8"
    )]
    NoTimeForTemplate { prefix: &'static str, field: String },
    #[error("its library has scheduled the message for later, and tailpost sends every event at once")]
    #[remedy("keep it as a dead letter, and run `tailpost dlq replay` when it is due")]
    Scheduled,
    #[error("its `{field}` lies ahead, and tailpost is no scheduler")]
    #[remedy(
        "write such events when they are due, as docs/operate/scheduled-events.md shows, and send this one then if it is not \
         held, with a restart or `tailpost dlq replay`. If that is a local time, set `time_zone`. If that time does not delay the event, set `columns.due_at: null`"
    )]
    DueLater { field: String },
    #[error("{}", fault.cause())]
    UnfitTable { fault: Diagnosis },
    #[error("the event has no text in `{field}`, so the record would have no key and no order")]
    #[remedy(
        "fill that field, or correct `key` or `columns.aggregate_id`. To send such events without a key, set `on_missing: skip`"
    )]
    NoKey { field: String },
    #[error("the message {fault}, so it has no key, type or id")]
    #[remedy(
        "fix the application; in PostgreSQL, a cast to `json` refuses broken JSON. To send such messages whole, set \
         `on_missing: skip`"
    )]
    AlmostJson { fault: String },
    #[error("the payload in `{field}` is null, so the record would be a tombstone, which can erase its key's state")]
    #[remedy("write the payload in the INSERT, or set `tombstone_on_null: true` if null values are meant")]
    NullPayload { field: String },
    #[error("the message is not part of a transaction, so the application's change may have rolled back")]
    #[remedy("pass `true` as the first argument of pg_logical_emit_message, or set `allow_non_transactional: true`")]
    NotTransactional,
    #[error("`payload_template` gives broken JSON, because `{field}` is a text without quotes or a document in quotes")]
    #[remedy("write `${{json:{field}}}`, without quotes")]
    Misquoted { field: String, is_column: bool },
    #[error("no event has had `{field}`, which the filter `{filter}` tests, but this one has nearly that name")]
    #[remedy("correct the name in `where`, or set `optional: true` in the filter")]
    MisspeltFilterField { filter: String, field: String },
    #[error("the log lacks the row's `{field}`, which the filter `{filter}` tests")]
    #[remedy("set binlog_row_image to FULL in the server and the application's connections")]
    FilterFieldNotLogged { filter: String, field: String },
    #[error("the event lacks the field `{field}`, which the sink's `{key}` needs")]
    #[remedy("add the field, or correct `{key}`")]
    NoSinkPayload { key: &'static str, field: String },
    #[error("`{field}` holds no JSON object, which `members:` in the sink's `payload_template` needs")]
    #[remedy("correct the event, or give the field a member of its own, with `json:`")]
    NoObjectForTemplate { field: String },
    #[error(
        "`{field}` holds no headers: expected a JSON object, a list of pairs, an hstore, or two arrays of one length"
    )]
    NoHeaders { field: String },
    #[error("`{field}` is not Base64")]
    #[remedy("if the application stores plain text there, remove `as: base64`")]
    NotBase64 { field: String },
    #[error(
        "`{field}` is not a valid partition: expected an integer from 0 to 2147483647, or null to partition by key"
    )]
    NoPartition { field: String },
    #[error("`{field}` is not a valid retry setting: expected {expected}, or null to use the sink's setting")]
    NoRetrySetting { field: String, expected: &'static str },
    #[error(
        "`strict` found no text in {fields}: expected a non-empty text, a number or a boolean in each of these fields"
    )]
    StrictFields { fields: String },
    #[error("`strict` found no topic: {tried}")]
    #[remedy("{remedy}; `strict: false` would send all such events to {later}, where their consumers may miss them")]
    StrictTopic {
        tried: String,
        remedy: TopicRemedy,
        later: String,
    },
    #[error("`{field}` is not valid text: {fault}; expected a value that can be written as UTF-8")]
    NotText { field: String, fault: TextFault },
    #[error("the payload is not UTF-8, but the envelope requires UTF-8")]
    #[remedy("set `raw_payload: true` to publish the bytes unchanged")]
    PayloadNotText,
    #[error(
        "the CloudEvents attribute `{attribute}` has a control character or a Unicode noncharacter: expected text \
         without such characters"
    )]
    IllegalAttribute { attribute: &'static str },
    #[error("{}", reason.cause())]
    Unreadable { reason: Diagnosis },
    #[error("the change has no new row: expected a new row in every INSERT")]
    NoNewRow,

    #[error(
        "`{path}` cannot be masked: it is {found}; expected {expected}, or set `on_mismatch: ignore` to leave such \
         values unmasked"
    )]
    Unmaskable {
        path: String,
        expected: &'static str,
        found: &'static str,
    },
    #[error("`{path}` cannot be masked: {place} is not JSON; expected JSON, or no mask rule for a path inside it")]
    MaskedNotJson { path: String, place: &'static str },
    #[error(
        "the mask's rule for `{path}` finds nothing, but the event has such a member deeper inside, or nearly that name"
    )]
    #[remedy("add a rule for that member, or set `optional: true` in this rule if the member may stay unmasked")]
    MaskMissed { path: String },

    #[error("there is no schema of version `{version}` for {event}")]
    #[remedy("add the schema, or set `on_missing_schema: allow`")]
    NoSchema { event: String, version: String },
    #[error("the event's schema `{schema}` in the registry cannot be used: it {fault}")]
    #[remedy("register a usable version, or choose another subject or version in the pipeline file")]
    SchemaUnusable { schema: String, fault: String },
    #[error("the payload does not match its schema `{schema}`: {faults}")]
    SchemaViolated { schema: String, faults: String },
    #[error("the {part} cannot be encoded: the registry lacks {wanted} in subject `{subject}`")]
    #[remedy("register the schema, or correct `{}` of the sink", part.config_key())]
    NoEncodingSchema {
        part: RecordPart,
        subject: String,
        wanted: String,
    },
    #[error(
        "the event names the schema version `{version}` for subject `{subject}`: expected a whole number, 1 or more, or \
         `latest`"
    )]
    IllegalSchemaVersion { subject: String, version: String },
    #[error("the {part} does not fit version {version} of subject `{subject}` {mismatch}")]
    #[remedy("if the event is right, {remedy}")]
    NotEncodable {
        part: RecordPart,
        subject: String,
        version: u32,
        mismatch: String,
        remedy: MismatchRemedy,
    },
    #[error("the payload in `{field}` cannot be read as JSON: {fault}")]
    PayloadUnreadable { field: String, fault: String },
    #[error("the payload lacks {paths}: expected a non-null value at each path that `require` lists")]
    PayloadLacks { paths: String },
    #[error("the event lacks {fields}: expected a non-null value in each field that `require_fields` lists")]
    FieldsMissing { fields: String },
    #[error(
        "`{field}` is not a valid sequence number: expected a 64-bit integer, or null if the event has none \
         (`sequence.field`)"
    )]
    NoSequenceNumber { field: String },
    #[error(
        "the sequence number `{field}` is {number}, {}: expected {}, the next number for this aggregate \
         (`sequence.{}`)",
        describe_sequence_fault(*fault), next_sequence_number(*highest), sequence_policy_config_key(*fault)
    )]
    OutOfSequence {
        field: String,
        number: i64,
        highest: i64,
        fault: SequenceFault,
        action: BrokenRuleAction,
    },
    #[error(
        "an earlier event had the same idempotency key in `{}` but a different payload: expected a new key for a \
         new payload (`unique.on_conflict`)",
        fields.join("`, `")
    )]
    #[remedy("fix the application, or set `unique.on_conflict: warn` to send such events")]
    KeyConflict {
        fields: Vec<String>,
        action: BrokenRuleAction,
    },

    #[error("the outbox row was updated, but only an INSERT is an event, so the update is not published")]
    #[remedy(
        "insert a new row for each event, and set `on_update: {}` in the outbox processor to {}",
        suggest_more_lenient_on_update(*on_update).0,
        suggest_more_lenient_on_update(*on_update).1
    )]
    Updated { on_update: OnUpdate },

    #[error(
        "the outbox's counter was restarted, so an earlier event had this event's id. With `headers_as: json` the id must \
         stay a number, and consumers would drop the event as a duplicate"
    )]
    #[remedy("set `headers_as: text` in the outbox processor, so that tailpost can add a suffix to such ids")]
    ReusedId,

    #[error(
        "no outbox processor handles this event: expected a processor whose `tables` match it, or a processor \
         without `tables`"
    )]
    NotTaken,
    #[error("the event has no topic: {tried}")]
    #[remedy("{remedy}{}", remedy.default_topic_warning())]
    NoTopic { tried: String, remedy: TopicRemedy },
    #[error(
        "the event has no exchange: the sink's `exchange` finds no usable text in `{field}`; expected a text without a \
         slash, a number or a boolean in that field"
    )]
    NoExchange { field: String },
    #[error("the event has no topic: {tried}")]
    #[remedy("{remedy}")]
    NoTableTopic { tried: String, remedy: MissingValueRemedy },
    #[error("the event has no URL: the sink's `url` finds no text in `{field}`")]
    #[remedy("{remedy}")]
    NoTableUrl { field: String, remedy: MissingValueRemedy },
    #[error("the event has no key: the sink's `{key}` needs the field `{field}`")]
    #[remedy("{remedy}")]
    KeyNotLogged {
        key: &'static str,
        field: String,
        remedy: MissingValueRemedy,
    },
    #[error(
        "the event has no URL: the sink's `url` finds no text in `{field}`; expected a text, a number or a boolean in \
         that field"
    )]
    NoUrl { field: String },
    #[error(
        "the value of `{field}` would change the path of the sink's `url`: expected a text other than `.` and `..`"
    )]
    IllegalUrl { field: String },
    #[error("{origin} gives {}", fault.describe_topic())]
    #[remedy("correct the name; `route` of an outbox processor can build a topic from parts of a field")]
    IllegalTopic { origin: String, fault: TopicFault },

    #[error("`{name}` sent {bytes} bytes, over the limit of {limit}")]
    #[remedy("raise `max_message_bytes` of the source to accept events of this size")]
    Oversized { name: String, bytes: u64, limit: u64 },
    #[error("`{field}` is too large to process: {limit}")]
    #[remedy(
        "let the application write smaller events. To pass this one, keep it as a dead letter (`spec.dead_letter`)"
    )]
    OverLimit { field: String, limit: LimitExceeded },
}

/// How an event that does not fit its schema gets a schema that fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MismatchRemedy {
    #[error("register a version that fits")]
    Register,
    #[error(
        "register a version that fits. For events that were written for an earlier version, such as {previous}, set \
         `encoding.version` to that version until they are sent"
    )]
    RegisterOrUseEarlier { previous: u32 },
    #[error("register a version that fits, and name it in the sink's `encoding`")]
    RegisterAndName,
    #[error("name a schema that fits in the sink's `key_encoding`; keys then move to other partitions")]
    ChangeKeySchema,
}

/// How an outbox event without a topic still reaches the topic that it belongs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TopicRemedy {
    #[error("set `topic` of the outbox processor, or name the field with the topic in `columns.topic`")]
    SetRule,
    #[error("correct the processor's `topic`, or keep the event as a dead letter (`spec.dead_letter`) if it is wrong")]
    CorrectTemplate,
    #[error("correct the processor's `route`, or keep the event as a dead letter (`spec.dead_letter`) if it is wrong")]
    CorrectRoute,
    #[error("correct the sink's `{0}`, or keep the event as a dead letter (`spec.dead_letter`) if it is wrong")]
    CorrectSink(&'static str),
    #[error(
        "keep the event as a dead letter (`spec.dead_letter`) and fix the application, because the message is not a \
         JSON object and so has no fields"
    )]
    KeepWithoutFields,
}

impl TopicRemedy {
    fn default_topic_warning(self) -> &'static str {
        match self {
            // No topic is right for a broken message.
            Self::KeepWithoutFields => "",
            _ => "; `default_topic` would send all such events to one topic, where their consumers may miss them",
        }
    }
}

impl EventProblem {
    pub(crate) fn over_limit(field: &str, limit: LimitExceeded) -> Self {
        let field = field.to_owned();
        Self::OverLimit { field, limit }
    }

    /// The reason to record if the event becomes a dead letter, and a word with more detail for the dead letter's
    /// headers.
    pub fn dead_letter_reason_and_detail(&self) -> (DeadLetterReason, &'static str) {
        let reason = match self {
            Self::StrictFields { .. }
            | Self::StrictTopic { .. }
            | Self::NoSchema { .. }
            | Self::NoEncodingSchema { .. }
            | Self::IllegalSchemaVersion { .. }
            | Self::NotEncodable { .. }
            | Self::SchemaUnusable { .. }
            | Self::SchemaViolated { .. }
            | Self::PayloadUnreadable { .. }
            | Self::PayloadLacks { .. }
            | Self::FieldsMissing { .. }
            | Self::NoSequenceNumber { .. }
            | Self::KeyConflict { .. }
            | Self::OutOfSequence { .. } => DeadLetterReason::SchemaValidationFailed,
            _ => DeadLetterReason::PoisonMessage,
        };
        let detail = match self {
            Self::Oversized { .. } => "oversized",
            other => other.kind().label(),
        };
        (reason, detail)
    }

    /// Whether the event was never compared with a schema, because none was found or none can be used.
    pub(super) fn lacks_usable_schema(&self) -> bool {
        match self {
            Self::NoSchema { .. }
            | Self::NoEncodingSchema { .. }
            | Self::IllegalSchemaVersion { .. }
            | Self::SchemaUnusable { .. } => true,
            Self::NoSinkPayload { key, .. } => [RecordPart::Key, RecordPart::Value]
                .map(RecordPart::config_key)
                .contains(key),
            _ => false,
        }
    }

    /// Whether a masked value can cause this problem, by choosing the schema or by violating it.
    pub(crate) fn may_be_caused_by_mask(&self) -> bool {
        self.lacks_usable_schema()
            || matches!(
                self,
                Self::NotEncodable { .. } | Self::SchemaViolated { .. } | Self::PayloadLacks { .. }
            )
    }

    /// Whether the event might be valid under a different schema.
    pub(crate) fn is_schema_problem(&self) -> bool {
        matches!(
            self,
            Self::NoSchema { .. } | Self::SchemaUnusable { .. } | Self::SchemaViolated { .. }
        )
    }

    pub fn kind(&self) -> ProcessErrorKind {
        match self {
            Self::NoPayload { .. }
            | Self::NoAdditionalField { .. }
            | Self::NoTimestamp { .. }
            | Self::NoTimeForTemplate { .. }
            | Self::NoObjectForTemplate { .. }
            | Self::NoPartition { .. }
            | Self::NoRetrySetting { .. }
            | Self::NoHeaders { .. }
            | Self::NotBase64 { .. }
            | Self::NoSinkPayload { .. }
            | Self::StrictFields { .. }
            | Self::StrictTopic { .. }
            | Self::NotText { .. }
            | Self::PayloadNotText
            | Self::IllegalAttribute { .. }
            | Self::Scheduled
            | Self::DueLater { .. }
            | Self::UnfitTable { .. }
            | Self::NoKey { .. }
            | Self::AlmostJson { .. }
            | Self::NullPayload { .. }
            | Self::NotTransactional
            | Self::Misquoted { .. }
            | Self::MisspeltFilterField { .. }
            | Self::FilterFieldNotLogged { .. }
            | Self::MaskMissed { .. }
            | Self::NoNewRow
            | Self::ReusedId
            | Self::Unreadable { .. }
            | Self::KeyNotLogged { .. }
            | Self::Unmaskable { .. }
            | Self::MaskedNotJson { .. }
            | Self::NoEncodingSchema { .. }
            | Self::IllegalSchemaVersion { .. }
            | Self::NotEncodable { .. }
            | Self::NoSchema { .. }
            | Self::SchemaUnusable { .. }
            | Self::SchemaViolated { .. }
            | Self::PayloadUnreadable { .. }
            | Self::PayloadLacks { .. }
            | Self::FieldsMissing { .. }
            | Self::NoSequenceNumber { .. }
            | Self::KeyConflict { .. }
            | Self::OutOfSequence { .. }
            | Self::Updated { .. } => ProcessErrorKind::Invalid,
            Self::NotTaken
            | Self::NoTopic { .. }
            | Self::NoExchange { .. }
            | Self::NoTableTopic { .. }
            | Self::NoTableUrl { .. }
            | Self::IllegalTopic { .. }
            | Self::NoUrl { .. }
            | Self::IllegalUrl { .. } => ProcessErrorKind::Unroutable,
            Self::Oversized { .. } | Self::OverLimit { .. } => ProcessErrorKind::Rejected,
        }
    }
}

/// The advice in the error when a table's change lacks a value that the sink needs. If the log lacks the value, the
/// advice fixes only future changes. Changes already in the log follow the error policy for the given `ProcessErrorKind`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MissingValueRemedy {
    #[error("set `{0}` of the sink")]
    SetTopic(&'static str),
    #[error(
        "the database's log does not contain that field for this change: run ALTER TABLE ... REPLICA IDENTITY FULL, \
         or use only columns of the replica identity; for changes that are in the log already, set `errors.{}: \
         dead_letter` or `skip` until the pipeline has passed them",
        .0.label()
    )]
    ReplicaIdentity(ProcessErrorKind),
    #[error(
        "the binlog does not contain that field for this change: set binlog_row_image to FULL in the server and the \
         application's connections, or use only columns of the primary key; for changes that are in the log already, \
         set `errors.{}: dead_letter` or `skip` until the pipeline has passed them",
        .0.label()
    )]
    RowImage(ProcessErrorKind),
    #[error(
        "a TRUNCATE has no row: use only names such as `source.table` in the template, or skip TRUNCATEs with a \
         processor of type `filter` with `ops: [insert, update, delete]`"
    )]
    NoRow,
    #[error("put a text, a number or a boolean into that field of every change")]
    Text,
}

fn describe_sequence_fault(fault: SequenceFault) -> &'static str {
    match fault {
        SequenceFault::Repeat => "which is a duplicate",
        SequenceFault::Gap => "which leaves a gap",
        SequenceFault::Backwards => "which goes backwards",
    }
}

fn next_sequence_number(highest: i64) -> i64 {
    highest.saturating_add(1)
}

pub(super) fn sequence_policy_config_key(fault: SequenceFault) -> &'static str {
    match fault {
        SequenceFault::Repeat => "on_repeat",
        SequenceFault::Gap => "on_gap",
        SequenceFault::Backwards => "on_backwards",
    }
}

/// The next more lenient value of `on_update`, and a description of its effect, for the error message.
fn suggest_more_lenient_on_update(on_update: OnUpdate) -> (&'static str, &'static str) {
    match on_update {
        OnUpdate::Halt => ("warn", "continue past this update"),
        OnUpdate::Skip | OnUpdate::Warn => ("skip", "stop these warnings"),
    }
}

/// Why an event cannot have a Kafka topic of this name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicFault {
    #[error("the topic's name is empty")]
    Empty,
    #[error("the topic's name is {bytes} bytes long")]
    TooLong { bytes: usize },
    #[error("the topic's name is `.` or `..`")]
    Dots,
    #[error("the checkpoint topic, which takes no events")]
    HoldsCheckpoints,
    #[error("the topic's name {}has the character {found:?}", name.as_ref().map(|name| format!("`{name}` ")).unwrap_or_default())]
    Character {
        found: char,
        /// `None` unless the name looks like the name of a class. Other text may be personal data from a wrong field.
        name: Option<String>,
    },
}

impl TopicFault {
    fn describe_topic(&self) -> String {
        match self {
            Self::HoldsCheckpoints => self.to_string(),
            _ => format!(
                "a topic that kafka does not allow: {self}; expected 1 to 249 characters from a-z A-Z 0-9 . _ -"
            ),
        }
    }
}
