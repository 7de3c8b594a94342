//! The settings of a `validate` processor.

use std::sync::Arc;

use reqwest::Url;

use super::{HttpAuth, Ssl};
use crate::config::payload_schemas::PayloadSchemas;
use crate::config::syntax::path::EventPath;
use crate::config::syntax::pattern::{OutboxPattern, PrefixPattern};
use crate::config::syntax::template::Template;

/// A processor that lets an event continue only if the event meets the configured rules.
#[derive(Debug, Clone)]
pub struct Validate {
    /// The processor's name in metrics. The default is `validate`.
    pub id: String,
    /// The outboxes and ordinary tables whose events are validated; empty means all. Other events pass unchecked.
    pub tables: Vec<OutboxPattern>,
    /// The JSON Schemas that payloads must match. `None` disables schema validation.
    pub schemas: Option<Schemas>,
    /// The path of the field that holds the event's type, as a list of names. Never empty.
    pub event_type: Vec<String>,
    /// The path of the field that holds the event's payload, as a list of names. Never empty.
    pub payload: Vec<String>,
    pub require: Vec<Requirement>,
    pub sequence: Option<Sequence>,
    pub unique: Option<Unique>,
    /// The paths of fields that must be present and non-null in the event itself.
    pub require_fields: Vec<Vec<String>>,
}

/// The JSON Schemas for payloads, and the rules for choosing the schema of an event.
#[derive(Debug, Clone)]
pub struct Schemas {
    pub place: SchemaPlace,
    /// The path of the field that holds the schema version. If the field is not configured, missing or null,
    /// `default_version` applies.
    pub version: Option<Vec<String>>,
    pub default_version: String,
    pub on_missing: OnMissingSchema,
}

/// Where payload schemas are stored.
#[derive(Debug, Clone)]
pub enum SchemaPlace {
    /// The schemas are in a folder, and all of them are already loaded.
    Folder(PayloadSchemas),
    /// The schemas are in a registry, and each is fetched when it is needed.
    Registry(Arc<SchemaRegistry>),
}

/// A schema registry with a Confluent-compatible API.
#[derive(Debug)]
pub struct SchemaRegistry {
    /// The registry's HTTP or HTTPS URL, without credentials.
    pub url: Url,
    /// The template for an event's subject in the registry. `None` uses the event's type.
    pub subject: Option<Template>,
    pub auth: Option<HttpAuth>,
    pub tls: Ssl,
}

/// A rule that requires certain values in the payloads of certain event types.
#[derive(Debug, Clone)]
pub struct Requirement {
    /// Patterns that must match the whole event type. `None` applies the rule to all events, including events without a
    /// type.
    pub event_types: Option<Vec<PrefixPattern>>,
    /// The paths of values that must be present and non-null in the payload.
    pub paths: Vec<EventPath>,
}

/// A rule that the sequence number must increase by one from event to event within each aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sequence {
    /// The path of the field that holds the event's sequence number, as a list of names.
    pub field: Vec<String>,
    /// The paths of the fields that identify the event's aggregate; at least one.
    pub per: Vec<Vec<String>>,
    pub on_repeat: OnFault,
    pub on_gap: OnFault,
    pub on_backwards: OnFault,
    /// Maximum number of aggregates that are tracked at once.
    pub max_aggregates: usize,
}

/// Events with the same idempotency key must have the same payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unique {
    /// Paths to the fields that make up the key; at least one.
    pub key: Vec<Vec<String>>,
    pub on_conflict: OnFault,
    /// Number of keys that are remembered at once.
    pub max_keys: usize,
}

/// The action to take for an event that breaks the rule `sequence` or `unique`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnFault {
    /// Let the event pass, and count the violation.
    Ignore,
    /// Let the event pass, count the violation, and log a warning.
    #[default]
    Warn,
    DeadLetter,
    Halt,
}

/// The action to take when no schema exists for an event's type and version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnMissingSchema {
    /// Treat the event as invalid.
    #[default]
    Reject,
    Allow,
}
