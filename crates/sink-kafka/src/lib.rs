//! The Kafka sink. Begin with [`KafkaSink`]. It sends through the trait in `record_producer`, which two producers implement:
//! `direct` speaks the protocol itself, and `librdkafka` serves the files that `direct` cannot.
//!
//! A producer retries temporary failures in order and without a limit. A failure that it reports is therefore final,
//! and ends the session: later records must not overtake the failed record.
//!
//! With `exactly_once`, records are sent in transactions. The last record of each transaction is the checkpoint, so
//! readers of committed records see both or neither. Those readers wait for an open transaction, so the sink commits
//! before any slow step, such as looking up a topic or replacing the producer.

mod admission;
mod client;
mod compression;
mod diagnosis;
mod direct;
mod error;
mod exactly_once;
mod librdkafka;
pub mod parts;
mod preflight;
mod probe;
mod producer;
mod record_producer;
mod reports;
mod request_limit;
mod size;
mod topic_writer;
mod topics;

#[cfg(feature = "bench")]
pub mod bench;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::wanted_batch_size;
pub use diagnosis::cluster_state::{ClusterState, look_at_cluster};
pub use direct::make_checkpoint_writer;
pub(crate) use exactly_once::committing::CheckpointDestination;
use exactly_once::committing::KafkaTransactionState;
pub use preflight::check_kafka_sink;
use probe::{ProbeSend, SuspectRecordProducer};
use producer::{ProducerSettings, SharedProducer};
use reports::DeliveryReportQueue;
use size::RecordSizeChecker;
use tailpost_clients::kafka::transaction::is_fenced;
use tailpost_config as config;
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_core::report::diagnosis;
use tailpost_facts::{Obstacle, SinkHandles};
use tailpost_sink::{ExactlyOnce, KafkaSinkError, ReturnReason, ReturnedRecord, Sink, SinkError, send_as_plain_record};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
pub(crate) use topics::LastSessionTopics;
use topics::TopicCatalog;
use topics::assumptions::{AssumedLimits, RefusalCounts};
pub use topics::{DeadLetterTopic, UnknownTopicPolicy};

/// Pause between two checks whether the brokers are back or a missing topic exists.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The settings from which a Kafka sink is created.
#[derive(Debug, Clone)]
pub struct KafkaSinkParts {
    pub config: Arc<config::KafkaConfig>,
    /// The most records that are in flight at once.
    pub max_events: usize,
    /// The topic to which each transaction writes its checkpoint; `None` if the sink uses no transactions.
    pub positions: Option<CheckpointDestination>,
    pub unknown_topics: UnknownTopicPolicy,
    pub dead_letter_topic: Option<DeadLetterTopic>,
    /// Whether records may name their partition. A named partition may not exist.
    pub names_partitions: bool,
    /// Names the origin of the records' timestamps, for the log.
    pub timestamp_field: String,
    /// The smallest batch size that any topic has required so far. It is kept from one session to the next.
    pub batch_limit: Arc<AtomicU64>,
    pub refusals: Arc<RefusalCounts>,
    pub remembered_topics: LastSessionTopics,
}

/// A sink that sends records to one Kafka cluster.
pub struct KafkaSink {
    settings: ProducerSettings,
    producer: SharedProducer,
    reports: DeliveryReportQueue,
    transactions: Option<KafkaTransactionState>,
    topics: TopicCatalog,
    key_hash: config::pipeline::KeyHash,
    timestamp_field: String,
    /// When `send` first handed back the record that it will get again; `None` if no record waits.
    waiting_since: Option<std::time::Instant>,
    /// When the relay last offered a record, in milliseconds since 1970.
    last_record_at_ms: i64,
    /// The time for all records between two polls of the reports; `None` until one needs it.
    turn_began_ms: Option<i64>,
    /// Set when `send` handed a record back that must wait until fewer records than this are in flight.
    awaits_in_flight_below: Option<usize>,
    probe: Option<Box<ProbeSend>>,
    /// A record that needs a probe, whatever its topic's limits say.
    isolated: Option<Seq>,
    /// `None` until the first probe.
    probe_producer: Option<SuspectRecordProducer>,
    /// Why the cluster does not let us write.
    refused: Option<DeliveryError>,
    sizes: RecordSizeChecker,
    batch_size: u64,
    /// A smaller batch size that a topic requires. The producer is replaced as soon as nothing is in flight.
    next_batch_size: Option<u64>,
    batch_limit: Arc<AtomicU64>,
    broker_probe: JoinHandle<()>,
    /// Ends when a broker can commit half of a transaction; `None` if the sink need not know.
    half_commit_watch: Option<AbortOnDropHandle<()>>,
}

impl KafkaSink {
    /// Creates the producer, which connects in the background. Must be called within a runtime.
    ///
    /// # Errors
    /// When librdkafka rejects `client_conf`.
    pub fn new(parts: KafkaSinkParts, acks: Acks, handles: Arc<SinkHandles>) -> Result<Self, KafkaSinkError> {
        let KafkaSinkParts {
            config,
            max_events,
            positions,
            unknown_topics,
            dead_letter_topic,
            names_partitions,
            timestamp_field,
            batch_limit,
            refusals,
            remembered_topics,
        } = parts;
        // Clear the problem that the previous session reported. If it persists, the new producer reports it again.
        handles.obstacles.set(Obstacle::Sink, None);
        tracing::info!(sink = config.id, "the Kafka producer is {}", config.choose_producer());
        let transactions = positions.map(|positions| KafkaTransactionState::new(positions, &config));
        let settings = ProducerSettings {
            max_events,
            transactional: transactions.is_some(),
            survives_refusals: false,
            names_partitions,
            assumed: AssumedLimits::new(refusals),
            acks,
            handles,
            config: Arc::clone(&config),
        };
        let batch_size = wanted_batch_size(&config)
            .min(batch_limit.load(Ordering::Relaxed))
            .min(settings.assumed.batch_bytes().unwrap_or(u64::MAX));
        let (producer, reports) = settings.create_producer(batch_size)?;
        let broker_probe = settings.spawn_broker_probe(&producer);
        Ok(Self {
            settings,
            producer,
            reports,
            transactions,
            topics: TopicCatalog::new(&config, unknown_topics, dead_letter_topic, remembered_topics),
            key_hash: config.key_hash(),
            timestamp_field,
            waiting_since: None,
            last_record_at_ms: 0,
            turn_began_ms: None,
            awaits_in_flight_below: None,
            probe: None,
            isolated: None,
            probe_producer: None,
            refused: None,
            sizes: RecordSizeChecker::new(&config),
            batch_size,
            next_batch_size: None,
            batch_limit,
            broker_probe,
            half_commit_watch: None,
        })
    }

    /// Waits until fewer than `count` records are in flight. Cancel safe.
    async fn wait_for_in_flight_count_below(&self, count: usize) {
        loop {
            self.reports.drain_reports_and_send_queued_records();
            if self.producer.context().activity.outstanding_record_count() < count {
                return;
            }
            self.reports.wait_for_reports_or_send_time().await;
        }
    }

    fn fatal_error(&self) -> Option<KafkaSinkError> {
        let (code, reason) = self.producer.fatal_error()?;
        Some(if is_fenced(code) {
            KafkaSinkError::Fenced {
                transactional_id: self.settings.config.transactional_id.clone(),
                reason: reason.into(),
            }
        } else {
            KafkaSinkError::Fatal {
                reason: diagnosis!("{code}: {reason}"),
            }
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
        self.wait_for_in_flight_count_below(1).await;
        let (producer, reports) = self.settings.create_producer(batch_size)?;
        self.reports.lock_producer().stop();
        self.reports = reports;
        self.topics.drop_topic_writers();
        let old = std::mem::replace(&mut self.producer, producer);
        self.producer.context().copy_state_from_old_producer(old.context());
        self.broker_probe.abort();
        self.broker_probe = self.settings.spawn_broker_probe(&self.producer);
        self.batch_size = batch_size;
        self.next_batch_size = None;
        // Dropping a producer blocks until its threads have ended.
        if tokio::task::spawn_blocking(move || drop(old)).await.is_err() {
            tracing::error!("the Kafka producer failed while it was closed");
        }
        Ok(())
    }
}

impl Sink for KafkaSink {
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        send_as_plain_record(outgoing, |record| {
            let taken = self.produce(seq, record);
            let must_wait = matches!(taken, Err(ReturnReason::NoRoom | ReturnReason::CommitFirst));
            self.waiting_since = must_wait.then(|| self.waiting_since.unwrap_or_else(std::time::Instant::now));
            taken
        })
    }

    fn prepare_upcoming_topics(&mut self, topics: &mut dyn Iterator<Item = Arc<str>>) {
        self.topics.add_upcoming_topics(topics);
    }

    fn set_can_hold(&mut self, can_hold: bool) {
        self.topics.can_hold = can_hold;
    }

    fn isolate_record(&mut self, seq: Seq) {
        self.isolated = Some(seq);
    }

    fn as_exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        self.transactions.is_some().then_some(self)
    }

    fn flush(&mut self) {
        if self.waiting_since.is_none() {
            self.topics.note_relay_idle();
        }
        self.reports.lock_producer().flush();
    }

    async fn poll_reports(&mut self) {
        self.turn_began_ms = None;
        self.halt_if_brokers_became_unsafe();
        self.probe_producer
            .iter()
            .for_each(SuspectRecordProducer::handle_reports_while_idle);
        self.reports.drain_reports_and_send_queued_records();
        self.reports.wait_for_reports_or_send_time().await;
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        self.turn_began_ms = None;
        loop {
            if let Some(transactions) = &mut self.transactions {
                let settled = transactions.wait_for_transaction_call(&self.producer, &self.settings.acks);
                self.reports.await_while_handling_reports(settled).await?;
            }
            if let Some(error) = self.fatal_error() {
                return Err(error.into());
            }
            if let Some(error) = self.refused.take() {
                return Err(error.into());
            }
            self.reports
                .await_while_handling_reports(self.sizes.wait_for_compressed_size())
                .await;
            if self.topics.has_pending_lookup() {
                self.reports
                    .await_while_handling_reports(self.topics.wait_for_lookup(&self.producer))
                    .await?;
                continue;
            }
            if let Some(batch_size) = self.next_batch_size {
                self.replace_producer(batch_size).await?;
                continue;
            }
            if let Some(count) = self.awaits_in_flight_below {
                self.wait_for_in_flight_count_below(count).await;
                self.awaits_in_flight_below = None;
                continue;
            }
            return self.send_suspect_record_alone().await;
        }
    }

    async fn close(mut self, deadline: Instant) -> Result<(), SinkError> {
        let waited = match &mut self.transactions {
            None => tokio::time::timeout_at(deadline, self.wait_for_in_flight_count_below(1))
                .await
                .is_ok(),
            Some(transactions) => {
                self.reports
                    .await_while_handling_reports(transactions.abort_open_transaction(&self.reports, deadline))
                    .await;
                !transactions.is_open()
            }
        };
        let commits = self.transactions.is_some();
        let count = self.producer.context().activity.outstanding_record_count();
        self.reports.lock_producer().stop();
        self.broker_probe.abort();
        // Dropping the clients waits for their threads, up to half a second.
        let second = self
            .probe_producer
            .take()
            .map(SuspectRecordProducer::discard_record_and_return_producer);
        let clients = (Arc::clone(&self.producer), second);
        drop(self);
        let dropped = tokio::task::spawn_blocking(move || drop(clients)).await;
        if dropped.is_err() {
            tracing::error!("the Kafka producer failed while it was closed");
        }
        if waited {
            Ok(())
        } else if commits {
            Err(KafkaSinkError::Uncommitted.into())
        } else {
            Err(KafkaSinkError::Unacknowledged { count }.into())
        }
    }
}

impl Drop for KafkaSink {
    fn drop(&mut self) {
        self.broker_probe.abort();
    }
}
