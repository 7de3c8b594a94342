//! Creates a topic that survives the loss of a broker, also on a cluster with Kafka's defaults.

use rdkafka::client::{Client, ClientContext};

use super::metadata::REQUEST_TIMEOUT;
use super::native::creation::{TopicCreationError, TopicCreationMode, WantedTopic, create_topic};
use super::native::describe::request_broker_settings;

const REPLICAS: i32 = 3;
const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Like [`create_topic`], but with enough replicas unless `wanted` has a number, or the cluster's rules forbid them.
///
/// # Errors
/// Those of [`create_topic`].
pub fn create_durable_topic(
    client: &Client<impl ClientContext>,
    wanted: WantedTopic<'_>,
    creation: TopicCreationMode,
) -> Result<(), TopicCreationError> {
    let metadata = client.fetch_metadata(None, REQUEST_TIMEOUT);
    let metadata = metadata.map_err(|error| TopicCreationError {
        code: (error.rdkafka_error_code()).unwrap_or(rdkafka::error::RDKafkaErrorCode::Unknown),
        sentence: String::new(),
    })?;
    let brokers = metadata.brokers();
    let defaults = brokers.first().and_then(|broker| {
        let asked = request_broker_settings(client, broker.id());
        asked.wait_for_single_answer().ok()
    });
    let default = |name| defaults.as_ref()?.numeric_value::<i32>(name);
    let count = i32::try_from(brokers.len()).unwrap_or(i32::MAX);
    let replication_factor = choose_replicas(wanted.replication_factor, count, default("default.replication.factor"));
    let lacks_minimum = replication_factor >= REPLICAS && default(MIN_IN_SYNC) < Some(2);
    let settings = [wanted.settings, lacks_minimum.then_some((MIN_IN_SYNC, "2")).as_slice()].concat();
    let replicated = WantedTopic {
        replication_factor,
        ..wanted
    };
    let mut created = create_topic(
        client,
        WantedTopic {
            settings: &settings,
            ..replicated
        },
        creation,
    );
    let is_replicated_more = replication_factor != wanted.replication_factor;
    for (differs, topic) in [(lacks_minimum, replicated), (is_replicated_more, wanted)] {
        if differs
            && created
                .as_ref()
                .is_err_and(TopicCreationError::is_policy_or_config_error)
        {
            created = create_topic(client, topic, creation);
        }
    }
    created
}

/// -1 leaves the number to the broker.
fn choose_replicas(wanted: i32, brokers: i32, default: Option<i32>) -> i32 {
    match default {
        _ if wanted > 0 => wanted,
        Some(default) => default.max(brokers.min(REPLICAS)),
        None if brokers >= REPLICAS => REPLICAS,
        // A broker may be down, so the unknown default may be the higher number.
        None => -1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_gets_three_replicas_unless_the_file_or_the_cluster_says_otherwise() {
        for (wanted, brokers, default, expected) in [
            (-1, 1, Some(1), 1),
            (-1, 2, Some(1), 2),
            (-1, 9, Some(1), 3),
            (-1, 9, Some(4), 4),
            (-1, 2, Some(3), 3),
            (-1, 9, None, 3),
            (-1, 2, None, -1),
            (1, 9, Some(3), 1),
        ] {
            assert_eq!(choose_replicas(wanted, brokers, default), expected);
        }
    }
}
