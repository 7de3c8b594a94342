//! Drives the processes and the world through virtual time, one after the other on one thread.
//!
//! Each process has its own runtime with a paused clock, which advances only to the world's next event. So the driver
//! can drop a whole process at any step, like SIGKILL, or suspend it for a while, like SIGSTOP.

use std::sync::Arc;
use std::time::Duration;

use tailpost_config::{ErrorPolicies, ErrorPolicy};
use tailpost_core::delivery::DeliveryErrorKind;
use tailpost_core::report::Failure as _;
use tailpost_facts::PipelineHandles;
use tailpost_sink::SinkError;
use tailpost_source::RecoveryOverride;
use tailpost_stores::audit::AuditHandle;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep_until};
use tokio_util::sync::CancellationToken;

use super::log::Kind;
use super::parts::{Place, SimulatedParts};
use super::rules::policy;
use super::scenario::Scenario;
use super::world::{Action, Event, Millis, ProcessId, ProcessState, Shared, World};
use crate::relay::{HaltError, HoldObstacle};
use crate::supervisor::pipeline_sink::PipelineSink;
use crate::supervisor::{PipelineError, Supervisor};

/// Longest time between two checks of the rules.
const LOOK: Millis = 250;
/// Time allowed for all events to settle after the last fault.
const TIMEOUT: Millis = 300_000;
/// Time after the last fault in which a process may still notice a fault.
const AFTERMATH: Millis = 5_000;
/// Time after which the server treats a silent client as disconnected.
const SERVER_TIMEOUT: Millis = 10_000;

/// Statistics of a successful run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) steps: u64,
    pub(super) processes: usize,
    pub(super) doubled: usize,
    pub(super) ended_at: Millis,
    pub(super) trace: Vec<String>,
}

/// A broken rule, and the trace that led to it.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) what: String,
    pub(super) trace: Vec<String>,
}

/// Runs a scenario to its end.
///
/// # Errors
/// Returns the first broken rule.
pub(super) fn run(scenario: Scenario, traced: bool) -> Result<Report, Failure> {
    let scenario = Arc::new(scenario);
    let shared = Shared::new(World::new(Arc::clone(&scenario), traced));
    {
        let mut world = shared.lock();
        for (at, action) in &scenario.actions {
            world.schedule(*at, Event::Action(*action));
        }
    }
    let mut driver = Driver {
        hosts: (0..scenario.hosts).map(|_| None).collect(),
        shared,
        scenario,
        now: 0,
        leaving: false,
    };
    let ended = driver.run();
    let mut world = driver.shared.lock();
    let trace = world.take_trace();
    match ended {
        Err(what) => Err(Failure { what, trace }),
        Ok(()) => Ok(Report {
            steps: world.steps(),
            processes: world.processes.len(),
            doubled: world.rules.doubled(),
            ended_at: driver.now,
            trace,
        }),
    }
}

struct Driver {
    shared: Shared,
    scenario: Arc<Scenario>,
    hosts: Vec<Option<Process>>,
    now: Millis,
    /// All events are settled, and every process was asked to stop.
    leaving: bool,
}

struct Process {
    id: ProcessId,
    runtime: Runtime,
    place: Place,
    handle: JoinHandle<Result<(), PipelineError>>,
    stop: CancellationToken,
    handles: Arc<PipelineHandles>,
    frozen: bool,
    /// The process was asked to stop.
    stopping: bool,
    /// The process was asked to stop before all events were settled.
    asked_early: bool,
}

/// How a process ended, if it did.
type Ended = Option<Result<Result<(), PipelineError>, tokio::task::JoinError>>;

impl Process {
    fn start(shared: &Shared, scenario: &Scenario, host: usize, now: Millis) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let began = runtime.block_on(async { Instant::now() });
        let mut pipeline = scenario.pipeline.clone();
        let id = {
            let mut world = shared.lock();
            pipeline.errors = world.policies;
            pipeline.holds.invalid &= !world.is_repaired;
            let id = ProcessId(world.processes.len());
            world.note(format_args!("process {} starts on host {host}", id.0));
            world.processes.push(ProcessState {
                policies: pipeline.errors,
                dead: false,
                frozen: false,
                held: Vec::new(),
                began: None,
                floor: 0,
            });
            id
        };
        let place = Place {
            shared: shared.clone(),
            process: id,
            began,
            began_at: now,
        };
        let handles = PipelineHandles::unobserved(&pipeline);
        let stop = CancellationToken::new();
        let supervisor = Supervisor {
            parts: Arc::new(SimulatedParts {
                place: place.clone(),
                mode: scenario.mode,
            }),
            sinks: PipelineSink::all_from_pipeline(&pipeline, &handles),
            pipeline,
            once: false,
            recovery: RecoveryOverride::Nothing,
            audit: AuditHandle::default(),
            handles: Arc::clone(&handles),
            stop: stop.clone(),
        };
        let handle = runtime.spawn(supervisor.run());
        Self {
            id,
            runtime,
            place,
            handle,
            stop,
            handles,
            frozen: false,
            stopping: false,
            asked_early: false,
        }
    }

    /// Runs the process until `until`, or until an earlier event of the world. Returns the new time, and the result if
    /// the process ended.
    fn run(&mut self, until: Millis) -> (Millis, Ended) {
        let (began, began_at) = (self.place.began, self.place.began_at);
        let deadline = began + Duration::from_millis(until.saturating_sub(began_at));
        let wake = {
            let mut world = self.place.shared.lock();
            world.until = until;
            Arc::clone(&world.wake)
        };
        let handle = &mut self.handle;
        let (ended, elapsed) = self.runtime.block_on(async move {
            let ended = tokio::select! {
                biased; // the world's events come before any more work of the process
                () = wake.notified() => None,
                ended = handle => Some(ended),
                () = sleep_until(deadline) => None,
            };
            (ended, began.elapsed())
        });
        (began_at + Millis::try_from(elapsed.as_millis()).unwrap(), ended)
    }

    fn time(&self) -> Millis {
        let elapsed = self.runtime.block_on(async { self.place.began.elapsed() });
        self.place.began_at + Millis::try_from(elapsed.as_millis()).unwrap()
    }
}

impl Driver {
    fn run(&mut self) -> Result<(), String> {
        loop {
            self.look()?;
            if self.leaving && self.hosts.iter().all(Option::is_none) {
                return Ok(());
            }
            if self.now > self.scenario.calm_at + TIMEOUT {
                return Err(self.stuck());
            }
            let until = {
                let mut world = self.shared.lock();
                if self.now >= self.scenario.calm_at && !world.calm {
                    world.note(format_args!("calm"));
                    world.calm = true;
                }
                let next = world.next_at().unwrap_or(Millis::MAX);
                next.max(self.now).min(self.now + LOOK)
            };
            let mut reached = until;
            let first = self.shared.lock().rng.within(0..=self.hosts.len() as u64 - 1) as usize;
            for turn in 0..self.hosts.len() {
                let host = (first + turn) % self.hosts.len();
                reached = reached.min(self.run_host(host, until)?);
            }
            self.now = self.now.max(reached);
            self.happen()?;
        }
    }

    /// Runs a host's process, and returns the time that it has reached.
    fn run_host(&mut self, host: usize, until: Millis) -> Result<Millis, String> {
        let Some(process) = self.hosts[host].as_mut().filter(|process| !process.frozen) else {
            return Ok(until);
        };
        let (now, ended) = process.run(until);
        let id = process.id;
        if self.shared.lock().is_dead(id) {
            // Dropping the process drops all its tasks at their current await points.
            self.hosts[host] = None;
            self.restart(host);
        } else if let Some(ended) = ended
            && let Some(process) = self.hosts[host].take()
        {
            self.judge(host, &process, ended)?;
        }
        Ok(now)
    }

    fn restart(&mut self, host: usize) {
        if self.leaving {
            return;
        }
        let mut world = self.shared.lock();
        world.now = self.now;
        let after = if world.calm { 1 } else { world.rng.within(0..=5000) };
        world.schedule(after, Event::Action(Action::Start { host }));
    }

    /// Checks that the process was allowed to end in this way.
    fn judge(
        &mut self,
        host: usize,
        process: &Process,
        ended: Result<Result<(), PipelineError>, tokio::task::JoinError>,
    ) -> Result<(), String> {
        let ended = ended.map_err(|error| format!("a task panicked: {error}"))?;
        {
            let mut world = self.shared.lock();
            world.now = self.now;
            match &ended {
                Ok(()) => world.note(format_args!("host {host}: the process ended")),
                Err(error) => world.note(format_args!(
                    "host {host}: the process ended: {}",
                    error.diagnosis().line()
                )),
            }
        }
        match ended {
            Ok(()) if process.stopping => {}
            Ok(()) => return Err("a process ended that nobody asked to".to_owned()),
            // Without a checkpoint, no event can be held.
            Err(PipelineError::Halted(HaltError::NotHeld {
                obstacle: HoldObstacle::NoCheckpoint,
                ..
            })) => self.act(Action::Repair),
            Err(PipelineError::Halted(halt)) if self.scenario.holds() => {
                return Err(format!("halted instead of holding: {}", halt.diagnosis().line()));
            }
            Err(PipelineError::Halted(halt)) => self.mend(process.id, &halt.diagnosis().line())?,
            Err(error) if self.is_excused(process, &error) => {}
            Err(error) => return Err(format!("a process gave up: {}", error.diagnosis().line())),
        }
        self.restart(host);
        Ok(())
    }

    fn is_excused(&self, process: &Process, error: &PipelineError) -> bool {
        let world = self.shared.lock();
        let Process {
            stopping, asked_early, ..
        } = *process;
        // A process that is stopped after all events are settled cannot fail, unless another instance causes the
        // failure.
        let all_at_rest = self.leaving && !asked_early;
        match error {
            // The pipeline file can ask a fenced instance to stop.
            PipelineError::Checkpoint(error) if error.is_fenced() => self.scenario.ends_when_fenced(),
            PipelineError::Sink(SinkError::Delivery(error)) if error.kind == DeliveryErrorKind::Fenced => {
                self.scenario.ends_when_fenced()
            }
            // A failed save during shutdown is reported through the exit code.
            PipelineError::Checkpoint(_) => stopping && !all_at_rest,
            PipelineError::Sink(SinkError::Kafka(_)) => true,
            PipelineError::Sink(_) => world.hopeless,
            _ => false,
        }
    }

    /// Acts as the operator: checks that the halt has a cause in the log, then sets all error policies to skip.
    fn mend(&mut self, process: ProcessId, halt: &str) -> Result<(), String> {
        let mut world = self.shared.lock();
        let ProcessState { floor, policies, .. } = world.processes[process.0];
        let mut ahead = world.log.changes()[floor..].iter();
        let halts = |kind| match policy(kind, &policies) {
            Some(ErrorPolicy::Halt) => true,
            Some(ErrorPolicy::DeadLetter) => kind == Kind::TooLargeForDeadLetter && !world.scenario.has_stubs(),
            _ => false,
        };
        if !ahead.any(|change| halts(change.kind)) {
            return Err(format!("halted without a reason: {halt}"));
        }
        world.policies = ErrorPolicies {
            invalid: ErrorPolicy::Skip,
            unroutable: ErrorPolicy::Skip,
            rejected: ErrorPolicy::Skip,
        };
        Ok(())
    }

    /// Applies the world's events that are due.
    fn happen(&mut self) -> Result<(), String> {
        loop {
            let event = {
                let mut world = self.shared.lock();
                world.now = self.now;
                world.until = 0;
                match world.take_due(self.now) {
                    Some(event) => event,
                    None => return Ok(()),
                }
            };
            let mut world = self.shared.lock();
            match event {
                Event::LockFreed { connection } => world.free_lock(connection),
                Event::Delivery(delivery) => {
                    let process = delivery.inside().map(|producer| world.broker.process(producer));
                    match process {
                        Some(process) if world.processes[process.0].frozen => {
                            world.processes[process.0].held.push(Event::Delivery(delivery));
                        }
                        _ => world.happen(delivery),
                    }
                }
                Event::Action(action) => {
                    drop(world);
                    self.act(action);
                    continue;
                }
            }
            drop(world);
            self.bury();
        }
    }

    /// Drops the processes that those events killed.
    fn bury(&mut self) {
        for host in 0..self.hosts.len() {
            let dead = |process: &Process| self.shared.lock().is_dead(process.id);
            if self.hosts[host].as_ref().is_some_and(dead) {
                self.hosts[host] = None;
                self.restart(host);
            }
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Start { host } => {
                if self.hosts[host].is_none() && !self.leaving {
                    self.hosts[host] = Some(Process::start(&self.shared, &self.scenario, host, self.now));
                }
            }
            Action::Stop { host } => {
                if let Some(process) = &mut self.hosts[host] {
                    self.shared
                        .lock()
                        .note(format_args!("process {} is asked to end", process.id.0));
                    (process.stopping, process.asked_early) = (true, true);
                    process.stop.cancel();
                }
            }
            Action::Repair => {
                let needs_reload = {
                    let mut world = self.shared.lock();
                    world.note(format_args!("repaired"));
                    (world.is_repaired, world.policies.invalid) = (true, ErrorPolicy::Skip);
                    // In a transaction, such a record is tried again only after minutes.
                    let is_slow = |kind| kind == Kind::Refused && world.is_exactly_once();
                    world
                        .log
                        .changes()
                        .iter()
                        .any(|change| change.kind == Kind::Invalid || is_slow(change.kind))
                };
                if needs_reload {
                    (0..self.hosts.len()).for_each(|host| self.act(Action::Stop { host }));
                }
            }
            Action::Cut { host } => {
                if let Some(process) = &self.hosts[host] {
                    self.shared.lock().server_loses(process.id);
                }
            }
            Action::Freeze { host, millis } => {
                let Some(process) = self.hosts[host].as_mut().filter(|process| !process.frozen) else {
                    return;
                };
                process.frozen = true;
                let mut world = self.shared.lock();
                world.processes[process.id.0].frozen = true;
                world.note(format_args!("process {} is frozen", process.id.0));
                world.schedule(millis, Event::Action(Action::Thaw { host }));
                if millis > SERVER_TIMEOUT {
                    world.schedule(SERVER_TIMEOUT, Event::Action(Action::Cut { host }));
                }
            }
            Action::Thaw { host } => self.thaw(host),
            Action::Pause { host, millis } => {
                if self.hold(host, true) {
                    let mut world = self.shared.lock();
                    world.schedule(millis, Event::Action(Action::Resume { host }));
                }
            }
            Action::Resume { host } => {
                self.hold(host, false);
            }
        }
    }

    /// Pauses or resumes the host's pipeline. Returns false if no process runs there, or it is already in that state.
    fn hold(&mut self, host: usize, paused: bool) -> bool {
        let Some(process) = &self.hosts[host] else {
            return false;
        };
        let changes = process.handles.control.set_paused(paused);
        if changes {
            let what = if paused { "paused" } else { "resumed" };
            self.shared
                .lock()
                .note(format_args!("process {} is {what}", process.id.0));
        }
        changes
    }

    fn thaw(&mut self, host: usize) {
        let Some(process) = self.hosts[host].as_mut().filter(|process| process.frozen) else {
            return;
        };
        process.frozen = false;
        {
            let mut world = self.shared.lock();
            let state = &mut world.processes[process.id.0];
            state.frozen = false;
            let held = std::mem::take(&mut state.held);
            world.note(format_args!("process {} goes on", process.id.0));
            for event in held {
                let after = world.rng.within(0..=20);
                world.schedule(after, event);
            }
        }
        let gap = self.now.saturating_sub(process.time());
        process.runtime.block_on(advance(Duration::from_millis(gap)));
        self.bury();
    }

    /// Checks the rules that must always hold, and whether the run is complete.
    fn look(&mut self) -> Result<(), String> {
        if let Some(violation) = self.shared.lock().violation() {
            return Err(violation.to_owned());
        }
        for process in self.hosts.iter().flatten() {
            let mut sum = Ok(());
            process.handles.leading().counts.update(|totals| {
                if totals.finished_event_count() > totals.received {
                    sum = Err(format!(
                        "{} are settled, {} received",
                        totals.finished_event_count(),
                        totals.received
                    ));
                }
            });
            sum?;
        }
        let rests = {
            let world = self.shared.lock();
            self.now >= self.scenario.calm_at + AFTERMATH && world.server.confirmed() == world.log.unit_count()
        };
        let awake = self.hosts.iter().flatten().all(|process| !process.frozen);
        if rests && awake && !self.leaving {
            self.rest()?;
        }
        Ok(())
    }

    /// Called when the whole log is confirmed. Checks that every event is in the sink and is counted.
    fn rest(&mut self) -> Result<(), String> {
        {
            let mut world = self.shared.lock();
            let count = world.log.changes().len();
            world.note(format_args!("at rest"));
            world.check_settled(count, "at the end");
            if let Some(violation) = world.violation() {
                return Err(violation.to_owned());
            }
        }
        for process in self.hosts.iter_mut().flatten() {
            let began = self.shared.lock().processes[process.id.0].began;
            self.scenario
                .check_account(&process.handles.leading().counts.totals(), began)?;
            process.stopping = true;
            process.stop.cancel();
        }
        self.leaving = true;
        Ok(())
    }

    fn stuck(&self) -> String {
        let world = self.shared.lock();
        let states: Vec<String> = self
            .hosts
            .iter()
            .flatten()
            .map(|process| format!("{:?}", process.handles.lifecycle.state()))
            .collect();
        format!(
            "stuck: {} of {} units confirmed, {} changes saved, settled up to {}; leaving: {}; {states:?}",
            world.server.confirmed(),
            world.log.unit_count(),
            world.saved.done,
            world.rules.frontier(),
            self.leaving,
        )
    }
}
