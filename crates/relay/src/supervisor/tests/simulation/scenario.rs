//! The scenario that a seed generates: a pipeline, a log, and the probability of each fault.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tailpost_config as config;
use tailpost_config::{
    BackoffConfig, DeliveryConfig, ErrorPolicies, ErrorPolicy, HoldPolicies, OnFenced, OversizedDeadLetter, Pipeline,
};
use tailpost_facts::Totals;

use super::log::{Flavor, Kind, Log, Size};
use super::rng::Rng;
use super::world::{Action, Millis};

/// Where the checkpoint is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// In a file on one machine.
    File,
    /// In a store from which any machine can resume.
    Shared,
    /// In the same transaction as the records.
    ExactlyOnce,
}

impl Mode {
    pub(super) fn is_shared(self) -> bool {
        self != Self::File
    }
}

/// The probability of each fault, per thousand.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Odds {
    /// An operation takes seconds.
    pub(super) slow: u64,
    pub(super) not_ready: u64,
    /// A batch fails.
    pub(super) fail: u64,
    /// A producer breaks.
    pub(super) broken: u64,
    /// A commit fails, or its outcome is unknown.
    pub(super) commit: u64,
    /// A transaction times out.
    pub(super) expire: u64,
    pub(super) connect: u64,
    pub(super) disconnect: u64,
    pub(super) save: u64,
    /// Claiming or reading the checkpoint fails.
    pub(super) load: u64,
}

/// The pipeline, the log and the faults of one run.
#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(crate) mode: Mode,
    pub(super) pipeline: Pipeline,
    pub(super) log: Arc<Log>,
    pub(super) odds: Odds,
    /// Step numbers. The process that would take such a step dies just before it.
    pub(super) crashes: BTreeSet<u64>,
    pub(super) actions: Vec<(Millis, Action)>,
    /// Number of machines that run the pipeline.
    pub(super) hosts: usize,
    /// Maximum number of changes in a batch.
    pub(super) batch: u64,
    /// The time after which no more faults occur.
    pub(super) calm_at: Millis,
}

impl Scenario {
    pub(super) fn of(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mode = rng.pick(&[Mode::File, Mode::Shared, Mode::ExactlyOnce]);
        let flavor = rng.pick(&[Flavor::Postgres, Flavor::Postgres, Flavor::Mysql]);
        let size = Size {
            units: rng.within(3..=25),
            changes: rng.within(1..=6),
            huge: if rng.chance(150) { rng.within(20..=150) } else { 0 },
            bad: if rng.chance(500) { rng.within(10..=300) } else { 0 },
            keys: rng.within(1..=5),
            gap: rng.pick(&[10, 200, 1500]),
        };
        let log = Log::new(&mut rng, flavor, size);
        // A run enables only some kinds of fault: with all of them, few runs would get far.
        let mut odds = |max: u64| if rng.chance(400) { rng.within(1..=max) } else { 0 };
        let odds = Odds {
            slow: odds(60),
            not_ready: odds(100),
            fail: odds(100),
            broken: odds(30),
            commit: odds(200),
            expire: odds(100),
            connect: odds(300),
            disconnect: odds(100),
            save: odds(300),
            load: odds(300),
        };
        let events = log.changes().len() as u64;
        let crashes = if rng.chance(500) {
            (0..rng.within(1..=4))
                .map(|_| rng.within(1..=30 + events * 5))
                .collect()
        } else {
            BTreeSet::new()
        };
        let hosts = if mode.is_shared() && rng.chance(400) { 2 } else { 1 };
        let span = log.last_at() + 20_000;
        let mut actions = vec![(0, Action::Start { host: 0 })];
        if hosts > 1 {
            actions.push((rng.within(0..=span / 2), Action::Start { host: 1 }));
        }
        for _ in 0..if rng.chance(400) { rng.within(1..=4) } else { 0 } {
            let host = rng.within(0..=hosts as u64 - 1) as usize;
            let action = match rng.within(0..=2) {
                0 => Action::Stop { host },
                1 => Action::Freeze {
                    host,
                    millis: rng.within(1..=30_000),
                },
                _ => Action::Cut { host },
            };
            actions.push((rng.within(0..=span), action));
        }
        for _ in 0..if rng.chance(300) { rng.within(1..=4) } else { 0 } {
            let host = rng.within(0..=hosts as u64 - 1) as usize;
            let millis = rng.within(1..=20_000);
            actions.push((rng.within(0..=span), Action::Pause { host, millis }));
        }
        let mut pipeline = pipeline().clone();
        pipeline.errors = policies(&mut rng);
        pipeline.delivery = DeliveryConfig {
            max_in_flight_events: rng.pick(&[1, 2, 3, 8, 64, 1000]),
            max_in_flight_bytes: rng.pick(&[1, 3000, 1 << 20]),
            drain_timeout: Duration::from_millis(rng.pick(&[0, 300, 5000])),
            stall_timeout: Duration::from_millis(rng.pick(&[1000, 5000, 60_000])),
            transaction_interval: Duration::from_millis(rng.pick(&[1, 50, 1000])),
            ..pipeline.delivery
        };
        if let Some(dead_letter) = &mut pipeline.dead_letter {
            dead_letter.oversized = rng.pick(&[OversizedDeadLetter::Halt, OversizedDeadLetter::Stub]);
        }
        let config::SinkConfig::Kafka(kafka) = &mut pipeline.sink else {
            panic!("the scenario's sink is of type kafka")
        };
        kafka.exactly_once = mode == Mode::ExactlyOnce;
        kafka.on_fenced = rng.pick(&[OnFenced::StandBy, OnFenced::Stop]);
        let batch = rng.pick(&[1, 3, 10, 100]);
        if size.bad > 0 && rng.chance(500) {
            let halt = ErrorPolicy::Halt;
            pipeline.errors = ErrorPolicies {
                invalid: halt,
                unroutable: halt,
                rejected: halt,
            };
            pipeline.holds = HoldPolicies {
                invalid: true,
                unroutable: true,
                rejected: true,
            };
            actions.push((rng.within(0..=span), Action::Repair));
        }
        Self {
            seed,
            mode,
            pipeline,
            odds,
            crashes,
            actions,
            hosts,
            batch,
            calm_at: span,
            log: Arc::new(log),
        }
    }

    /// Whether a bad change holds its key, until [`Action::Repair`].
    pub(super) fn holds(&self) -> bool {
        self.pipeline.holds.any()
    }

    /// Whether an instance stops when it is fenced repeatedly.
    pub(super) fn ends_when_fenced(&self) -> bool {
        let kafka = self.pipeline.sink.as_kafka();
        kafka.is_some_and(|kafka| kafka.on_fenced == OnFenced::Stop)
    }

    /// Whether a dead letter that is too large is stored as a stub, without its payload.
    pub(super) fn has_stubs(&self) -> bool {
        let dead_letter = self.pipeline.dead_letter.as_ref();
        dead_letter.is_some_and(|dead_letter| dead_letter.oversized == OversizedDeadLetter::Stub)
    }

    /// Checks the counters of a process at the end of a run: every received event must be settled. `began` is the
    /// number of changes before the process's first checkpoint.
    pub(super) fn check_account(&self, totals: &Totals, began: Option<usize>) -> Result<(), String> {
        // Events that another instance took over still count as in flight in the old instance.
        if self.hosts > 1 {
            return Ok(());
        }
        // A process that has just started has not read the checkpoint yet.
        let Some(began) = began else { return Ok(()) };
        let come = (self.log.changes().len() - began) as u64;
        let (received, settled) = (totals.received, totals.finished_event_count());
        let tally = format!("{received} received, {settled} settled, of {come} behind {began}: {totals:?}");
        if received != settled {
            return Err(format!("an account that is open: {tally}"));
        }
        // A single instance receives each event exactly once, with two exceptions. Changes that are not selected can be
        // read again if a session begins inside a batch. After a failed save to a shared store, events that were
        // already counted come again.
        let foreign = self.log.changes().iter().any(|change| change.kind == Kind::Foreign);
        // A process that starts during a hold leaves the settled changes out.
        let exact = !foreign && self.mode != Mode::Shared && !self.holds();
        if exact && received != come {
            return Err(format!("an account that is wrong: {tally}"));
        }
        Ok(())
    }

    /// A small scenario whose only fault is one crash, just before this step.
    pub(super) fn with_one_crash(mode: Mode, step: u64) -> Self {
        let mut rng = Rng::new(17);
        let size = Size {
            units: 6,
            changes: 3,
            huge: 0,
            bad: 100,
            keys: 2,
            gap: 600,
        };
        let log = Log::new(&mut rng, Flavor::Postgres, size);
        let mut pipeline = pipeline().clone();
        pipeline.errors = ErrorPolicies {
            invalid: ErrorPolicy::Skip,
            unroutable: ErrorPolicy::Skip,
            rejected: ErrorPolicy::DeadLetter,
        };
        Self {
            seed: 17,
            mode,
            pipeline,
            odds: Odds::default(),
            crashes: BTreeSet::from([step]),
            actions: vec![(0, Action::Start { host: 0 })],
            hosts: 1,
            batch: 2,
            calm_at: log.last_at() + 5000,
            log: Arc::new(log),
        }
    }
}

fn policies(rng: &mut Rng) -> ErrorPolicies {
    let choices = [ErrorPolicy::Skip, ErrorPolicy::DeadLetter, ErrorPolicy::Halt];
    ErrorPolicies {
        invalid: rng.pick(&choices),
        unroutable: rng.pick(&choices),
        rejected: rng.pick(&choices),
    }
}

/// The pipeline settings that all scenarios share.
fn pipeline() -> &'static Pipeline {
    static PIPELINE: OnceLock<Pipeline> = OnceLock::new();
    const TEXT: &str = "\
        {apiVersion: tailpost/v1, kind: Pipeline, metadata: {name: p}, spec: {\
        source: {type: postgres, config: {id: s, dsn: 'postgres://u@h/d', slot: s, publication: p, outbox: {prefixes: [o]}}}, \
        processors: [{type: outbox, default_topic: t, raw_payload: true, allow_non_transactional: true}], \
        sinks: [{type: kafka, config: {id: k, brokers: 'h:1'}}], \
        dead_letter: {type: kafka, config: {topic: dead}}}}";
    PIPELINE.get_or_init(|| {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("p.yaml");
        std::fs::write(&path, TEXT).unwrap();
        let mut pipeline = config::load(&path, &HashMap::new()).unwrap().pipeline;
        pipeline.holds = HoldPolicies::default();
        // No jitter, because the seed does not control it.
        pipeline.restart = BackoffConfig {
            base_delay: Duration::from_millis(50),
            max_delay: Duration::from_secs(5),
            multiplier: 2.0,
            jitter: (1.0, 1.0),
        };
        pipeline
    })
}
