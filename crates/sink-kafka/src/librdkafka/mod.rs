//! The default producer: librdkafka's, idempotent and with acks=all. It shares its client with the sink's look-ups.
//!
//! librdkafka puts one partition into each request. Most modules here make up for that.

mod first_record;
mod group_limit;
mod linger;
mod partition_queues;
pub(crate) mod pipelining;
mod spreading;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use linger::FlushTrigger;
use partition_queues::PartitionQueues;
use pipelining::in_flight_limit_overrides;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{Producer as _, PurgeConfig};
use spreading::{ExtraProducerParts, ExtraProducers};
use tailpost_clients::kafka::native::queue::SignalPipe;
use tailpost_clients::kafka::native::topic_handle::TopicHandle;
use tailpost_clients::kafka::transaction;
use tailpost_clients::kafka::transaction::TransactionError;
use tailpost_core::record::Record;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

use super::exactly_once::committing::TransactionCall;
use super::producer::{ProducerSettings, SharedProducer};
use super::record_producer::{RecordProducer, TransactionTask};
use super::topic_writer::TopicWriter;

pub(crate) struct LibrdkafkaProducer {
    queues: PartitionQueues,
    client: SharedProducer,
    /// `None` if the user sets the linger time, or the sink uses transactions.
    flush_trigger: Option<FlushTrigger>,
    transactional_id: String,
    /// Stops the retries of a running transaction call.
    is_over: Arc<AtomicBool>,
}

impl LibrdkafkaProducer {
    pub(crate) fn new(
        settings: &ProducerSettings,
        batch_size: u64,
        client: &SharedProducer,
        signal: &SignalPipe,
    ) -> Self {
        // A transaction has one producer. A `client_conf` that limits the requests in flight also keeps one.
        let stays_alone = settings.transactional
            || settings.survives_refusals
            || in_flight_limit_overrides(&settings.config).is_empty();
        let extras = (!stays_alone).then(|| {
            ExtraProducers::new(ExtraProducerParts {
                settings: settings.clone(),
                batch_size,
                main: Arc::clone(client.context()),
                signal: signal.clone(),
            })
        });
        Self {
            queues: PartitionQueues::new(extras, settings.transactional),
            client: Arc::clone(client),
            flush_trigger: (!settings.has_fixed_linger()).then(FlushTrigger::default),
            transactional_id: settings.config.transactional_id.clone(),
            is_over: Arc::default(),
        }
    }
}

impl RecordProducer for LibrdkafkaProducer {
    fn send(&mut self, topic: &mut TopicWriter, record: &mut Record, opaque: usize) -> Result<(), KafkaError> {
        self.queues.send_or_hold(topic, record, opaque)
    }

    fn send_at_once(&mut self, record: &Record, opaque: usize) -> Result<(), KafkaError> {
        TopicHandle::new(&self.client, &record.topic)?.send(record, record.partition, opaque)
    }

    fn flush(&mut self) {
        self.queues.send_ready_record_groups(self.client.context());
        if let Some(flush_trigger) = &self.flush_trigger {
            if std::mem::take(&mut self.queues.needs_flush) {
                flush_trigger.start_flush(&self.client);
            }
            self.queues
                .extras
                .iter_mut()
                .for_each(ExtraProducers::flush_new_records);
        }
    }

    fn poll(&mut self) {
        self.queues.extras.iter_mut().for_each(ExtraProducers::poll);
        self.queues.send_ready_record_groups(self.client.context());
    }

    fn next_poll_at(&self) -> Option<Instant> {
        self.queues.next_send_attempt_at()
    }

    /// Only the main producer has learnt the new partitions.
    fn note_new_partitions(&mut self) {
        self.queues.close_extra_producers();
    }

    fn stop_holding_records(&mut self) {
        self.queues.release_transaction();
    }

    fn add_checkpoint(&mut self, checkpoint: &Record, opaque: usize) -> Result<(), TransactionError> {
        self.queues.send_all_before_commit(self.client.context());
        let Err(error) = self.send_at_once(checkpoint, opaque) else {
            return Ok(());
        };
        // A failed transaction accepts no more records. Trying to begin a new one returns the cause of the failure.
        if matches!(
            error.rdkafka_error_code(),
            Some(RDKafkaErrorCode::State | RDKafkaErrorCode::Fatal)
        ) {
            transaction::begin(&**self.client)?;
        }
        Err(error.into())
    }

    fn start_call(&mut self, call: TransactionCall, timeout: Option<Duration>) -> TransactionTask {
        let (client, is_over, id) = (
            Arc::clone(&self.client),
            Arc::clone(&self.is_over),
            self.transactional_id.clone(),
        );
        spawn_blocking(move || transactions::call_and_begin_next(call, &client, &id, &is_over, timeout))
    }

    fn stop_retrying_call(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    fn start_abort(&mut self, timeout: Duration) -> TransactionTask {
        let client = Arc::clone(&self.client);
        spawn_blocking(move || transaction::abort(&**client, timeout))
    }

    /// Other threads may hold the client for a while, and it would go on sending.
    fn stop(&mut self) -> Vec<JoinHandle<()>> {
        self.client.purge(PurgeConfig::default().queue().inflight());
        self.queues.close_extra_producers()
    }
}

impl Drop for LibrdkafkaProducer {
    fn drop(&mut self) {
        self.stop_retrying_call();
    }
}
