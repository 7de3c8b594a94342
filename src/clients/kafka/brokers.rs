//! Names a cluster in messages, and leads to the tokens of its clients.

use std::fmt;
use std::ops::Deref;

use crate::config;
use crate::model::client_memory::ClientMemory;

/// The broker addresses of the pipeline file.
#[derive(Debug, Clone)]
pub(crate) struct Brokers {
    addresses: String,
    pub(super) memory: ClientMemory,
}

impl Brokers {
    pub(crate) fn from_config(kafka: &config::Kafka) -> Self {
        Self {
            addresses: kafka.brokers.clone(),
            memory: kafka.memory.clone(),
        }
    }
}

impl Deref for Brokers {
    type Target = str;

    fn deref(&self) -> &str {
        &self.addresses
    }
}

impl fmt::Display for Brokers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}
