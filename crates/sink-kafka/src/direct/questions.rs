//! Asks the brokers what librdkafka cannot. These questions serve both producers, and a failure only leaves them open.

use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::{ApiVersionsRequest, DescribeTransactionsRequest};
use kafka_protocol::protocol::StrBytes;
use tailpost_clients::transport::try_each_address;
use tailpost_config::KafkaConfig;
use tokio::time::timeout;

use super::connection::{BrokerConnection, ConnectionError, NEXT_ADDRESS_DELAY};
use super::messages::{Address, Answer, RequestBody};
use super::settings::DirectSettings;
use super::wire::ask;

const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The answer of each known broker, as it arrives: the highest `metadata.version` that it supports, if it names one.
pub(crate) fn fetch_metadata_versions(
    kafka: &KafkaConfig,
) -> impl Stream<Item = Result<Option<i16>, ()>> + Unpin + use<> {
    let settings = Arc::new(DirectSettings::new(kafka, false));
    FuturesUnordered::from_iter(settings.known_brokers().into_iter().map(|broker| {
        let settings = Arc::clone(&settings);
        async move {
            BrokerConnection::open_and_run(&broker, &settings, fetch_metadata_version)
                .await
                .map_err(drop)
        }
    }))
}

/// Needs no login.
async fn fetch_metadata_version(mut connection: BrokerConnection) -> Result<Option<i16>, ConnectionError> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("tailpost"))
        .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
    let features = connection.call_in_version(&request, 3).await?.supported_features;
    let metadata = features
        .iter()
        .find(|feature| feature.name.as_str() == "metadata.version");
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
    let attempt = |broker: Address| Box::pin(async move { BrokerConnection::connect(&broker, settings).await });
    try_each_address(
        settings.known_brokers(),
        NEXT_ADDRESS_DELAY,
        attempt,
        ConnectionError::progress,
    )
    .await
}
