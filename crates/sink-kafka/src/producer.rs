//! Creates the sink's producers, and probes the brokers while they do not answer.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{BaseProducer, Producer as _};
use tailpost_clients::certificate_renewal::CertificateFileStamps;
use tailpost_clients::kafka::admin::LazyKafkaAdmin;
use tailpost_clients::kafka::bootstrap_state::BootstrapState;
use tailpost_clients::kafka::login::TokenRenewingClient;
use tailpost_clients::kafka::native::throttling::create_throttle_reporting_producer;
use tailpost_clients::kafka::wait_reason::SinkWaitReason;
use tailpost_config as config;
use tailpost_config::pipeline::KafkaProducer;
use tailpost_core::acks::Acks;
use tailpost_facts::SinkHandles;
use tailpost_sink::KafkaSinkError;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::client::{SinkProducerContext, producer_config, validate_client_conf};
use super::diagnosis::producer_activity::ProducerActivity;
use super::diagnosis::reachability::fetch_cluster_metadata;
use super::direct::DirectProducer;
use super::error::producer_creation_error;
use super::librdkafka::LibrdkafkaProducer;
use super::record_producer::RecordProducer;
use super::reports::DeliveryReportQueue;
use super::topics::assumptions::AssumedLimits;
use super::{RETRY_INTERVAL, diagnosis};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The brokers are probed after this long without a delivery report.
const PROBE_DELAY: Duration = Duration::from_secs(5);

/// librdkafka's producer. [`DeliveryReportQueue`] polls its reports.
pub(crate) type NativeProducer = TokenRenewingClient<BaseProducer<SinkProducerContext>>;

/// The parts of a producer that the look-ups and the diagnosis use, on other threads. Dropping it can block.
pub(crate) struct Producer {
    context: Arc<SinkProducerContext>,
    /// `None` for the direct producer.
    pub(crate) native: Option<Arc<NativeProducer>>,
    pub(crate) admin: LazyKafkaAdmin,
    pub(crate) certificates: CertificateFileStamps,
}

pub(crate) type SharedProducer = Arc<Producer>;

impl Producer {
    pub(crate) fn context(&self) -> &SinkProducerContext {
        &self.context
    }

    /// The error that has ended librdkafka's producer.
    pub(crate) fn fatal_error(&self) -> Option<(RDKafkaErrorCode, String)> {
        self.native.as_ref()?.client().fatal_error()
    }

    /// Whether the client that the sink depends on gets metadata. This call blocks.
    fn gets_metadata(&self) -> bool {
        let bootstrap = &self.context.bootstrap;
        match &self.native {
            Some(native) => bootstrap.fetch_metadata(native.client(), None, PROBE_TIMEOUT).is_ok(),
            None => (self.admin.reuse_or_create_client()).is_ok_and(|admin| {
                bootstrap
                    .fetch_metadata(admin.client.inner(), None, PROBE_TIMEOUT)
                    .is_ok()
            }),
        }
    }
}

/// The settings that all producers of one sink share.
#[derive(Clone)]
pub(crate) struct ProducerSettings {
    pub(crate) config: Arc<config::KafkaConfig>,
    pub(crate) max_events: usize,
    /// Whether records travel in transactions.
    pub(crate) transactional: bool,
    /// Whether the producer goes on after a refused record. That keeps the order only with one record in flight.
    pub(crate) survives_refusals: bool,
    pub(crate) names_partitions: bool,
    pub(crate) assumed: AssumedLimits,
    pub(crate) acks: Acks,
    pub(crate) handles: Arc<SinkHandles>,
}

impl ProducerSettings {
    /// Creates a producer and the receiver of its reports. Must be called within a runtime.
    ///
    /// # Errors
    /// When librdkafka rejects `client_conf`.
    pub(crate) fn create_producer(
        &self,
        batch_size: u64,
    ) -> Result<(SharedProducer, DeliveryReportQueue), KafkaSinkError> {
        let context = SinkProducerContext::new(
            self.acks.clone(),
            Arc::clone(&self.handles),
            BootstrapState::new(&self.config),
            self.assumed.clone(),
            self.transactional,
            self.names_partitions,
        );
        let (context, native, writer): (_, _, Box<dyn RecordProducer>) = match self.config.choose_producer().producer()
        {
            KafkaProducer::Librdkafka => {
                let native = Arc::new(self.create_client(batch_size, context)?);
                let writer = LibrdkafkaProducer::new(self, batch_size, &native);
                (Arc::clone(native.context()), Some(native), Box::new(writer))
            }
            KafkaProducer::Direct => {
                let unconnected = validate_client_conf(&self.config, self.transactional)?;
                tokio::task::spawn_blocking(move || drop(unconnected));
                let context = Arc::new(context);
                let writer = DirectProducer::new(self, batch_size, &context);
                (context, None, Box::new(writer))
            }
        };
        let producer = Arc::new(Producer {
            context,
            native,
            admin: LazyKafkaAdmin::new(&self.config),
            certificates: CertificateFileStamps::from_kafka_config(&self.config),
        });
        let reports = DeliveryReportQueue::new(&producer, writer).map_err(|error| KafkaSinkError::Client {
            reason: error.to_string(),
        })?;
        Ok((producer, reports))
    }

    fn create_client(&self, batch_size: u64, context: SinkProducerContext) -> Result<NativeProducer, KafkaSinkError> {
        let mut config = producer_config(&self.config, self.max_events, batch_size, self.transactional);
        if self.survives_refusals {
            config
                .set("enable.gapless.guarantee", "false")
                .remove("queue.buffering.max.ms")
                .set("linger.ms", "0");
        }
        let producer = create_throttle_reporting_producer(config, context)
            .map_err(|error| producer_creation_error(&error, &self.config))?;
        Ok(TokenRenewingClient::new(producer, &self.config))
    }

    /// Spawns a task that probes the brokers and diagnoses stalls until the producer is dropped. Must be called within
    /// a runtime.
    pub(crate) fn spawn_broker_probe(&self, producer: &SharedProducer) -> JoinHandle<()> {
        let activity = Arc::clone(&producer.context().activity);
        let probe = probe_brokers(Arc::downgrade(producer), activity, Arc::clone(&self.config));
        let questions = diagnosis::ask_each_broker_while_stalled(Arc::downgrade(producer));
        let diagnosis = diagnosis::watch_for_stalls(Arc::downgrade(producer), Arc::clone(&self.config));
        tokio::spawn(async move {
            tokio::join!(probe, diagnosis, questions);
        })
    }
}

/// Sends metadata requests while the brokers seem unreachable or no reports arrive. librdkafka does not report that
/// brokers are back, and does not always notice that they are gone.
async fn probe_brokers(producer: Weak<Producer>, activity: Arc<ProducerActivity>, kafka: Arc<config::KafkaConfig>) {
    let mut silence = DeliveryReportTimer::default();
    loop {
        sleep(RETRY_INTERVAL).await;
        let doubted = activity.doubted.swap(false, Ordering::Relaxed);
        let is_silent = silence.take_timeout_if_elapsed(&activity, Instant::now());
        // Clear the flag before the request, so that a failure during the request is not lost.
        let unreachable = activity.unreachable.swap(false, Ordering::Relaxed);
        if !unreachable && !doubted && !is_silent {
            continue;
        }
        let Some(producer) = producer.upgrade() else { return };
        let kafka = Arc::clone(&kafka);
        let asked = tokio::task::spawn_blocking(move || {
            let context = producer.context();
            // The producer's request waits behind its records, or at a frozen broker. A new client's request does not.
            let answered =
                producer.gets_metadata() || !unreachable && fetch_cluster_metadata(&kafka, PROBE_TIMEOUT).is_ok();
            // An answer clears only the report of unreachable brokers: the status may show another problem.
            if !answered {
                context.set_wait_reason(Some(SinkWaitReason::NoAnswer));
            } else if unreachable {
                context.note_answer();
            }
            answered
        });
        if !asked.await.unwrap_or(false) {
            activity.unreachable.store(true, Ordering::Relaxed);
        }
    }
}

/// Measures how long no delivery report has arrived although records are in flight.
#[derive(Debug, Default)]
struct DeliveryReportTimer {
    reports: u64,
    since: Option<Instant>,
}

impl DeliveryReportTimer {
    /// Returns true once for each period of [`PROBE_DELAY`] without a delivery report.
    fn take_timeout_if_elapsed(&mut self, activity: &ProducerActivity, now: Instant) -> bool {
        let reports = activity.reports.load(Ordering::Relaxed);
        if reports != self.reports || activity.outstanding_record_count() == 0 {
            *self = Self { reports, since: None };
            return false;
        }
        let since = *self.since.get_or_insert(now);
        let is_long = now - since >= PROBE_DELAY;
        if is_long {
            self.since = None;
        }
        is_long
    }
}
