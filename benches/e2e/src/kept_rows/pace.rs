//! Measures whether the cleanup keeps up with the application, and how much its notes slow a drain.

use std::cell::RefCell;
use std::time::{Duration, Instant};
use std::{slice, thread};

use super::{DRAINED_ROWS, KeptRows, LONG_AGO, NOW, PAYLOAD, drain_new_rows, pass_old_log};
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::pipeline::Pipeline;
use crate::results::{Comparison, Verdict};

pub(super) const MIN_DRAIN_RATIO: f64 = 0.9;
const ROWS_PER_SECOND: u64 = 5_000;
const STATEMENTS_PER_SECOND: u32 = 10;
const WRITING_SECONDS: u32 = 40;
/// The cleanup keeps up if the table has the rows of at most this many seconds: its `after`, and five more.
const MAX_SECONDS_LEFT: u64 = 15;

/// Writes at a steady rate into a table that has ten million other rows, and counts the new rows that are left.
pub(super) fn keep_up(
    bench: &Bench,
    database: &mut dyn KeptRows,
    cleaning: &Pipeline,
    row: &str,
    title: &str,
) -> Result<Verdict, BenchError> {
    database.set_logged(false)?;
    for _ in 0..10 {
        database.insert(bench.settings.events(1_000_000), "'7'", LONG_AGO)?;
    }
    database.set_logged(true)?;
    bench.tailpost.accept_gap(slice::from_ref(cleaning))?;
    pass_old_log(&bench.tailpost, database, cleaning)?;
    let last_old = database.rows("SELECT max(id) FROM kept")?;
    bench.tailpost.drain(slice::from_ref(cleaning))?;
    let (running, begun) = (bench.tailpost.start(slice::from_ref(cleaning))?, Instant::now());
    for tick in 1..=WRITING_SECONDS * STATEMENTS_PER_SECOND {
        database.insert(ROWS_PER_SECOND / u64::from(STATEMENTS_PER_SECOND), PAYLOAD, NOW)?;
        thread::sleep((Duration::from_secs(1) * tick / STATEMENTS_PER_SECOND).saturating_sub(begun.elapsed()));
    }
    let (written, seconds) = (
        ROWS_PER_SECOND * u64::from(WRITING_SECONDS),
        begun.elapsed().as_secs_f64(),
    );
    let left = database.rows(&format!("SELECT count(*) FROM kept WHERE id > {last_old}"))?;
    running.stop()?;
    database.run("TRUNCATE kept")?;
    let max = ROWS_PER_SECOND * MAX_SECONDS_LEFT;
    Ok(Verdict {
        row: row.to_owned(),
        what: format!("{title}: new rows that a cleanup with `after: 10s` leaves in a large table"),
        target: format!("at most {max}"),
        measured: format!("{left} of {written}, written in {seconds:.1} s"),
        met: left <= max && seconds < f64::from(WRITING_SECONDS + 1),
        beside: None,
    })
}

/// Drains new rows with and without a cleanup in turn.
pub(super) fn drain(
    bench: &Bench,
    database: &mut dyn KeptRows,
    [cleaning, plain]: [&Pipeline; 2],
    (name, title): (&str, &str),
) -> Result<Comparison, BenchError> {
    let (database, events) = (RefCell::new(database), bench.settings.events(DRAINED_ROWS));
    bench.tailpost.drain(slice::from_ref(plain))?;
    let drain = |pipeline: &Pipeline| drain_new_rows(bench, &bench.tailpost, *database.borrow_mut(), pipeline);
    let title = &format!("{title}, with a cleanup");
    let ways = vec![
        Way::new("tailpost", |_| drain(cleaning)),
        Way::new("tailpost without a cleanup", |_| drain(plain)),
    ];
    alternate(
        bench,
        Row {
            name,
            title,
            events,
            payload_bytes: 200,
        },
        ways,
    )
}
