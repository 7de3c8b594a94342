//! Names a cluster in messages, and leads to the tokens of its clients.

use std::fmt;
use std::ops::Deref;

use crate::config;
use crate::model::client_cache::ClientCache;

/// The broker addresses of the pipeline file.
#[derive(Debug, Clone)]
pub(crate) struct BootstrapBrokers {
    addresses: String,
    pub(super) memory: ClientCache,
}

impl BootstrapBrokers {
    pub(crate) fn from_config(kafka: &config::KafkaConfig) -> Self {
        Self {
            addresses: kafka.brokers.clone(),
            memory: kafka.memory.clone(),
        }
    }
}

impl Deref for BootstrapBrokers {
    type Target = str;

    fn deref(&self) -> &str {
        &self.addresses
    }
}

impl fmt::Display for BootstrapBrokers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}
