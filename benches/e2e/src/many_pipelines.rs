//! Many pipelines in one process, each with its own slot and topic. The cost per event should not grow with their number.

use std::cell::RefCell;
use std::thread;
use std::time::{Duration, Instant};

use crate::backlogs_postgres::{self, Waiting};
use crate::bench::Bench;
use crate::error::BenchError;
use crate::pipeline::Pipeline;
use crate::postgres::{Backlog, Way};
use crate::process::{Usage, print_usage};
use crate::results::{Growth, Results, Size};

/// Numbers of pipelines in one process. Together they publish [`EVENTS`] events.
const PIPELINES: [u64; 3] = [1, 10, 100];
const EVENTS: u64 = 500_000;
const IDLE: Duration = Duration::from_secs(5);
/// Time allowed for all pipelines to start streaming.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The backlog of each pipeline, for each number of pipelines.
pub fn backlogs() -> [u64; 3] {
    PIPELINES.map(|count| EVENTS / count)
}

/// Measures each number of pipelines idle, with one event each, and with a backlog of constant total size. The numbers
/// take turns, so that a disturbance does not hit only one of them.
pub fn measure<'a, 'b: 'a>(
    bench: &Bench,
    results: &mut Results,
    waiting: impl Fn(u64) -> Waiting<'a, 'b>,
) -> Result<(), BenchError> {
    let single = waiting(1);
    let mut idle = PIPELINES.map(|count| Size::new(count, 0));
    let (mut starting, mut busy) = (PIPELINES.map(|count| Size::new(count, 0)), Vec::new());
    for (size, backlog) in idle.iter_mut().zip(backlogs()) {
        let usage = idling(bench, single.backlog, size.size)?;
        print_usage("growth-pipelines, idle", size.size, &usage);
        size.runs.push(usage);
        busy.push(Size::new(size.size, size.size * waiting(backlog).expected.count()));
    }
    for _ in 0..bench.settings.pairs {
        for ((starting, busy), backlog) in starting.iter_mut().zip(&mut busy).zip(backlogs()) {
            for (row, size, waiting) in [("one event", starting, &single), ("busy", busy, &waiting(backlog))] {
                let usage = draining_together(bench, waiting, size.size)?;
                print_usage(&format!("growth-pipelines, {row}"), size.size, &usage);
                size.runs.push(usage);
            }
        }
    }
    for (title, sizes) in [
        ("PostgreSQL, 500,000 events in all", busy),
        ("PostgreSQL, one event each: the cost of their start", starting.into()),
        ("PostgreSQL, idle for 5 s, memory and CPU of that time", idle.into()),
    ] {
        results.growth.push(Growth {
            row: "growth-pipelines".to_owned(),
            title: title.to_owned(),
            of: "pipelines".to_owned(),
            sizes,
        });
    }
    Ok(())
}

/// Makes `count` pipelines, each with its own copy of the slot.
pub fn each(backlog: &RefCell<Backlog<'_>>, name: &str, slot: &str, count: u64) -> Result<Vec<Pipeline>, BenchError> {
    let dsn = backlog.borrow().dsn(Way::Tcp);
    let names = (0..count).map(|at| format!("{name}p{at}"));
    names
        .map(|name| {
            let twin = backlog.borrow_mut().twin(slot, &name)?;
            Ok(backlogs_postgres::pipeline(&name, &dsn, &twin, &name))
        })
        .collect()
}

fn draining_together(bench: &Bench, waiting: &Waiting<'_, '_>, count: u64) -> Result<Usage, BenchError> {
    let pipelines = each(waiting.backlog, &bench.unique_name(), &waiting.slot, count)?;
    let usage = bench.verified_drain(&pipelines, 1, &waiting.expected)?;
    waiting.backlog.borrow_mut().drop_slots_of(&pipelines)?;
    Ok(usage)
}

fn idling(bench: &Bench, backlog: &RefCell<Backlog<'_>>, count: u64) -> Result<Usage, BenchError> {
    let name = bench.unique_name();
    backlog.borrow_mut().slot(&name)?;
    let pipelines = each(backlog, &name, &name, count)?;
    let names = pipelines.iter().map(|pipeline| pipeline.topic.clone()).collect();
    let _topics = bench.broker.topics(names, 1)?;
    let mut running = bench.tailpost.start(&pipelines)?;
    let deadline = Instant::now() + TIMEOUT;
    while (backlog.borrow_mut().readers()? as u64) < count {
        if Instant::now() > deadline {
            return Err(BenchError::Late {
                what: format!("{count} pipelines that stream"),
                seconds: TIMEOUT.as_secs(),
            });
        }
        thread::sleep(Duration::from_millis(50));
    }
    let before = running.usage()?;
    thread::sleep(IDLE);
    let after = running.usage()?;
    let resident = running.resident();
    running.stop()?;
    backlog.borrow_mut().drop_slots_of(&pipelines)?;
    backlog.borrow_mut().drop_own_slot(&name)?;
    Ok(Usage {
        seconds: IDLE.as_secs_f64(),
        cpu_seconds: after.cpu_seconds - before.cpu_seconds,
        // Use the current memory, not the peak during start-up.
        peak_rss_bytes: resident,
        ..after
    })
}
