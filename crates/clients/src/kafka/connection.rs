//! The settings that all Kafka clients of a pipeline share, and the classification of connection errors.

use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tailpost_config as config;
use tailpost_core::delivery::DeliveryErrorKind;
use tailpost_core::report::{Diagnosis, diagnosis};

use crate::kafka::brokers::BootstrapBrokers;
use crate::kafka::login;
use crate::kafka::provider::KafkaProvider;
use crate::kafka::wanted_security::WantedSecurity;

/// Builds the settings that all clients of this cluster share.
pub fn client_config(kafka: &config::KafkaConfig) -> ClientConfig {
    let mut client = ClientConfig::new();
    client
        .set("bootstrap.servers", &kafka.brokers)
        .set("client.id", "tailpost")
        .set("socket.keepalive.enable", "true")
        // With the default of 10 s, the client would be slow to notice that a broker is back.
        .set("reconnect.backoff.max.ms", "2000")
        .set_log_level(RDKafkaLogLevel::Warning);
    if is_in_azure(&kafka.brokers) {
        // Azure drops a connection in silence after four idle minutes.
        client.set("connections.max.idle.ms", "230000");
    }
    for (name, value) in kafka.client_properties() {
        client.set(name, value);
    }
    if cfg!(feature = "static") && !has_ca_configured(&client) {
        // The built-in OpenSSL does not know where this system keeps its root certificates.
        client.set("ssl.ca.location", "probe");
    }
    client
}

fn is_in_azure(brokers: &str) -> bool {
    KafkaProvider::from_addresses(brokers) == KafkaProvider::EventHubs || brokers.to_ascii_lowercase().contains("azure")
}

/// Whether the settings or OpenSSL's environment variables say which certificate authorities are trusted.
fn has_ca_configured(client: &ClientConfig) -> bool {
    let in_settings = ["ssl.ca.location", "ssl.ca.pem"]
        .iter()
        .any(|name| client.get(name).is_some());
    in_settings
        || ["SSL_CERT_FILE", "SSL_CERT_DIR"]
            .iter()
            .any(|name| std::env::var_os(name).is_some())
}

/// Amazon MSK fails a login with these words if too many come at once.
pub const CONNECTION_RATE_EXCEEDED: &str = "Too many connects";

pub const RENEWED: &str = "the certificate files for Kafka have changed, so tailpost connects with the new files";

/// A problem with the connection to the cluster, as librdkafka reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionProblem {
    /// No broker answers. The brokers may come back.
    Unreachable,
    /// The brokers reject the login, or their certificate is not trusted. A person must act.
    Refused(Diagnosis),
}

impl ConnectionProblem {
    /// Classifies an error that librdkafka reports; `None` if the error can be ignored.
    pub fn from_error(error: &KafkaError, reason: &str, brokers: &BootstrapBrokers) -> Option<Self> {
        // A connection that breaks during the SASL handshake is reported as an authentication failure too.
        let broke = [
            "Broker transport failure",
            "Timed out",
            "Host resolution",
            CONNECTION_RATE_EXCEEDED,
        ]
        .iter()
        .any(|cause| reason.contains(cause));
        let remedy = match error.rdkafka_error_code()? {
            RDKafkaErrorCode::Authentication | RDKafkaErrorCode::SaslAuthenticationFailed if !broke => {
                login::request_new_tokens(brokers);
                match login::token_fetch_error(brokers) {
                    Some(error) if error.kind == DeliveryErrorKind::Refused => return Some(Self::Refused(error.text)),
                    _ if login::token_may_have_expired(brokers) => return Some(Self::Unreachable),
                    _ if login::uses_token_login(brokers) => {
                        "check the sink's `auth`, and that the brokers trust its issuer and know its identity"
                    }
                    _ => KafkaProvider::from_addresses(brokers).login_remedy(),
                }
            }
            // Only certificate errors count as a refusal. Other TLS failures also happen while a broker restarts.
            RDKafkaErrorCode::SSL if reason.contains("certificate") => {
                "check the sink's `tls.ca` (or ssl.ca.location) and the broker's certificate"
            }
            // Report an outage only when all brokers are down.
            RDKafkaErrorCode::AllBrokersDown => return Some(Self::Unreachable),
            _ => return None,
        };
        let reason = normalize_error_reason(reason);
        Some(Self::Refused(
            diagnosis!("Kafka at {brokers} refuses the connection: {reason}").with_remedy(remedy),
        ))
    }
}

/// The error text that is shown while no broker answers.
pub fn server_timeout_message(brokers: &BootstrapBrokers) -> Diagnosis {
    // A client without a token does not connect.
    if let Some(error) = login::token_fetch_error(brokers) {
        return error.text;
    }
    if let Some(WantedSecurity(text)) = WantedSecurity::last_seen(brokers) {
        return text;
    }
    diagnosis!("no Kafka broker answers at {brokers}, expected at least one")
        .with_remedy("start the brokers, or check `brokers` in the pipeline file")
}

/// librdkafka's reason without its own prefixes and timings, which make each repetition look new.
pub(crate) fn normalize_error_reason(reason: &str) -> &str {
    let reason = reason.rsplit_once("/bootstrap: ").map_or(reason, |(_, rest)| rest);
    reason.split(" (after ").next().unwrap_or(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_hubs_and_other_brokers_in_azure_are_recognised() {
        assert!(is_in_azure("shop.servicebus.windows.net:9093"));
        assert!(is_in_azure("pkc-1.westeurope.azure.confluent.cloud:9092"));
        assert!(!is_in_azure("pkc-1.eu-west-1.aws.confluent.cloud:9092"));
    }

    #[test]
    fn a_limit_on_new_connections_is_no_refused_login() {
        let brokers = BootstrapBrokers {
            addresses: "127.0.0.1:9098".to_owned(),
            memory: tailpost_core::client_cache::ClientCache::default(),
        };
        let problem = |answer| {
            let reason = format!("sasl_ssl://127.0.0.1:9098/1: SASL authentication error: [1f]: {answer} (after 9ms)");
            ConnectionProblem::from_error(&KafkaError::Global(RDKafkaErrorCode::Authentication), &reason, &brokers)
        };
        assert_eq!(problem("Too many connects"), None);
        assert!(matches!(problem("Access denied"), Some(ConnectionProblem::Refused(_))));
    }
}
