//! Simulates a pipeline with three sinks, which hang, fail, refuse an event or are slow, through stops and crashes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tailpost_config::{CommitPolicy, Pipeline, SinkConfig};
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::batch::LogBatch;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::event::{Change, ChangeEvent, LogMessage};
use tailpost_core::position::{
    Checkpoint, EventPosition, Lsn, Partial, Position, PostgresEventPosition, PostgresPosition,
};
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_facts::{Obstacle, PipelineHandles};
use tailpost_sink::{ExactlyOnce, FenceFuture, ReturnReason, ReturnedRecord, Sink, SinkError, send_as_plain_record};
use tailpost_source::{LogChannel, SourceError, SourceOptions};
use tailpost_stores::checkpoints::{CheckpointError, CheckpointStore};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::number;
use super::rng::Rng;
use crate::relay::tests::{batch, pipeline_with_sinks};
use crate::supervisor::{PartsFactory, SinkIndex, Supervisor};

const SEEDS: u64 = 100;
const KEYS: u64 = 5;
const EVENTS: u64 = 120;
/// The log has one event in each such period, in milliseconds.
const PACE: u64 = 100;
/// A long fault ends here. That leaves the healthy sinks ample time for all events.
const LAST_FAULT_END: u64 = 90_000;
/// A slow sink has caught up by then, even after its longest wait for a restart.
const END: u64 = 200_000;

#[derive(Debug, Default)]
struct Target {
    latency: u64,
    outage: Range<u64>,
    /// Whether an outage fails the sink. Otherwise the sink hangs.
    fails: bool,
    /// An event that is refused until this time.
    refused: Option<(u64, u64)>,
    delivered: Vec<u64>,
    /// When the last new event arrived.
    completed_at: u64,
}

struct World {
    pipeline: Pipeline,
    targets: Vec<Target>,
    /// The size of each event's part of the log. A large one brings the limits within reach.
    stride: u64,
    batch: u64,
    saved: Checkpoint,
    /// The time at which the present process began, by the world's clock and by its own.
    began: (u64, Instant),
    violation: Option<String>,
}

impl World {
    fn now(&self) -> u64 {
        self.began.0 + self.began.1.elapsed().as_millis() as u64
    }

    fn is_required(&self, sink: SinkIndex) -> bool {
        let is_marked = sink == 0 || self.pipeline.further_sinks[sink - 1].required;
        is_marked && self.pipeline.commit_policy == CommitPolicy::Required
    }

    fn may_lose(&self, sink: SinkIndex) -> bool {
        self.stride > 1 && !self.is_required(sink)
    }

    fn has_long_outage(&self) -> bool {
        self.targets
            .iter()
            .any(|target| target.outage.end - target.outage.start > 10_000)
    }

    fn events_before(&self, checkpoint: &Checkpoint) -> u64 {
        let Position::Postgres(at) = &checkpoint.position else {
            panic!("{checkpoint}")
        };
        at.partial.map_or(at.base, |partial| partial.commit).0 / self.stride
    }

    fn deliver(&mut self, sink: SinkIndex, event: u64) {
        let (may_lose, now, target) = (self.may_lose(sink), self.now(), &mut self.targets[sink]);
        if !may_lose && event > KEYS && !target.delivered.contains(&(event - KEYS)) {
            self.violation = Some(format!("event {event} overtakes at sink {sink}"));
        }
        if !target.delivered.contains(&event) {
            target.completed_at = now;
        }
        target.delivered.push(event);
    }

    fn save(&mut self, checkpoint: &Checkpoint) {
        let (before, done) = (self.events_before(&self.saved), self.events_before(checkpoint));
        let quorum = match self.pipeline.commit_policy {
            CommitPolicy::Required => 0,
            CommitPolicy::Quorum(size) => size,
        };
        let is_kept = |event| {
            let has = |sink: &SinkIndex| self.targets[*sink].delivered.contains(&event);
            (0..3).filter(has).count() >= quorum && (0..3).all(|sink| has(&sink) || self.may_lose(sink))
        };
        if done < before || !(before + 1..=done).all(is_kept) {
            self.violation = Some(format!("the position moves from event {before} to {done}"));
        }
        self.saved = checkpoint.clone();
    }

    fn position(&self, events: u64) -> Checkpoint {
        Checkpoint::without_history(Position::Postgres(PostgresPosition::at_lsn(
            7,
            1,
            Lsn(events * self.stride),
        )))
    }

    fn event(&self, number: u64) -> ChangeEvent {
        let (commit, key) = (Lsn(number * self.stride), number % KEYS);
        ChangeEvent {
            position: EventPosition::Postgres(PostgresEventPosition {
                base: Lsn(commit.0 - self.stride),
                partial: Some(Partial {
                    commit,
                    change: commit,
                    index: 0,
                }),
                last_event_end: Lsn::ZERO,
                xid: Some(1),
                stamp: 0,
            }),
            change: Change::Message(LogMessage {
                prefix: Arc::from("o"),
                content: format!(r#"{{"aggregate_id": {key}, "payload": {number}}}"#).into(),
            }),
            // The events are an hour apart, as in an old backlog, if no outage is long enough to reach the limit of time.
            commit_time_us: if self.has_long_outage() {
                0
            } else {
                number.cast_signed() * 3_600_000_000
            },
            ..batch(1..=1, None).events.remove(0)
        }
    }
}

#[derive(Clone)]
struct Parts {
    world: Arc<Mutex<World>>,
    handles: Arc<PipelineHandles>,
}

impl Parts {
    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    /// Delivers the records of one sink in their order.
    async fn serve(self, sink: SinkIndex, mut records: mpsc::Receiver<(Seq, u64)>, acks: Acks) {
        let (latency, outage, fails) = {
            let target = &self.world().targets[sink];
            (target.latency, target.outage.clone(), target.fails)
        };
        let (obstacles, mut has_failed) = (&self.handles.sinks[sink].obstacles, false);
        obstacles.set(Obstacle::Sink, None);
        while let Some((seq, event)) = records.recv().await {
            sleep(Duration::from_millis(latency)).await;
            let now = self.world().now();
            has_failed |= fails && outage.contains(&now);
            if has_failed {
                acks.report_failed(seq, DeliveryError::unavailable("down".to_owned()));
                continue;
            }
            if outage.contains(&now) {
                obstacles.set(Obstacle::Sink, Some("down".into()));
                sleep(Duration::from_millis(outage.end - now)).await;
                obstacles.set(Obstacle::Sink, None);
            }
            self.world().deliver(sink, event);
            acks.report_acked(seq);
        }
    }
}

impl CheckpointStore for Parts {
    fn is_shared(&self) -> bool {
        self.world().pipeline.sink.is_exactly_once()
    }

    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        Ok(Some(self.world().saved.clone()))
    }

    async fn save(&mut self, position: &Checkpoint) -> Result<(), CheckpointError> {
        if !self.is_shared() {
            self.world().save(position);
        }
        Ok(())
    }
}

impl PartsFactory for Parts {
    type Store = Self;
    type Sink = TargetSink;

    fn open_checkpoint_store(&self) -> Result<Self, CheckpointError> {
        Ok(self.clone())
    }

    fn create_sink(&self, index: SinkIndex, acks: Acks) -> Result<TargetSink, SinkError> {
        let (records, received) = mpsc::channel(EVENTS as usize);
        Ok(TargetSink {
            _task: AbortOnDropHandle::new(tokio::spawn(self.clone().serve(index, received, acks.clone()))),
            uncommitted: (index == 0 && self.is_shared()).then(Vec::new),
            parts: self.clone(),
            index,
            records,
            acks,
        })
    }

    async fn run_source(&self, _options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        let from = log.resolve_start_position().await?.expect("a checkpoint");
        let mut read = self.world().events_before(&from);
        log.source_handle.record_stream_start();
        let stop = log.stop.clone();
        let stream = async {
            loop {
                let mut batch = {
                    let world = self.world();
                    let written = EVENTS.min(world.now() / PACE);
                    let (first, last) = (read + 1, written.min(read + world.batch));
                    read = last;
                    Some(LogBatch {
                        events: (first..=last).map(|number| world.event(number)).collect(),
                        end: world.position(last),
                        // PostgreSQL says so for each old event, also for the last one.
                        more_follows: last * PACE + 1000 < world.now(),
                        ..batch(0..=0, None)
                    })
                };
                let is_behind = read < EVENTS.min(self.world().now() / PACE);
                batch.take_if(|batch| batch.events.is_empty());
                if batch.is_some() {
                    log.batches.send_batch(&mut batch).await;
                }
                let pause = if read == EVENTS { END } else { PACE };
                sleep(Duration::from_millis(if is_behind { 1 } else { pause })).await;
            }
        };
        stop.run_until_cancelled(stream).await;
        log.close_and_await_last_checkpoint().await;
        Ok(())
    }
}

struct TargetSink {
    parts: Parts,
    index: SinkIndex,
    records: mpsc::Sender<(Seq, u64)>,
    acks: Acks,
    /// `None` unless the sink is transactional.
    uncommitted: Option<Vec<u64>>,
    _task: AbortOnDropHandle<()>,
}

impl Sink for TargetSink {
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        send_as_plain_record(outgoing, |record| {
            let event = str::from_utf8(record.value.as_ref().unwrap()).unwrap().parse().unwrap();
            let world = self.parts.world();
            let refused = world.targets[self.index].refused;
            if refused.is_some_and(|(refused, until)| refused == event && world.now() < until) {
                let kind = DeliveryErrorKind::Record(RecordFault::TooLarge);
                return Err(ReturnReason::Rejected(DeliveryError::new(kind, "large".to_owned())));
            }
            match &mut self.uncommitted {
                Some(events) => {
                    events.push(event);
                    self.acks.report_acked(seq);
                }
                None => self.records.try_send((seq, event)).unwrap(),
            }
            Ok(())
        })
    }

    fn as_exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        self.uncommitted.is_some().then_some(self)
    }

    async fn close(self, _deadline: Instant) -> Result<(), SinkError> {
        Ok(())
    }
}

impl ExactlyOnce for TargetSink {
    fn fence_older_instances(&mut self) -> FenceFuture<'_> {
        Box::pin(async { Ok(()) })
    }

    fn max_commit_delay(&self) -> Duration {
        Duration::from_secs(30)
    }

    fn commit(&mut self, seq: Seq, position: &Checkpoint) {
        let mut world = self.parts.world();
        for event in self.uncommitted.replace(Vec::new()).unwrap() {
            world.deliver(0, event);
        }
        world.save(position);
        self.acks.report_acked(seq);
        self.acks.report_committed_through(seq);
    }
}

fn make_world(rng: &mut Rng) -> World {
    let stride = rng.pick(&[1, 1, 1 << 25]);
    let (mut pipeline, is_exactly_once) = match rng.within(0..=3) {
        0 => (pipeline_with_sinks(&[true; 3], ""), false),
        1 => (pipeline_with_sinks(&[true, true, false], ""), false),
        2 => (
            pipeline_with_sinks(&[true; 3], ", commit_policy: {mode: quorum, quorum: 2}"),
            false,
        ),
        _ => (pipeline_with_sinks(&[true, false, false], ""), true),
    };
    if let SinkConfig::Kafka(kafka) = &mut pipeline.sink {
        kafka.exactly_once = is_exactly_once;
    }
    pipeline.delivery.max_in_flight_events = rng.pick(&[2, 8]);
    pipeline.delivery.max_in_flight_bytes = rng.pick(&[1500, 6000, 1 << 20]);
    pipeline.restart.jitter = (1.0, 1.0);
    let targets = Vec::from_iter((0..3).map(|sink| {
        let (begin, mut target) = (rng.within(0..=EVENTS * PACE), Target::default());
        let length = rng.pick(&[300, 3000, LAST_FAULT_END - begin]);
        match rng.within(0..=5) {
            // A hold beyond its limits halts the pipeline.
            0 if stride == 1 => target.refused = Some((begin / PACE, begin + length)),
            _ if sink == 0 && is_exactly_once => {}
            1 => target.latency = 400,
            2 | 3 => (target.outage, target.fails) = (begin..begin + length, rng.chance(500)),
            _ => target.latency = rng.within(0..=20),
        }
        target
    }));
    World {
        pipeline,
        targets,
        stride,
        batch: rng.pick(&[1, 4, 10]),
        saved: Checkpoint::without_history(Position::Postgres(PostgresPosition::at_lsn(7, 1, Lsn(0)))),
        began: (0, Instant::now()),
        violation: None,
    }
}

/// Runs one process from `now` until it crashes or is stopped at `end`. Returns the time after that.
fn run_process(world: &Arc<Mutex<World>>, now: u64, end: u64, crashes: bool) -> u64 {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(async {
            let pipeline = world.lock().unwrap().pipeline.clone();
            let (handles, stop) = (PipelineHandles::unobserved(&pipeline), CancellationToken::new());
            let parts = Parts {
                world: Arc::clone(world),
                handles: Arc::clone(&handles),
            };
            parts.world().began = (now, Instant::now());
            let mut run = Box::pin(Supervisor::new(parts.clone(), pipeline, &handles, stop.clone()).run());
            let ended = timeout(Duration::from_millis(end.saturating_sub(now)), &mut run).await;
            assert!(ended.is_err(), "the pipeline has ended by itself: {ended:?}");
            if !crashes {
                stop.cancel();
                timeout(Duration::from_secs(7), run)
                    .await
                    .expect("a stop ends")
                    .unwrap();
            }
            parts.world().now()
        })
}

fn simulate(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let world = Arc::new(Mutex::new(make_world(&mut rng)));
    let (mut now, mut has_crashed) = (0, false);
    for _ in 0..rng.within(0..=3) {
        let crashes = rng.chance(400);
        now = run_process(&world, now, now + rng.within(1..=8000), crashes);
        has_crashed |= crashes;
    }
    run_process(&world, now, END, false);
    let world = world.lock().unwrap();
    let check = |holds: bool, what: String| {
        holds
            .then_some(())
            .ok_or_else(|| format!("{what}: {:?}", world.targets))
    };
    check(world.violation.is_none(), format!("{:?}", world.violation))?;
    let is_at_end = world.events_before(&world.saved) == EVENTS && world.saved.history.frontiers.is_none();
    check(is_at_end, format!("the checkpoint ends at {}", world.saved))?;
    for (sink, target) in world.targets.iter().enumerate() {
        let is_well = target.outage.is_empty() && target.latency < PACE;
        let has_duplicates = BTreeSet::from_iter(&target.delivered).len() < target.delivered.len();
        let is_exactly_once = sink == 0 && world.pipeline.sink.is_exactly_once();
        let may_repeat = !is_exactly_once && (has_crashed || !is_well || world.may_lose(sink));
        check(may_repeat || !has_duplicates, format!("sink {sink} has duplicates"))?;
        let may_wait = !is_well || target.refused.is_some() || world.stride > 1;
        check(
            may_wait || target.completed_at < LAST_FAULT_END / 2,
            format!("sink {sink} has waited"),
        )?;
    }
    Ok(())
}

#[test]
fn a_healthy_sink_neither_waits_nor_gets_duplicates_and_a_sick_one_catches_up_in_order() {
    let from = number("TAILPOST_SIM_FROM", 0);
    for seed in from..from + number("TAILPOST_SIM_SEEDS", SEEDS) {
        let result = std::panic::catch_unwind(|| simulate(seed));
        assert!(matches!(result, Ok(Ok(()))), "seed {seed}: {result:?}");
    }
}
