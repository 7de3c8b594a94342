//! A producer beside the main one. It passes its reports on to the main producer's context.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rdkafka::ClientContext;
use rdkafka::client::Client;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::MetadataBroker;
use rdkafka::producer::{DeliveryResult, Producer as _, ProducerContext, PurgeConfig};
use tailpost_clients::kafka::metadata::{BrokerQuestion, REQUEST_TIMEOUT, repeat_until_advertised_broker_answers};
use tailpost_clients::kafka::native::queue::{NativeQueue, SignalPipe, SignallingQueue};
use tailpost_clients::kafka::native::topic_handle::TopicHandle;
use tailpost_clients::kafka::native::tuning::ThrottleListener;
use tailpost_core::report::Failure;
use tailpost_sink::KafkaSinkError;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::MAX_THREADS;
use crate::client::SinkProducerContext;
use crate::librdkafka::first_record::LastWrite;
use crate::librdkafka::linger::FlushTrigger;
use crate::producer::{Producer, ProducerSettings};

/// Everything that a sink's extra producers are made from.
#[derive(Clone)]
pub(crate) struct ExtraProducerParts {
    pub(crate) settings: ProducerSettings,
    pub(crate) batch_size: u64,
    pub(crate) main: Arc<SinkProducerContext>,
    pub(crate) signal: SignalPipe,
}

/// Dropping this blocks until the producer's threads have ended.
pub(super) struct ExtraProducer {
    // Declared first, so that the queue is dropped before its producer.
    reports: SignallingQueue,
    topics: HashMap<Arc<str>, TopicHandle>,
    producer: Arc<Producer<ExtraProducerContext>>,
    /// By the index of the partition's queue.
    last_writes: HashMap<usize, LastWrite>,
    /// The brokers that the cluster had when this producer connected.
    pub(super) brokers: BrokerQuestion,
    needs_flush: bool,
    flush: FlushTrigger,
    _threads: OwnedSemaphorePermit,
}

#[derive(Debug, thiserror::Error, Failure)]
pub(super) enum ExtraProducerError {
    #[error(transparent)]
    Creation(#[from] KafkaSinkError),
    #[error("a further connection to the brokers gets no answer: {0}")]
    NoAnswer(RDKafkaErrorCode),
    #[error(
        "the further producers of this process have all {MAX_THREADS} threads that they may have, so this sink's \
         events wait longer"
    )]
    #[remedy("move some busy pipelines to another process")]
    NoThreads,
}

impl ExtraProducer {
    /// Creates a producer, and connects it to each of the `leaders` by asking for `topic`. This call blocks.
    ///
    /// # Errors
    /// When a broker does not answer. It may limit its connections, or refuse a password that has changed since the
    /// main producer's login. The sink can go on without this producer.
    pub(super) fn connect(
        parts: &ExtraProducerParts,
        topic: &str,
        leaders: &[i32],
        threads: OwnedSemaphorePermit,
    ) -> Result<Self, ExtraProducerError> {
        let context = ExtraProducerContext {
            main: Arc::clone(&parts.main),
            is_in_use: AtomicBool::new(false),
        };
        let producer = Arc::new(parts.settings.create_client(parts.batch_size, context)?);
        let client = producer.client();
        repeat_until_advertised_broker_answers(|limit| client.fetch_metadata(Some(topic), limit));
        let metadata = client.fetch_metadata(Some(topic), REQUEST_TIMEOUT).map_err(|error| {
            ExtraProducerError::NoAnswer(error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Unknown))
        })?;
        let brokers = BrokerQuestion {
            brokers: metadata.brokers().iter().map(MetadataBroker::id).collect(),
            topic: topic.to_owned(),
        };
        let leaders = BrokerQuestion {
            brokers: brokers
                .brokers
                .iter()
                .copied()
                .filter(|id| leaders.contains(id))
                .collect(),
            topic: topic.to_owned(),
        };
        for request in leaders.ask(client) {
            request.wait().map_err(ExtraProducerError::NoAnswer)?;
        }
        let extra = Self {
            reports: SignallingQueue::new(NativeQueue::main_queue_of(client), parts.signal.clone()),
            topics: HashMap::new(),
            producer,
            last_writes: HashMap::new(),
            brokers,
            needs_flush: false,
            flush: FlushTrigger::default(),
            _threads: threads,
        };
        extra.handle_reports();
        extra.producer.context().is_in_use.store(true, Ordering::Release);
        Ok(extra)
    }

    pub(super) fn handle_reports(&self) {
        while !self.reports.queue.is_empty() {
            self.producer.poll(Duration::ZERO);
        }
    }

    /// Returns the handle for a group from this queue, and whether its first record must go alone.
    pub(super) fn begin_group(&mut self, topic: &Arc<str>, queue: usize) -> Result<(&TopicHandle, bool), KafkaError> {
        let handle = match self.topics.entry(Arc::clone(topic)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(TopicHandle::new(&self.producer, topic)?),
        };
        self.needs_flush = true;
        Ok((
            handle,
            self.last_writes.entry(queue).or_default().note_write(Instant::now()),
        ))
    }

    pub(super) fn client(&self) -> &Client<impl ClientContext> {
        self.producer.client()
    }

    pub(super) fn flush_new_records(&mut self) {
        if std::mem::take(&mut self.needs_flush) {
            self.flush.start_flush(&self.producer);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.producer.in_flight_count() == 0
    }

    /// Makes the producer send nothing more.
    pub(super) fn discard_records(&self) {
        self.producer.purge(PurgeConfig::default().queue().inflight());
    }
}

struct ExtraProducerContext {
    main: Arc<SinkProducerContext>,
    /// False until the producer has reached the leaders. Before that, its problems are not the sink's.
    is_in_use: AtomicBool,
}

impl ClientContext for ExtraProducerContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        let is_in_use = self.is_in_use.load(Ordering::Acquire);
        let level = if is_in_use { level } else { RDKafkaLogLevel::Debug };
        self.main.log(level, facility, message);
    }

    fn stats_raw(&self, _json: &[u8]) {}

    fn error(&self, error: KafkaError, reason: &str) {
        // Only the main producer declares an outage, because only its probe can declare the end.
        let is_outage = error.rdkafka_error_code() == Some(RDKafkaErrorCode::AllBrokersDown);
        if self.is_in_use.load(Ordering::Acquire) && !is_outage {
            self.main.error(error, reason);
        }
    }
}

impl ProducerContext for ExtraProducerContext {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, opaque: usize) {
        self.main.delivery(result, opaque);
    }
}

impl ThrottleListener for ExtraProducerContext {
    fn on_throttled(&self, delay: Duration) {
        self.main.on_throttled(delay);
    }
}
