//! The settings `encoding` and `key_encoding` of a sink.

mod keys;
mod rules;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

pub(super) use keys::{EncodableParts, encoding_section};
pub(in crate::pipeline) use rules::{WrittenEncoding, check_and_prune_encodings, check_one_format_per_topic};
use tailpost_core::record::encoded::RecordPart;

use crate::pipeline::{OutboxConfig, SchemaRegistry};
use crate::syntax::schema_version::SchemaVersion;
use crate::syntax::template::Template;

/// The language of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SchemaFormat {
    Avro,
    Protobuf,
    JsonSchema,
}

impl SchemaFormat {
    /// The format's word in the pipeline file.
    pub(crate) fn config_keyword(self) -> &'static str {
        match self {
            Self::Avro => "avro",
            Self::Protobuf => "protobuf",
            Self::JsonSchema => "json_schema",
        }
    }
}

impl fmt::Display for SchemaFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::JsonSchema => "JSON Schema",
        })
    }
}

/// How a sink encodes the records of outbox events. A part with `None` is sent as it is.
#[derive(Debug, Clone, Default)]
pub struct SinkEncoding {
    pub value: Option<Arc<EncodingConfig>>,
    pub key: Option<Arc<EncodingConfig>>,
}

impl SinkEncoding {
    pub fn is_set(&self) -> bool {
        self.encodings_by_part().next().is_some()
    }

    pub fn encodings_by_part(&self) -> impl Iterator<Item = (RecordPart, &Arc<EncodingConfig>)> {
        let parts = [(RecordPart::Value, &self.value), (RecordPart::Key, &self.key)];
        parts
            .into_iter()
            .filter_map(|(part, config)| Some((part, config.as_ref()?)))
    }

    /// Whether the records of this processor are encoded.
    pub fn applies_to(&self, outbox: &OutboxConfig) -> bool {
        self.encodings_by_part()
            .any(|(_, config)| !(config.follows_deltaforge && outbox.raw_payload))
    }

    /// The paths of the event's fields that choose a schema.
    pub fn schema_selecting_fields(&self) -> BTreeSet<&[String]> {
        let templates = self.encodings_by_part().flat_map(|(_, config)| config.templates());
        templates
            .flat_map(Template::fields)
            .filter(|path| **path != [EncodingConfig::TOPIC])
            .collect()
    }

    pub(in crate::pipeline) fn set_schema_registration(&mut self, mode: SchemaRegistration) {
        for config in self.value.iter_mut().chain(&mut self.key) {
            if let SchemaChoice::Text { register, .. } = &mut Arc::make_mut(config).schema
                && *register != SchemaRegistration::Off
            {
                *register = mode;
            }
        }
    }
}

/// The encoding of the key or of the value.
#[derive(Debug, Clone)]
pub struct EncodingConfig {
    pub format: SchemaFormat,
    pub registry: Arc<SchemaRegistry>,
    pub subject: Template,
    pub schema: SchemaChoice,
    pub message: Option<Template>,
    pub input: EncodingInput,
    /// Whether only envelopes are encoded, and only the members that DeltaForge writes too.
    pub follows_deltaforge: bool,
}

impl EncodingConfig {
    /// The placeholder for the record's topic. It hides an event's field of that name.
    pub const TOPIC: &str = "topic";

    pub(crate) fn templates(&self) -> impl Iterator<Item = &Template> {
        let version = match &self.schema {
            SchemaChoice::VersionOfEvent(template) => Some(template),
            SchemaChoice::Version(_) | SchemaChoice::Text { .. } => None,
        };
        [&self.subject].into_iter().chain(version).chain(&self.message)
    }

    /// `None` if the subject depends on more than this topic.
    pub fn subject_for_topic(&self, topic: Option<&str>) -> Option<String> {
        let subject = topic.map_or_else(
            || self.subject.clone(),
            |topic| self.subject.with_field_replaced(Self::TOPIC, topic),
        );
        subject.is_constant().then(|| subject.render_with_all_fields_as(""))
    }
}

/// Which schema of a subject is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemaChoice {
    Version(SchemaVersion),
    VersionOfEvent(Template),
    /// The version that has this text.
    Text {
        text: Arc<str>,
        register: SchemaRegistration,
    },
}

/// Whether tailpost adds a schema's text to a subject that lacks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SchemaRegistration {
    Off,
    On,
    /// The schema gets a made-up id. This is only for commands that send nothing.
    Simulated,
}

/// How the bytes of a key or value are read before they are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncodingInput {
    Json,
    Text,
}
