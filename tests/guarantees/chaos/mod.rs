//! Injects faults at random moments into the run's own servers, and checks that nothing is lost.
//!
//! An application commits numbered messages and records which ones it committed ([`workload`]). A seeded [`schedule`]
//! of faults hits the relay, the broker, the database, the links between them, the state directory and the tables
//! ([`world`]). Meanwhile, [`watch`] checks that nothing is confirmed before it is saved. Then all faults are repaired,
//! the backlog drains, and the topic is compared with the committed messages ([`verdict`]).
//!
//! With an odd seed, an oversized message holds its key until the topic's limit is raised ([`holds`]). With an even seed,
//! the relay skips that message.
//!
//! `make test-all` does a short run on each database in each mode. `make chaos SEED=n MINUTES=m` does the same for
//! longer. Faults are timed by the clock: a seed gives the same faults and the same transactions, but not the same
//! interleaving.

mod brokers;
mod history;
mod holds;
mod people;
mod schedule;
mod verdict;
mod watch;
mod workload;
mod world;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use history::History;
use verdict::Report;
use workload::Workload;
use world::World;

use crate::support::{ANY_OUTBOX, DEADLINE, Db, EditText, eventually, heavy};

/// The seed and length of the short run in the test suite.
const SEED: u64 = 1;
const LENGTH: Duration = Duration::from_secs(40);
/// After the faults end, the checkpoint must move within this time, even on a busy machine.
const PROGRESS: Duration = Duration::from_secs(300);
/// The pause between two looks at the checkpoint. Each look may need a new consumer.
const LOOK: Duration = Duration::from_secs(1);

/// How the relay delivers, and where it keeps its checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// At least once, with a checkpoint file.
    File,
    /// At least once, with a checkpoint topic and two instances.
    Topic,
    /// Exactly once, with a checkpoint topic and two instances.
    ExactlyOnce,
}

/// The error policy for a message that the broker refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionPolicy {
    Hold,
    Skip,
}

impl RejectionPolicy {
    /// A run that begins with an older release skips, because that release may not know holds.
    fn of_run(seed: u64) -> Self {
        if seed.is_multiple_of(2) || world::released_program().is_some() {
            Self::Skip
        } else {
            Self::Hold
        }
    }
}

impl Mode {
    /// The pipeline file.
    fn pipeline(self, db: Db, policy: RejectionPolicy) -> String {
        let outbox = match db {
            Db::Postgres => "prefixes: [outbox], tables: [public.outbox]",
            _ => "<outbox>",
        };
        // The timeout detects a half-open connection to the broker within seconds. With compression, an oversized record
        // is doubtful, so the refusal comes from the broker.
        let sink = "brokers: '<brokers>', client_conf: {socket.timeout.ms: 5000, compression.type: lz4}";
        let sink = match self {
            Self::File | Self::Topic => sink.to_owned(),
            Self::ExactlyOnce => format!("{sink}, exactly_once: true"),
        };
        let text = ANY_OUTBOX.edit("<outbox>", outbox).edit("brokers: '<brokers>'", &sink);
        let checkpoint = match self {
            Self::File => "{type: file}",
            Self::Topic | Self::ExactlyOnce => "{type: kafka, config: {topic: '<name>.positions'}}",
        };
        let policy = match policy {
            RejectionPolicy::Hold => "hold",
            RejectionPolicy::Skip => "skip",
        };
        format!("{text}  checkpoint: {checkpoint}\n  errors: {{rejected: {policy}}}\n")
    }

    /// Whether several instances share one checkpoint.
    fn is_shared(self) -> bool {
        self != Self::File
    }
}

#[test]
#[ignore = "make test-all"]
fn at_least_once_nothing_is_lost_and_only_unsaved_events_are_repeated_postgres() {
    run(Db::Postgres, Mode::File);
}

#[test]
#[ignore = "make test-all"]
fn at_least_once_nothing_is_lost_and_only_unsaved_events_are_repeated_mysql() {
    run(Db::Mysql, Mode::File);
}

#[test]
#[ignore = "make test-all"]
fn two_instances_lose_nothing_and_repeat_only_unsaved_events_postgres() {
    run(Db::Postgres, Mode::Topic);
}

#[test]
#[ignore = "make test-all"]
fn two_instances_lose_nothing_and_repeat_only_unsaved_events_mysql() {
    run(Db::Mysql, Mode::Topic);
}

#[test]
#[ignore = "make test-all"]
fn exactly_once_two_instances_cause_no_loss_or_duplicates_under_random_faults_postgres() {
    run(Db::Postgres, Mode::ExactlyOnce);
}

#[test]
#[ignore = "make test-all"]
fn exactly_once_two_instances_cause_no_loss_or_duplicates_under_random_faults_mysql() {
    run(Db::Mysql, Mode::ExactlyOnce);
}

fn run(db: Db, mode: Mode) {
    let _alone = heavy();
    let seed = number("TAILPOST_CHAOS_SEED").unwrap_or(SEED);
    let length = number("TAILPOST_CHAOS_MINUTES").map_or(LENGTH, |minutes| Duration::from_secs(minutes * 60));
    println!(
        "chaos: {mode:?} over {db:?}, seed {seed}, {} s of faults",
        length.as_secs()
    );
    let world = World::new(db, mode, RejectionPolicy::of_run(seed));
    let report = happen(&world, mode, seed, length);
    println!("{report}");
    let violations = report.violations();
    assert!(violations.is_empty(), "seed {seed}: {}", violations.join("\n"));
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}={text}: expected a number")),
    )
}

/// Stops the background threads when it is dropped, also during a panic.
struct Ending<'a>(&'a Workload, &'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.stop();
        self.1.store(true, Ordering::Relaxed);
    }
}

/// The drain has no fixed deadline. A longer run leaves more oversized messages, and each costs several restarts.
fn wait_until_drained(world: &World, mode: Mode) {
    let end = world.bed.log_end();
    let is_done = || world.is_over() || world.is_done(&end);
    let mut reloaded_holds = 0;
    while !is_done() {
        let saved = world.saved();
        eventually(PROGRESS, "the checkpoint moves", || {
            thread::sleep(LOOK);
            let holds = holds::count_holds(world);
            if mode == Mode::ExactlyOnce && std::mem::replace(&mut reloaded_holds, holds) < holds {
                holds::reload_holding_instances(world);
            }
            is_done() || world.saved().is_some_and(|now| Some(now) != saved)
        });
    }
}

fn happen(world: &World, mode: Mode, seed: u64, length: Duration) -> Report {
    // A new slot shows its own start as confirmed, even before the relay has saved anything.
    eventually(DEADLINE, "the first checkpoint", || world.saved().is_some());
    let schedule = schedule::schedule(seed, length, mode);
    let workload = Workload::new(&world.bed.door, seed);
    let begun = Instant::now();
    let drained = AtomicBool::new(false);
    let (committed, confirmed, faulty) = thread::scope(|scope| {
        let _ending = Ending(&workload, &drained);
        scope.spawn(|| watch::watch_relay(world, mode, &drained));
        let slot = scope.spawn(|| watch::watch_slot(world, mode, &drained));
        let writing = workload.start(scope);
        thread::scope(|faults| {
            for (_, events) in schedule {
                let workload = &workload;
                faults.spawn(move || {
                    for event in events {
                        world.pass((begun + event.at).saturating_duration_since(Instant::now()));
                        if world.is_over() {
                            return;
                        }
                        world.suffer(&event, workload);
                    }
                });
            }
            world.pass(length);
        });
        let faulty = begun.elapsed();
        let committed = workload.finish(writing);
        wait_until_drained(world, mode);
        drained.store(true, Ordering::Relaxed);
        (committed, slot.join().expect("the watcher of the slot"), faulty)
    });
    let lasted = begun.elapsed();
    let saves_failed = {
        let failed = |line: &str| line.contains("the checkpoint cannot be saved");
        let of_each = world.instances().map(|instance| instance.relay.count_lines(failed));
        of_each.sum()
    };
    if !world.is_over() {
        for mut instance in world.instances() {
            instance.relay.metrics().expect("/metrics answers").assert_accounted();
            instance.relay.sigterm();
            assert_eq!(instance.relay.wait_exit(DEADLINE), 0);
        }
    }
    let mut reader = world.bed.committed_reader(&["events"]);
    let records = reader.all();
    let account = committed.account(records);
    let mut happened = std::mem::take(&mut *world.happened());
    if mode.is_shared() {
        History::read(world).judge(&mut happened, &confirmed);
    }
    if mode == Mode::ExactlyOnce && !account.doubled.is_empty() {
        happened.violations.extend(verdict::doubles(records, &account));
    }
    let (repeated, unexplained) = verdict::unexplained(records, &committed, &happened.rewinds);
    Report {
        title: format!("{mode:?} over {:?}", world.bed.db()),
        seed,
        faulty,
        lasted,
        saves_failed,
        holds: holds::count_holds(world),
        committed: workload.committed(),
        account,
        repeated,
        unexplained,
        records: records.len(),
        looks_at_slot: confirmed.len(),
        happened,
    }
}
