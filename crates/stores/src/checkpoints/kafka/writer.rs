//! The checkpoint store's own transactional producer. It fences older instances, and is fenced by newer instances.
//!
//! Each save is a transaction with one record. If its outcome is not known in time, the next save settles it first, so
//! that checkpoints stay in order.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rdkafka::ClientContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use tailpost_clients::kafka::admin::KafkaAdmin;
use tailpost_clients::kafka::bootstrap_state::BootstrapState;
use tailpost_clients::kafka::connection::{ConnectionProblem, RENEWED, client_config, server_timeout_message};
use tailpost_clients::kafka::login::TokenRenewingClient;
use tailpost_clients::kafka::metadata::repeat_until_advertised_broker_answers;
use tailpost_clients::kafka::remedies::{advice_for_rejection, explain_client_error};
use tailpost_clients::kafka::replicas::explain_replica_shortage;
use tailpost_clients::kafka::transaction::{
    TransactionError, TransactionErrorKind, abort, begin, commit_transaction, flush, init, retry_until_outcome_known,
};
use tailpost_config as config;
use tailpost_core::report::{Diagnosis, diagnosis};

use super::record::PARTITION;
use super::{CheckpointWriter, KafkaStoreError, run_blocking};

/// Time limit for one attempt to initialise transactions. The caller reports the wait and retries.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for committing or aborting a save. A slower save is reported as a problem.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the request that checks whether any broker answers.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const BEGIN: &str = "begin to save checkpoints";
const SAVE: &str = "save checkpoint";

/// Runs a [`PositionWriter`] on blocking threads.
#[derive(Clone)]
pub(super) struct LibrdkafkaWriter {
    kafka: Arc<config::KafkaConfig>,
    topic: Arc<str>,
    transactional_id: Arc<str>,
    /// `None` before the fence. Lock it only on blocking threads.
    connected: Arc<Mutex<Option<PositionWriter>>>,
}

impl LibrdkafkaWriter {
    pub(super) fn new(kafka: &Arc<config::KafkaConfig>, topic: &str, transactional_id: &str) -> Self {
        Self {
            kafka: Arc::clone(kafka),
            topic: topic.into(),
            transactional_id: transactional_id.into(),
            connected: Arc::default(),
        }
    }
}

impl CheckpointWriter for LibrdkafkaWriter {
    fn fence(&mut self) -> BoxFuture<'_, Result<(), KafkaStoreError>> {
        let own = self.clone();
        Box::pin(run_blocking(move || {
            let writer = PositionWriter::connect_and_fence(&own.kafka, &own.topic, &own.transactional_id)?;
            *own.connected.lock().unwrap_or_else(PoisonError::into_inner) = Some(writer);
            Ok(())
        }))
    }

    fn save<'a>(&'a mut self, key: &'a str, value: Option<&'a [u8]>) -> BoxFuture<'a, Result<(), KafkaStoreError>> {
        let (connected, key, value) = (Arc::clone(&self.connected), key.to_owned(), value.map(<[u8]>::to_vec));
        Box::pin(run_blocking(move || {
            let mut writer = connected.lock().unwrap_or_else(PoisonError::into_inner);
            let writer = writer.as_mut().expect("the store keeps only a writer that has fenced");
            writer.save(&key, value.as_deref())
        }))
    }
}

/// Writes checkpoints in transactions. All its calls block.
pub(super) struct PositionWriter {
    producer: TokenRenewingClient<ThreadedProducer<CheckpointContext>>,
    kafka: config::KafkaConfig,
    topic: String,
    transactional_id: String,
    /// The commit or abort whose outcome is not known yet.
    pending: Option<PendingWrite>,
}

#[derive(Debug, Clone, Copy)]
enum PendingWrite {
    Commit,
    Abort,
}

/// Remembers a refused connection, which librdkafka reports by callback and not as the result of a call.
struct CheckpointContext {
    asking: BootstrapState,
    refusal: Mutex<Option<Diagnosis>>,
}

impl ClientContext for CheckpointContext {
    fn error(&self, error: KafkaError, reason: &str) {
        match ConnectionProblem::from_error(&error, reason, self.asking.brokers()) {
            Some(ConnectionProblem::Refused(text)) => {
                *self.refusal.lock().unwrap_or_else(PoisonError::into_inner) = Some(text);
            }
            // Only log the error: the running call reports it when it times out.
            Some(ConnectionProblem::Unreachable) | None => {
                tracing::debug!(error = %error, reason, "librdkafka reported an error for the checkpoint producer");
            }
        }
    }
}

impl ProducerContext for CheckpointContext {
    type DeliveryOpaque = ();

    /// Does nothing: the commit reports whether the record was written.
    fn delivery(&self, _result: &DeliveryResult<'_>, _opaque: ()) {}
}

impl PositionWriter {
    /// Creates the producer and fences older instances.
    ///
    /// # Errors
    /// When no broker answers in time, or the brokers refuse.
    pub(super) fn connect_and_fence(
        kafka: &config::KafkaConfig,
        topic: &str,
        transactional_id: &str,
    ) -> Result<Self, KafkaStoreError> {
        let context = CheckpointContext {
            asking: BootstrapState::new(kafka),
            refusal: Mutex::default(),
        };
        let mut settings = client_config(kafka);
        let producer = settings
            .set("transactional.id", transactional_id)
            .set("enable.idempotence", "true")
            .set("acks", "all")
            // Messages need no timeout: each call has its own, and the next save settles an unfinished transaction.
            .set("message.timeout.ms", "0")
            .create_with_context(context)
            .map_err(|error| KafkaStoreError::Client {
                reason: explain_client_error(&error, kafka),
            })?;
        let writer = Self {
            producer: TokenRenewingClient::new(producer, kafka),
            kafka: kafka.clone(),
            topic: topic.to_owned(),
            transactional_id: transactional_id.to_owned(),
            pending: None,
        };
        let (asking, client) = (&writer.producer.context().asking, writer.producer.client());
        repeat_until_advertised_broker_answers(|limit| asking.fetch_metadata(client, Some(topic), limit));
        let known = writer.retry_until_outcome_known(INIT_TIMEOUT, init);
        match known {
            Ok(()) => Ok(writer),
            // Unlike in a save, a fatal error here can be retried: this producer has not begun, so it was not fenced.
            Err(error) if error.kind == TransactionErrorKind::Fatal => Err(writer.diagnose_unavailable(BEGIN, error)),
            Err(error) => Err(writer.classify_error(BEGIN, error)),
        }
    }

    /// Saves a checkpoint durably. Without a value, deletes it.
    ///
    /// # Errors
    /// When the checkpoint was not saved or the outcome is unknown. The next save settles the transaction.
    pub(super) fn save(&mut self, key: &str, value: Option<&[u8]>) -> Result<(), KafkaStoreError> {
        self.finish_pending_transaction()?;
        begin(&*self.producer).map_err(|error| self.classify_error(SAVE, error))?;
        self.pending = Some(PendingWrite::Commit);
        let mut message = BaseRecord::to(&self.topic).partition(PARTITION).key(key);
        message.payload = value;
        if let Err((error, _)) = self.producer.send(message) {
            let error = TransactionError::from(error);
            self.abort()?;
            return Err(self.classify_error(SAVE, error));
        }
        self.finish_pending_transaction()
    }

    /// Aborts a transaction with one record. Its marker also aborts a hanging transaction of this id in the topic, which
    /// no time-out ends. A commit would make that transaction's checkpoint valid.
    pub(super) fn abort_hanging_transaction(&mut self) -> Result<(), KafkaStoreError> {
        begin(&*self.producer).map_err(|error| self.classify_error(BEGIN, error))?;
        let record = BaseRecord::<_, ()>::to(&self.topic).partition(PARTITION).key("aborted");
        let sent = self
            .producer
            .send(record)
            .map_err(|(error, _)| TransactionError::from(error));
        let sent = sent.and_then(|()| self.retry_until_outcome_known(SAVE_TIMEOUT, flush));
        self.abort()?;
        sent.map_err(|error| self.classify_error(BEGIN, error))
    }

    /// Waits for the outcome of the pending transaction, if there is one.
    fn finish_pending_transaction(&mut self) -> Result<(), KafkaStoreError> {
        match self.pending {
            None => Ok(()),
            Some(PendingWrite::Abort) => self.abort(),
            Some(PendingWrite::Commit) => match self.retry_until_outcome_known(SAVE_TIMEOUT, commit_transaction) {
                Ok(()) => {
                    self.pending = None;
                    Ok(())
                }
                Err(error) if error.kind == TransactionErrorKind::Abortable => {
                    self.abort()?;
                    Err(self.classify_error(SAVE, error))
                }
                Err(error) => Err(self.classify_error(SAVE, error)),
            },
        }
    }

    fn abort(&mut self) -> Result<(), KafkaStoreError> {
        self.pending = Some(PendingWrite::Abort);
        self.retry_until_outcome_known(SAVE_TIMEOUT, abort)
            .map_err(|error| self.classify_error(SAVE, error))?;
        self.pending = None;
        Ok(())
    }

    /// Repeats a call until its outcome is known or `time_limit` has elapsed.
    fn retry_until_outcome_known(
        &self,
        time_limit: Duration,
        call: fn(&ThreadedProducer<CheckpointContext>, Duration) -> Result<(), TransactionError>,
    ) -> Result<(), TransactionError> {
        let make = |timeout| match self.refusal_reason() {
            None => call(&self.producer, timeout),
            Some(reason) => Err(TransactionError {
                kind: TransactionErrorKind::Fatal,
                code: RDKafkaErrorCode::Authentication,
                reason,
            }),
        };
        retry_until_outcome_known(&AtomicBool::new(false), Some(time_limit), make, |_, _| {})
    }

    fn refusal_reason(&self) -> Option<Diagnosis> {
        let refusal = &self.producer.context().refusal;
        refusal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn classify_error(&self, action: &'static str, error: TransactionError) -> KafkaStoreError {
        let TransactionError { kind, code, reason } = &error;
        if let Some(text) = self.refusal_reason() {
            return KafkaStoreError::Unusable { text };
        }
        if let Some(remedy) =
            advice_for_rejection(*code, &self.transactional_id, self.producer.context().asking.provider())
        {
            let text = diagnosis!("cannot {action} to topic `{}`: {reason}", self.topic).with_remedy(remedy);
            if self.producer.client().fatal_error().is_some() {
                return KafkaStoreError::Unusable { text };
            }
            // The client keeps refusing a topic until it has new metadata.
            let _ =
                self.producer
                    .context()
                    .asking
                    .fetch_metadata(self.producer.client(), Some(&self.topic), PROBE_TIMEOUT);
            return KafkaStoreError::Refused { text };
        }
        match (kind, code) {
            (_, RDKafkaErrorCode::MessageSizeTooLarge) => KafkaStoreError::Refused {
                text: diagnosis!("cannot {action} to topic `{}`: {reason}", self.topic)
                    .with_remedy("raise max.message.bytes of the topic"),
            },
            // Treat an unusable producer as fenced. A new producer would fence other instances, which only `claim` may
            // do.
            (TransactionErrorKind::Fenced | TransactionErrorKind::Fatal, _) => KafkaStoreError::Fenced {
                topic: self.topic.clone(),
                reason: reason.clone(),
            },
            _ if action == SAVE && self.producer.certificates.have_changed() => {
                KafkaStoreError::Unusable { text: RENEWED.into() }
            }
            (TransactionErrorKind::Unfinished | TransactionErrorKind::Abortable, _) => {
                self.diagnose_unavailable(action, error)
            }
        }
    }

    fn diagnose_unavailable(&self, action: &'static str, error: TransactionError) -> KafkaStoreError {
        let (client, asking) = (self.producer.client(), &self.producer.context().asking);
        let answers = asking.fetch_metadata(client, None, PROBE_TIMEOUT).is_ok();
        KafkaStoreError::Unavailable {
            reason: if answers {
                if error.kind == TransactionErrorKind::Unfinished {
                    // Use our own text: librdkafka's text for this error is advice for programmers.
                    let admin = KafkaAdmin::new(&self.kafka).ok();
                    let shortage = admin.and_then(|admin| explain_replica_shortage(&admin, &self.topic));
                    shortage.unwrap_or_else(|| {
                        diagnosis!(
                            "cannot {action} to topic `{}`: Kafka has not completed the request in time ({})",
                            self.topic,
                            error.code
                        )
                    })
                } else {
                    diagnosis!("cannot {action} to topic `{}`: {}", self.topic, error.reason)
                }
            } else {
                server_timeout_message(asking.brokers())
            },
        }
    }
}
