//! The state that outlives a process: virtual time, the source's server, the checkpoint, the brokers, and the rule
//! checker.
//!
//! Every action with an effect outside a process is a numbered step. A scenario lists the steps before which a process
//! dies, so a crash can be tested before every step.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tailpost_config::ErrorPolicies;
use tailpost_core::position::{Checkpoint, Frontier};
use tokio::sync::Notify;

use super::broker::Broker;
use super::delivery::Delivery;
use super::log::{Kind, Log};
use super::rng::Rng;
use super::rules::Rules;
use super::scenario::{Mode, Odds, Scenario};
use super::server::Server;

/// Virtual milliseconds since the simulation began.
pub(super) type Millis = u64;

/// One run of the program, from its start to its end or death.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProcessId(pub(super) usize);

/// A handle to the world, shared by the driver and the parts of each process.
#[derive(Clone)]
pub(super) struct Shared(Arc<Mutex<World>>);

impl Shared {
    pub(super) fn new(world: World) -> Self {
        Self(Arc::new(Mutex::new(world)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An event that happens at its scheduled time, whatever the processes do.
#[derive(Debug)]
pub(super) enum Event {
    Delivery(Delivery),
    /// The server has noticed that a connection is gone.
    LockFreed {
        connection: u64,
    },
    Action(Action),
}

/// An action on a process from outside.
#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Start {
        host: usize,
    },
    /// Asks the process to stop.
    Stop {
        host: usize,
    },
    /// Suspends the whole process for `millis`, then wakes it.
    Freeze {
        host: usize,
        millis: Millis,
    },
    Thaw {
        host: usize,
    },
    /// An operator pauses the pipeline for `millis`.
    Pause {
        host: usize,
        millis: Millis,
    },
    Resume {
        host: usize,
    },
    /// The target takes all records from now on, and the pipeline file skips invalid events.
    Repair,
    /// Breaks the connection to the source.
    Cut {
        host: usize,
    },
}

/// The world's view of a process.
#[derive(Debug)]
pub(super) struct ProcessState {
    /// The error policies that the process was started with.
    pub(super) policies: ErrorPolicies,
    pub(super) dead: bool,
    pub(super) frozen: bool,
    /// Events that reach the frozen process when it wakes.
    pub(super) held: Vec<Event>,
    /// Number of changes before the checkpoint when the process first read it (`began`), and when it last read it
    /// (`floor`).
    pub(super) began: Option<usize>,
    pub(super) floor: usize,
}

/// The checkpoint's durable value.
#[derive(Debug, Default)]
pub(super) struct SavedPosition {
    pub(super) position: Option<Checkpoint>,
    pub(super) done: usize,
    /// Number of claims on a shared store. Only the last claimant may save.
    pub(super) epoch: u64,
}

/// All simulated state outside the processes.
pub(super) struct World {
    pub(super) scenario: Arc<Scenario>,
    pub(super) log: Arc<Log>,
    pub(super) rng: Rng,
    pub(super) now: Millis,
    /// True once no more faults occur.
    pub(super) calm: bool,
    queue: BTreeMap<(Millis, u64), Event>,
    queued: u64,
    /// The time until which the current process may run.
    pub(super) until: Millis,
    /// Interrupts the current process.
    pub(super) wake: Arc<Notify>,
    steps: u64,
    crashes: BTreeSet<u64>,
    pub(super) processes: Vec<ProcessState>,
    pub(super) server: Server,
    pub(super) saved: SavedPosition,
    pub(super) broker: Broker,
    pub(super) rules: Rules,
    pub(super) policies: ErrorPolicies,
    /// An unrecoverable fault was injected, which an operator will repair.
    pub(super) hopeless: bool,
    /// Whether [`Action::Repair`] has happened.
    pub(super) is_repaired: bool,
    violation: Option<String>,
    trace: Option<Vec<String>>,
}

impl World {
    pub(super) fn new(scenario: Arc<Scenario>, traced: bool) -> Self {
        let log = Arc::clone(&scenario.log);
        Self {
            rng: Rng::new(scenario.seed ^ 0xD1CE),
            now: 0,
            calm: false,
            queue: BTreeMap::new(),
            queued: 0,
            until: 0,
            wake: Arc::new(Notify::new()),
            steps: 0,
            crashes: scenario.crashes.clone(),
            processes: Vec::new(),
            server: Server::default(),
            saved: SavedPosition::default(),
            broker: Broker::default(),
            rules: Rules::new(&log, scenario.holds()),
            policies: scenario.pipeline.errors,
            hopeless: false,
            is_repaired: false,
            violation: None,
            trace: traced.then(Vec::new),
            log,
            scenario,
        }
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, what: fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>6} {what}", self.now));
        }
    }

    pub(super) fn take_trace(&mut self) -> Vec<String> {
        self.trace.take().unwrap_or_default()
    }

    /// Notes a broken rule. Only the first violation is kept.
    pub(super) fn violate(&mut self, what: String) {
        self.note(format_args!("VIOLATION {what}"));
        self.violation.get_or_insert(what);
        self.wake.notify_one();
    }

    pub(super) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    /// Takes a step for a process. Returns false if the process died before the step, which then must have no effect.
    pub(super) fn step(&mut self, process: ProcessId, what: fmt::Arguments<'_>) -> bool {
        if self.processes[process.0].dead {
            return false;
        }
        self.steps += 1;
        let number = self.steps;
        if self.crashes.contains(&number) && !self.calm {
            self.note(format_args!("{number} process {} dies before: {what}", process.0));
            self.kill(process);
            return false;
        }
        self.note(format_args!("{number} process {}: {what}", process.0));
        true
    }

    pub(super) fn kill(&mut self, process: ProcessId) {
        self.processes[process.0].dead = true;
        self.broker_loses(process);
        self.server_loses(process);
        self.wake.notify_one();
    }

    pub(super) fn is_dead(&self, process: ProcessId) -> bool {
        self.processes[process.0].dead
    }

    pub(super) fn schedule(&mut self, after: Millis, event: Event) {
        let at = self.now + after;
        self.queued += 1;
        self.queue.insert((at, self.queued), event);
        if at < self.until {
            self.wake.notify_one();
        }
    }

    pub(super) fn next_at(&self) -> Option<Millis> {
        self.queue.keys().next().map(|(at, _)| *at)
    }

    /// The next event that is due.
    pub(super) fn take_due(&mut self, now: Millis) -> Option<Event> {
        let first = self.queue.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Decides whether a fault occurs. Always false once the world is calm.
    pub(super) fn fault(&mut self, odds: impl Fn(&Odds) -> u64) -> bool {
        let per_mille = odds(&self.scenario.odds);
        !self.calm && self.rng.chance(per_mille)
    }

    /// A random duration for an operation, usually short.
    pub(super) fn delay(&mut self) -> Millis {
        if self.calm {
            return self.rng.within(0..=5);
        }
        if self.fault(|odds| odds.slow) {
            return self.rng.within(100..=6000);
        }
        self.rng.within(0..=15)
    }

    /// Reads the checkpoint for a process.
    pub(super) fn load(&mut self, process: ProcessId) -> Option<Checkpoint> {
        let done = self.saved.done;
        let state = &mut self.processes[process.0];
        state.began.get_or_insert(done);
        state.floor = done;
        self.saved.position.clone()
    }

    /// Makes a checkpoint durable, and checks that every record before it is durable.
    pub(super) fn make_saved(&mut self, position: &Checkpoint) {
        let done = self.log.done(position);
        if done < self.saved.done {
            let before = self.saved.done;
            self.violate(format!("the checkpoint goes back from {before} changes to {done}"));
        }
        self.check_settled(done, "saved");
        for frontier in (position.history.frontiers.iter()).flat_map(|frontiers| frontiers.sinks.values()) {
            self.check_frontier(done, frontier);
        }
        self.saved.position = Some(position.clone());
        self.saved.done = done;
    }

    /// Checks the rule that a position is saved or confirmed only after every record before it is durable in the sink.
    pub(super) fn check_settled(&mut self, done: usize, what: &str) {
        self.rules.advance(&self.log, &self.policies);
        if self.rules.frontier() < done {
            let missing = self.rules.frontier();
            let kind = self.log.changes()[missing].kind;
            self.violate(format!(
                "{what} are {done} changes, and number {missing} ({kind:?}) is not in the sink"
            ));
        }
    }

    /// Checks that a frontier lists each event before it that is not in the sink.
    fn check_frontier(&mut self, done: usize, frontier: &Frontier) {
        let log = Arc::clone(&self.log);
        let events = (done..log.changes().len()).filter(|number| log.changes()[*number].kind != Kind::Foreign);
        for (index, number) in (0..frontier.tally.events).zip(events) {
            let is_listed = frontier.held.0.iter().any(|held| u64::from(held.index) == index);
            let is_skipped = self.is_repaired && log.changes()[number].kind == Kind::Invalid;
            if !is_listed && !is_skipped && !self.rules.is_durable(number) {
                self.violate(format!("the frontier passes change {number}, which is not in the sink"));
            }
        }
    }

    /// The kind of a change, as the target sees it now.
    pub(super) fn kind_of(&self, number: usize) -> Kind {
        if self.is_repaired {
            Kind::Good
        } else {
            self.log.changes()[number].kind
        }
    }

    pub(super) fn is_exactly_once(&self) -> bool {
        self.scenario.mode == Mode::ExactlyOnce
    }
}
