//! The producer's settings, and the callbacks that librdkafka calls.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, DeliveryResult, ProducerContext};
use secrecy::ExposeSecret;
use tailpost_clients::kafka::bootstrap_state::BootstrapState;
use tailpost_clients::kafka::connection::{ConnectionProblem, client_config};
use tailpost_clients::kafka::metadata::unavailable_error;
use tailpost_clients::kafka::native::throttling::ThrottleListener;
use tailpost_clients::kafka::transaction::is_fenced;
use tailpost_clients::kafka::wait_reason::{KafkaWaitReason, SinkWaitReason, throttled_message};
use tailpost_config as config;
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::{Diagnosis, diagnosis, log_failure};
use tailpost_facts::{Counter, Obstacle, PassingAnswer, PassingAnswers, RequiredAccess, SinkHandles};
use tailpost_sink::KafkaSinkError;
use tokio::sync::Notify;

use super::diagnosis::Destinations;
use super::diagnosis::producer_activity::{ASSUMED_TO_FIT, GROUP_END, POSITION, ProducerActivity, SEQ};
use super::error::{
    checkpoint_delivery_error, delivery_error, missing_key_error, producer_creation_error, unknown_partition_error,
};
use super::librdkafka::retry_log;
use super::topics::assumptions::AssumedLimits;

/// librdkafka's default for `batch.size`.
pub(crate) const DEFAULT_BATCH_SIZE: u64 = 1_000_000;
/// librdkafka's default for `transaction.timeout.ms`.
const DEFAULT_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const CHECK_THE_BROKER: &str = "if this lasts, check that broker";

/// A quota explains silent brokers for this long after the wait that it imposed.
const THROTTLE_MEMORY: Duration = Duration::from_secs(10);

/// The value that `client_conf` has for a property, under any of its names.
pub(crate) fn configured_client_property<'a>(kafka: &'a config::KafkaConfig, names: &[&str]) -> Option<&'a str> {
    let (_, value) = kafka
        .client_conf
        .iter()
        .find(|(name, _)| names.contains(&name.as_str()))?;
    Some(value.expose_secret())
}

/// The `batch.size` from `client_conf`, or the default. The sink lowers it later if a topic has a smaller limit.
pub(crate) fn wanted_batch_size(kafka: &config::KafkaConfig) -> u64 {
    // If the value is not a number, librdkafka rejects it later and names the setting.
    configured_client_property(kafka, &["batch.size"])
        .and_then(|value| value.parse().ok())
        .unwrap_or(DEFAULT_BATCH_SIZE)
}

/// The age at which a broker aborts a transaction: `transaction.timeout.ms` from `client_conf`, or the default.
pub(crate) fn transaction_timeout(kafka: &config::KafkaConfig) -> Duration {
    // If the value is not a number, librdkafka rejects it later and names the setting.
    configured_client_property(kafka, &["transaction.timeout.ms"])
        .and_then(|value| value.parse().ok())
        .map_or(DEFAULT_TRANSACTION_TIMEOUT, Duration::from_millis)
}

/// Builds the producer's configuration: the common client settings plus those for producing.
///
/// `max_events` limits the records in flight. librdkafka's own queue is made larger, so that it never fills first.
pub(crate) fn producer_config(
    kafka: &config::KafkaConfig,
    max_events: usize,
    batch_size: u64,
    transactional: bool,
) -> ClientConfig {
    let mut client = client_config(kafka);
    if transactional {
        client.set("transactional.id", &kafka.transactional_id);
    }
    let given = |name: &str| kafka.client_conf.iter().any(|(key, _)| key == name);
    client
        .set("enable.idempotence", "true")
        .set("acks", "all")
        // No timeout: a message that timed out would leave a gap, because later messages would still be sent.
        .set("message.timeout.ms", "0")
        // A batch that fails for good stops the producer. By default, later batches would still be sent.
        .set("enable.gapless.guarantee", "true")
        .set(
            "queue.buffering.max.messages",
            (max_events.saturating_mul(2)).clamp(1000, 2_147_483_647).to_string(),
        )
        .set("queue.buffering.max.kbytes", "2147483647");
    if !given("partitioner") {
        // Use the partitioner of the Java client, so that a key gets the same partition from most other producers.
        client.set("partitioner", "murmur2_random");
    }
    if !given("debug") {
        // The lines pass the log level only during a stall.
        client.set("debug", retry_log::DEBUG_CONTEXT);
    }
    if !given("topic.metadata.propagation.max.ms") {
        // The sink itself waits for a new topic. With the default, a deleted topic would hold its records for 30 s.
        client.set("topic.metadata.propagation.max.ms", "5000");
    }
    if !given("message.max.bytes") {
        // Lift the client's size limit. The sink checks each record against its topic's limit before sending.
        client.set("message.max.bytes", "1000000000");
    }
    if !given("batch.size") || batch_size < wanted_batch_size(kafka) {
        // A batch larger than its topic's limit fails as a whole, with every record in it.
        client.set("batch.size", batch_size.to_string());
    }
    client
}

/// Returns a client without brokers, because librdkafka finds conflicts between settings only when it creates one.
/// Dropping it blocks.
pub(crate) fn validate_client_conf(
    kafka: &config::KafkaConfig,
    transactional: bool,
) -> Result<BaseProducer, KafkaSinkError> {
    producer_config(kafka, 1, wanted_batch_size(kafka), transactional)
        .remove("bootstrap.servers")
        .remove("debug")
        .set("log_level", "0")
        .set_log_level(RDKafkaLogLevel::Emerg)
        .create()
        .map_err(|error| producer_creation_error(&error, kafka))
}

/// The text for a write that a broker has refused, and that is tried again.
pub(crate) fn describe_refused_write(broker: &str, topic: &str, error: impl Display) -> Diagnosis {
    diagnosis!("Kafka at {broker} does not take the records of topic `{topic}`: {error}").with_remedy(CHECK_THE_BROKER)
}

/// Passes delivery reports on to the in-flight window, and connection problems to the pipeline's status.
pub(crate) struct SinkProducerContext {
    acks: Acks,
    handles: Arc<SinkHandles>,
    pub(crate) activity: Arc<ProducerActivity>,
    /// Wakes the sink after reports from another task.
    pub(crate) reported: Notify,
    waiting: Mutex<KafkaWaitReason>,
    destinations: Mutex<Destinations>,
    pub(crate) bootstrap: BootstrapState,
    pub(crate) assumed: AssumedLimits,
    /// Whether the producer uses transactions. If so, a delivered record is acknowledged only by the commit.
    transactional: bool,
    /// Whether records may name their partition. A named partition may not exist.
    names_partitions: bool,
    /// Set when a record may be missing without librdkafka knowing it. Its transaction must not be committed.
    pub(crate) unwritten: AtomicBool,
    /// The failure of the first record that was not delivered.
    record_failure: OnceLock<DeliveryError>,
    /// The sequence numbers of the reported records that end a group: see the module `partition_queues`.
    reported_group_ends: Mutex<Vec<usize>>,
    /// The topic and the error of a write that librdkafka has retried during this stall.
    retried_refusal: Mutex<Option<(String, String)>>,
    /// Why the producer must not be used any more, such as a refused login.
    refusal: Mutex<Option<DeliveryError>>,
}

impl SinkProducerContext {
    pub(crate) fn new(
        acks: Acks,
        handles: Arc<SinkHandles>,
        bootstrap: BootstrapState,
        assumed: AssumedLimits,
        transactional: bool,
        names_partitions: bool,
    ) -> Self {
        Self {
            acks,
            handles,
            activity: Arc::default(),
            reported: Notify::new(),
            waiting: Mutex::default(),
            destinations: Mutex::default(),
            bootstrap,
            assumed,
            transactional,
            names_partitions,
            unwritten: AtomicBool::new(false),
            record_failure: OnceLock::new(),
            reported_group_ends: Mutex::default(),
            retried_refusal: Mutex::default(),
            refusal: Mutex::new(None),
        }
    }

    pub(crate) fn producer_failure(&self) -> Option<DeliveryError> {
        self.refusal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Counts a record that is about to be sent, and returns its opaque value. That has the size of a pointer, so on a
    /// 32-bit machine only 28 bits of the sequence number fit.
    pub(crate) fn track_in_flight_record(&self, seq: u64, bytes: u64) -> usize {
        let opaque = self.activity.track_outstanding_record(seq as usize);
        if bytes > DEFAULT_BATCH_SIZE {
            self.activity.note_large_record_size(opaque, bytes);
        }
        opaque
    }

    /// Gives librdkafka a record that the sink has already taken. Returns false if the record has failed instead.
    pub(crate) fn produce_held_back_record(
        &self,
        send: impl FnOnce() -> Result<(), KafkaError>,
        topic: &str,
        opaque: usize,
    ) -> bool {
        match self.check_no_record_failed().map(|()| send()) {
            Ok(Ok(())) => return true,
            // The next commit reports the real cause.
            Ok(Err(error)) if self.transactional && is_caused_by_other_failure(&error) => {}
            Ok(Err(error)) => self.report_failed_record(opaque, self.delivery_error(&error, topic)),
            Err(earlier) => self.report_failed_record(opaque, earlier),
        }
        self.unwritten.store(true, Ordering::Release);
        self.activity.untrack_outstanding_record(opaque);
        false
    }

    pub(crate) fn report_written(&self, opaque: usize) {
        self.count_report(opaque);
        self.acks.report_acked(Seq((opaque & SEQ) as u64));
        let unreachable = &self.activity.unreachable;
        if unreachable.load(Ordering::Relaxed) && unreachable.swap(false, Ordering::Relaxed) {
            self.note_answer();
        }
    }

    /// The record counts as in flight until its failure is visible, so no other thread takes it for written.
    pub(crate) fn report_unwritten(
        &self,
        opaque: usize,
        error: &KafkaError,
        topic: &str,
        lacks_key: bool,
        explain: impl Fn(Diagnosis) -> Diagnosis,
    ) {
        match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::InvalidTimestamp) => self.assumed.note_refused_timestamp(),
            Some(RDKafkaErrorCode::MessageSizeTooLarge | RDKafkaErrorCode::MessageBatchTooLarge)
                if opaque & ASSUMED_TO_FIT != 0 =>
            {
                self.assumed.note_refused_size()
            }
            _ => {}
        }
        let failure = match error.rdkafka_error_code() {
            // The record failed because its transaction failed. The next commit reports the real cause.
            _ if self.transactional && is_caused_by_other_failure(error) => None,
            _ if opaque & POSITION != 0 => Some(checkpoint_delivery_error(error, topic, self.bootstrap.provider())),
            // The user may not read this topic's settings, so the sink could not know that it is compacted.
            Some(RDKafkaErrorCode::InvalidRecord) if lacks_key => Some(missing_key_error(topic)),
            Some(RDKafkaErrorCode::PurgeQueue) if self.record_failure.get().is_some() => {
                self.check_no_record_failed().err()
            }
            _ => Some(self.delivery_error(error, topic)),
        };
        if let Some(mut failure) = failure {
            failure.text = explain(failure.text);
            self.report_failed_record(opaque, failure);
        }
        self.count_report(opaque);
    }

    fn count_report(&self, opaque: usize) {
        self.activity.reports.fetch_add(1, Ordering::Relaxed);
        self.activity.untrack_outstanding_record(opaque);
    }

    fn report_failed_record(&self, opaque: usize, error: DeliveryError) {
        self.record_failure.get_or_init(|| error.clone());
        self.acks.report_failed(Seq((opaque & SEQ) as u64), error);
    }

    /// Fails once a record has failed. The error blames no record, because it is for the records that follow.
    pub(crate) fn check_no_record_failed(&self) -> Result<(), DeliveryError> {
        self.record_failure
            .get()
            .map_or(Ok(()), |error| Err(unavailable_error(error.text.clone())))
    }

    pub(crate) fn take_group_ends(&self) -> Vec<usize> {
        std::mem::take(&mut self.lock_group_ends())
    }

    fn lock_group_ends(&self) -> MutexGuard<'_, Vec<usize>> {
        self.reported_group_ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn lock_retried_refusal(&self) -> MutexGuard<'_, Option<(String, String)>> {
        self.retried_refusal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Converts librdkafka's error for a record that was not delivered.
    pub(crate) fn delivery_error(&self, error: &KafkaError, topic: &str) -> DeliveryError {
        let failure = delivery_error(error, topic, self.bootstrap.provider());
        match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::UnknownPartition) if self.names_partitions => unknown_partition_error(topic),
            // InvalidMessage is Kafka's CORRUPT_MESSAGE, which a batch also gets if it was damaged on its way.
            Some(RDKafkaErrorCode::InvalidMessage | RDKafkaErrorCode::InvalidTopic)
                if !self.answers().has_lasted(PassingAnswer::RefusedWrite) =>
            {
                unavailable_error(failure.text)
            }
            _ => failure,
        }
    }

    pub(crate) fn answers(&self) -> &PassingAnswers {
        &self.handles.access.answers
    }

    /// Remembers a topic that records or checkpoints are sent to, for the diagnosis of stalls. Returns whether it is new.
    pub(crate) fn remember_destination_topic(&self, topic: &Arc<str>) -> bool {
        self.handles.access.record_success(RequiredAccess::SinkLogin);
        self.lock_destinations().topics.insert(Arc::clone(topic))
    }

    /// Remembers the request limit that a topic's records are checked against; `None` means no limit.
    pub(crate) fn set_request_size_limit(&self, limit: Option<u64>) {
        let mut destinations = self.lock_destinations();
        destinations.request_limit = destinations.request_limit.max(limit.unwrap_or(u64::MAX));
    }

    pub(crate) fn lock_destinations(&self) -> MutexGuard<'_, Destinations> {
        self.destinations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Copies the state of the producer that is being replaced. The old producer has nothing in flight, so its cause
    /// for waiting is cleared.
    pub(crate) fn copy_state_from_old_producer(&self, old: &Self) {
        *self.lock_destinations() = old.lock_destinations().clone();
        self.bootstrap.set_provider(old.bootstrap.provider());
        old.set_diagnosed_wait_cause(None);
    }

    /// Ends the sink, so that a new one reads the cluster's limits and the certificate files again.
    pub(crate) fn request_sink_restart(&self, reason: Diagnosis) {
        self.report_sink_broken(unavailable_error(reason));
    }

    /// Ends the sink, also while it waits in a transaction call.
    pub(crate) fn report_sink_broken(&self, error: DeliveryError) {
        *self.refusal.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.clone());
        self.acks.report_sink_broken(error);
    }

    pub(crate) fn record_successful_login(&self) {
        if self.producer_failure().is_none() {
            self.handles.access.record_success(RequiredAccess::SinkLogin);
        }
    }

    /// Also renews the text of the wait, which changes when a token expires.
    pub(crate) fn clear_expired_throttling(&self) {
        self.update_wait_state(|waiting| _ = waiting.throttled_until.take_if(|until| *until < Instant::now()));
    }

    pub(crate) fn wait_reason(&self) -> Option<SinkWaitReason> {
        self.lock_wait_state().obstacle.clone()
    }

    pub(crate) fn has_diagnosed_wait_cause(&self) -> bool {
        self.lock_wait_state().cause.is_some()
    }

    /// Sets the obstacle that the sink waits for; `None` if the sink can continue.
    pub(crate) fn set_wait_reason(&self, obstacle: Option<SinkWaitReason>) {
        self.update_wait_state(|waiting| waiting.obstacle = obstacle);
    }

    /// Returns false if no broker answers at all, because the status then keeps showing that problem.
    pub(crate) fn show_slow_call(&self, text: Diagnosis) -> bool {
        let is_shown = self.wait_reason() != Some(SinkWaitReason::NoAnswer);
        if is_shown {
            self.set_wait_reason(Some(SinkWaitReason::SlowCall(text)));
        }
        self.activity.doubted.store(true, Ordering::Relaxed);
        is_shown
    }

    pub(crate) fn end_slow_call(&self) {
        self.update_wait_state(|waiting| {
            _ = waiting
                .obstacle
                .take_if(|obstacle| !matches!(obstacle, SinkWaitReason::Topic(_)))
        });
    }

    pub(crate) fn note_answer(&self) {
        self.update_wait_state(KafkaWaitReason::note_answer);
    }

    /// Sets the diagnosed cause of the wait, which the status shows in place of the obstacle; `None` if no cause is
    /// known.
    pub(crate) fn set_diagnosed_wait_cause(&self, cause: Option<Diagnosis>) {
        self.update_wait_state(|waiting| waiting.cause = cause);
    }

    /// Replaces a known cause by "no Kafka broker answers".
    pub(crate) fn clear_diagnosed_wait_cause(&self) {
        self.update_wait_state(|waiting| {
            if waiting.cause.take().is_some() {
                waiting.obstacle = Some(SinkWaitReason::NoAnswer);
                // The probe clears this obstacle once a broker answers.
                self.activity.unreachable.store(true, Ordering::Relaxed);
            }
        });
    }

    fn lock_wait_state(&self) -> MutexGuard<'_, KafkaWaitReason> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the reason for waiting. If its text changes, logs the text and updates the status.
    fn update_wait_state(&self, change: impl FnOnce(&mut KafkaWaitReason)) {
        let mut waiting = self.lock_wait_state();
        change(&mut waiting);
        let text = waiting.status_message(self.bootstrap.brokers());
        if text == waiting.shown {
            return;
        }
        waiting.shown.clone_from(&text);
        let pipeline = &self.handles.pipeline;
        let sink = &self.handles.id;
        match &text {
            Some(text) => log_failure!(warn, error = text, pipeline, sink, "waiting for Kafka"),
            None => tracing::info!(pipeline, sink, "Kafka answers again"),
        }
        self.handles.obstacles.set(Obstacle::Sink, text);
    }
}

impl ThrottleListener for SinkProducerContext {
    fn on_throttled(&self, delay: Duration) {
        self.update_wait_state(|waiting| {
            if waiting
                .throttled_until
                .replace(Instant::now() + delay + THROTTLE_MEMORY)
                .is_none()
            {
                let pipeline = &self.handles.pipeline;
                let sink = &self.handles.id;
                let error = throttled_message(self.bootstrap.brokers());
                log_failure!(
                    warn,
                    error = error,
                    pipeline,
                    sink,
                    delay_ms = delay.as_millis(),
                    "the delivery is slowed down"
                );
            }
        });
    }
}

impl ClientContext for SinkProducerContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        use RDKafkaLogLevel as Level;
        if let Some((topic, error)) = retry_log::parse_refusal(message) {
            // Several topics with one error would change the status with each retry.
            let mut known = self.lock_retried_refusal();
            known.take_if(|(_, known)| known != error);
            known.get_or_insert_with(|| (topic.to_owned(), error.to_owned()));
        }
        match level {
            // tailpost sets this option on purpose, so do not warn the operator about it at each start.
            _ if facility == "CONFWARN" && message.contains("enable.gapless.guarantee") => {}
            Level::Emerg | Level::Alert | Level::Critical | Level::Error => {
                tracing::error!(target: "librdkafka", "librdkafka: {facility} {message}");
            }
            Level::Warning => tracing::warn!(target: "librdkafka", "librdkafka: {facility} {message}"),
            Level::Notice | Level::Info | Level::Debug => {
                tracing::debug!(target: "librdkafka", "librdkafka: {facility} {message}");
            }
        }
    }

    /// `client_conf` can ask for statistics. By default they would fill the log.
    fn stats_raw(&self, _json: &[u8]) {}

    fn error(&self, error: KafkaError, reason: &str) {
        match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::BrokerTransportFailure | RDKafkaErrorCode::Resolve) => {
                self.handles.reporter.count(Counter::NetworkErrors, 1);
            }
            Some(RDKafkaErrorCode::OperationTimedOut) => self.handles.reporter.count(Counter::Timeouts, 1),
            _ => {}
        }
        match ConnectionProblem::from_error(&error, reason, self.bootstrap.brokers()) {
            Some(ConnectionProblem::Unreachable) => {
                self.activity.unreachable.store(true, Ordering::Relaxed);
                self.set_wait_reason(Some(SinkWaitReason::NoAnswer));
            }
            Some(ConnectionProblem::Refused(text)) => {
                self.handles
                    .access
                    .set_denial(RequiredAccess::SinkLogin, Some(text.clone()));
                self.report_sink_broken(DeliveryError::refused(text));
            }
            // With TLS 1.3, a refused client certificate looks like a broken connection.
            None if reason.contains("alert")
                && reason.contains("certificate")
                && self.handles.access.would_wait_for(RequiredAccess::SinkLogin) =>
            {
                let brokers = self.bootstrap.brokers();
                let reason = reason
                    .rsplit(':')
                    .find(|part| part.contains("alert") && part.contains("certificate"))
                    .unwrap_or(reason);
                let text = diagnosis!("Kafka at {brokers} refuses the client's certificate ({reason})")
                    .with_remedy("renew the files that client_conf names");
                self.handles
                    .access
                    .set_denial(RequiredAccess::SinkLogin, Some(text.clone()));
                self.report_sink_broken(DeliveryError::refused(text));
            }
            None => tracing::debug!(error = %error, reason, "librdkafka reported an error"),
        }
    }
}

impl ProducerContext for SinkProducerContext {
    type DeliveryOpaque = usize;

    /// Handles one delivery report. Calls are in order within a partition, and never concurrent.
    fn delivery(&self, result: &DeliveryResult<'_>, opaque: usize) {
        if opaque & GROUP_END != 0 {
            self.lock_group_ends().push(opaque & SEQ);
        }
        match result {
            // Without an offset, librdkafka only assumes that the record was written: see `missing_offset_error`.
            Ok(message) if message.offset() < 0 => {
                self.unwritten.store(true, Ordering::Release);
                self.report_failed_record(opaque, missing_offset_error(message.topic()));
                self.count_report(opaque);
            }
            Ok(_) => self.report_written(opaque),
            Err((error, message)) => {
                self.report_unwritten(opaque, error, message.topic(), message.key().is_none(), |text| text)
            }
        }
    }
}

/// The error for a record that librdkafka reports as delivered, but without an offset.
///
/// When a batch succeeds, librdkafka acknowledges all earlier batches itself ("implicitly acked" in its log). It
/// assumes that they were written and only the answers were lost, because a broker accepts batches only in order. But
/// in a new or recreated partition the broker has no sequence number to compare with. It can refuse the first batch and
/// accept the second, and the first is lost. The two cases look alike, so the record is sent again: a duplicate is
/// better than a loss. (librdkafka 2.16, `rd_kafka_dr_implicit_ack`.)
fn missing_offset_error(topic: &str) -> DeliveryError {
    DeliveryError::new(
        DeliveryErrorKind::Unavailable,
        format!(
            "Kafka did not report the offset of a record for topic `{topic}`, so the record is sent again; this \
             happens when a broker's answer is lost or a partition is being created"
        ),
    )
}

/// Whether a record failed because its whole transaction has failed.
fn is_caused_by_other_failure(error: &KafkaError) -> bool {
    use RDKafkaErrorCode as Code;
    error.rdkafka_error_code().is_some_and(|code| {
        is_fenced(code) || matches!(code, Code::PurgeQueue | Code::PurgeInflight | Code::Fatal | Code::State)
    })
}
