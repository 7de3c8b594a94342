//! Lets `benches/micro` measure the cost of a record for the sending thread. Needs the feature `bench`, which is off in
//! releases.

use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, FromClientConfigAndContext};
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, DeliveryResult, Producer, ProducerContext, PurgeConfig};

use crate::model::record::Record;

struct Context;

impl ClientContext for Context {
    fn error(&self, _error: KafkaError, _reason: &str) {}
}

impl ProducerContext for Context {
    type DeliveryOpaque = usize;

    fn delivery(&self, _result: &DeliveryResult<'_>, _opaque: usize) {}
}

/// The queue of a producer that has no broker.
pub struct Queue(BaseProducer<Context>);

impl Queue {
    /// Creates a queue that holds at most `records` records.
    ///
    /// # Errors
    /// librdkafka cannot create the producer.
    pub fn new(records: usize) -> Result<Self, KafkaError> {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", "127.0.0.1:1")
            .set("queue.buffering.max.messages", records.to_string())
            .set("log_level", "0");
        BaseProducer::from_config_and_context(&config, Context).map(Self)
    }

    /// # Errors
    /// The queue is full.
    pub fn send(&self, record: &Record) -> Result<(), KafkaError> {
        self.0
            .send(super::to_kafka_message(record, 0))
            .map_err(|(error, _)| error)
    }

    /// Drops all queued records.
    pub fn clear(&self) {
        self.0.purge(PurgeConfig::default().queue());
        while self.0.in_flight_count() > 0 {
            self.0.poll(Duration::ZERO);
        }
    }
}
