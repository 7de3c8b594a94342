//! Reads a cluster's metadata.

use std::time::Duration;

use rdkafka::metadata::{Metadata, MetadataBroker};

use crate::model::delivery::{DeliveryError, DeliveryErrorKind};

pub(crate) const REQUEST: Duration = Duration::from_secs(10);

/// The id of the first broker. Any broker can be asked for any topic's settings.
///
/// # Errors
/// `Unavailable` if the metadata lists no broker.
pub(crate) fn first_broker(metadata: &Metadata, brokers: &str) -> Result<i32, DeliveryError> {
    let first = metadata.brokers().first();
    first.map(MetadataBroker::id).ok_or_else(|| {
        unavailable(format!(
            "Kafka at {brokers} answers, but names no broker yet: the broker is still starting, or it is not \
             registered with its controller"
        ))
    })
}

/// Whether the metadata lists the topic.
pub(crate) fn lists(metadata: &Metadata, name: &str) -> bool {
    metadata.topics().iter().any(|topic| topic.name() == name)
}

pub(crate) fn unavailable(text: String) -> DeliveryError {
    DeliveryError {
        kind: DeliveryErrorKind::Unavailable,
        text,
    }
}
