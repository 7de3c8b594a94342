//! The records that a topic and its brokers accept.

use std::time::Instant;

use tailpost_clients::kafka::metadata::TopicPartitions;
use tailpost_clients::kafka::settings::KafkaSettings;
use tailpost_config as config;
use tailpost_core::report::finding::Finding;

use super::assumptions::AssumedLimits;
use super::risks::check_risky_topic_settings;
use super::timestamps::TimestampRange;
use crate::request_limit::max_batch_bytes_in_request;

/// Kafka's default `max.message.bytes`, for brokers that do not tell.
pub(crate) const DEFAULT_LIMIT: u64 = 1_048_588;

/// The settings of the broker that answers the look-ups.
#[derive(Debug, Clone, Copy)]
pub(super) struct BrokerSettings {
    pub(super) id: i32,
    pub(super) request_limit: Option<u64>,
    /// False only if the broker or `client_conf` says so.
    pub(super) may_create_topics: bool,
    pub(super) read_at: Instant,
}

/// The limits of a topic that exists.
#[derive(Debug)]
pub(crate) struct TopicLimits {
    pub(crate) shape: TopicPartitions,
    /// The largest record batch that the topic accepts, in bytes.
    pub(crate) limit: u64,
    /// Whether `limit` is only an assumption, because the topic's settings could not be read.
    pub(crate) is_limit_assumed: bool,
    pub(crate) is_limited_by_segment: bool,
    /// The largest request that the brokers read, in bytes; `None` if they do not tell.
    pub(crate) request_limit: Option<u64>,
    /// The largest batch that fits into a request of `request_limit` bytes.
    pub(crate) request_room: u64,
    pub(crate) timestamps: TimestampRange,
    /// Whether the topic is compacted; `None` if that is not known.
    pub(crate) needs_key: Option<bool>,
    /// The warnings for the topic's first record.
    pub(crate) warnings: Vec<Finding>,
}

impl TopicLimits {
    /// `settings` is empty if they may not be read.
    pub(super) fn new(
        name: &str,
        shape: TopicPartitions,
        settings: &KafkaSettings,
        request_limit: Option<u64>,
        kafka: &config::KafkaConfig,
        assumed: &AssumedLimits,
    ) -> Self {
        let limit: Option<u64> = settings.numeric_value("max.message.bytes");
        // A batch must also fit into one segment.
        let segment = settings.numeric_value("segment.bytes").unwrap_or(u64::MAX);
        Self {
            shape,
            limit: limit.or(assumed.batch_bytes()).unwrap_or(DEFAULT_LIMIT).min(segment),
            is_limit_assumed: limit.is_none(),
            is_limited_by_segment: Some(segment) < limit,
            request_limit,
            request_room: request_limit.map_or(u64::MAX, |limit| max_batch_bytes_in_request(limit, kafka, name)),
            timestamps: TimestampRange::new(settings, assumed.timestamp_tolerance_ms()),
            needs_key: settings.has_cleanup_policy("compact"),
            warnings: check_risky_topic_settings(name, shape, settings),
        }
    }
}
