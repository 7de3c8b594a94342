//! Asks the brokers what librdkafka cannot. These questions serve both producers, and a failure only leaves them open.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::{ApiVersionsRequest, DescribeTransactionsRequest};
use kafka_protocol::protocol::StrBytes;
use tailpost_config::KafkaConfig;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;
use tokio::time::timeout;

use super::connection::{BrokerConnection, ConnectionError};
use super::messages::{Answer, RequestBody};
use super::settings::DirectSettings;
use super::wire::ask;

const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The highest `metadata.version` that Kafka 4.3 and 4.4 support. A patch release does not change it.
const VERSIONS_WITH_HALF_COMMITS: RangeInclusive<i16> = 30..=33;

/// `None` unless a broker says that it is of a release with KAFKA-20734.
pub(crate) async fn half_commit_warning(kafka: &KafkaConfig) -> Option<Finding> {
    let settings = DirectSettings::new(kafka, false);
    let brokers = settings.known_brokers();
    let mut versions =
        FuturesUnordered::from_iter(brokers.iter().map(|broker| fetch_metadata_version(broker, &settings)));
    let search = async {
        while let Some(version) = versions.next().await {
            if matches!(version, Ok(Some(version)) if VERSIONS_WITH_HALF_COMMITS.contains(&version)) {
                return true;
            }
        }
        false
    };
    let text = diagnosis!(
        "a broker runs Kafka 4.3 or 4.4, which can commit half of a transaction while a partition has no leader \
         (KAFKA-20734), so events can be lost or duplicated"
    )
    .with_remedy(
        "use Kafka 4.2, or a release whose notes name the fix. Until then, remove `exactly_once`, or run `tailpost \
         verify` after each broker outage",
    );
    (timeout(QUESTION_TIMEOUT, search).await == Ok(true)).then(|| Finding::warning("exactly_once", text))
}

/// Needs no login.
async fn fetch_metadata_version(broker: &str, settings: &DirectSettings) -> Result<Option<i16>, ConnectionError> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("tailpost"))
        .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
    let mut connection = BrokerConnection::open(broker, 0, settings).await?;
    let mut features = connection
        .call_in_version(&request, 3)
        .await?
        .supported_features
        .into_iter();
    let metadata = features.find(|feature| feature.name.as_str() == "metadata.version");
    Ok(metadata.map(|feature| feature.max_version))
}

/// The topics of the sink's unfinished transaction, which an earlier process may have begun.
pub(crate) async fn list_topics_of_transaction(kafka: &KafkaConfig) -> Vec<Arc<str>> {
    let settings = DirectSettings::new(kafka, true);
    let describe = async {
        let mut any = connect_to_any_broker(&settings).await.ok()?;
        let Ok(Answer::Coordinator(coordinator)) = ask(&mut any, &RequestBody::FindCoordinator, &settings).await else {
            return None;
        };
        let id = StrBytes::from_string(kafka.transactional_id.clone());
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id.into()]);
        let mut coordinator = BrokerConnection::connect(&coordinator, &settings).await.ok()?;
        coordinator.call(&request).await.ok()?.transaction_states.pop()
    };
    let state = timeout(QUESTION_TIMEOUT, Box::pin(describe)).await.ok().flatten();
    let topics = state.into_iter().flat_map(|state| state.topics);
    topics.map(|topic| topic.topic.as_str().into()).collect()
}

pub(super) async fn connect_to_any_broker(settings: &DirectSettings) -> Result<BrokerConnection, ConnectionError> {
    let brokers = settings.known_brokers();
    let attempts = brokers
        .iter()
        .map(|broker| Box::pin(BrokerConnection::connect(broker, settings)));
    select_ok(Vec::from_iter(attempts))
        .await
        .map(|(connection, _)| connection)
}
