//! Uses a separate client to find out why a cluster cannot be reached. Both `tailpost check` and a running sink use
//! this module.

use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;
use rdkafka::metadata::Metadata;
use rdkafka::producer::{BaseProducer, DeliveryResult, Producer as _, ProducerContext};
use rdkafka::{ClientContext, Statistics};
use tailpost_clients::kafka::brokers::BootstrapBrokers;
use tailpost_clients::kafka::connection::{ConnectionProblem, client_config};
use tailpost_clients::kafka::login::TokenRenewingClient;
use tailpost_clients::kafka::native::queue::NativeQueue;
use tailpost_clients::kafka::provider::KafkaProvider;
use tailpost_clients::kafka::wanted_security::explain_missing_answer;
use tailpost_config as config;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};

use crate::error::producer_creation_error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of the first metadata request. After it, the client's errors are checked for a refused connection.
const FIRST_ATTEMPT: Duration = Duration::from_secs(2);
/// The client reports the brokers that it knows this often.
const STATISTICS_INTERVAL_MS: &str = "200";

/// Why a cluster cannot be used. The texts are the same as a running sink shows.
#[derive(Debug, thiserror::Error, Failure)]
pub(crate) enum UnreachableReason {
    /// The client's settings are invalid, or the brokers refuse its login or its certificate.
    #[error("{}", .0.cause())]
    Refused(Diagnosis),
    #[error("{}", .0.cause())]
    NoAnswer(Diagnosis),
    /// A broker answers, but none of the advertised addresses accepts a connection.
    #[error("{}", .0.cause())]
    Advertised(Diagnosis),
}

/// Keeps what the client reports.
struct ReachabilityContext {
    brokers: BootstrapBrokers,
    /// The first refusal.
    refusal: OnceLock<Diagnosis>,
    /// The advertised addresses that the client learned by its own requests, as `host:port`.
    learned: Mutex<Vec<String>>,
}

impl ClientContext for ReachabilityContext {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(target: "librdkafka", "librdkafka: {facility} {message}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if let Some(ConnectionProblem::Refused(text)) = ConnectionProblem::from_error(&error, reason, &self.brokers) {
            self.refusal.get_or_init(|| text);
        }
    }

    fn stats(&self, statistics: Statistics) {
        let brokers = statistics.brokers.into_values();
        let learned = brokers.filter(|broker| broker.source == "learned");
        *self.learned.lock().unwrap_or_else(PoisonError::into_inner) = learned.map(|broker| broker.nodename).collect();
    }
}

impl ProducerContext for ReachabilityContext {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

/// Asks the configured brokers for the cluster's metadata, and tries the advertised addresses. This call blocks.
pub(crate) fn fetch_cluster_metadata(
    kafka: &config::KafkaConfig,
    timeout: Duration,
) -> Result<Metadata, UnreachableReason> {
    let watch = ReachabilityContext {
        brokers: BootstrapBrokers::from_config(kafka),
        refusal: OnceLock::new(),
        learned: Mutex::default(),
    };
    let client: BaseProducer<_> = client_config(kafka)
        .set("statistics.interval.ms", STATISTICS_INTERVAL_MS)
        // By default, librdkafka forgets the advertised addresses as soon as it reaches none of them.
        .set("metadata.recovery.strategy", "none")
        .create_with_context(watch)
        .map_err(|error| UnreachableReason::Refused(producer_creation_error(&error, kafka).diagnosis()))?;
    let client = TokenRenewingClient::new(client, kafka);
    let reports = NativeQueue::main_queue_of(client.client());
    let watch = client.context();
    let deadline = Instant::now() + timeout;
    let mut limit = FIRST_ATTEMPT;
    while !limit.is_zero() {
        if let Ok(metadata) = client.client().fetch_metadata(None, limit) {
            let advertised = metadata.brokers().iter();
            let advertised = advertised.map(|broker| format!("{}:{}", broker.host(), broker.port()));
            return check_advertised_addresses(advertised.collect(), &kafka.brokers).map(|()| metadata);
        }
        while !reports.is_empty() {
            client.poll(Duration::ZERO);
        }
        if let Some(refusal) = watch.refusal.get() {
            return Err(UnreachableReason::Refused(refusal.clone()));
        }
        // librdkafka asks for the brokers by itself. After that answer it closes the connection to the configured
        // address, and our request is lost if its answer has not arrived yet.
        let learned = watch.learned.lock().unwrap_or_else(PoisonError::into_inner).clone();
        check_advertised_addresses(learned, &kafka.brokers)?;
        limit = deadline.saturating_duration_since(Instant::now());
    }
    Err(UnreachableReason::NoAnswer(explain_missing_answer(kafka)))
}

/// Fails if there are advertised addresses, and none accepts a connection.
fn check_advertised_addresses(mut advertised: Vec<String>, brokers: &str) -> Result<(), UnreachableReason> {
    if advertised.is_empty() || advertised.iter().any(|address| accepts_tcp_connections(address)) {
        return Ok(());
    }
    advertised.sort();
    let advertised = advertised.join(", ");
    Err(UnreachableReason::Advertised(
        diagnosis!(
            "Kafka at {brokers} answers, but sends its clients to {advertised}, which cannot be reached from here"
        )
        .with_remedy(KafkaProvider::from_addresses(&advertised).advertised_address_remedy()),
    ))
}

fn accepts_tcp_connections(address: &str) -> bool {
    let mut addresses = address.to_socket_addrs().into_iter().flatten();
    addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}
