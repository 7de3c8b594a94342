//! Reads the settings of a topic or a broker.

use std::collections::HashMap;
use std::str::FromStr;

use rdkafka::admin::{AdminOptions, ConfigResource, ResourceSpecifier};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tokio::runtime::Handle;

use super::admin::Admin;
use super::metadata::REQUEST;

/// The topic or broker whose settings are read.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SettingsOf<'a> {
    Topic(&'a str),
    /// The broker that is asked.
    Broker,
}

/// The settings of a topic or a broker, by name.
#[derive(Debug, Default)]
pub(crate) struct KafkaSettings(pub(crate) HashMap<String, String>);

impl From<ConfigResource> for KafkaSettings {
    fn from(resource: ConfigResource) -> Self {
        let entries = resource.entries.into_iter();
        Self(entries.filter_map(|entry| Some((entry.name, entry.value?))).collect())
    }
}

impl KafkaSettings {
    pub(crate) fn text_value(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn numeric_value<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text_value(name)?.parse().ok()
    }

    /// Whether `cleanup.policy` lists this policy; `None` if the setting is not known.
    pub(crate) fn has_cleanup_policy(&self, policy: &str) -> Option<bool> {
        let mut policies = self.text_value("cleanup.policy")?.split(',');
        Some(policies.any(|word| word.trim() == policy))
    }
}

/// Asks `broker` for the settings of a topic, or for its own. This call blocks.
///
/// # Errors
/// Returns the broker's error code. The `rdkafka` crate turns a refusal into an empty list, which is reported here as a
/// missing permission.
pub(crate) fn fetch_settings(
    admin: &Admin,
    of: SettingsOf<'_>,
    broker: i32,
) -> Result<KafkaSettings, RDKafkaErrorCode> {
    let (resource, refusal) = match of {
        SettingsOf::Topic(name) => (
            ResourceSpecifier::Topic(name),
            RDKafkaErrorCode::TopicAuthorizationFailed,
        ),
        SettingsOf::Broker => (
            ResourceSpecifier::Broker(broker),
            RDKafkaErrorCode::ClusterAuthorizationFailed,
        ),
    };
    let options = AdminOptions::new()
        .request_timeout(Some(REQUEST))
        .broker_id(Some(broker));
    let results = Handle::current()
        .block_on(admin.client.describe_configs([&resource], &options))
        .map_err(|error| match error {
            KafkaError::AdminOp(code) => code,
            other => other.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Unknown),
        })?;
    let described = results.into_iter().next().ok_or(RDKafkaErrorCode::Unknown)??;
    match described.entries.is_empty() {
        true => Err(refusal),
        false => Ok(described.into()),
    }
}
