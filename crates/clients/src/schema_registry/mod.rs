//! Fetches schemas from a registry that implements Confluent's API.
//!
//! Validation and encoding do no I/O. They look a schema up in a [`SchemaCache`], which requests an unknown schema. The
//! relay then holds the event back, as it does for a busy sink, while [`SchemaFetcher`] fetches the schema. So each
//! schema is fetched when its first event arrives, and an unreachable registry never makes an event invalid.
//!
//! The `latest` version can change, a missing schema can appear, and a subject that is registered anew gets other ids.
//! So answers are refreshed in the background, and before an event is rejected because of them.

mod cache;
mod client;
mod confirmation;
mod fetch;
mod folder;
mod id_changes;
mod lookups;
mod outage;
mod refresh;
mod resolve;
mod rules;
mod token;

use std::fmt;
use std::sync::Arc;

pub use cache::{RegistryAnswerCache, SchemaCache};
pub use client::RegistryClient;
pub use confirmation::SchemaIdConfirmer;
pub use folder::{RegistryFolder, RegistryFolderError};
pub use id_changes::{FixedSchema, schema_ids_in_use};
use jsonschema::Validator;
pub use lookups::SchemaFetcher;
use resolve::{SchemaName, SchemasByVersion, StoredSchema};
use tailpost_config::syntax::schema_version::SchemaVersion;
use tailpost_config::{SchemaFormat, SchemaRegistration, SchemaRegistry};
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_encoding::{Encoder, RegistrySchemaId};

/// The id of a schema that comes from no registry. A record with this id must never reach a target.
const MADE_UP_ID: RegistrySchemaId = RegistrySchemaId(0);
/// The version of a schema that was not found through a subject. Real versions begin at 1.
pub const UNKNOWN_VERSION: u32 = 0;

/// Why a schema could not be fetched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Failure)]
pub enum RegistryError {
    #[error("schema registry {url} cannot be reached: {cause}")]
    #[remedy("start the registry, or correct `{key}` or `tls`")]
    #[retry]
    Unreachable {
        url: String,
        key: &'static str,
        cause: String,
    },
    #[error(
        "schema registry {url} gave an invalid answer (HTTP status {code}), expected an answer of Confluent's Schema \
         Registry API"
    )]
    #[remedy("check that `{key}` points to a schema registry")]
    #[retry]
    Foreign { url: String, key: &'static str, code: u16 },
    #[error("schema registry {url} denies {right} access (HTTP status {code}){details}")]
    #[remedy("correct `{key}`, or give that user the permission to {right}")]
    Refused {
        url: String,
        key: &'static str,
        right: &'static str,
        code: u16,
        /// The subject and the registry's message, as far as they are known.
        details: String,
    },
    #[error(
        "version {version} of subject `{subject}` requires the rule {rule} of each writer, and tailpost applies no \
         rules"
    )]
    #[remedy(
        "choose a `subject` or `version` without rules for writers, or publish these events with a serializer that \
         applies them"
    )]
    UnappliedRule {
        subject: String,
        version: u32,
        rule: String,
    },
    #[error("schema registry {url} does not support {format} (its schema types are {types})")]
    #[remedy("use a registry that supports {format}")]
    UnsupportedFormat {
        url: String,
        format: SchemaFormat,
        types: String,
    },
    #[error("cannot get a token for schema registry {url}: {}", cause.cause())]
    #[retry(!is_refused)]
    NoToken {
        url: String,
        cause: Diagnosis,
        is_refused: bool,
    },
    #[error("the encoding's `schema` {fault}")]
    #[remedy("correct it in the pipeline file")]
    UnusableText { fault: String },
    #[error("the schema registry refuses the encoding's `schema` at {url} (HTTP status {code}): {reason}")]
    #[remedy("correct `schema`, or replace it with the `version` of a registered schema")]
    RejectedText { url: String, code: u16, reason: String },
    #[error("cannot set up the HTTP client for schema registry {url}: {}", cause.cause())]
    SetUp { url: String, cause: Diagnosis },
}

/// A registry, and the format that a processor or an encoding needs from it.
#[derive(Debug, Clone)]
pub struct RegistryAndFormat {
    pub registry: Arc<SchemaRegistry>,
    pub format: SchemaFormat,
    pub purpose: SchemaPurpose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SchemaPurpose {
    Validation,
    /// Records carry the schema's id, so consumers rely on that id and on the schema's rules.
    Encoding,
}

/// Selects one schema of a subject.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SchemaSelector {
    Version(SchemaVersion),
    /// The version that has this text.
    Text {
        text: Arc<str>,
        register: SchemaRegistration,
    },
}

impl fmt::Display for SchemaSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => write!(f, "version `{version}`"),
            Self::Text { .. } => f.write_str("the pipeline file's `schema`"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SchemaQuery {
    pub subject: String,
    pub selector: SchemaSelector,
    pub format: SchemaFormat,
    pub purpose: SchemaPurpose,
}

impl SchemaQuery {
    fn selects_latest_version(&self) -> bool {
        self.selector == SchemaSelector::Version(SchemaVersion::Latest)
    }
}

/// An event can choose its subject. A URL drops `.` and `..`, and servers refuse control characters.
fn is_valid_subject(subject: &str) -> bool {
    // The cleanup's notes store the subject, so its length needs a bound.
    const MAX_CHARACTERS: usize = 512;
    !matches!(subject, "" | "." | "..")
        && subject.chars().count() <= MAX_CHARACTERS
        && !subject.contains(char::is_control)
}

/// A request for the schema that an event is waiting for.
#[derive(Debug, Clone)]
pub struct SchemaRequest {
    pub registry: Arc<SchemaRegistry>,
    pub query: SchemaQuery,
}

/// The registry's answer to a request for a schema.
#[derive(Debug, Clone)]
pub enum RegistryAnswer {
    Schema(Arc<FetchedSchema>),
    /// The registry has no such subject or version.
    Missing,
    /// The schema cannot be used. The reason reads on from the schema's name: "is of type AVRO: expected JSON".
    Unusable(String),
}

impl RegistryAnswer {
    /// Compiles a schema and gives it a made-up id. This is only for commands that send nothing.
    pub fn compile_with_dummy_id(format: SchemaFormat, purpose: SchemaPurpose, text: &str) -> Self {
        StoredSchema::new(format, text).compile(
            format,
            purpose,
            SchemaName::made_up(UNKNOWN_VERSION),
            &SchemasByVersion::new(),
        )
    }
}

/// A compiled schema.
#[derive(Debug)]
pub struct FetchedSchema {
    pub id: RegistrySchemaId,
    pub version: u32,
    /// The subject with the context that has this id; `None` if no registry has named one.
    pub subject: Option<String>,
    pub checksum: u32,
    pub encoder: Box<dyn Encoder>,
    /// `None` unless the schema is a JSON Schema for the `validate` processor.
    pub validator: Option<Arc<Validator>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_version_parses_only_from_a_positive_number_or_the_word_latest() {
        for (text, expected) in [
            ("1", Some(SchemaVersion::Number(1))),
            ("2147483647", Some(SchemaVersion::Number(2_147_483_647))),
            ("latest", Some(SchemaVersion::Latest)),
            ("0", None),
            ("2147483648", None),
            ("+1", None),
            ("-1", None),
            ("1.0.0", None),
            ("", None),
            ("LATEST", None),
        ] {
            assert_eq!(SchemaVersion::parse(text), expected, "{text}");
        }
    }
}
