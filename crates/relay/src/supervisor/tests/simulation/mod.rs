//! Runs a whole pipeline without servers, in one thread under virtual time. The real relay, in-flight window,
//! supervisor and saver work with a simulated log, sink and checkpoint store, which fail in every possible way.
//!
//! Each seed defines one run, and the same seed always gives the same run. The delivery rules are checked at each step
//! of the world (`world`, `rules`), independently of the processes' own reports. These commands repeat a failed run,
//! and try more seeds:
//!
//! ```text
//! TAILPOST_SIM_FROM=17 TAILPOST_SIM_SEEDS=1 cargo test --lib simulation::seeds_keep
//! make simulate SEEDS=1000000 FROM=0
//! ```

mod broker;
mod delivery;
mod driver;
mod log;
mod parts;
mod producer;
mod rng;
mod rules;
mod scenario;
mod server;
mod several_sinks;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use driver::{Failure, Report};
use scenario::{Mode, Scenario};

/// Number of seeds in `make test`; `make test-all` runs more.
const SEEDS: u64 = 500;
/// Real-time limit for one run, which normally takes a few hundredths of a second.
const MAX_RUN: Duration = Duration::from_secs(30);
/// Number of trace lines that are shown for a failed run.
const LAST_LINES: usize = 150;

fn run(scenario: Scenario, traced: bool) -> Result<Report, Failure> {
    catch_unwind(AssertUnwindSafe(|| driver::run(scenario, traced))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Err(Failure {
            what: format!("panic: {}", text.unwrap_or_default()),
            trace: Vec::new(),
        })
    })
}

fn number(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().expect(variable),
        Err(_) => default,
    }
}

fn assert_holds(name: &str, make: impl Fn() -> Scenario) -> Report {
    match run(make(), false) {
        Ok(report) => report,
        Err(failure) => {
            let Err(Failure { what, trace }) = run(make(), true) else {
                panic!("{name}: {}; not when it is run again", failure.what);
            };
            let shown = trace.len().saturating_sub(LAST_LINES);
            for line in &trace[shown..] {
                eprintln!("{line}");
            }
            panic!("{name}: {what}");
        }
    }
}

/// Totals of all runs.
#[derive(Debug, Default)]
struct Tally {
    runs: AtomicU64,
    steps: AtomicU64,
    processes: AtomicU64,
    doubled: AtomicU64,
    over: AtomicBool,
}

/// Ends the process if no run finishes in time. In a loop that never waits, virtual time stands still.
fn watch(tally: &Tally) {
    let (mut runs, mut since) = (0, Instant::now());
    while !tally.over.load(Ordering::Relaxed) {
        std::thread::park_timeout(Duration::from_secs(1));
        let now = tally.runs.load(Ordering::Relaxed);
        if now != runs {
            (runs, since) = (now, Instant::now());
        }
        if since.elapsed() > MAX_RUN {
            eprintln!("no run has ended for {MAX_RUN:?}, behind {tally:?}: one of the next seeds never waits");
            std::process::abort();
        }
    }
}

/// Runs this thread's share of the seeds, and prints the totals of all threads every 10,000 runs.
fn run_seeds(seeds: impl Iterator<Item = u64>, tally: &Tally) {
    for seed in seeds {
        let report = assert_holds(&format!("seed {seed}"), || Scenario::of(seed));
        tally.steps.fetch_add(report.steps, Ordering::Relaxed);
        tally.processes.fetch_add(report.processes as u64, Ordering::Relaxed);
        tally.doubled.fetch_add(report.doubled as u64, Ordering::Relaxed);
        let runs = tally.runs.fetch_add(1, Ordering::Relaxed) + 1;
        if runs.is_multiple_of(10_000) {
            eprintln!("{runs} runs: {tally:?}");
        }
    }
}

#[test]
fn seeds_of_random_fault_simulations_all_keep_the_delivery_guarantees() {
    let from = number("TAILPOST_SIM_FROM", 0);
    let count = number("TAILPOST_SIM_SEEDS", SEEDS);
    let threads = number("TAILPOST_SIM_THREADS", 1);
    let tally = Tally::default();
    std::thread::scope(|scope| {
        let tally = &tally;
        let workers: Vec<_> = (0..threads)
            .map(|thread| {
                let seeds = (from + thread..from + count).step_by(usize::try_from(threads).unwrap());
                scope.spawn(move || run_seeds(seeds, tally))
            })
            .collect();
        let watch = scope.spawn(move || watch(tally));
        let ended: Vec<_> = workers.into_iter().map(|worker| worker.join()).collect();
        tally.over.store(true, Ordering::Relaxed);
        watch.thread().unpark();
        for ended in ended {
            ended.expect("a seed broke a rule: see above");
        }
    });
    eprintln!("{count} seeds from {from}: {tally:?}");
}

#[test]
fn the_same_seed_gives_the_same_simulated_run() {
    for seed in 0..30 {
        let [first, second] = [(); 2].map(|()| run(Scenario::of(seed), true));
        match (first, second) {
            (Ok(first), Ok(second)) => assert_eq!(first, second, "seed {seed}"),
            (first, second) => panic!("seed {seed}: {first:?}, {second:?}"),
        }
    }
}

#[test]
fn a_crash_before_any_step_loses_no_event() {
    for mode in [Mode::File, Mode::Shared, Mode::ExactlyOnce] {
        let mut step = 1;
        loop {
            let report = assert_holds(&format!("{mode:?}, death before step {step}"), || {
                Scenario::with_one_crash(mode, step)
            });
            if report.processes == 1 {
                break;
            }
            step += 1;
        }
    }
}
