//! Reads the settings of a topic or a broker.

use std::collections::HashMap;
use std::str::FromStr;

use rdkafka::error::RDKafkaErrorCode;

use super::admin::KafkaAdmin;
use super::native::describe::{request_broker_settings, request_topic_settings};

/// The topic or broker whose settings are read.
#[derive(Debug, Clone, Copy)]
pub enum SettingsResource<'a> {
    Topic(&'a str),
    /// The broker that is asked.
    Broker,
}

/// The settings of a topic or a broker, by name.
#[derive(Debug, Default)]
pub struct KafkaSettings(pub HashMap<String, String>);

impl KafkaSettings {
    pub fn text_value(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn numeric_value<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text_value(name)?.parse().ok()
    }

    /// Whether `cleanup.policy` lists this policy; `None` if the setting is not known.
    pub fn has_cleanup_policy(&self, policy: &str) -> Option<bool> {
        let mut policies = self.text_value("cleanup.policy")?.split(',');
        Some(policies.any(|word| word.trim() == policy))
    }
}

/// Asks `broker` for the settings of a topic, or for its own. This call blocks.
///
/// # Errors
/// Returns the broker's error code. Any refusal is reported as a missing permission.
pub fn fetch_settings(
    admin: &KafkaAdmin,
    of: SettingsResource<'_>,
    broker: i32,
) -> Result<KafkaSettings, RDKafkaErrorCode> {
    let pending = match of {
        SettingsResource::Topic(name) => request_topic_settings(admin.client.inner(), broker, &[name]),
        SettingsResource::Broker => request_broker_settings(admin.client.inner(), broker),
    };
    pending.wait_for_single_answer()
}
