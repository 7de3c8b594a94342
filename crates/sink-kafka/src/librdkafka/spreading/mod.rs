//! Spreads the partitions of replicated topics over several producers.
//!
//! librdkafka puts one partition into each request, and has one connection to each broker. A broker answers a
//! connection's requests one after the other, and waits for its replicas in each. So one producer gets only one
//! partition through in each replication round. Further producers bring further connections.
//!
//! The order holds because a partition has one group in flight, and chooses its producer only between two groups. All
//! producers report to one context, so a failure of one stops the groups of all.
//!
//! This module can go once librdkafka sends several partitions in a request (its issue 1700). Without it,
//! `partition_queues` gives every group to the main producer.

mod connections;
mod demand;
mod extra_producer;

use std::sync::Arc;
use std::time::Duration;

use connections::ConnectionLoads;
pub(super) use connections::{Connection, ProducerRange};
use demand::ProducerDemand;
pub(super) use extra_producer::ExtraProducerParts;
use extra_producer::{ExtraProducer, ExtraProducerError};
use tailpost_clients::kafka::native::topic_handle::TopicHandle;
use tailpost_core::report::{diagnosis, log_failure};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::client::configured_client_property;

/// The most producers of one sink, including the main one.
const MAX_PRODUCERS: usize = 8;
/// The most threads that the extra producers of all pipelines have together.
const MAX_THREADS: usize = 128;
/// A producer has a thread for each broker, and this many more.
const OWN_THREADS: u32 = 2;
/// An extra producer stays this long after it was last needed, because the brokers remember each new one for a day.
const KEEP_UNNEEDED: Duration = Duration::from_secs(10 * 60);
/// The pause after a producer could not be added.
const CONNECT_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// The interval between two looks for producers that are not needed, or get no answer.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While a connection gets no answer, the producers ask for metadata again after this many looks.
const LOOKS_BETWEEN_QUESTIONS: u32 = 3;
/// The sink restarts if a connection gets no answer for this many looks, and no cause is known. That is longer than the
/// election of a new leader takes, and than the 45 s for which a leader may wait for a slow replica.
const MAX_SILENT_LOOKS: u32 = 50;

/// The threads that extra producers may still start. All pipelines share them.
struct ThreadBudget(Arc<Semaphore>);

impl Default for ThreadBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_THREADS)))
    }
}

/// The producers beside a sink's main one.
pub(super) struct ExtraProducers {
    parts: ExtraProducerParts,
    /// The first of these has the number 1.
    producers: Vec<ExtraProducer>,
    /// Number of producers that get new groups, including the main one. The others are closed when they are idle.
    in_use: usize,
    connecting: Option<oneshot::Receiver<Result<ExtraProducer, ExtraProducerError>>>,
    /// When the last attempt to add a producer failed; `None` if it succeeded.
    failed_at: Option<Instant>,
    threads: Arc<Semaphore>,
    keep_unneeded: Duration,
    demand: ProducerDemand,
    loads: ConnectionLoads,
    looked_at: Instant,
    /// Number of looks in a row at which a connection was silent, and no cause was known.
    unexplained_looks: u32,
}

impl ExtraProducers {
    pub(super) fn new(parts: ExtraProducerParts) -> Self {
        let kafka = &parts.settings.config;
        let now = Instant::now();
        let idle_ms = configured_client_property(kafka, &["connections.max.idle.ms"]).and_then(|ms| ms.parse().ok());
        Self {
            threads: kafka.memory.with_shared_cache(|ThreadBudget(left)| Arc::clone(left)),
            keep_unneeded: idle_ms
                .filter(|ms| *ms > 0)
                .map_or(KEEP_UNNEEDED, Duration::from_millis),
            parts,
            producers: Vec::new(),
            in_use: 1,
            connecting: None,
            failed_at: None,
            demand: ProducerDemand::new(now),
            loads: ConnectionLoads::default(),
            looked_at: now,
            unexplained_looks: 0,
        }
    }

    /// Chooses the connection for a partition's next group. The partition must have nothing in flight. Must be called
    /// within a runtime.
    pub(super) fn choose_connection(&mut self, topic: &Arc<str>, range: ProducerRange, last: Connection) -> Connection {
        let connection = self.loads.add_group(last, range, self.in_use);
        let now = Instant::now();
        self.demand
            .note_groups_at_one_broker(self.loads.groups_at_broker_of(connection), now);
        let may_connect = self.connecting.is_none() && self.failed_at.is_none_or(|at| now - at >= CONNECT_AGAIN_AFTER);
        if may_connect && self.demand.producers_needed_within(CHECK_INTERVAL, now) > 1 + self.producers.len() {
            self.start_connecting(topic);
        }
        connection
    }

    /// Returns the topic's handle for a group from this partition queue, and whether the group's first record must go
    /// alone; `None` if the main producer must send the group.
    pub(super) fn begin_group(
        &mut self,
        connection: Connection,
        topic: &Arc<str>,
        queue: usize,
    ) -> Option<(&TopicHandle, bool)> {
        let producer = self.producers.get_mut(connection.producer.checked_sub(1)?)?;
        producer.begin_group(topic, queue).ok()
    }

    /// Returns the connection on which the partition's leader has answered.
    pub(super) fn end_group(&mut self, sent_on: Connection, answering_broker: i32) -> Connection {
        self.loads.remove_group(sent_on, answering_broker)
    }

    /// Number of producers that get new groups, including the main one.
    pub(super) fn producers_in_use(&self) -> usize {
        self.in_use
    }

    /// Handles the waiting reports, and adds or closes producers. Must be called each second, within a runtime.
    pub(super) fn poll(&mut self) {
        let now = Instant::now();
        self.add_connected_producer();
        self.producers.iter().for_each(ExtraProducer::handle_reports);
        if now - self.looked_at >= CHECK_INTERVAL {
            self.looked_at = now;
            self.close_unneeded_producers(now);
            let silent_looks = self.loads.look_for_silent_connection();
            self.ask_brokers_if_silent(silent_looks);
            self.restart_sink_if_silent(silent_looks);
        }
    }

    pub(super) fn flush_new_records(&mut self) {
        self.producers.iter_mut().for_each(ExtraProducer::flush_new_records);
    }

    /// Closes all extra producers, and drops the records that they have in flight. Must be called within a runtime.
    pub(super) fn close_all(&mut self) -> Vec<JoinHandle<()>> {
        self.use_producers(1);
        self.connecting = None;
        self.producers.drain(..).map(close_in_background).collect()
    }

    fn start_connecting(&mut self, topic: &Arc<str>) {
        let threads = self.parts.main.bootstrap.broker_ids().len() as u32 + OWN_THREADS;
        let Ok(threads) = Arc::clone(&self.threads).try_acquire_many_owned(threads) else {
            return self.go_on_without_further_producer(&ExtraProducerError::NoThreads);
        };
        let (parts, leaders) = (self.parts.clone(), self.loads.brokers());
        let topic = Arc::clone(topic);
        let (sender, connecting) = oneshot::channel();
        // If the sink has ended meanwhile, this thread closes the producer.
        tokio::task::spawn_blocking(move || {
            drop(sender.send(ExtraProducer::connect(&parts, &topic, &leaders, threads)))
        });
        self.connecting = Some(connecting);
    }

    fn add_connected_producer(&mut self) {
        let Some(Ok(result)) = self.connecting.as_mut().map(oneshot::Receiver::try_recv) else {
            return;
        };
        self.connecting = None;
        match result {
            Ok(producer) => {
                self.producers.push(producer);
                self.use_producers(1 + self.producers.len());
                self.failed_at = None;
            }
            Err(error) => self.go_on_without_further_producer(&error),
        }
    }

    fn go_on_without_further_producer(&mut self, error: &ExtraProducerError) {
        if self.failed_at.replace(Instant::now()).is_none() {
            let status = &self.parts.settings.status;
            let (pipeline, sink, producers) = (&status.name, &status.sink, self.in_use);
            log_failure!(
                info,
                error = error,
                pipeline,
                sink,
                producers,
                "the sink goes on without a further Kafka producer"
            );
        }
    }

    fn use_producers(&mut self, count: usize) {
        self.in_use = count;
        self.parts.settings.status.set_producer_count(count);
    }

    fn close_unneeded_producers(&mut self, now: Instant) {
        let needed = self.demand.producers_needed_within(self.keep_unneeded, now);
        self.use_producers(needed.min(1 + self.producers.len()));
        while self.producers.len() >= needed
            && let Some(producer) = self.producers.pop_if(|producer| producer.is_idle())
        {
            close_in_background(producer);
        }
    }

    /// Makes the extra producers look for new leaders. `ask_each_broker_while_stalled` does this for the main producer.
    fn ask_brokers_if_silent(&self, silent_looks: u32) {
        if let Some(newest) = self.producers.last()
            && silent_looks > 0
            && silent_looks.is_multiple_of(LOOKS_BETWEEN_QUESTIONS)
        {
            for producer in &self.producers {
                newest.brokers.ask(producer.client());
            }
        }
    }

    /// A broker can refuse one producer's new connection while it serves the others. The next session begins with one
    /// producer, and adds only those that can connect.
    fn restart_sink_if_silent(&mut self, silent_looks: u32) {
        let main = &self.parts.main;
        let counts = !self.producers.is_empty() && !main.is_wait_explained();
        self.unexplained_looks = if counts {
            silent_looks.min(self.unexplained_looks + 1)
        } else {
            0
        };
        if self.unexplained_looks == MAX_SILENT_LOOKS {
            main.request_sink_restart(diagnosis!(
                "one of the connections to Kafka at {} has had no answer for {MAX_SILENT_LOOKS} s; the records in \
                 flight are sent again",
                main.bootstrap.brokers()
            ));
        }
    }
}

fn close_in_background(producer: ExtraProducer) -> JoinHandle<()> {
    producer.discard_records();
    tokio::task::spawn_blocking(move || drop(producer))
}
