//! The Kafka sink, built on librdkafka's idempotent producer with acks=all.
//!
//! librdkafka retries temporary failures in order and without a limit. A failure that it reports is therefore final,
//! and ends the session: later records must not overtake the failed record.
//!
//! With `exactly_once`, records are sent in transactions. The last record of each transaction is the checkpoint, so
//! readers of committed records see both or neither. Those readers wait for an open transaction, so the sink commits
//! before any slow step, such as looking up a topic or replacing the producer.

mod client;
mod compression;
mod diagnosis;
mod error;
mod exactly_once;
mod first_records;
mod linger;
pub mod parts;
mod pipelining;
mod preflight;
mod producer;
mod reports;
mod request_limit;
mod risks;
mod size;
mod timestamps;
mod topics;

#[cfg(feature = "bench")]
pub mod bench;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer as _, PurgeConfig};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{ExactlyOnce, GivenBack, NotTaken, Sink, SinkError, send_as_record};
use crate::clients::kafka::admin::AdminOnDemand;
use crate::clients::kafka::obstacle::LookupError;
use crate::clients::kafka::transaction::is_fenced;
use crate::config;
use crate::model::acks::{Acks, Seq};
use crate::model::delivery::{DeliveryError, DeliveryErrorKind};
use crate::model::outgoing::Outgoing;
use crate::model::record::Record;
use crate::status::PipelineStatus;
use client::{DEFAULT_BATCH_SIZE, wanted_batch_size};
use compression::Codec;
pub use error::KafkaSinkError;
pub use exactly_once::committing::PositionTarget;
use exactly_once::committing::Transactions;
use first_records::FirstRecords;
use linger::Hurry;
pub(super) use pipelining::limited_requests_warning;
pub use preflight::preflight;
use producer::{ProducerSettings, SharedProducer};
use reports::Reports;
use size::{Measurement, SizeVerdict};
pub use topics::UnknownTopics;
use topics::{Topic, prepare_topic};

/// Pause between two checks whether the brokers are back or a missing topic exists.
const RETRY: Duration = Duration::from_secs(1);

/// The settings from which a Kafka sink is created.
#[derive(Debug, Clone)]
pub struct KafkaSinkParts {
    pub config: Arc<config::Kafka>,
    /// The most records that are in flight at once.
    pub max_events: usize,
    /// The topic to which each transaction writes its checkpoint; `None` if the sink uses no transactions.
    pub positions: Option<PositionTarget>,
    pub unknown_topics: UnknownTopics,
    /// Whether records may name their partition. A named partition may not exist.
    pub names_partitions: bool,
    /// Names the origin of the records' timestamps, for the log.
    pub timestamp_field: String,
    /// The smallest batch size that any topic has required so far. It is kept from one session to the next.
    pub batch_limit: Arc<AtomicU64>,
}

/// A sink that sends records to one Kafka cluster.
pub struct KafkaSink {
    settings: ProducerSettings,
    producer: SharedProducer,
    reports: Reports,
    transactions: Option<Transactions>,
    unknown_topics: Arc<UnknownTopics>,
    admin: AdminOnDemand,
    topics: HashMap<Arc<str>, Topic>,
    timestamp_field: String,
    /// The running lookup of a topic. A record that `send` handed back waits for it.
    preparing: Option<Preparing>,
    /// Whether `send` handed a record back because librdkafka's queue was full.
    queue_full: bool,
    first_records: FirstRecords,
    /// Whether `send` handed a record back because the first record of its partition was in flight.
    awaits_first: bool,
    /// Whether the topic was looked up again for the record that waits.
    is_rechecked: bool,
    /// Why the cluster does not let us write.
    refused: Option<DeliveryError>,
    /// Flushes the producer when there is no backlog; `None` if the user sets the linger time or the sink uses
    /// transactions.
    hurry: Option<Hurry>,
    /// Whether a record was sent since the last call of `flush`.
    lingers: bool,
    /// `None` if the producer does not compress.
    codec: Option<Codec>,
    measurement: Option<Measurement>,
    batch_size: u64,
    /// A smaller batch size that a topic requires. The producer is replaced as soon as nothing is in flight.
    next_batch_size: Option<u64>,
    batch_limit: Arc<AtomicU64>,
    probe: JoinHandle<()>,
}

/// The lookup of a topic, which runs on a blocking thread.
struct Preparing {
    name: Arc<str>,
    task: JoinHandle<Result<Topic, LookupError>>,
}

impl KafkaSink {
    /// Creates the producer, which connects in the background. Must be called within a runtime.
    ///
    /// # Errors
    /// When librdkafka rejects `client_conf`.
    pub fn new(parts: KafkaSinkParts, acks: Acks, status: Arc<PipelineStatus>) -> Result<Self, KafkaSinkError> {
        let KafkaSinkParts {
            config,
            max_events,
            positions,
            unknown_topics,
            names_partitions,
            timestamp_field,
            batch_limit,
        } = parts;
        // Clear the problem that the previous session reported. If it persists, the new producer reports it again.
        status.set_sink_trouble(None);
        let transactions = positions.map(|positions| Transactions::new(positions, &config));
        let settings = ProducerSettings {
            max_events,
            transactional: transactions.is_some(),
            names_partitions,
            acks,
            status,
            config: Arc::clone(&config),
        };
        let batch_size = wanted_batch_size(&config).min(batch_limit.load(Ordering::Relaxed));
        let has_fixed_linger = transactions.is_some() || client::is_linger_configured(&config);
        let (producer, reports) = settings.create_producer(batch_size)?;
        let admin = AdminOnDemand::new(&config);
        let probe = settings.spawn_broker_probe(&producer, &admin);
        Ok(Self {
            settings,
            producer,
            reports,
            transactions,
            unknown_topics: Arc::new(unknown_topics),
            admin,
            topics: HashMap::new(),
            timestamp_field,
            preparing: None,
            queue_full: false,
            first_records: FirstRecords::default(),
            awaits_first: false,
            is_rechecked: false,
            refused: None,
            hurry: (!has_fixed_linger).then(Hurry::default),
            lingers: false,
            codec: Codec::from_config(&config),
            measurement: None,
            batch_size,
            next_batch_size: None,
            batch_limit,
            probe,
        })
    }

    /// Puts a copy of the record into the producer's queue.
    fn produce(&mut self, seq: Seq, record: &mut Record) -> Result<(), NotTaken> {
        if self.next_batch_size.is_some() || self.transactions.as_ref().is_some_and(Transactions::is_full) {
            return Err(self.defer_record());
        }
        if self.queue_full {
            return Err(NotTaken::NoRoom);
        }
        let now_ms = timestamps::now_ms();
        let topic = self.topics.get_mut(&record.topic);
        let Some(topic) = topic.filter(|topic| !topic.timestamps.needs_refresh_for_record(record, now_ms)) else {
            if self.preparing.is_none() {
                self.start_preparing_topic(Arc::clone(&record.topic), Duration::ZERO);
            }
            return Err(self.defer_record());
        };
        topic
            .timestamps
            .replace_if_out_of_range(record, now_ms, &self.timestamp_field);
        let topic = *topic;
        if topic.needs_key && record.key.is_none() {
            return Err(self.recheck_topic_or_reject(record, error::missing_key_error(&record.topic)));
        }
        let size = match self.check_record_size(record, topic) {
            SizeVerdict::Fits(size) => size,
            SizeVerdict::Later => return Err(self.defer_record()),
            SizeVerdict::TooLarge(error) => return Err(NotTaken::Rejected(error)),
        };
        if self.first_records.must_hold_back(record) {
            self.awaits_first = true;
            self.flush();
            return Err(NotTaken::NoRoom);
        }
        // The sequence number travels in librdkafka's pointer-sized opaque value. On a 32-bit machine only 30 bits of
        // it fit.
        let context = self.producer.context();
        let opaque = context.pulse.track_record(seq.0 as usize);
        if size > DEFAULT_BATCH_SIZE {
            context.pulse.note_large_record(opaque, size);
        }
        let Err((error, _)) = self.producer.send(to_kafka_message(record, opaque)) else {
            if let Some(transactions) = &mut self.transactions {
                transactions.note_record_taken(size);
            }
            self.first_records.note_record_sent(record);
            (self.lingers, self.is_rechecked) = (true, false);
            return Ok(());
        };
        context.pulse.untrack_record(opaque);
        if error == KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) {
            self.queue_full = true;
            return Err(NotTaken::NoRoom);
        }
        let error = context.delivery_error(&error, &record.topic);
        match error.kind {
            DeliveryErrorKind::Record(_) => Err(self.recheck_topic_or_reject(record, error)),
            DeliveryErrorKind::Unavailable | DeliveryErrorKind::Fenced => {
                // Either the topic is gone, or the producer or its transaction failed, which the next commit reports.
                // Look the topic up again.
                let name = Arc::clone(&record.topic);
                self.topics.remove(&name);
                self.start_preparing_topic(name, Duration::ZERO);
                Err(self.defer_record())
            }
            DeliveryErrorKind::Refused | DeliveryErrorKind::Fatal | DeliveryErrorKind::PartlyWritten => {
                self.refused = Some(error);
                Err(NotTaken::NoRoom)
            }
        }
    }

    /// Rejects a record only by new facts about its topic, which may have got partitions or other settings.
    fn recheck_topic_or_reject(&mut self, record: &Record, error: DeliveryError) -> NotTaken {
        self.is_rechecked = !self.is_rechecked;
        if !self.is_rechecked {
            return NotTaken::Rejected(error);
        }
        self.start_preparing_topic(Arc::clone(&record.topic), Duration::ZERO);
        self.defer_record()
    }

    /// The answer for a record that must wait for a slow step. Asks for a commit first if a transaction is open.
    fn defer_record(&self) -> NotTaken {
        match self.transactions.as_ref().is_some_and(Transactions::is_open) {
            true => NotTaken::CommitFirst,
            false => NotTaken::NoRoom,
        }
    }

    fn start_preparing_topic(&mut self, name: Arc<str>, wait: Duration) {
        let (producer, admin) = (Arc::clone(&self.producer), self.admin.clone());
        let (config, unknown) = (Arc::clone(&self.settings.config), Arc::clone(&self.unknown_topics));
        let topic = Arc::clone(&name);
        let task = tokio::task::spawn_blocking(move || {
            std::thread::sleep(wait);
            prepare_topic(&producer, &*admin.reuse_or_create()?, &config, &unknown, &topic)
        });
        self.preparing = Some(Preparing { name, task });
    }

    /// Stores the result of a topic lookup, so that records can be sent to the topic.
    fn store_topic_lookup(&mut self, name: Arc<str>, topic: Topic) {
        let context = self.producer.context();
        context.set_obstacle(None);
        context.remember_destination_topic(&name);
        context.note_request_limit(topic.request_limit);
        let largest_batch = topic.limit.min(topic.request_room);
        if largest_batch < self.batch_size {
            self.next_batch_size = Some(largest_batch);
        }
        // In a transaction, a refused record aborts the records behind it too.
        if self.transactions.is_none() {
            self.first_records.set_partition_count(&name, topic.partitions);
        }
        self.topics.insert(name, topic);
    }

    /// Waits until fewer than `count` records are in flight. Cancel safe.
    async fn wait_for_outstanding_below(&self, count: usize) {
        loop {
            self.reports.handle_pending();
            if self.producer.context().pulse.outstanding_count() < count {
                return;
            }
            self.reports.wait_for_signal().await;
        }
    }

    fn fatal_error(&self) -> Option<KafkaSinkError> {
        let (code, reason) = self.producer.client().fatal_error()?;
        Some(match is_fenced(code) {
            true => KafkaSinkError::Fenced {
                transactional_id: self.settings.config.transactional_id.clone(),
                reason,
            },
            false => KafkaSinkError::Fatal {
                reason: format!("{code}: {reason}"),
            },
        })
    }

    /// Replaces the producer by one with smaller batches, once no record is in flight.
    ///
    /// # Errors
    /// When the sink uses transactions. A new transactional producer fences other instances, and would duplicate the
    /// records that one of them sent meanwhile. Only the start of a session may fence, because it reads the checkpoint
    /// afterwards.
    async fn replace_producer(&mut self, batch_size: u64) -> Result<(), KafkaSinkError> {
        self.batch_limit.fetch_min(batch_size, Ordering::Relaxed);
        if self.transactions.is_some() {
            return Err(KafkaSinkError::SmallerBatches { batch_size });
        }
        // A new producer starts new sequence numbers, so it could overtake the records that the old producer has in
        // flight.
        self.wait_for_outstanding_below(1).await;
        let (producer, reports) = self.settings.create_producer(batch_size)?;
        self.reports = reports;
        self.first_records.reset();
        let old = std::mem::replace(&mut self.producer, producer);
        self.producer.context().inherit_state_from(old.context());
        self.probe.abort();
        self.probe = self.settings.spawn_broker_probe(&self.producer, &self.admin);
        self.batch_size = batch_size;
        self.next_batch_size = None;
        // Dropping a producer blocks until its threads have ended.
        if tokio::task::spawn_blocking(move || drop(old)).await.is_err() {
            tracing::error!("the Kafka producer failed while it was closed");
        }
        Ok(())
    }
}

/// Converts a record to librdkafka's message type. librdkafka copies the bytes when the message is sent.
fn to_kafka_message(record: &Record, opaque: usize) -> BaseRecord<'_, [u8], [u8], usize> {
    let mut message = BaseRecord::with_opaque_to(&record.topic, opaque).timestamp(record.timestamp_ms);
    if let Some(partition) = record.partition {
        message = message.partition(partition);
    }
    if let Some(key) = &record.key {
        message = message.key(&key[..]);
    }
    if let Some(value) = &record.value {
        message = message.payload(&value[..]);
    }
    if !record.headers.is_empty() {
        let headers = OwnedHeaders::new_with_capacity(record.headers.len());
        message = message.headers(record.headers.iter().fold(headers, |headers, header| {
            headers.insert(Header {
                key: &header.name,
                value: header.value.as_deref(),
            })
        }));
    }
    message
}

impl Sink for KafkaSink {
    fn send(&mut self, seq: Seq, outgoing: Outgoing) -> Result<(), GivenBack> {
        send_as_record(outgoing, |record| self.produce(seq, record))
    }

    fn exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        self.transactions.is_some().then_some(self)
    }

    fn flush(&mut self) {
        if let Some(hurry) = &self.hurry
            && std::mem::take(&mut self.lingers)
        {
            hurry.start_flush(&self.producer);
        }
    }

    async fn poll_reports(&mut self) {
        self.reports.handle_pending();
        self.reports.wait_for_signal().await;
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        loop {
            if let Some(transactions) = &mut self.transactions {
                let settled = transactions.wait_for_call(&self.producer, &self.settings.acks);
                self.reports.handle_while_awaiting(settled).await?;
            }
            if let Some(error) = self.fatal_error() {
                return Err(error.into());
            }
            if let Some(error) = self.refused.take() {
                return Err(error.into());
            }
            self.wait_for_compressed_size().await;
            if let Some(Preparing { name, task }) = &mut self.preparing {
                let name = Arc::clone(name);
                let result = self.reports.handle_while_awaiting(task).await;
                self.preparing = None;
                match result {
                    Ok(Ok(topic)) => self.store_topic_lookup(name, topic),
                    Ok(Err(error)) => {
                        self.producer.context().set_obstacle(Some(error.into_reason_to_wait()?));
                        self.start_preparing_topic(name, RETRY);
                    }
                    Err(panic) => {
                        return Err(KafkaSinkError::Fatal {
                            reason: panic.to_string(),
                        }
                        .into());
                    }
                }
                continue;
            }
            if let Some(batch_size) = self.next_batch_size {
                self.replace_producer(batch_size).await?;
                continue;
            }
            if self.awaits_first {
                self.wait_for_outstanding_below(1).await;
                self.first_records.note_all_reported();
                self.awaits_first = false;
                continue;
            }
            if self.queue_full {
                let half = self.producer.context().pulse.outstanding_count().div_ceil(2).max(1);
                self.wait_for_outstanding_below(half).await;
                self.queue_full = false;
                continue;
            }
            return Ok(());
        }
    }

    async fn close(mut self, deadline: Instant) -> Result<(), SinkError> {
        let waited = match &mut self.transactions {
            None => tokio::time::timeout_at(deadline, self.wait_for_outstanding_below(1))
                .await
                .is_ok(),
            Some(transactions) => {
                self.reports
                    .handle_while_awaiting(transactions.abort_open_transaction(&self.producer, deadline))
                    .await;
                !transactions.is_open()
            }
        };
        let commits = self.transactions.is_some();
        let count = self.producer.context().pulse.outstanding_count();
        // Purge the queue: other threads may hold the producer for a while, and it would go on sending.
        self.producer.purge(PurgeConfig::default().queue().inflight());
        self.probe.abort();
        // Dropping the clients waits for their threads, up to half a second.
        let clients = (Arc::clone(&self.producer), self.admin.clone());
        drop(self);
        let dropped = tokio::task::spawn_blocking(move || drop(clients)).await;
        if dropped.is_err() {
            tracing::error!("the Kafka producer failed while it was closed");
        }
        match waited {
            true => Ok(()),
            false if commits => Err(KafkaSinkError::Uncommitted.into()),
            false => Err(KafkaSinkError::Unacknowledged { count }.into()),
        }
    }
}

impl Drop for KafkaSink {
    fn drop(&mut self) {
        self.probe.abort();
    }
}
