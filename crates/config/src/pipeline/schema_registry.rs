//! The settings of a schema registry: `spec.schema_registry`, or the registry of one `validate` processor.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Url;
use secrecy::SecretString;
use tailpost_core::client_cache::ClientCache;

use super::connection::http_client::{USE_AUTH, base_url_parser, define_auth_key_with_extra_type, headers_parser};
use super::connection::login::{client_cache_section, oauth_section};
use super::connection::tls::define_tls_key;
use super::{HttpAuth, OauthClient, TlsSettings};
use crate::key::{
    ConfigKey, ConfigValueParser, HOUR, Section, TypeTagVariant, constant_section, duration, file_path, keys, mapping,
};

const MIN_TIME: Duration = Duration::from_millis(100);

keys! {
    /// A schema registry with Confluent's API.
    #[derive(Debug)]
    pub struct SchemaRegistry from RegistryKeys(names: RegistryKeyNames) {
        /// The registry's `http` or `https` URL.
        url: Url = registry_url_parser().required(),
        auth: Option<RegistryLogin> = define_registry_login_key(),
        tls: TlsSettings = define_tls_key(),
        /// The headers of each request, such as Confluent Cloud's `target-sr-cluster`.
        headers: Vec<(String, SecretString)> = headers_parser().or_empty(),
        timing: RegistryTiming = TimingKeys::section().map_to_settings(),
        /// The schemas for `tailpost test`. Only `spec.schema_registry` has this key.
        folder: Option<PathBuf> = constant_section(None),
        key_names: RegistryKeyNames = constant_section(names),
        memory: ClientCache = client_cache_section(),
    }
}

keys! {
    #[derive(Debug)]
    pub struct RegistryTiming from TimingKeys {
        /// How long one request may take.
        timeout: Duration = duration(MIN_TIME..=HOUR).with_default("10s"),
        /// How soon tailpost asks again for a `latest` version, a missing schema, or an encoding's schema.
        refresh_interval: Duration = duration(MIN_TIME..=HOUR).with_default("1m"),
    }
}

keys! {
    struct PipelineRegistryKeys {
        registry: SchemaRegistry = registry_section("schema_registry.url", "schema_registry.auth"),
        /// The [schemas](../connect/schema-registry.md#tests-without-a-registry) that `tailpost test` uses instead of
        /// the registry, relative to the pipeline file.
        folder: Option<PathBuf> = schema_folder_parser().optional(),
    }
}

/// The keys that a remedy tells the user to correct.
#[derive(Debug, Clone, Copy)]
pub struct RegistryKeyNames {
    pub url: &'static str,
    pub auth: &'static str,
}

#[derive(Debug)]
pub enum RegistryLogin {
    Fixed(HttpAuth),
    Oauth(Box<OauthClient>),
}

impl SchemaRegistry {
    /// The registry that a DeltaForge file names in a sink's `encoding`.
    pub fn from_url(url: Url, auth: Option<HttpAuth>) -> Self {
        Self {
            url,
            auth: auth.map(RegistryLogin::Fixed),
            tls: TlsSettings::SYSTEM,
            headers: Vec::new(),
            timing: TimingKeys::section().map_to_settings().into_default_settings(),
            folder: None,
            key_names: RegistryKeyNames {
                url: "encoding.schema_registry_url",
                auth: "encoding.password",
            },
            memory: ClientCache::default(),
        }
    }
}

pub(super) fn registry_section(url_key: &'static str, auth_key: &'static str) -> Section<SchemaRegistry> {
    RegistryKeys::section(RegistryKeyNames {
        url: url_key,
        auth: auth_key,
    })
    .map_to_settings()
}

/// Records the registry as a fact, so it must be read before the processors and the sinks.
pub(super) fn pipeline_registry_parser() -> ConfigValueParser<()> {
    mapping(PipelineRegistryKeys::section().and_then(|reader, _, keys| {
        let (registry, folder) = (keys.registry.value?, keys.folder.value?);
        reader.facts.schema_registry = Some(Arc::new(SchemaRegistry { folder, ..registry }));
        Ok(())
    }))
}

pub(super) fn registry_url_parser() -> ConfigValueParser<Url> {
    base_url_parser("an http or https URL", USE_AUTH)
}

fn schema_folder_parser() -> ConfigValueParser<PathBuf> {
    file_path().and_then(|reader, _, path| Ok(reader.folder.join(path)))
}

fn define_registry_login_key() -> ConfigKey<Option<RegistryLogin>> {
    let oauth = oauth_section().map(Box::new).map(RegistryLogin::Oauth);
    define_auth_key_with_extra_type(RegistryLogin::Fixed, Some(TypeTagVariant::new(&["oauth"], oauth)))
}
