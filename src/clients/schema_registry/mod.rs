//! Fetches payload schemas from a registry that implements Confluent's API.
//!
//! A validate processor does no I/O. It caches the schemas that it was given, and asks for another schema when an event
//! needs it. The relay then holds the event back, as it does for a busy sink, while [`SchemaLookups`] fetches the schema. So
//! each schema is fetched when its first event arrives, and an unreachable registry never makes an event invalid.
//!
//! A numbered version never changes, so it is fetched once. The `latest` version can change, and a missing schema can
//! appear. These answers are refreshed periodically, and before an event is rejected because of them.

mod client;
mod lookups;
mod resolve;

use std::fmt;
use std::sync::Arc;

use jsonschema::Validator;

use crate::config::SchemaRegistry;
use crate::config::payload_schemas::PayloadSchemas;
use crate::config::syntax::schema_version::SchemaVersion;

pub(crate) use client::preflight;
pub(crate) use lookups::SchemaLookups;

/// Why a schema could not be fetched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    #[error(
        "schema registry {url} cannot be reached: {cause}. Remedy: start the registry, or correct \
         `schemas.registry.url`"
    )]
    Unreachable { url: String, cause: String },
    #[error(
        "schema registry {url} gave an invalid answer (HTTP status {code}), expected an answer of Confluent's Schema \
         Registry API. Remedy: check that `schemas.registry.url` points to a schema registry"
    )]
    Foreign { url: String, code: u16 },
    #[error(
        "schema registry {url} denies read access (HTTP status {code}). Remedy: correct `schemas.registry.auth`, or \
         give that user the right to read"
    )]
    Refused { url: String, code: u16 },
    #[error(
        "schema registry {url} does not support JSON Schema (its schema types are {types}). Remedy: use a registry \
         that supports JSON Schema"
    )]
    NoJson { url: String, types: String },
    #[error("cannot set up the HTTP client for schema registry {url}: {cause}")]
    SetUp { url: String, cause: String },
}

impl RegistryError {
    /// Whether the error may go away without a person's action.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Foreign { .. } => true,
            Self::Refused { .. } | Self::NoJson { .. } | Self::SetUp { .. } => false,
        }
    }
}

/// The subject and version that identify a schema in a registry.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SchemaId {
    pub(crate) subject: String,
    pub(crate) version: SchemaVersion,
}

/// A request for the schema that an event is waiting for.
#[derive(Debug, Clone)]
pub(crate) struct SchemaRequest {
    pub(crate) registry: Arc<SchemaRegistry>,
    pub(crate) id: SchemaId,
    pub(crate) known: CachedAnswerKind,
}

/// The kind of cached answer that the processor already has for a requested schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CachedAnswerKind {
    Nothing,
    /// The cached answer is old, but can be used if the registry is unreachable.
    Old,
    /// The cached answer would reject the event, so it must be up to date.
    Doubted,
}

/// The registry's answer to a request for a schema.
#[derive(Clone)]
pub(crate) enum RegistryAnswer {
    Schema(Arc<FetchedSchema>),
    /// The registry has no such subject or version.
    Missing,
    /// The registry's schema cannot be used to validate a payload, for the given reason.
    Unusable(String),
    /// The processor should keep using its cached answer.
    Unchanged,
}

impl RegistryAnswer {
    /// The answer of a registry that has the schemas of this folder, whose files are `<subject>/<version>.json`.
    pub(crate) fn from_folder(folder: &PayloadSchemas, id: &SchemaId) -> Self {
        let version = match id.version {
            SchemaVersion::Number(number) => Some(number),
            SchemaVersion::Latest => folder.versions(&id.subject).filter_map(|name| name.parse().ok()).max(),
        };
        let fetched = version.and_then(|version| {
            let validator = Validator::clone(folder.find(&id.subject, &version.to_string())?);
            Some(Arc::new(FetchedSchema { version, validator }))
        });
        fetched.map_or(Self::Missing, Self::Schema)
    }
}

/// A compiled schema and its version number.
pub(crate) struct FetchedSchema {
    pub(crate) version: u32,
    pub(crate) validator: Validator,
}

impl fmt::Debug for RegistryAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Schema(fetched) => write!(f, "Schema({})", fetched.version),
            Self::Missing => f.write_str("Missing"),
            Self::Unusable(fault) => write!(f, "Unusable({fault})"),
            Self::Unchanged => f.write_str("Unchanged"),
        }
    }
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
