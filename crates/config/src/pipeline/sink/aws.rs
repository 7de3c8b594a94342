//! The settings of the sinks of type `sqs` and `sns`.

use std::time::Duration;

use reqwest::Url;

use super::encoding::EncodableParts;
use super::queue::{self, OnNoReader, RequestSizes};
use crate::key::{
    ConfigKey, ConfigValueParser, Section, byte_size, constant_section, describe_text_format, keys, validated_text,
};
use crate::pipeline::connection::http_client::base_url_parser;
use crate::pipeline::connection::login::aws_identity_section;
use crate::pipeline::connection::tls::define_tls_key;
use crate::pipeline::{AwsIdentity, QueueTarget, SinkConfig, TlsSettings};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AwsService {
    Sqs,
    Sns,
}

const SIZES: RequestSizes = RequestSizes {
    batch: 10,
    largest_batch: 10,
    concurrency: 32,
};

keys! {
    #[derive(Debug, Clone)]
    pub struct AwsConfig from AwsKeys(service: AwsService, account: Section<Option<String>>, largest: &'static str, on_no_reader: Section<OnNoReader>) {
        service: AwsService = constant_section(service),
        // The 12-digit account that owns the queues or topics. Always set for SNS.
        account: Option<String> = account,
        identity: AwsIdentity = aws_identity_section(),
        /// The service's URL, for a VPC endpoint or a compatible server.
        endpoint: Option<Url> = base_url_parser("an http or https URL", "the URL contains credentials: remove them")
            .optional()
            .with_documented_default("`AWS_ENDPOINT_URL`, or the region's endpoint"),
        tls: TlsSettings = define_tls_key(),
        connect_timeout: Duration = super::ordering_and_retry::define_connect_timeout_key(),
        /// The size limit of a batch, and of a message with its attributes. A larger event is `rejected`.
        max_message_bytes: u64 = byte_size(1024..=1 << 20).with_default(largest),
        // The text before the event's id in a deduplication id.
        id_prefix: String = queue::define_dedup_id_prefix_key(),
        // SQS keeps a message without a reader, so nothing needs to wait there.
        on_no_reader: OnNoReader = on_no_reader,
        max_in_flight_per_key: usize = queue::define_max_in_flight_per_key(SIZES),
    }
}

impl AwsConfig {
    pub const NAME: &str = "a name of characters from a-z A-Z 0-9 _ -, with `.fifo` at the end for FIFO";

    /// Whether a queue or topic can have this name.
    pub fn is_valid_queue_or_topic_name(name: &str) -> bool {
        let stem = name.strip_suffix(".fifo").unwrap_or(name);
        !stem.is_empty()
            && name.len() <= 256
            && stem
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    }
}

pub(super) fn sqs_section() -> Section<SinkConfig> {
    let account = account_id_parser()
        .optional()
        .with_documented_default("the account of the credentials")
        .named("account")
        .with_description("The queues' owner. With it, tailpost does not need `sqs:GetQueueUrl`.");
    let sqs = AwsKeys::section(
        AwsService::Sqs,
        Section::from_key(account),
        "1MiB",
        constant_section(OnNoReader::Drop),
    );
    queue::queue_sink_section(
        sqs.map_to_settings().map(QueueTarget::Aws),
        "queue",
        SIZES,
        EncodableParts::Neither,
    )
}

pub(super) fn sns_section() -> Section<SinkConfig> {
    let account: ConfigKey<String> = account_id_parser()
        .required()
        .named("account")
        .with_description("The account that owns the topics.");
    let on_no_reader = Section::from_key(queue::define_on_no_reader_key().named("on_no_reader"));
    let sns = AwsKeys::section(
        AwsService::Sns,
        Section::from_key(account).map(Some),
        "256KiB",
        on_no_reader,
    );
    queue::queue_sink_section(
        sns.map_to_settings().map(QueueTarget::Aws),
        "topic",
        SIZES,
        EncodableParts::Neither,
    )
}

fn account_id_parser() -> ConfigValueParser<String> {
    validated_text(
        describe_text_format("text", "^[0-9]{12}$"),
        "an account id of 12 digits, in quotes",
        |id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_digit()),
    )
    .with_dummy_value("000#")
}
