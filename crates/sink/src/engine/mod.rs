//! The delivery engine for targets that answer each request. It has the ordering queues, the concurrency, the retries
//! and the pauses. Each target is a [`TargetClient`] behind it, which only makes single attempts.
//!
//! A failed record is retried, and later records with the same ordering key wait for it. A record is
//! [refused](Acks::report_refused) if the target rejects it, or if its attempts or its time run out; the other records
//! continue. If the target denies an access that has never worked, the record fails, and only earlier ones continue.

mod busy_key;
mod concurrency;
mod dispatch;
mod dropped_duplicates;
mod failure_counts;
mod ordering_queues;
mod outage;
mod pause;
mod requeue;
mod retried;
mod retry_limits;
#[cfg(test)]
mod tests;
mod verdict;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

pub use concurrency::ConcurrencyLimit;
use dispatch::{DispatchCommand, Dispatcher};
pub use ordering_queues::{BatchLimits, BatchTopics, DeliveryJob, QueuedRecord, RecordsPerKey};
use tailpost_config::{ErrorPolicy, RetryConfig};
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_facts::SinkHandles;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::Instrument;
pub use verdict::{AttemptFailure, AttemptVerdicts, DeliveryVerdict};

use super::{ReturnedRecord, Sink, SinkError};

/// The part of a sink that knows its target's protocol.
pub trait TargetClient: Send + Sync + 'static {
    /// Connects before the first record, so that a wrong setting shows at the start.
    fn connect(&self) -> impl Future<Output = Result<(), DeliveryError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Sends the job's records once. Can be cancelled at any point.
    fn attempt(&self, job: &DeliveryJob) -> impl Future<Output = AttemptVerdicts> + Send;

    /// Makes one attempt, and cancels it after `limit`. A client that sends probes around an attempt replaces this.
    fn attempt_within(&self, job: &DeliveryJob, limit: Duration) -> impl Future<Output = AttemptVerdicts> + Send {
        async move {
            let timed_out = |_| AttemptVerdicts::All(DeliveryVerdict::timed_out(&self.target_name(job), limit));
            timeout(limit, self.attempt(job)).await.unwrap_or_else(timed_out)
        }
    }

    /// Called once for each record, long before its attempt if earlier records of its key wait.
    fn note_queued_record(&self, _record: &Record) {}

    /// How many of these records of one key, from the first, the client can keep in order within one attempt. Only
    /// called with [`RecordsPerKey::OneOrRun`].
    fn max_ordered_batch_len(&self, _records: &mut dyn Iterator<Item = &Record>) -> usize {
        0
    }

    /// The target's name in messages about this job.
    fn target_name(&self, job: &DeliveryJob) -> String;

    /// Returns the record's size in a request. It counts towards [`BatchLimits::bytes`].
    fn record_size_in_request(&self, record: &Record) -> u64 {
        record.byte_len() as u64
    }

    /// The advice for the operator while an attempt that failed in this way is retried. `None` if the failure's own text
    /// has the advice.
    fn remedy_for_failure(how: AttemptFailure) -> Option<Diagnosis> {
        match how {
            AttemptFailure::TimedOut => Some(slow_target()),
            AttemptFailure::Certificate => Some(refused_certificate()),
            _ => None,
        }
    }
}

pub fn refused_certificate() -> Diagnosis {
    diagnosis!("expected a connection").with_remedy("renew the certificates, or correct `tls` of the sink")
}

pub fn slow_target() -> Diagnosis {
    diagnosis!("expected an answer in that time")
        .with_remedy("find out why the target is slow, lower `concurrency`, or raise `retry.attempt_timeout`")
}

#[derive(Debug, Clone, Copy)]
pub struct EngineSettings {
    pub limits: BatchLimits,
    /// Maximum number of attempts that run at the same time.
    pub concurrency: ConcurrencyLimit,
    pub retry: RetryConfig,
    pub on_rejected: ErrorPolicy,
}

/// A sink whose records the delivery engine sends.
#[derive(Debug)]
pub struct EngineSink {
    given: mpsc::UnboundedSender<DispatchCommand>,
    dispatcher: JoinHandle<()>,
}

impl EngineSink {
    /// Starts the engine's task. Must be called within a Tokio runtime.
    pub fn start(client: impl TargetClient, settings: EngineSettings, acks: Acks, handles: Arc<SinkHandles>) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the in-flight window bounds this queue")]
        let (given, taken) = mpsc::unbounded_channel();
        let dispatcher = Dispatcher::new(client, settings, acks, handles);
        let dispatcher = tokio::spawn(dispatcher.run(taken).in_current_span());
        Self { given, dispatcher }
    }
}

// A command can only fail to arrive if the dispatcher has ended, and it has then already reported the sink as broken.
impl Sink for EngineSink {
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        let record = QueuedRecord::new(seq, outgoing.into_record());
        let _ = self.given.send(DispatchCommand::Item(record));
        Ok(())
    }

    fn release_refused_record(&mut self, seq: Seq) {
        let _ = self.given.send(DispatchCommand::Released(seq));
    }

    fn hold_refused_record(&mut self, seq: Seq) {
        let _ = self.given.send(DispatchCommand::Held(seq));
    }

    fn try_cancel_record(&mut self, seq: Seq) -> bool {
        let _ = self.given.send(DispatchCommand::Withdrawn(seq));
        true
    }

    fn try_stop_before(&mut self, seq: Seq) -> bool {
        self.given.send(DispatchCommand::StopBefore(seq)).is_ok()
    }

    /// Aborts all running attempts. The target may still process a request that it has already received.
    async fn close(mut self, _deadline: Instant) -> Result<(), SinkError> {
        self.dispatcher.abort();
        // Ignore the result: the task was either just cancelled or had already ended.
        let _ = (&mut self.dispatcher).await;
        Ok(())
    }
}

impl Drop for EngineSink {
    fn drop(&mut self) {
        self.dispatcher.abort();
    }
}
