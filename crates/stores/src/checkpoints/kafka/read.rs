//! Reads the last committed checkpoint of a pipeline from the checkpoint topic.
//!
//! A reader of committed records sees nothing after any producer's open transaction, so a plain read could return an
//! old checkpoint. This module therefore first asks for the true end of the topic, and waits until all transactions
//! before that end are decided.
//!
//! For the same reason, a partition without a leader does not count as empty. An earlier end than the known one is
//! ignored, because a new leader may not know the partition's end yet (Kafka's KIP-207).
//!
//! The topic is read backwards in growing windows of offsets, since the checkpoint is near its end.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use tailpost_clients::kafka::connection::client_config;
use tailpost_clients::kafka::login::TokenRenewingClient;
use tailpost_clients::kafka::metadata::repeat_until_advertised_broker_answers;
use tailpost_clients::kafka::native::polling;
use tailpost_clients::kafka::native::polling::{PollOutcome, PolledRecord};
use tailpost_clients::kafka::provider::KafkaProvider;
use tailpost_clients::kafka::remedies::{advice_for_rejection, explain_client_error};
use tailpost_clients::kafka::wanted_security::explain_missing_answer;
use tailpost_config as config;
use tailpost_core::report::diagnosis;

use super::KafkaStoreError;
use super::record::PARTITION;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for open transactions in the checkpoint topic. The next session waits again.
const OPEN_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the next record of a window may take.
const NEXT_RECORD_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of offsets in the first window that is read, and the factor by which each further window grows.
const FIRST_WINDOW: i64 = 1000;
const GROWTH: i64 = 8;
/// The most keys that [`read_latest_values`] returns.
const MAX_KEYS: usize = 10_000;

/// Maps the rest of a key to its last value, which is `None` for a tombstone.
pub(super) type LastValues = BTreeMap<String, Option<Vec<u8>>>;

/// The value of the last committed record with this key; `None` if there is no such record. This call blocks.
pub(super) fn read_last_committed_value(
    kafka: &config::KafkaConfig,
    topic: &str,
    key: &str,
) -> Result<Option<Vec<u8>>, KafkaStoreError> {
    let plain = create_consumer(kafka, topic, "read_uncommitted")?;
    let (low, end) = query_watermarks(kafka, &plain, topic)?;
    close_consumer(plain);
    let committed = create_consumer(kafka, topic, "read_committed")?;
    let stable = wait_for_stable_offset(kafka, &committed, topic, end);
    let value = stable.and_then(|()| read_last_in_range(kafka, &committed, topic, (key, has_exact_key), low..end));
    close_consumer(committed);
    Ok(value?.remove("").flatten())
}

/// The last values of the keys that begin with `key`, committed or not, until they are `enough`. A missing topic has none.
/// This call blocks.
pub(super) fn read_last_values_including_uncommitted(
    kafka: &config::KafkaConfig,
    topic: &str,
    key: &str,
    enough: impl Fn(&LastValues) -> bool,
) -> Result<LastValues, KafkaStoreError> {
    let plain = create_consumer(kafka, topic, "read_uncommitted")?;
    let read = || {
        if is_topic_missing(kafka, &plain, topic)? {
            return Ok(LastValues::new());
        }
        let (low, end) = query_watermarks(kafka, &plain, topic)?;
        read_last_in_range(kafka, &plain, topic, (key, enough), low..end)
    };
    let value = read();
    close_consumer(plain);
    value
}

fn is_topic_missing(
    kafka: &config::KafkaConfig,
    reader: &CheckpointConsumer,
    topic: &str,
) -> Result<bool, KafkaStoreError> {
    let metadata = reader.consumer().fetch_metadata(Some(topic), REQUEST_TIMEOUT);
    let metadata = metadata.map_err(|error| to_store_error(kafka, topic, &error))?;
    match metadata
        .topics()
        .first()
        .and_then(|topic| topic.error())
        .map(RDKafkaErrorCode::from)
    {
        // The request for the offsets would report a hidden topic as one without a leader.
        Some(code @ RDKafkaErrorCode::TopicAuthorizationFailed) => Err(store_error_from_code(kafka, topic, code)),
        code => Ok(code == Some(RDKafkaErrorCode::UnknownTopicOrPartition)),
    }
}

/// Passes on the records between these offsets, and returns the topic's end. A missing topic is empty. This call blocks.
pub(crate) fn for_each_record(
    kafka: &config::KafkaConfig,
    topic: &str,
    offsets: Range<i64>,
    take: impl FnMut(PolledRecord),
) -> Result<i64, KafkaStoreError> {
    let plain = create_consumer(kafka, topic, "read_uncommitted")?;
    let read = || {
        if is_topic_missing(kafka, &plain, topic)? {
            return Ok(0);
        }
        let (low, end) = query_watermarks(kafka, &plain, topic)?;
        let (from, upto) = (low.max(offsets.start), end.min(offsets.end));
        OffsetRange { from, upto }
            .for_each_record(kafka, &plain, topic, take)
            .map(|()| end)
    };
    let end = read();
    close_consumer(plain);
    end
}

/// The last committed value of each key, up to the first open transaction. This call blocks.
pub(super) fn read_latest_values(kafka: &config::KafkaConfig, topic: &str) -> Result<Vec<Vec<u8>>, KafkaStoreError> {
    let committed = create_consumer(kafka, topic, "read_committed")?;
    let mut values = HashMap::new();
    let read = query_watermarks(kafka, &committed, topic).and_then(|(from, upto)| {
        OffsetRange { from, upto }.for_each_record(kafka, &committed, topic, |PolledRecord { key, value, .. }| {
            if values.len() < MAX_KEYS || values.contains_key(&key) {
                values.insert(key, value);
            }
        })
    });
    close_consumer(committed);
    read.map(|()| values.into_values().flatten().collect())
}

/// Closes a consumer in the background, because closing takes a tenth of a second.
fn close_consumer(reader: CheckpointConsumer) {
    // If no thread can be started, the consumer is closed on this thread.
    drop(std::thread::Builder::new().spawn(|| drop(reader)));
}

/// The last value of each key that begins with `key`, as far as the reader must go back until they are `enough`.
fn read_last_in_range(
    kafka: &config::KafkaConfig,
    reader: &CheckpointConsumer,
    topic: &str,
    (key, enough): (&str, impl Fn(&LastValues) -> bool),
    Range { start: low, end }: Range<i64>,
) -> Result<LastValues, KafkaStoreError> {
    let (mut upto, mut size, mut values) = (end, FIRST_WINDOW, LastValues::new());
    while upto > low && !enough(&values) {
        let (from, mut earlier) = (upto.saturating_sub(size).max(low), LastValues::new());
        OffsetRange { from, upto }.for_each_record(kafka, reader, topic, |record| {
            let rest = record.key.as_ref().and_then(|found| found.strip_prefix(key.as_bytes()));
            if let Some(rest) = rest {
                earlier.insert(String::from_utf8_lossy(rest).into_owned(), record.value);
            }
        })?;
        earlier.append(&mut values);
        (upto, size, values) = (from, size.saturating_mul(GROWTH), earlier);
    }
    Ok(values)
}

/// Whether the key itself was found.
pub(super) fn has_exact_key(values: &LastValues) -> bool {
    values.contains_key("")
}

/// Logs librdkafka's errors at debug level only. The failing call reports the problem, and the error level is for
/// problems that a person must fix.
struct QuietReadContext;

impl ClientContext for QuietReadContext {
    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(error = %error, reason, "librdkafka reported an error while reading the checkpoint topic");
    }
}

impl ConsumerContext for QuietReadContext {}

type CheckpointConsumer = polling::PolledConsumer<QuietReadContext>;

fn create_consumer(
    kafka: &config::KafkaConfig,
    topic: &str,
    isolation: &str,
) -> Result<CheckpointConsumer, KafkaStoreError> {
    let mut settings: ClientConfig = client_config(kafka);
    settings
        // A consumer needs a group id to be assigned partitions. The group has no members and no offsets.
        .set("group.id", "tailpost")
        .set("isolation.level", isolation)
        .set("enable.auto.commit", "false")
        .set("allow.auto.create.topics", "false")
        .set("enable.partition.eof", "true")
        .set("auto.offset.reset", "earliest")
        .set("queued.max.messages.kbytes", "8192")
        // Keep this wait short: the end of the partition is only detected by a fetch that returns nothing.
        .set("fetch.wait.max.ms", "5");
    let made: BaseConsumer<_> =
        settings
            .create_with_context(QuietReadContext)
            .map_err(|error| KafkaStoreError::Client {
                reason: explain_client_error(&error, kafka),
            })?;
    let made = TokenRenewingClient::new(made, kafka);
    repeat_until_advertised_broker_answers(|limit| made.fetch_metadata(Some(topic), limit));
    CheckpointConsumer::new(made).ok_or_else(|| KafkaStoreError::Client {
        reason: "the consumer has no group id".to_owned(),
    })
}

/// The start and end offsets of the partition, as seen at the reader's isolation level.
fn query_watermarks(
    kafka: &config::KafkaConfig,
    reader: &CheckpointConsumer,
    topic: &str,
) -> Result<(i64, i64), KafkaStoreError> {
    let watermarks = reader.consumer().fetch_watermarks(topic, PARTITION, REQUEST_TIMEOUT);
    watermarks.map_err(|error| to_store_error(kafka, topic, &error))
}

/// Waits until every transaction that began before `end` is committed or aborted.
fn wait_for_stable_offset(
    kafka: &config::KafkaConfig,
    committed: &CheckpointConsumer,
    topic: &str,
    end: i64,
) -> Result<(), KafkaStoreError> {
    let deadline = Instant::now() + OPEN_TRANSACTION_TIMEOUT;
    loop {
        let (_, stable) = query_watermarks(kafka, committed, topic)?;
        if stable >= end {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(KafkaStoreError::HeldBack {
                topic: topic.to_owned(),
                stable,
                end,
            });
        }
        sleep(RECHECK_INTERVAL);
    }
}

/// A range of offsets, from `from` up to but excluding `upto`.
struct OffsetRange {
    from: i64,
    upto: i64,
}

impl OffsetRange {
    /// Passes on each record in the window.
    fn for_each_record(
        &self,
        kafka: &config::KafkaConfig,
        reader: &CheckpointConsumer,
        topic: &str,
        mut take: impl FnMut(PolledRecord),
    ) -> Result<(), KafkaStoreError> {
        if self.from >= self.upto {
            return Ok(());
        }
        let mut assignment = TopicPartitionList::new();
        let assigned = assignment
            .add_partition_offset(topic, PARTITION, Offset::Offset(self.from))
            .and_then(|()| reader.consumer().assign(&assignment));
        assigned.map_err(|error| to_store_error(kafka, topic, &error))?;
        let mut deadline = Instant::now() + NEXT_RECORD_TIMEOUT;
        while Instant::now() < deadline {
            match reader.poll(POLL_TIMEOUT) {
                PollOutcome::Nothing => {}
                // This case also covers a window whose remaining offsets hold only transaction markers.
                PollOutcome::End { offset } if offset >= self.upto => return Ok(()),
                PollOutcome::End { offset } => {
                    tracing::debug!(
                        topic,
                        offset,
                        upto = self.upto,
                        "the checkpoint topic ended before the expected offset"
                    );
                }
                PollOutcome::Record(record) if record.offset >= self.upto => return Ok(()),
                PollOutcome::Record(record) => {
                    take(record);
                    deadline = Instant::now() + NEXT_RECORD_TIMEOUT;
                }
                // Ignore this error: the consumer group is not used.
                PollOutcome::Failed(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
                PollOutcome::Failed(code) if is_transient(code) => {
                    tracing::debug!(error = %code, topic, "temporary error while reading the checkpoint topic; retrying");
                }
                PollOutcome::Failed(code) => return Err(store_error_from_code(kafka, topic, code)),
            }
        }
        Err(KafkaStoreError::Unavailable {
            reason: diagnosis!(
                "cannot read checkpoint topic `{topic}`: timed out after {} s",
                NEXT_RECORD_TIMEOUT.as_secs()
            ),
        })
    }
}

/// Whether librdkafka recovers from this error by itself.
fn is_transient(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode as Code;
    matches!(
        code,
        Code::BrokerTransportFailure | Code::AllBrokersDown | Code::OperationTimedOut | Code::Resolve
    )
}

fn to_store_error(kafka: &config::KafkaConfig, topic: &str, error: &KafkaError) -> KafkaStoreError {
    store_error_from_code(
        kafka,
        topic,
        error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Unknown),
    )
}

fn store_error_from_code(kafka: &config::KafkaConfig, topic: &str, code: RDKafkaErrorCode) -> KafkaStoreError {
    use RDKafkaErrorCode as Code;
    match code {
        Code::BrokerTransportFailure | Code::AllBrokersDown | Code::OperationTimedOut => KafkaStoreError::Unavailable {
            reason: explain_missing_answer(kafka),
        },
        // librdkafka also reports a partition as unknown when the partition has no leader.
        Code::UnknownTopicOrPartition
        | Code::UnknownTopic
        | Code::UnknownPartition
        | Code::LeaderNotAvailable
        | Code::NotLeaderForPartition => KafkaStoreError::Leaderless {
            topic: topic.to_owned(),
        },
        Code::TopicAuthorizationFailed => KafkaStoreError::Refused {
            text: diagnosis!("cannot read checkpoint topic `{topic}`: {code}").with_remedy(format!(
                "allow the user to read it (ACL READ). The checkpoint also needs WRITE and DESCRIBE_CONFIGS on that \
                     topic, CREATE if it is missing, and WRITE on the transactional ids that begin with `{}`",
                kafka.transactional_id
            )),
        },
        code => match advice_for_rejection(
            code,
            &kafka.transactional_id,
            KafkaProvider::from_addresses(&kafka.brokers),
        ) {
            Some(remedy) => KafkaStoreError::Refused {
                text: diagnosis!("cannot read checkpoint topic `{topic}`: {code}").with_remedy(remedy),
            },
            None => KafkaStoreError::Unavailable {
                reason: diagnosis!("cannot read checkpoint topic `{topic}`: {code}"),
            },
        },
    }
}
