//! Says whether a cluster answers, and what its metadata shows about its transactions.

use std::time::Duration;

use rdkafka::metadata::Metadata;
use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::metadata::contains_topic;
use tailpost_clients::kafka::settings::{SettingsResource, fetch_settings};
use tailpost_config::KafkaConfig;
use tailpost_core::report::{Diagnosis, Failure};

use super::reachability::{UnreachableReason, fetch_cluster_metadata};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub enum ClusterState {
    Unreachable(Diagnosis),
    /// The brokers refuse the login or the certificate, or the client's settings are invalid.
    RefusesClient(Diagnosis),
    /// The only broker needs more replicas for its transactions, as it does with Kafka's default settings.
    LoneBrokerWithoutTransactions,
    /// `is_whole` is false while a broker that has a replica is away, or a partition has no leader.
    Answers {
        is_whole: bool,
    },
}

pub async fn look_at_cluster(kafka: &KafkaConfig) -> ClusterState {
    let kafka = kafka.clone();
    let looking = tokio::task::spawn_blocking(move || match fetch_cluster_metadata(&kafka, ANSWER_TIMEOUT) {
        Ok(metadata) if is_whole(&metadata) && is_lone_broker_without_transactions(&kafka, &metadata) => {
            ClusterState::LoneBrokerWithoutTransactions
        }
        Ok(metadata) => ClusterState::Answers {
            is_whole: is_whole(&metadata),
        },
        Err(UnreachableReason::Refused(reason)) => ClusterState::RefusesClient(reason),
        Err(reason) => ClusterState::Unreachable(reason.diagnosis()),
    });
    (looking.await).unwrap_or_else(|panic| ClusterState::Unreachable(panic.to_string().into()))
}

fn is_whole(metadata: &Metadata) -> bool {
    let is_listed = |id: &i32| metadata.brokers().iter().any(|broker| broker.id() == *id);
    let mut partitions = metadata.topics().iter().flat_map(|topic| topic.partitions());
    partitions.all(|partition| is_listed(&partition.leader()) && partition.replicas().iter().all(is_listed))
}

/// Such a broker answers a transaction only with timeouts, so its setting is the evidence.
fn is_lone_broker_without_transactions(kafka: &KafkaConfig, metadata: &Metadata) -> bool {
    let wanted_replicas = |broker| {
        // The admin client can only query brokers that it knows from its own metadata request.
        let admin = KafkaAdmin::new(kafka)
            .ok()
            .filter(|admin| admin.fetch_metadata(None).is_ok())?;
        let settings = fetch_settings(&admin, SettingsResource::Broker, broker).ok()?;
        settings.numeric_value::<i32>("transaction.state.log.replication.factor")
    };
    !contains_topic(metadata, "__transaction_state")
        && matches!(metadata.brokers(), [only] if wanted_replicas(only.id()) > Some(1))
}
