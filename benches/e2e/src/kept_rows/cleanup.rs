//! Measures how long an application's transactions take while the cleanup deletes old rows at its default rate. The
//! baseline is the same pipeline without a cleanup. [`pace`] measures its speed.

use std::thread;
use std::time::{Duration, Instant};

use super::{KeptRows, LONG_AGO, PAYLOAD, POLL, TIMEOUT, pace};
use crate::bench::Bench;
use crate::error::BenchError;
use crate::latency::quantiles;
use crate::pipeline::Pipeline;
use crate::results::{Latency, LatencySide, Quantiles, Results};
use crate::targets;

/// The new rows are younger than `after` for a whole round. With this `after`, the first cleanup comes after a second.
const CLEANUP: &str = "cleanup: {after: 10s}";
const TICK: Duration = Duration::from_millis(1);
const TRANSACTIONS: u64 = 5_000;
/// The old rows for one round: twice as many as the cleanup can delete in that time.
const OLD_ROWS: u64 = 60_000;
const COUNT_ALL: &str = "SELECT count(*) FROM kept";
const COUNT_OLD: &str = "SELECT count(*) FROM kept WHERE created_at < '2021-01-01'";

pub(super) fn measure(
    bench: &Bench,
    results: &mut Results,
    database: &mut dyn KeptRows,
    plain: &Pipeline,
    (row, title): (&str, &str),
) -> Result<(), BenchError> {
    let _topic = bench.broker.topic(&plain.topic)?;
    let cleaning = Pipeline {
        more: CLEANUP.to_owned(),
        ..plain.clone()
    };
    // The first start makes the slot, so that all rows below are events.
    bench.tailpost.drain(std::slice::from_ref(plain))?;
    results
        .verdicts
        .push(pace::keep_up(bench, database, &cleaning, row, title)?);
    results.cleanups.push(Latency {
        row: row.to_owned(),
        title: title.to_owned(),
        per_second: 1_000,
        sides: in_turn(bench, database, &cleaning, plain)?.into(),
    });
    let drains = pace::drain(bench, database, [&cleaning, plain], (row, title))?;
    results
        .verdicts
        .push(targets::rate(&drains, [0, 1], pace::MIN_DRAIN_RATIO));
    results.comparisons.push(drains);
    Ok(())
}

/// Runs rounds with and without the cleanup in turn. The first pair does not count.
fn in_turn(
    bench: &Bench,
    database: &mut dyn KeptRows,
    cleaning: &Pipeline,
    plain: &Pipeline,
) -> Result<[LatencySide; 2], BenchError> {
    let mut sides = ["with cleanup", "without"].map(|name| LatencySide {
        name: name.to_owned(),
        rounds: Vec::new(),
    });
    for pair in 0..=bench.settings.pairs {
        for at in [pair % 2, 1 - pair % 2] {
            let times = round(bench, database, [cleaning, plain][at], cleaning)?;
            eprintln!("{}, {}: {times:?}", plain.name, sides[at].name);
            sides[at].rounds.extend((pair > 0).then_some(times));
        }
    }
    Ok(sides)
}

/// Fills the table with old, delivered rows. Then times the transactions while `pipeline` runs.
fn round(
    bench: &Bench,
    database: &mut dyn KeptRows,
    pipeline: &Pipeline,
    cleaning: &Pipeline,
) -> Result<Quantiles, BenchError> {
    let missing = OLD_ROWS.saturating_sub(database.rows(COUNT_OLD)?);
    database.insert(missing, PAYLOAD, LONG_AGO)?;
    // A drain writes the notes, and deletes nothing.
    bench.tailpost.drain(std::slice::from_ref(cleaning))?;
    let insert = format!("INSERT INTO kept (payload) VALUES ({PAYLOAD})");
    let (published, cleans) = (bench.broker.count(&pipeline.topic)?, !pipeline.more.is_empty());
    let running = bench.tailpost.start(std::slice::from_ref(pipeline))?;
    database.run(&insert)?;
    let begun = Instant::now();
    while bench.broker.count(&pipeline.topic)? == published || cleans && database.rows(COUNT_OLD)? >= OLD_ROWS {
        if begun.elapsed() > TIMEOUT {
            let (what, seconds) = ("no event or no cleanup".to_owned(), TIMEOUT.as_secs());
            return Err(BenchError::Late { what, seconds });
        }
        thread::sleep(POLL);
    }
    let (before, begun, mut times) = (database.rows(COUNT_ALL)?, Instant::now(), Vec::new());
    for tick in 0..bench.settings.events(TRANSACTIONS) {
        let due = begun + TICK * u32::try_from(tick).unwrap_or(u32::MAX);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let sent = Instant::now();
        database.run(&insert)?;
        times.push(sent.elapsed().as_secs_f64() * 1e3);
    }
    let deleted = (before + times.len() as u64).saturating_sub(database.rows(COUNT_ALL)?);
    eprintln!("{deleted} rows were deleted in {:.1?}", begun.elapsed());
    running.stop()?;
    Ok(quantiles(times))
}
