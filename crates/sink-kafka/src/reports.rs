//! Polls a producer's reports about deliveries and connection problems.
//!
//! librdkafka frees a record on the thread that polls its report. Freeing is much cheaper on the thread that allocated
//! the record, and saves waking another thread. So the task that sends also polls. librdkafka writes to a pipe to
//! signal that reports are waiting.

use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rdkafka::producer::Producer as _;
use tailpost_clients::kafka::native::queue::{NativeQueue, SignalPipe, SignallingQueue};
use tokio::net::unix::pipe;

use super::producer::{NativeProducer, SharedProducer};
use super::record_producer::RecordProducer;

/// A producer, with the way to its reports.
pub(crate) struct DeliveryReportQueue {
    /// `None` for the direct producer, whose task reports by itself.
    native: Option<NativeReports>,
    pub(crate) client: SharedProducer,
    /// A report makes room for the next group of records.
    producer: Mutex<Box<dyn RecordProducer>>,
}

/// librdkafka's queue of reports, and the pipe that signals new ones.
struct NativeReports {
    // Declared first, so that the queue is dropped before its client.
    signalling: SignallingQueue,
    client: Arc<NativeProducer>,
    arrived: pipe::Receiver,
}

impl NativeReports {
    fn new(client: &Arc<NativeProducer>) -> io::Result<Self> {
        let (signal, arrived) = pipe::pipe()?;
        Ok(Self {
            signalling: SignallingQueue::new(NativeQueue::main_queue_of(client.client()), SignalPipe::new(signal)),
            client: Arc::clone(client),
            arrived,
        })
    }
}

impl DeliveryReportQueue {
    pub(crate) fn new(client: &SharedProducer, producer: Box<dyn RecordProducer>) -> io::Result<Self> {
        let reports = Self {
            native: client.native.as_ref().map(NativeReports::new).transpose()?,
            client: SharedProducer::clone(client),
            producer: Mutex::new(producer),
        };
        // librdkafka signals only a report that enters an empty queue, so empty the queue now.
        reports.drain_reports_and_send_queued_records();
        Ok(reports)
    }

    /// Handles all waiting reports. librdkafka signals no new report until the queue has been emptied.
    pub(crate) fn drain_reports_and_send_queued_records(&self) {
        let Some(native) = &self.native else { return };
        // Each poll handles one report, which covers a batch of records.
        while !native.signalling.queue.is_empty() {
            native.client.poll(Duration::ZERO);
        }
        self.lock_producer().poll();
    }

    pub(crate) fn lock_producer(&self) -> MutexGuard<'_, Box<dyn RecordProducer>> {
        self.producer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until librdkafka signals new reports, or a group is overdue. Cancel safe.
    pub(crate) async fn wait_for_reports_or_send_time(&self) {
        let room_at = self.lock_producer().next_poll_at();
        match room_at {
            Some(at) => drop(tokio::time::timeout_at(at, self.wait_for_report_signal()).await),
            None => self.wait_for_report_signal().await,
        }
    }

    async fn wait_for_report_signal(&self) {
        let Some(NativeReports { arrived, .. }) = &self.native else {
            return self.client.context().reported.notified().await;
        };
        // The signal may be for reports that were handled already. Such a wake-up is harmless: the next report is
        // signalled again.
        _ = arrived.readable().await;
        while matches!(arrived.try_read(&mut [0; 64]), Ok(1..)) {}
    }

    /// Handles reports while it awaits `other`, which may depend on them. Cancel safe if `other` is.
    pub(crate) async fn await_while_handling_reports<T>(&self, other: impl Future<Output = T>) -> T {
        tokio::pin!(other);
        loop {
            self.drain_reports_and_send_queued_records();
            tokio::select! {
                done = &mut other => return done,
                () = self.wait_for_reports_or_send_time() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use tailpost_facts::SinkHandles;

    use rdkafka::producer::{BaseRecord, PurgeConfig};
    use tailpost_config as config;
    use tailpost_core::acks::{Acks, Seq, SharedAckState};

    use super::super::producer::ProducerSettings;
    use super::*;

    fn acks() -> Acks {
        Acks(Arc::new(SharedAckState::new(100, false)))
    }

    /// Sends a record and purges it, which causes a delivery report.
    fn drop_one(producer: &SharedProducer, seq: usize) {
        let producer = producer.native.as_ref().unwrap();
        let record = BaseRecord::with_opaque_to("t", seq).payload("x").key("k");
        producer.send(record).map_err(|(error, _)| error).unwrap();
        producer.purge(PurgeConfig::default().queue());
    }

    /// Settings with an address at which no broker answers.
    fn settings(acks: &Acks) -> ProducerSettings {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("p.yaml");
        let text = "{apiVersion: tailpost/v1, kind: Pipeline, metadata: {name: p}, spec: {\
             source: {type: postgres, config: {id: s, dsn: 'postgres://u@h/d', slot: s, publication: p, outbox: {prefixes: [o]}}}, \
             processors: [{type: outbox, default_topic: t}], \
             sinks: [{type: kafka, config: {id: k, producer: librdkafka, brokers: '127.0.0.1:1'}}]}}";
        std::fs::write(&path, text).unwrap();
        let pipeline = config::load(&path, &HashMap::new()).unwrap().pipeline;
        let handles = SinkHandles::for_test();
        let config::SinkConfig::Kafka(kafka) = pipeline.sink else {
            panic!("a sink of type kafka")
        };
        ProducerSettings {
            config: Arc::new(kafka),
            max_events: 100,
            transactional: false,
            survives_refusals: false,
            names_partitions: false,
            assumed: Default::default(),
            acks: acks.clone(),
            handles,
        }
    }

    #[tokio::test]
    async fn each_delivery_report_wakes_the_waiting_task_and_records_the_result_of_its_record() {
        let acks = acks();
        let (producer, reports) = settings(&acks).create_producer(1_000_000).unwrap();
        // The first notifications are about the unreachable brokers. Later ones are about the records of each purge.
        for round in 0..3_usize {
            drop_one(&producer, round);
            let failed = loop {
                let failed = acks.0.take_failures();
                if failed.iter().any(|failure| failure.seq == Some(Seq(round as u64))) {
                    break failed;
                }
                reports.wait_for_reports_or_send_time().await;
                reports.drain_reports_and_send_queued_records();
            };
            assert_eq!(failed.len(), 1);
        }
    }

    #[tokio::test]
    async fn delivery_reports_are_handled_while_another_future_is_awaited() {
        let acks = acks();
        let (producer, reports) = settings(&acks).create_producer(1_000_000).unwrap();
        drop_one(&producer, 0);
        reports.await_while_handling_reports(acks.0.changed.notified()).await;
        assert_eq!(acks.0.take_failures().len(), 1);
    }
}
