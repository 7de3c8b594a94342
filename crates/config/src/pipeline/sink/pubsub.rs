//! The settings of a sink of type `pubsub`.

use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;
use tailpost_core::client_cache::ClientCache;

use super::encoding::EncodableParts;
use super::queue::{self, RequestSizes};
use crate::key::{ConfigValueParser, Section, describe_text_format, file_path, keys, validated_text};
use crate::pipeline::connection::http_client::base_url_parser;
use crate::pipeline::connection::login::client_cache_section;
use crate::pipeline::connection::tls::define_tls_key;
use crate::pipeline::{QueueTarget, SinkConfig, TlsSettings};

/// A request has only one ordering key, so many keys need many requests at once.
const SIZES: RequestSizes = RequestSizes {
    batch: 1000,
    largest_batch: 1000,
    concurrency: 64,
};

keys! {
    #[derive(Debug, Clone)]
    pub struct PubsubConfig from PubsubKeys {
        /// The id of the Google Cloud project that has the topics.
        project: String = project_parser().required(),
        /// The service's URL. The order of a key needs a [regional one](../connect/queues.md#google-pubsub).
        endpoint: Url = base_url_parser("an http or https URL", "the URL contains credentials: remove them")
            .with_default(PubsubConfig::GLOBAL_ENDPOINT),
        /// The JSON file of a service account or of a workload identity. It is read for each new token.
        credentials_file: Option<PathBuf> = file_path().optional().with_documented_default("found as Google's clients find it"),
        on_no_reader: queue::OnNoReader = queue::define_on_no_reader_key(),
        tls: TlsSettings = define_tls_key(),
        connect_timeout: Duration = super::ordering_and_retry::define_connect_timeout_key(),
        memory: ClientCache = client_cache_section(),
    }
}

impl PubsubConfig {
    pub const GLOBAL_ENDPOINT: &str = "https://pubsub.googleapis.com";
    pub const NAME: &str =
        "3 to 255 characters from a-z A-Z 0-9 - _ . ~ + %, with a letter at the start, but not `goog`";

    pub fn is_valid_topic_name(name: &str) -> bool {
        (3..=255).contains(&name.len())
            && name.starts_with(|first: char| first.is_ascii_alphabetic())
            && !name.starts_with("goog")
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.~+%".contains(&byte))
    }
}

pub(super) fn pubsub_section() -> Section<SinkConfig> {
    let target = PubsubKeys::section().map_to_settings().map(QueueTarget::Pubsub);
    queue::queue_sink_section(target, "topic", SIZES, EncodableParts::Value)
}

fn project_parser() -> ConfigValueParser<String> {
    validated_text(
        describe_text_format("text", "^[a-z0-9][a-z0-9.:-]*$"),
        "a project's id, such as `shop-prod`",
        |id| {
            id.starts_with(char::is_alphanumeric)
                && id
                    .bytes()
                    .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b':'))
        },
    )
}
