//! The parts of a process that touch the world: checkpoint store, sink and source.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tailpost_clients::postgres::PostgresClientError;
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::position::Checkpoint;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_sink::{ExactlyOnce, FenceFuture, KafkaSinkError, ReturnedRecord, Sink, SinkError, send_as_plain_record};
use tailpost_source::{LogChannel, SourceError, SourceOptions};
use tailpost_source_postgres::PostgresError;
use tailpost_stores::checkpoints::{CheckpointError, CheckpointStore, FileStoreError, KafkaStoreError};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::log::Cursor;
use super::scenario::Mode;
use super::world::{Millis, ProcessId, Shared, World};
use crate::supervisor::SinkIndex;
use crate::supervisor::parts::PartsFactory;

/// How long records may wait for a commit.
const COMMITS_WITHIN: Duration = Duration::from_secs(30);

/// The context of each part of a process: the process's id, the world and the world's time.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) shared: Shared,
    pub(super) process: ProcessId,
    pub(super) began: Instant,
    pub(super) began_at: Millis,
}

impl Place {
    /// Locks the world, and sets its clock to this process's time.
    fn world(&self) -> std::sync::MutexGuard<'_, World> {
        let mut world = self.shared.lock();
        let elapsed = self.began.elapsed().as_millis();
        world.now = self.began_at + Millis::try_from(elapsed).unwrap();
        world
    }

    async fn delay(&self) {
        let millis = self.world().delay();
        sleep(Duration::from_millis(millis)).await;
    }

    /// Takes a step. Never returns if the process dies before the step.
    async fn step(&self, what: &str) {
        let alive = self.world().step(self.process, format_args!("{what}"));
        if !alive {
            dead().await;
        }
    }
}

/// Never returns, because a dead process does nothing more.
async fn dead() {
    std::future::pending().await
}

pub(super) struct SimulatedParts {
    pub(super) place: Place,
    pub(crate) mode: Mode,
}

impl PartsFactory for SimulatedParts {
    type Store = SimulatedStore;
    type Sink = SimulatedSink;

    fn open_checkpoint_store(&self) -> Result<SimulatedStore, CheckpointError> {
        Ok(SimulatedStore {
            place: self.place.clone(),
            mode: self.mode,
            epoch: 0,
        })
    }

    fn create_sink(&self, _sink_index: SinkIndex, acks: Acks) -> Result<SimulatedSink, SinkError> {
        let (producer, ready) = self.place.world().new_producer(self.place.process, acks);
        Ok(SimulatedSink {
            place: self.place.clone(),
            producer,
            ready,
            commits: self.mode == Mode::ExactlyOnce,
        })
    }

    async fn run_source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        Connection::run(self.place.clone(), options, log).await
    }
}

/// Keeps the checkpoint in the world.
pub(super) struct SimulatedStore {
    place: Place,
    mode: Mode,
    epoch: u64,
}

impl SimulatedStore {
    fn unwell(action: &str) -> CheckpointError {
        CheckpointError::File(FileStoreError::Save {
            path: PathBuf::from(action),
            source: io::Error::other("simulated"),
        })
    }
}

impl CheckpointStore for SimulatedStore {
    fn is_shared(&self) -> bool {
        self.mode.is_shared()
    }

    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        self.place.delay().await;
        self.place.step("load").await;
        if self.is_shared() && self.place.world().fault(|odds| odds.load) {
            return Err(Self::unwell("load"));
        }
        {
            let mut world = self.place.world();
            world.saved.epoch += 1;
            self.epoch = world.saved.epoch;
        }
        self.place.delay().await;
        Ok(self.place.world().load(self.place.process))
    }

    async fn save(&mut self, position: &Checkpoint) -> Result<(), CheckpointError> {
        if self.mode == Mode::ExactlyOnce {
            return Ok(());
        }
        {
            let mut world = self.place.world();
            let done = world.log.done(position);
            world.note(format_args!("to be saved: {position}"));
            world.check_settled(done, "to be saved");
        }
        self.place.step("begin to save").await;
        self.place.delay().await;
        if self.place.world().fault(|odds| odds.save) {
            return Err(Self::unwell("save"));
        }
        self.place.step("save").await;
        let lost = {
            let mut world = self.place.world();
            if self.is_shared() && world.saved.epoch != self.epoch {
                world.note(format_args!("the save is fenced"));
                return Err(CheckpointError::Kafka(KafkaStoreError::Fenced {
                    topic: "c".to_owned(),
                    reason: "simulated".into(),
                }));
            }
            world.make_saved(position);
            world.fault(|odds| odds.save)
        };
        self.place.delay().await;
        self.place.step("save answered").await;
        if lost {
            Err(Self::unwell("hear of the save"))
        } else {
            Ok(())
        }
    }
}

/// The sink, which owns one simulated producer.
pub(super) struct SimulatedSink {
    place: Place,
    producer: u64,
    ready: Arc<Notify>,
    commits: bool,
}

impl SimulatedSink {
    async fn claim(&mut self) -> Result<(), SinkError> {
        self.place.delay().await;
        self.place.step("claim").await;
        {
            let mut world = self.place.world();
            if world.fault(|odds| odds.load) {
                let reason = "simulated".to_owned();
                let action = "claim";
                return Err(KafkaSinkError::Transaction {
                    action,
                    reason: reason.into(),
                }
                .into());
            }
            world.claim(self.producer);
        }
        self.place.delay().await;
        Ok(())
    }
}

impl ExactlyOnce for SimulatedSink {
    fn fence_older_instances(&mut self) -> FenceFuture<'_> {
        Box::pin(self.claim())
    }

    fn max_commit_delay(&self) -> Duration {
        COMMITS_WITHIN
    }

    fn commit(&mut self, seq: Seq, position: &Checkpoint) {
        self.place.world().begin_commit(self.producer, seq, position);
    }
}

impl Sink for SimulatedSink {
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        send_as_plain_record(outgoing, |record| self.place.world().send(self.producer, seq, record))
    }

    fn as_exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        self.commits.then_some(self)
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        loop {
            let told = self.place.world().broker.ready(self.producer);
            match told {
                Some(told) => return told,
                None => self.ready.notified().await,
            }
        }
    }

    async fn close(self, _deadline: Instant) -> Result<(), SinkError> {
        Ok(())
    }
}

impl Drop for SimulatedSink {
    fn drop(&mut self) {
        self.place.shared.lock().close(self.producer);
    }
}

/// One connection of the source. Dropping it closes the connection in the world.
struct Connection {
    place: Place,
    number: u64,
    gone: Arc<Notify>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.place.shared.lock().disconnect(self.number);
    }
}

impl Connection {
    async fn run(place: Place, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        place.delay().await;
        place.step("connect").await;
        if place.world().fault(|odds| odds.connect) {
            return Err(PostgresError::Client(PostgresClientError::Closed).into());
        }
        let (number, gone) = place.world().connect(place.process);
        let connection = Self { place, number, gone };
        let claimed = log.is_start_position_known();
        let from = if claimed {
            let from = log.resolve_start_position().await?;
            connection.lock().await?;
            from
        } else {
            connection.lock().await?;
            tokio::select! {
                biased; // the answer is useless after a stop, or once the lock is lost
                // Like the source for MongoDB, keep the lock to the session's end without asking where to begin.
                () = log.stop.clone().cancelled_owned() => {
                    while log.confirmed.changed().await.is_ok() {}
                    return Ok(());
                }
                () = connection.gone.notified() => return Err(PostgresError::Client(PostgresClientError::Closed).into()),
                from = log.resolve_start_position() => from?,
            }
        };
        connection.place.delay().await;
        let cursor = {
            let mut world = connection.place.world();
            match world.start_streaming(number, from.as_ref()) {
                // The lock was lost after the source asked where to begin.
                Err(error @ PostgresError::Client(PostgresClientError::Closed)) if !claimed => {
                    return Err(SourceError::TakenOver(Box::new(error.into())));
                }
                started => started?,
            }
            world.note(format_args!("connection {number} streams from {from:?}"));
            world.log.cursor(from.as_ref())
        };
        log.source_handle.record_stream_start();
        connection.stream(cursor, options, log).await
    }

    async fn lock(&self) -> Result<(), PostgresError> {
        self.place.delay().await;
        self.place.step("lock").await;
        self.place.world().lock_source(self.number)
    }

    async fn stream(self, mut cursor: Cursor, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        // The previous connection may have broken before it confirmed the saved position.
        self.confirm(log, &cursor)?;
        loop {
            let pause = self.pause(&cursor);
            tokio::select! {
                biased; // stop first, then requests to the connection, then the log
                () = log.stop.cancelled() => break,
                () = self.gone.notified() => return Err(PostgresError::Client(PostgresClientError::Closed).into()),
                Ok(()) = log.confirmed.changed() => {
                    self.confirm(log, &cursor)?;
                    continue;
                }
                () = sleep(pause) => {}
            }
            let mut batch = {
                let mut world = self.place.world();
                if world.fault(|odds| odds.disconnect) {
                    return Err(PostgresError::Client(PostgresClientError::Closed).into());
                }
                let max = world.scenario.batch;
                let limit = world.rng.within(1..=max) as usize;
                let (now, read) = (world.now, Arc::clone(&world.log));
                read.read(&mut cursor, now, limit)
            };
            if let Some(batch) = &batch {
                let (count, end) = (batch.events.len(), &batch.end);
                self.place.world().note(format_args!("a batch of {count} up to {end}"));
            }
            let since = Instant::now();
            while batch.is_some() {
                tokio::select! {
                    biased; // stop first, then room in the channel, which ends the wait
                    () = log.stop.cancelled() => break,
                    () = log.batches.send_batch(&mut batch) => {}
                    () = self.gone.notified() => return Err(PostgresError::Client(PostgresClientError::Closed).into()),
                    Ok(()) = log.confirmed.changed() => self.confirm(log, &cursor)?,
                    () = tokio::time::sleep_until(since + options.stall_timeout) => {
                        drop(self);
                        tokio::select! {
                            biased; // a stop ends the wait
                            () = log.stop.cancelled() => {}
                            () = log.batches.send_batch(&mut batch) => {}
                        }
                        let stalled = since.elapsed();
                        return Err(PostgresError::Stalled { stalled }.into());
                    }
                }
            }
        }
        log.batches.close();
        self.leave(cursor, log).await
    }

    /// Keeps the connection until the last position was saved and confirmed.
    async fn leave(self, cursor: Cursor, log: &mut LogChannel) -> Result<(), SourceError> {
        loop {
            tokio::select! {
                biased; // confirm the saved position while the connection is still open
                changed = log.confirmed.changed() => match changed {
                    Ok(()) => self.confirm(log, &cursor)?,
                    Err(_) => return Ok(()),
                },
                () = self.gone.notified() => return Err(PostgresError::Client(PostgresClientError::Closed).into()),
            }
        }
    }

    /// Time to wait before the next read of the log.
    fn pause(&self, cursor: &Cursor) -> Duration {
        let mut world = self.place.world();
        let now = world.now;
        let pause = match world.log.next_at(cursor) {
            Some(at) if at <= now => world.delay(),
            Some(at) => (at - now).min(1000),
            None => 1000,
        };
        Duration::from_millis(pause)
    }

    /// Confirms the saved position to the server, but only up to the whole units that this connection has read.
    fn confirm(&self, log: &mut LogChannel, cursor: &Cursor) -> Result<(), SourceError> {
        let confirmed = log.confirmed.borrow_and_update().clone();
        if let Some(position) = confirmed {
            self.place.world().confirm(self.number, &position, cursor.units())?;
        }
        Ok(())
    }
}
