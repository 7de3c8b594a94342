//! Fetches metadata, and recovers a client that has forgotten all its brokers.
//!
//! librdkafka drops each broker that a metadata response does not list. Just after all brokers restart, a response can
//! list none. The client then stops sending for good, without an error (librdkafka issue 5301, still in 2.16). So
//! after unanswered requests, this module adds the configured brokers again.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rdkafka::client::{Client, ClientContext};
use rdkafka::error::KafkaResult;
use rdkafka::metadata::{Metadata, MetadataBroker};

use super::provider::KafkaProvider;
use super::wanted_security::WantedSecurity;
use crate::clients::kafka::brokers::BootstrapBrokers;

/// A client's configured brokers, and how many of its metadata requests in a row have failed.
#[derive(Debug)]
pub struct BootstrapState {
    brokers: BootstrapBrokers,
    failures: AtomicU32,
    broker_ids: Mutex<Vec<i32>>,
    service: Mutex<KafkaProvider>,
}

impl BootstrapState {
    pub fn new(kafka: &tailpost_base::config::KafkaConfig) -> Self {
        Self {
            brokers: BootstrapBrokers::from_config(kafka),
            failures: AtomicU32::new(0),
            broker_ids: Mutex::default(),
            service: Mutex::new(KafkaProvider::from_addresses(&kafka.brokers)),
        }
    }

    /// The broker addresses from the pipeline file.
    pub fn brokers(&self) -> &BootstrapBrokers {
        &self.brokers
    }

    /// The brokers in the last metadata.
    pub fn broker_ids(&self) -> Vec<i32> {
        self.broker_ids.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The Kafka service, recognised by the names that the brokers last advertised, or by the configured names until
    /// they answer.
    pub fn provider(&self) -> KafkaProvider {
        *self.service.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_provider(&self, service: KafkaProvider) {
        *self.service.lock().unwrap_or_else(PoisonError::into_inner) = service;
    }

    /// Fetches the metadata of one topic, or of all topics. Asking for a topic creates it if the broker creates topics
    /// automatically. This call blocks.
    ///
    /// # Errors
    /// When no broker answers within `timeout`.
    pub fn fetch_metadata<C: ClientContext>(
        &self,
        client: &Client<C>,
        topic: Option<&str>,
        timeout: Duration,
    ) -> KafkaResult<Metadata> {
        let answer = client.fetch_metadata(topic, timeout);
        if let Ok(metadata) = &answer {
            if let Some(service) = KafkaProvider::from_metadata(metadata) {
                self.set_provider(service);
            }
            *self.broker_ids.lock().unwrap_or_else(PoisonError::into_inner) =
                metadata.brokers().iter().map(MetadataBroker::id).collect();
            WantedSecurity::forget(&self.brokers);
            self.reset_failure_count();
            return answer;
        }
        self.count_failure_to_reach_broker(client);
        answer
    }

    /// Notes that the client has not reached a broker.
    pub(crate) fn count_failure_to_reach_broker<C: ClientContext>(&self, client: &Client<C>) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        // Add the brokers less and less often: the client keeps a copy of each addition, and an outage can last for
        // days.
        if failures.is_power_of_two() {
            self.restore_bootstrap_brokers(client);
        }
    }

    /// Notes that the client has reached a broker.
    pub(crate) fn reset_failure_count(&self) {
        self.failures.store(0, Ordering::Relaxed);
    }

    fn restore_bootstrap_brokers<C: ClientContext>(&self, client: &Client<C>) {
        let added = super::native::calls::add_brokers(client, &self.brokers);
        tracing::debug!(
            brokers = &*self.brokers,
            added,
            "metadata requests failed, so the configured brokers were added to the Kafka client again"
        );
    }
}
