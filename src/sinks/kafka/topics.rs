//! Looks a topic up before its first record is sent: whether it exists, and which sizes and timestamps it accepts.
//!
//! Sizes are checked before sending, because one record over the limit would fail every record in its batch.

use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::Producer as _;

use super::producer::Producer;
use super::request_limit;
use super::timestamps::{TimestampRange, now_ms};
use crate::clients::kafka::admin::Admin;
use crate::clients::kafka::metadata::{REQUEST, contains_topic, first_broker_id, unavailable_error};
use crate::clients::kafka::native::creation::{Creation, CreationError, WantedTopic, create_topic};
use crate::clients::kafka::obstacle::LookupError;
use crate::clients::kafka::settings::{KafkaSettings, SettingsOf, fetch_settings};
use crate::config;
use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::model::record::Record;
use crate::model::report::finding::Finding;

/// How often to look for a missing topic. A broker that creates topics automatically needs a moment to do so.
const AUTO_CREATION_TRIES: u32 = 10;
const AUTO_CREATION_WAIT: Duration = Duration::from_millis(200);
/// How long to wait for a topic's partitions: `ONLINE` after the last sign that they are being opened, and `OPENING` in
/// total.
const ONLINE: Duration = Duration::from_secs(10);
const OPENING: Duration = Duration::from_secs(30);
const ONLINE_WAIT: Duration = Duration::from_millis(20);
/// Kafka's default `max.message.bytes`, for brokers that do not tell.
const DEFAULT_LIMIT: u64 = 1_048_588;

/// The policy for a record whose topic does not exist and is not created automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnknownTopics {
    /// The record waits until its topic exists.
    Wait,
    /// The record is rejected, unless it is for the topic `except`: a dead letter waits for the dead-letter topic.
    Reject { except: Option<String> },
}

impl UnknownTopics {
    fn rejects(&self, topic: &str) -> bool {
        match self {
            Self::Wait => false,
            Self::Reject { except } => except.as_deref() != Some(topic),
        }
    }
}

/// The limits of a topic that is ready for records.
#[derive(Debug, Clone, Copy)]
pub(super) struct Topic {
    pub(super) partitions: usize,
    /// The largest record batch that the topic accepts, in bytes.
    pub(super) limit: u64,
    /// Whether `limit` is only Kafka's default, because the topic's settings could not be read.
    pub(super) is_limit_assumed: bool,
    /// The largest request that the brokers read, in bytes; `None` if they do not tell.
    pub(super) request_limit: Option<u64>,
    /// The largest batch that fits into a request of `request_limit` bytes.
    pub(super) request_room: u64,
    /// Whether the limits were read after the last oversized record. If not, an operator may have raised them since.
    pub(super) fresh: bool,
    pub(super) timestamps: TimestampRange,
    /// Whether the topic is compacted.
    pub(super) needs_key: bool,
}

/// Creates the topic if it is missing and `create_topics` is set, and reads its limits. This call blocks.
///
/// # Errors
/// `Unavailable` if a retry can succeed, and `Refused` if a person must act. A missing topic is a fault of the record
/// if `unknown` says so.
pub(super) fn prepare_topic(
    producer: &Producer,
    admin: &Admin,
    kafka: &config::Kafka,
    unknown: &UnknownTopics,
    name: &str,
) -> Result<Topic, LookupError> {
    let mut created = false;
    let mut tries = 0;
    loop {
        let missing = match kafka.create_topics.is_some() && !created {
            true => look_up_without_creating(producer, name)?,
            false => look_up_or_auto_create(producer, name)?,
        };
        match missing {
            None => break,
            Some(code) => match &kafka.create_topics {
                Some(wanted) if !created => {
                    // Load the metadata into the admin client too, so that it knows which broker to ask.
                    first_broker_id(&admin.fetch_metadata(None)?, admin.brokers())?;
                    create_event_topic(admin, name, *wanted, Creation::Real)
                        .map_err(|error| creation_failure(name, &error))?;
                    created = true;
                }
                _ => {
                    tries += 1;
                    if tries >= AUTO_CREATION_TRIES {
                        // Only these codes prove that the topic is missing. Another code can mean that it is being
                        // created.
                        let is_unknown = matches!(
                            code,
                            RDKafkaErrorCode::UnknownTopicOrPartition | RDKafkaErrorCode::UnknownTopic
                        );
                        return Err(DeliveryError {
                            kind: match is_unknown && !created && unknown.rejects(name) {
                                true => DeliveryErrorKind::Record(RecordFault::UnknownTopic),
                                false => DeliveryErrorKind::Unavailable,
                            },
                            text: format!(
                                "topic `{name}` does not exist and the broker does not create it ({code}), expected \
                                 an existing topic. Remedy: create it, or set create_topics"
                            ),
                        }
                        .into());
                    }
                    std::thread::sleep(AUTO_CREATION_WAIT);
                }
            },
        }
    }
    let metadata = admin.fetch_metadata(Some(name))?;
    let broker = first_broker_id(&metadata, admin.brokers())?;
    let settings = read_settings_or_defaults(admin, name, broker)?;
    let request_limit = request_limit::read_request_limit(admin, kafka, broker);
    let partitions = metadata.topics().iter().find(|topic| topic.name() == name);
    if let Some(topic) = partitions.filter(|_| !producer.context().lock_destinations().topics.contains(name)) {
        super::risks::topic_risk_findings(topic, &settings)
            .iter()
            .for_each(Finding::log);
    }
    let partitions = partitions.map_or(0, |topic| topic.partitions().len());
    wait_for_partitions_online(admin, name, partitions);
    Ok(Topic {
        partitions,
        limit: topic_max_batch_bytes(&settings).unwrap_or(DEFAULT_LIMIT),
        is_limit_assumed: settings.text_value("max.message.bytes").is_none(),
        request_limit,
        request_room: request_limit.map_or(u64::MAX, |limit| request_limit::max_batch_bytes(limit, kafka, name)),
        fresh: true,
        needs_key: settings.has_cleanup_policy("compact") == Some(true),
        timestamps: TimestampRange::new(&settings, now_ms()),
    })
}

/// A batch must also fit into one segment.
fn topic_max_batch_bytes(settings: &KafkaSettings) -> Option<u64> {
    let segment = settings.numeric_value("segment.bytes").unwrap_or(u64::MAX);
    Some(segment.min(settings.numeric_value("max.message.bytes")?))
}

/// Waits for a limited time until each partition accepts writes.
///
/// Kafka names a leader before the leader has opened its partition. The leader could then refuse one batch and accept
/// the next, which ends the session: see `without_offset`. The wait is limited so that an offline partition does not
/// block the others.
fn wait_for_partitions_online(admin: &Admin, topic: &str, partitions: usize) {
    let mut patience = Patience::new(Instant::now());
    for partition in 0..i32::try_from(partitions).unwrap_or(i32::MAX) {
        loop {
            let left = patience.time_left(Instant::now());
            if left.is_zero() {
                return;
            }
            // Only a leader that has opened the partition can return its offsets.
            match admin.client.inner().fetch_watermarks(topic, partition, left) {
                Ok(_) => break,
                Err(error) => {
                    tracing::debug!(topic, partition, error = %error, "the partition is not ready for writes yet");
                    let code = error.rdkafka_error_code();
                    patience.extend_if_being_created(Instant::now(), code.is_some_and(is_partition_being_created));
                }
            }
            std::thread::sleep(ONLINE_WAIT);
        }
    }
}

/// Whether the error code means that the leader has not opened the partition yet.
fn is_partition_being_created(code: RDKafkaErrorCode) -> bool {
    matches!(
        code,
        RDKafkaErrorCode::NotLeaderForPartition | RDKafkaErrorCode::UnknownTopicOrPartition
    )
}

/// The deadline for a topic's partitions to open. It is extended while the leaders answer, because opening many
/// partitions takes time.
struct Patience {
    until: Instant,
    at_most: Instant,
}

impl Patience {
    fn new(now: Instant) -> Self {
        Self {
            until: now + ONLINE,
            at_most: now + OPENING,
        }
    }

    fn time_left(&self, now: Instant) -> Duration {
        self.until.saturating_duration_since(now)
    }

    fn extend_if_being_created(&mut self, now: Instant, is_being_made: bool) {
        if is_being_made {
            self.until = (now + ONLINE).min(self.at_most);
        }
    }
}

/// Returns `None` if the topic exists, or else an error code. Fetches all topics: asking for one may make the broker
/// create it with its own defaults, not with those of the pipeline file.
fn look_up_without_creating(producer: &Producer, name: &str) -> Result<Option<RDKafkaErrorCode>, LookupError> {
    let asking = &producer.context().asking;
    let metadata = asking
        .fetch_metadata(producer.client(), None, REQUEST)
        .map_err(|_| LookupError::no_answer(asking.brokers()))?;
    Ok((!contains_topic(&metadata, name)).then_some(RDKafkaErrorCode::UnknownTopicOrPartition))
}

/// Returns `None` if the topic exists, or else an error code. The request creates the topic if the broker creates
/// topics automatically.
fn look_up_or_auto_create(producer: &Producer, name: &str) -> Result<Option<RDKafkaErrorCode>, LookupError> {
    let asking = &producer.context().asking;
    let metadata = asking
        .fetch_metadata(producer.client(), Some(name), REQUEST)
        .map_err(|error| {
            let code = error.rdkafka_error_code();
            match code {
                Some(
                    RDKafkaErrorCode::OperationTimedOut
                    | RDKafkaErrorCode::BrokerTransportFailure
                    | RDKafkaErrorCode::AllBrokersDown,
                ) => LookupError::no_answer(asking.brokers()),
                _ => unavailable_error(format!("cannot read the metadata of topic `{name}`: {error}")).into(),
            }
        })?;
    // An answer without brokers may lack topics too. Do not trust it, because a missing topic can get the record
    // rejected.
    first_broker_id(&metadata, asking.brokers())?;
    let topic = metadata.topics().iter().find(|topic| topic.name() == name);
    let code = match topic {
        None => Some(RDKafkaErrorCode::UnknownTopicOrPartition),
        Some(topic) => topic.error().map(RDKafkaErrorCode::from),
    };
    match code {
        Some(RDKafkaErrorCode::TopicAuthorizationFailed) => Err(DeliveryError {
            kind: DeliveryErrorKind::Refused,
            text: format!(
                "the Kafka user may not describe topic `{name}`. Remedy: allow the user to describe and write to it"
            ),
        }
        .into()),
        Some(RDKafkaErrorCode::InvalidTopic) => Err(DeliveryError {
            kind: DeliveryErrorKind::Record(RecordFault::UnknownTopic),
            text: format!("the broker does not accept `{name}` as a topic's name"),
        }
        .into()),
        other => Ok(other),
    }
}

/// Creates a topic for events, unless it exists already.
pub(super) fn create_event_topic(
    admin: &Admin,
    name: &str,
    wanted: config::CreateTopics,
    creation: Creation,
) -> Result<(), CreationError> {
    let topic = WantedTopic {
        name,
        partitions: wanted.partitions,
        replication_factor: wanted.replication_factor,
        settings: &[],
    };
    match create_topic(admin, topic, creation) {
        Err(error) if error.code == RDKafkaErrorCode::TopicAlreadyExists => Ok(()),
        created => created,
    }
}

pub(super) fn creation_failure(name: &str, error: &CreationError) -> DeliveryError {
    use RDKafkaErrorCode as Code;
    let text = format!("cannot create topic `{name}`: {error}");
    match error.code {
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => DeliveryError {
            kind: DeliveryErrorKind::Refused,
            text: format!("{text}. Remedy: allow the user to create it, or create it by hand"),
        },
        Code::InvalidTopic => DeliveryError {
            kind: DeliveryErrorKind::Record(RecordFault::UnknownTopic),
            text: format!(
                "the broker does not accept `{name}` as a new topic's name: it must differ from all others in more than `.` and `_`"
            ),
        },
        code if error.is_policy_or_config_error() || code == Code::InvalidReplicationFactor => {
            unavailable_error(format!("{text}. Remedy: change create_topics, or create it by hand"))
        }
        _ => unavailable_error(text),
    }
}

fn read_settings_or_defaults(admin: &Admin, name: &str, broker: i32) -> Result<KafkaSettings, DeliveryError> {
    use RDKafkaErrorCode as Code;
    let reason = match fetch_settings(admin, SettingsOf::Topic(name), broker) {
        Ok(settings) => return Ok(settings),
        Err(code) => code,
    };
    match reason {
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::UnsupportedVersion
        | Code::UnsupportedFeature => {
            tracing::warn!(
                topic = name,
                limit = DEFAULT_LIMIT,
                reason = %reason,
                "the Kafka user may not read the topic's max.message.bytes (ACL DESCRIBE_CONFIGS); only the broker \
                 checks the size of records, and the default retention.ms is assumed"
            );
            Ok(KafkaSettings::default())
        }
        reason => Err(unavailable_error(format!(
            "cannot read max.message.bytes of topic `{name}`: {reason}"
        ))),
    }
}

/// Size in bytes of a batch with only this record. The topic's limit must be at least this large.
///
/// Kafka documentation, "Record Batch": 61 bytes of header, then each record with its lengths as zigzag varints.
pub(super) fn single_record_batch_len(record: &Record) -> u64 {
    let part = |bytes: Option<usize>| bytes.map_or(1, |length| varint_len(length) + length);
    let headers: usize = record
        .headers
        .iter()
        .map(|header| part(Some(header.name.len())) + part(header.value.as_ref().map(bytes::Bytes::len)))
        .sum();
    // One byte each for the attributes, the timestamp delta and the offset delta. The deltas are 0 in a batch of one
    // record.
    let body = 3
        + part(record.key.as_ref().map(bytes::Bytes::len))
        + part(record.value.as_ref().map(bytes::Bytes::len))
        + varint_len(record.headers.len())
        + headers;
    (61 + varint_len(body) + body) as u64
}

fn varint_len(value: usize) -> usize {
    // Zigzag encoding adds one bit, and each byte of a varint holds seven bits.
    let bits = usize::BITS - value.leading_zeros() + 1;
    bits.div_ceil(7).max(1) as usize
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn varint_length_matches_zigzag_encoding_at_each_size_boundary() {
        for (value, length) in [
            (0, 1),
            (63, 1),
            (64, 2),
            (8191, 2),
            (8192, 3),
            (1_048_575, 3),
            (1_048_576, 4),
        ] {
            assert_eq!(varint_len(value), length, "{value}");
        }
    }

    #[test]
    fn the_batch_length_of_one_record_includes_the_batch_overhead() {
        let record = Record {
            topic: "t".into(),
            key: None,
            value: Some(Bytes::from_static(b"value")),
            headers: Vec::new(),
            partition: None,
            timestamp_ms: 0,
            about: None,
        };
        // 61 + length 1 + attributes 1 + time 1 + offset 1 + no key 1 + length 1 + value 5 + no headers 1
        assert_eq!(single_record_batch_len(&record), 61 + 12);
    }

    #[test]
    fn new_partitions_get_a_longer_timeout_than_unavailable_partitions() {
        let begun = Instant::now();
        let after = |seconds| begun + Duration::from_secs(seconds);
        let gives_up_after = |is_being_made: bool| {
            let mut patience = Patience::new(begun);
            (1..).find(|seconds| {
                patience.extend_if_being_created(after(*seconds), is_being_made);
                patience.time_left(after(*seconds)).is_zero()
            })
        };
        assert_eq!(gives_up_after(false), Some(10));
        assert_eq!(gives_up_after(true), Some(30));
    }
}
