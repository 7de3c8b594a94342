//! Uses a separate client to find out why a cluster cannot be reached. Both `tailpost check` and a running sink use
//! this module.

use std::net::{TcpStream, ToSocketAddrs};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;
use rdkafka::metadata::{Metadata, MetadataBroker};
use rdkafka::producer::{BaseProducer, DeliveryResult, Producer as _, ProducerContext};

use crate::clients::kafka::login::TokenClient;
use crate::config;

use super::error::client_error;
use crate::clients::kafka::connection::{Trouble, client_config, no_answer};
use crate::clients::kafka::queue::Queue;
use crate::clients::kafka::service::KafkaService;

const CONNECT: Duration = Duration::from_secs(3);
/// Timeout of the first metadata request. After it, the client's errors are checked for a refused connection.
const FIRST_ATTEMPT: Duration = Duration::from_secs(2);

/// Keeps the first refusal that the client reports.
struct RefusalWatch {
    brokers: String,
    refusal: OnceLock<String>,
}

impl ClientContext for RefusalWatch {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(target: "librdkafka", "librdkafka: {facility} {message}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if let Some(Trouble::Refused(text)) = Trouble::of(&error, reason, &self.brokers) {
            self.refusal.get_or_init(|| text);
        }
    }
}

impl ProducerContext for RefusalWatch {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

/// Asks the configured brokers for the cluster's metadata. This call blocks.
///
/// # Errors
/// When the brokers refuse the client or do not answer. The text is the same as a running sink shows.
pub(super) fn metadata(kafka: &config::Kafka, patience: Duration) -> Result<Metadata, String> {
    let watch = RefusalWatch {
        brokers: kafka.brokers.clone(),
        refusal: OnceLock::new(),
    };
    let client: BaseProducer<_> = client_config(kafka)
        .create_with_context(watch)
        .map_err(|error| client_error(&error, kafka).to_string())?;
    let client = TokenClient::new(client, kafka);
    let reports = Queue::main(client.client());
    let (deadline, mut limit) = (Instant::now() + patience, FIRST_ATTEMPT);
    while !limit.is_zero() {
        if let Ok(metadata) = client.client().fetch_metadata(None, limit) {
            return Ok(metadata);
        }
        while !reports.is_empty() {
            client.poll(Duration::ZERO);
        }
        if let Some(refusal) = client.context().refusal.get() {
            return Err(refusal.clone());
        }
        limit = deadline.saturating_duration_since(Instant::now());
    }
    Err(no_answer(&kafka.brokers))
}

/// Returns an error text if none of the brokers' advertised addresses accepts a connection. This call blocks.
pub(super) fn advertised_fault(metadata: &Metadata, brokers: &str) -> Option<String> {
    let advertised = metadata.brokers();
    if advertised.is_empty() || advertised.iter().any(takes_connections) {
        return None;
    }
    let mut addresses: Vec<_> = advertised
        .iter()
        .map(|broker| format!("{}:{}", broker.host(), broker.port()))
        .collect();
    addresses.sort();
    Some(format!(
        "Kafka at {brokers} answers, but sends its clients to {}, which cannot be reached from here: {}",
        addresses.join(", "),
        KafkaService::of_metadata(metadata)?.advertised_remedy()
    ))
}

fn takes_connections(broker: &MetadataBroker) -> bool {
    let addresses = (broker.host(), u16::try_from(broker.port()).unwrap_or(0)).to_socket_addrs();
    addresses
        .into_iter()
        .flatten()
        .any(|address| TcpStream::connect_timeout(&address, CONNECT).is_ok())
}
