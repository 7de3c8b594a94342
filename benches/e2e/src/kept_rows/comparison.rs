//! Measures the cost of comparing an outbox's rows with the log. No setting turns the comparison off, so the baseline is a build
//! without it, given as `BESIDE`.

use std::cell::RefCell;
use std::{iter, slice};

use super::{DRAINED_ROWS, KeptRows, PAYLOAD, drain_new_rows, pass_old_log};
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::pipeline::{Pipeline, Tailpost};
use crate::process::Usage;
use crate::results::{Comparison, Results};
use crate::targets;

const MIN_DRAIN_RATIO: f64 = 0.97;
const TENANTS: u64 = 1_000;

pub(super) fn measure(
    bench: &Bench,
    results: &mut Results,
    database: &mut dyn KeptRows,
    pipeline: &Pipeline,
    (row, title): (&str, &str),
) -> Result<(), BenchError> {
    let _topic = bench.broker.topic(&pipeline.topic)?;
    let pipeline = &Pipeline {
        source: pipeline.source.replace(".kept]", ".kept*]"),
        ..pipeline.clone()
    };
    let (rows, tenants) = (bench.settings.events(DRAINED_ROWS), bench.settings.events(TENANTS));
    bench.tailpost.drain(slice::from_ref(pipeline))?;
    let database = RefCell::new(database);
    let drain = |tailpost: &Tailpost| drain_new_rows(bench, tailpost, *database.borrow_mut(), pipeline);
    let drains = run_each_build(bench, row, &format!("{title}, a compared outbox"), rows, drain)?;
    let others = 1..drains.sides.len();
    results
        .verdicts
        .extend(others.map(|other| targets::rate(&drains, [0, other], MIN_DRAIN_RATIO)));
    results.comparisons.push(drains);

    // A run without events is a start and one comparison. The run before it stores this build's state.
    let idle = |tailpost: &Tailpost| {
        pass_old_log(tailpost, *database.borrow_mut(), pipeline)?;
        tailpost.drain(slice::from_ref(pipeline))?;
        tailpost.drain(slice::from_ref(pipeline))
    };
    let (name, of) = (format!("{row}-idle"), format!("{title}, an idle run, per row"));
    results.comparisons.push(run_each_build(bench, &name, &of, rows, idle)?);
    for tenant in 1..tenants {
        let (mut database, table) = (database.borrow_mut(), format!("kept_{tenant}"));
        database.create_tenant(&table)?;
        database.run(&format!("INSERT INTO {table} (payload) VALUES ({PAYLOAD})"))?;
    }
    bench.tailpost.drain(slice::from_ref(pipeline))?;
    let (name, of) = (format!("{row}-tenants"), format!("{title}, an idle run, per tenant"));
    results
        .comparisons
        .push(run_each_build(bench, &name, &of, tenants, idle)?);
    Ok(())
}

fn run_each_build(
    bench: &Bench,
    name: &str,
    title: &str,
    events: u64,
    run: impl Fn(&Tailpost) -> Result<Usage, BenchError> + Copy,
) -> Result<Comparison, BenchError> {
    let builds = iter::once(&bench.tailpost).chain(&bench.other_builds);
    let ways = builds.map(|build| Way::new(&build.name(), move |_| run(build)));
    let row = Row {
        name,
        title,
        events,
        payload_bytes: 200,
    };
    alternate(bench, row, ways.collect())
}
