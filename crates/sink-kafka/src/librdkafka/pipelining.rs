//! Lets many requests wait for their answers on one connection.
//!
//! librdkafka puts one partition into each request. Kafka keeps the order of up to five requests for each partition, but
//! librdkafka also limits each connection to five. A broker would then get only five partitions in each round trip.
//! The limit for a partition stays: librdkafka sends it no further request while five of its records are in flight
//! (`rd_kafka_toppar_producer_serve`).

use std::ffi::CStr;

use tailpost_clients::kafka::connection::client_config;
use tailpost_clients::kafka::native::tuning::needs_brokers_at_creation;
use tailpost_config as config;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;

use crate::client::configured_client_property;

const RAISED_LIMITS: [(&CStr, &CStr); 2] = [
    (c"max.in.flight.requests.per.connection", c"1000"),
    // With the default, librdkafka walks through all partitions again for each single request.
    (c"queue.buffering.backpressure.threshold", c"1000"),
];

/// The settings that replace librdkafka's limits; empty if `client_conf` needs those limits.
pub(crate) fn in_flight_limit_overrides(kafka: &config::KafkaConfig) -> &'static [(&'static CStr, &'static CStr)] {
    match property_limiting_in_flight(kafka) {
        None => &RAISED_LIMITS,
        Some(_) => &[],
    }
}

pub fn in_flight_limit_warning(kafka: &config::KafkaConfig) -> Option<Finding> {
    if kafka.producer == config::pipeline::KafkaProducer::Direct {
        return None;
    }
    let text = diagnosis!(
        "`{}` limits each broker to at most five partitions in each round trip, which is slow with many partitions",
        property_limiting_in_flight(kafka)?
    )
    .with_remedy("remove that property; the order of a key does not need it");
    Some(Finding::warning(format!("client_conf of sink {}", kafka.id), text))
}

fn property_limiting_in_flight(kafka: &config::KafkaConfig) -> Option<&'static str> {
    [
        "max.in.flight",
        "max.in.flight.requests.per.connection",
        "queue.buffering.backpressure.threshold",
    ]
    .into_iter()
    .find(|name| configured_client_property(kafka, &[name]).is_some())
    .or_else(|| needs_brokers_at_creation(&client_config(kafka)).then_some("client.dns.lookup"))
}
