//! Runs the Kafka transactions of the sink.
//!
//! A transaction holds records and, as its last record, the checkpoint after them. Blocking calls run on a separate
//! thread, one at a time. The thread that commits a transaction also begins the next. This costs nothing and delays no
//! reader, because the brokers learn of a transaction only with its first record.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{BaseRecord, Producer as _};
use tailpost_base::config::{self, CheckpointTopic};
use tailpost_base::model::acks::{Acks, Seq};
use tailpost_base::model::delivery::DeliveryErrorKind;
use tailpost_base::model::failpoint;
use tailpost_base::model::position::Position;
use tailpost_io::clients::kafka::transaction;
use tailpost_io::clients::kafka::transaction::{TransactionError, TransactionErrorKind};
use tailpost_io::clients::kafka::wait_reason::SinkWaitReason;
use tailpost_io::stores::checkpoints::CheckpointOwner;
use tailpost_io::stores::checkpoints::kafka::{PARTITION, PositionRecord};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::budget::TransactionBudget;
use crate::kafka::client::transaction_timeout;
use crate::kafka::diagnosis::producer_activity::POSITION;
use crate::kafka::error::{KafkaSinkError, transaction_error};
use crate::kafka::producer::{Producer, SharedProducer};

/// Minimum time that closing allows for aborting an open transaction. Without an abort, readers wait until the
/// transaction times out.
const ABORT: Duration = Duration::from_secs(2);
/// A transaction call that takes longer than this is shown as a problem in the status.
const TROUBLE: Duration = Duration::from_secs(3);

/// The checkpoint topic, and the pipeline and source that the checkpoints belong to.
#[derive(Debug, Clone)]
pub struct CheckpointDestination {
    pub topic: CheckpointTopic,
    pub checkpoint_owner: CheckpointOwner,
    pub(crate) budget: TransactionBudget,
}

/// The state of the sink's current transaction, and the blocking call in progress.
pub(crate) struct KafkaTransactionState {
    pub(crate) positions: CheckpointDestination,
    transactional_id: String,
    /// The age at which the brokers abort a transaction.
    timeout: Duration,
    /// Whether anything was produced that is not known to be committed.
    open: bool,
    /// The size of the open transaction's records, and the time of the first one.
    filled: Option<(u64, Instant)>,
    under_way: Option<RunningTransactionCall>,
    /// The error that kept a commit from starting. `settled` returns it.
    failed: Option<KafkaSinkError>,
    /// Set when the sink closes, to stop the retries of a running call.
    is_over: Arc<AtomicBool>,
}

/// A transaction call that runs on a blocking thread.
struct RunningTransactionCall {
    call: TransactionCall,
    task: JoinHandle<Result<(), TransactionError>>,
}

#[derive(Debug, Clone, Copy)]
enum TransactionCall {
    Init,
    Commit { last: Seq },
}

impl TransactionCall {
    /// Names the call in error messages.
    fn action_text(self) -> &'static str {
        match self {
            Self::Init => "begin Kafka transactions",
            Self::Commit { .. } => "commit the Kafka transaction",
        }
    }

    fn still_waiting_text(self, transactional_id: &str, code: RDKafkaErrorCode) -> String {
        match self {
            Self::Init => format!("still waiting for Kafka to begin transactions for `{transactional_id}`: {code}"),
            Self::Commit { .. } => {
                format!("still waiting for Kafka to commit the transaction of `{transactional_id}`: {code}")
            }
        }
    }

    fn execute(self, producer: &Producer, timeout: Duration) -> Result<(), TransactionError> {
        match self {
            Self::Init => transaction::init(&**producer, timeout),
            Self::Commit { .. } => {
                // Flush and check `unwritten` first: librdkafka would commit records that it only assumes were
                // delivered.
                transaction::flush(&**producer, timeout)?;
                if producer.context().unwritten.load(Ordering::Acquire) {
                    Err(TransactionError {
                        kind: TransactionErrorKind::Abortable,
                        code: RDKafkaErrorCode::Inconsistent,
                        reason: "Kafka did not report the offset of a record".to_owned(),
                    })
                } else {
                    transaction::commit_transaction(&**producer, timeout)
                }
            }
        }
    }
}

impl KafkaTransactionState {
    pub(crate) fn new(positions: CheckpointDestination, kafka: &config::KafkaConfig) -> Self {
        Self {
            timeout: transaction_timeout(kafka),
            positions,
            transactional_id: kafka.transactional_id.clone(),
            open: false,
            filled: None,
            under_way: None,
            failed: None,
            is_over: Arc::default(),
        }
    }

    /// Notes that the producer accepted a record, so the transaction needs a commit.
    pub(crate) fn track_added_record(&mut self, bytes: u64) {
        self.open = true;
        self.filled.get_or_insert_with(|| (0, Instant::now())).0 += bytes;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.filled
            .is_some_and(|(bytes, _)| self.positions.budget.is_exhausted_by(bytes))
    }

    /// Whether the transaction holds uncommitted records.
    pub(crate) fn is_open(&self) -> bool {
        self.open
    }

    /// Starts to initialise transactions, which fences older producers with the same transactional id.
    pub(crate) fn start_init_transactions(&mut self, producer: &SharedProducer) {
        // No time limit: the instance waits for its brokers however long they are down.
        self.spawn_transaction_call(TransactionCall::Init, producer, None);
    }

    /// Adds the checkpoint to the transaction and starts the commit.
    pub(crate) fn start_commit(&mut self, producer: &SharedProducer, seq: Seq, position: &Position) {
        if let Err(error) = self.produce_checkpoint(producer, seq, position) {
            self.failed = Some(error);
            return;
        }
        self.open = true;
        // Give up after the transaction timeout: by then the brokers have aborted the transaction, or never knew of it.
        self.spawn_transaction_call(TransactionCall::Commit { last: seq }, producer, Some(self.timeout));
    }

    fn produce_checkpoint(
        &self,
        producer: &SharedProducer,
        seq: Seq,
        position: &Position,
    ) -> Result<(), KafkaSinkError> {
        const ACTION: &str = "save the checkpoint";
        let CheckpointDestination {
            topic,
            checkpoint_owner,
            ..
        } = &self.positions;
        let record = PositionRecord::new(&checkpoint_owner.build_document(position)).map_err(|error| {
            KafkaSinkError::Transaction {
                action: ACTION,
                reason: error.to_string(),
            }
        })?;
        let context = producer.context();
        let opaque = context.activity.track_outstanding_record(seq.0 as usize | POSITION);
        let message = BaseRecord::with_opaque_to(&topic.name, opaque)
            .partition(PARTITION)
            .key(&record.key)
            .payload(&record.value);
        let Err((error, _)) = producer.send(message) else {
            return Ok(());
        };
        context.activity.untrack_outstanding_record(opaque);
        let code = error.rdkafka_error_code();
        let cause = match code {
            // A failed transaction accepts no more records. Trying to begin a new transaction returns the cause of the
            // failure.
            Some(RDKafkaErrorCode::State | RDKafkaErrorCode::Fatal) => transaction::begin(&***producer).err(),
            _ => None,
        };
        let cause = cause.unwrap_or_else(|| error.into());
        Err(transaction_error(
            cause,
            ACTION,
            &self.transactional_id,
            context.bootstrap.provider(),
        ))
    }

    /// Retries a call on a blocking thread until its outcome is known. If the call succeeds, begins the next
    /// transaction.
    fn spawn_transaction_call(&mut self, call: TransactionCall, producer: &SharedProducer, patience: Option<Duration>) {
        let producer = Arc::clone(producer);
        let is_over = Arc::clone(&self.is_over);
        let id = self.transactional_id.clone();
        let task = tokio::task::spawn_blocking(move || {
            let context = producer.context();
            let mut is_reported = false;
            let known = transaction::retry_until_outcome_known(
                &is_over,
                patience,
                |timeout| match context.producer_failure() {
                    None => call.execute(&producer, timeout),
                    Some(refusal) => Err(TransactionError {
                        kind: TransactionErrorKind::Fatal,
                        code: RDKafkaErrorCode::Authentication,
                        reason: refusal.text,
                    }),
                },
                |error, waited| {
                    if waited < TROUBLE {
                        return;
                    }
                    // If no broker answers at all, the status keeps showing that problem.
                    if context.wait_reason() != Some(SinkWaitReason::NoAnswer) {
                        is_reported = true;
                        context
                            .set_wait_reason(Some(SinkWaitReason::SlowCall(call.still_waiting_text(&id, error.code))));
                    }
                    context.activity.doubted.store(true, Ordering::Relaxed);
                },
            );
            if known.is_ok() && is_reported {
                context.set_wait_reason(None);
            }
            known.and_then(|()| transaction::begin(&**producer))
        });
        self.under_way = Some(RunningTransactionCall { call, task });
    }

    /// Waits for the running call, and acknowledges the records that it committed. Cancel safe.
    ///
    /// # Errors
    /// When the call failed or its outcome is unknown. The records then count as uncommitted, and the next `init`
    /// settles the transaction.
    pub(crate) async fn wait_for_transaction_call(
        &mut self,
        producer: &SharedProducer,
        acks: &Acks,
    ) -> Result<(), KafkaSinkError> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        let Some(RunningTransactionCall { call, task }) = &mut self.under_way else {
            return Ok(());
        };
        let ended = task.await;
        let call = *call;
        self.under_way = None;
        match (ended, call) {
            (Ok(Ok(())), TransactionCall::Init) => Ok(()),
            (Ok(Ok(())), TransactionCall::Commit { last }) => {
                self.open = false;
                if let Some((bytes, begun)) = self.filled.take() {
                    self.positions.budget.adjust_after_commit(bytes, begun.elapsed());
                }
                failpoint::hit("after_commit");
                acks.report_committed_through(last);
                Ok(())
            }
            (Ok(Err(error)), call) => match producer.context().producer_failure() {
                Some(end) if end.kind == DeliveryErrorKind::Unavailable => {
                    Err(KafkaSinkError::Fatal { reason: end.text })
                }
                Some(refusal) => Err(KafkaSinkError::Refused { text: refusal.text }),
                None => Err(transaction_error(
                    error,
                    call.action_text(),
                    &self.transactional_id,
                    producer.context().bootstrap.provider(),
                )),
            },
            (Err(panic), _) => Err(KafkaSinkError::Fatal {
                reason: panic.to_string(),
            }),
        }
    }

    /// Aborts the open transaction, so that readers need not wait for its timeout. A running commit is not interrupted.
    pub(crate) async fn abort_open_transaction(&mut self, producer: &SharedProducer, deadline: Instant) {
        self.is_over.store(true, Ordering::Relaxed);
        let deadline = deadline.max(Instant::now() + ABORT);
        if let Some(RunningTransactionCall { call, task }) = &mut self.under_way {
            match (timeout_at(deadline, task).await, *call) {
                (Ok(Ok(Ok(()))), TransactionCall::Commit { .. }) => self.open = false,
                (Ok(Ok(Err(error))), _) if error.kind == TransactionErrorKind::Abortable => {}
                // No abort is possible: the call is still running, or the producer is unusable.
                _ => return,
            }
        }
        if !self.open || producer.client().fatal_error().is_some() {
            return;
        }
        let producer = Arc::clone(producer);
        let aborted = tokio::task::spawn_blocking(move || {
            transaction::abort(&**producer, deadline.saturating_duration_since(Instant::now()))
        });
        match aborted.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::debug!(error = %error, "cannot abort the Kafka transaction; the brokers abort it when it times out");
            }
            Err(panic) => {
                tracing::error!(error = %panic, "the Kafka producer failed while its transaction was aborted");
            }
        }
    }
}

impl Drop for KafkaTransactionState {
    fn drop(&mut self) {
        if let Some((bytes, begun)) = self.filled {
            self.positions.budget.adjust_after_failure(bytes, begun.elapsed());
        }
        self.is_over.store(true, Ordering::Relaxed);
    }
}
