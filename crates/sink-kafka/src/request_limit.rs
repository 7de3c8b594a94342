//! The largest request that the brokers read.
//!
//! A broker does not refuse a larger request: it closes the connection, and the client tries again for ever. That looks like an
//! outage, and an outage must not cost an event. So a record is judged by its size before it is sent, never by a broken connection.

use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::provider::KafkaProvider;
use tailpost_clients::kafka::settings::{KafkaSettings, SettingsResource, fetch_settings};
use tailpost_config as config;

use super::client::configured_client_property;

/// The request limit in bytes that Azure Event Hubs documents. Its broker settings cannot be queried.
const EVENT_HUBS: u64 = 1_046_528;
/// The fields of a produce request around its batch, without the names in it.
const FRAME: u64 = 64;

/// Reads the brokers' request limit in bytes; `None` if the broker does not tell. This call blocks.
pub(crate) fn fetch_request_size_limit(admin: &KafkaAdmin, kafka: &config::KafkaConfig, broker: i32) -> Option<u64> {
    find_request_size_limit(admin.provider(), kafka, || {
        fetch_settings(admin, SettingsResource::Broker, broker).unwrap_or_default()
    })
}

/// Like [`fetch_request_size_limit`]. It calls `broker_settings` only for a service that can be asked.
pub(crate) fn find_request_size_limit(
    provider: KafkaProvider,
    kafka: &config::KafkaConfig,
    broker_settings: impl FnOnce() -> KafkaSettings,
) -> Option<u64> {
    documented_request_size_limit(provider, configured_client_property(kafka, &["message.max.bytes"]))
        .or_else(|| broker_settings().numeric_value("socket.request.max.bytes"))
}

/// The limit of a service that cannot be asked. `stated` overrides it, for a tier that takes more.
fn documented_request_size_limit(provider: KafkaProvider, stated: Option<&str>) -> Option<u64> {
    let stated = stated.and_then(|bytes| bytes.parse().ok());
    (provider == KafkaProvider::EventHubs).then(|| stated.unwrap_or(EVENT_HUBS))
}

/// The largest batch for this topic that fits into a request of `limit` bytes.
pub(crate) fn max_batch_bytes_in_request(limit: u64, kafka: &config::KafkaConfig, topic: &str) -> u64 {
    let client_id = configured_client_property(kafka, &["client.id"]).unwrap_or_default();
    let names = topic.len() + client_id.len() + kafka.transactional_id.len();
    limit.saturating_sub(FRAME + names as u64).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preset_request_size_limit_applies_to_azure_event_hubs_but_not_to_other_services() {
        assert_eq!(
            documented_request_size_limit(KafkaProvider::EventHubs, None),
            Some(1_046_528)
        );
        assert_eq!(
            documented_request_size_limit(KafkaProvider::EventHubs, Some("20000000")),
            Some(20_000_000)
        );
        assert_eq!(
            documented_request_size_limit(KafkaProvider::Msk, Some("20000000")),
            None
        );
    }
}
