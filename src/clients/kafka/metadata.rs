//! Reads a cluster's metadata.

use std::time::Duration;

use rdkafka::error::KafkaResult;
use rdkafka::metadata::{Metadata, MetadataBroker, MetadataTopic};

use crate::clients::kafka::brokers::BootstrapBrokers;
use crate::model::delivery::{DeliveryError, DeliveryErrorKind};

pub(crate) const REQUEST: Duration = Duration::from_secs(10);

/// The partitions of a topic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TopicPartitions {
    pub(crate) partitions: usize,
    pub(crate) is_replicated: bool,
}

impl From<&MetadataTopic> for TopicPartitions {
    fn from(topic: &MetadataTopic) -> Self {
        Self {
            partitions: topic.partitions().len(),
            is_replicated: topic
                .partitions()
                .iter()
                .any(|partition| partition.replicas().len() > 1),
        }
    }
}

/// Repeats a new client's metadata request until an advertised broker answers it. This call blocks.
///
/// librdkafka closes the connection to the configured address as soon as it knows the brokers. A call that meets that
/// moment waits 0.5 to 0.7 s before it tries again, which would delay a take-over. A failure shows in the next call.
pub(crate) fn switch_to_advertised_broker(mut ask: impl FnMut(Duration) -> KafkaResult<Metadata>) {
    const MOST_REQUESTS: usize = 3;
    const ANSWER: Duration = Duration::from_secs(2);
    for _ in 0..MOST_REQUESTS {
        // The configured address has the broker id -1.
        if !ask(ANSWER).is_ok_and(|metadata| metadata.orig_broker_id() < 0) {
            break;
        }
    }
}

/// The id of the first broker. Any broker can be asked for any topic's settings.
///
/// # Errors
/// `Unavailable` if the metadata lists no broker.
pub(crate) fn first_broker_id(metadata: &Metadata, brokers: &BootstrapBrokers) -> Result<i32, DeliveryError> {
    let first = metadata.brokers().first();
    first.map(MetadataBroker::id).ok_or_else(|| {
        unavailable_error(format!(
            "Kafka at {brokers} answers, but names no broker yet: the broker is still starting, or it is not \
             registered with its controller"
        ))
    })
}

/// Whether the metadata lists the topic.
pub(crate) fn contains_topic(metadata: &Metadata, name: &str) -> bool {
    metadata.topics().iter().any(|topic| topic.name() == name)
}

pub(crate) fn unavailable_error(text: String) -> DeliveryError {
    DeliveryError {
        kind: DeliveryErrorKind::Unavailable,
        text,
    }
}
