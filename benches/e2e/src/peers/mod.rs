//! Compares tailpost with Debezium on the same PostgreSQL outbox table: `make bench PEERS=1`.

mod debezium;

use std::cell::RefCell;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::backlogs_postgres::{PAD, pipeline};
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::event::Expected;
use crate::kafka::PARTITIONS;
use crate::latency::{self, Contender};
use crate::pipeline::Pipeline;
use crate::postgres::{self, Backlog, Postgres};
use crate::process::{Usage, machine_cpu_seconds, now_ms};
use crate::results::Results;
use debezium::{Connector, Debezium, Tuning};

const NAME: &str = "Debezium";
const EVENTS: u64 = 2_000_000;
/// The columns of an outbox: the payload, the id, the aggregate's type and id, and the event's type.
const COLUMNS: u64 = 5;
const TARGET: f64 = 4.0;
const PATIENCE: Duration = Duration::from_secs(600);

pub fn measure(bench: &Bench, results: &mut Results, server: &Postgres) -> Result<(), BenchError> {
    let rows = ["peers-throughput", "peers-latency"];
    let Some(jars) = bench
        .settings
        .debezium
        .as_deref()
        .filter(|_| bench.settings.wants_any(&rows))
    else {
        return Ok(());
    };
    let version = jars.rsplit('-').next().unwrap_or_default();
    results.machine.push((NAME.to_owned(), version.to_owned()));
    let mut debezium = Debezium::start(bench, jars)?;
    if bench.settings.wants("peers-throughput") {
        throughput(bench, results, server, &mut debezium)?;
    }
    if bench.settings.wants("peers-latency") {
        latencies(bench, results, server, &debezium)?;
    }
    Ok(())
}

/// A database with an empty outbox table, and the slot `all` before its first row.
fn outbox<'a>(bench: &Bench, server: &'a Postgres) -> Result<Backlog<'a>, BenchError> {
    let mut backlog = server.backlog(&bench.unique_name())?;
    backlog.outbox_table(COLUMNS)?;
    backlog.slot("all")?;
    Ok(backlog)
}

fn table_pipeline(backlog: &mut Backlog<'_>, name: &str) -> Result<Pipeline, BenchError> {
    let slot = backlog.twin("all", name)?;
    let mut pipeline = pipeline(name, &backlog.dsn(postgres::Way::Tcp), &slot, name);
    pipeline.source = pipeline.source.replace("prefixes: [outbox]", "tables: [public.outbox]");
    Ok(pipeline)
}

fn add_connector(debezium: &Debezium, backlog: &mut Backlog<'_>, name: &str, tuning: Tuning) -> Result<(), BenchError> {
    let slot = backlog.twin("all", name)?;
    let (server, database) = backlog.address();
    debezium.add(Connector {
        server,
        database,
        slot: &slot,
        topic: name,
        tuning,
    })
}

fn remove_connector(debezium: &Debezium, backlog: &mut Backlog<'_>, name: &str) -> Result<(), BenchError> {
    debezium.remove(name)?;
    wait_until("the end of Debezium's connector", || Ok(backlog.readers()? == 0))?;
    backlog.drop_own_slot(name)
}

fn throughput(
    bench: &Bench,
    results: &mut Results,
    server: &Postgres,
    debezium: &mut Debezium,
) -> Result<(), BenchError> {
    let expected = Expected::written(0..bench.settings.events(EVENTS), PAD);
    let backlog = RefCell::new(outbox(bench, server)?);
    backlog.borrow_mut().fill_table(expected.numbers.clone(), 100, PAD)?;
    let mut theirs = |name: &str| drain(bench, debezium, &mut backlog.borrow_mut(), name, &expected);
    // This drain does not count. It lets the JVM compile its hot code.
    theirs(&bench.unique_name())?;
    let ours = |name: &str| {
        let pipeline = table_pipeline(&mut backlog.borrow_mut(), name)?;
        let usage = bench.verified_drain(&[pipeline], PARTITIONS, &expected)?;
        backlog.borrow_mut().drop_own_slot(name).map(|()| usage)
    };
    let row = Row {
        name: "peers-throughput",
        title: "PostgreSQL, an outbox table, 100 rows a transaction",
        events: expected.count(),
        payload_bytes: expected.payload.size(&expected.numbers),
    };
    let comparison = alternate(bench, row, vec![Way::new("tailpost", ours), Way::new(NAME, theirs)])?;
    results.judge_ratio(&comparison, TARGET);
    results.comparisons.push(comparison);
    Ok(())
}

/// Measures from Debezium's first record to its last, so the start of its connector does not count.
fn drain(
    bench: &Bench,
    debezium: &mut Debezium,
    backlog: &mut Backlog<'_>,
    name: &str,
    expected: &Expected,
) -> Result<Usage, BenchError> {
    let _topic = bench.broker.topic(name)?;
    add_connector(debezium, backlog, name, Tuning::Throughput)?;
    wait_until("Debezium's first record", || Ok(bench.broker.count(name)? > 0))?;
    let (started_ms, before, machine_before) = (now_ms(), debezium.usage()?, machine_cpu_seconds());
    wait_until("Debezium's last record", || {
        Ok(bench.broker.count(name)? >= expected.count())
    })?;
    let after = debezium.usage()?;
    let usage = Usage {
        started_ms,
        exit_seconds: (now_ms() - started_ms) as f64 / 1e3,
        cpu_seconds: after.cpu_seconds - before.cpu_seconds,
        machine_cpu_seconds: machine_cpu_seconds() - machine_before,
        ..after
    };
    remove_connector(debezium, backlog, name)?;
    Ok(usage.until(bench.broker.verify(name, expected)?))
}

/// Each side has its own database, so only the side that is measured has work.
fn latencies(bench: &Bench, results: &mut Results, server: &Postgres, debezium: &Debezium) -> Result<(), BenchError> {
    let (mut ours, mut theirs) = (outbox(bench, server)?, outbox(bench, server)?);
    let topics = bench
        .broker
        .topics(vec![bench.unique_name(), bench.unique_name()], PARTITIONS)?;
    let (our_topic, their_topic) = (&topics.names[0], &topics.names[1]);
    let running = bench.tailpost.start(&[table_pipeline(&mut ours, our_topic)?])?;
    add_connector(debezium, &mut theirs, their_topic, Tuning::Latency)?;
    let mut to_us = |first, past| ours.fill_table(first..past, past - first, PAD);
    let mut to_them = |first, past| theirs.fill_table(first..past, past - first, PAD);
    let mut sides = [
        Contender::new(bench, "tailpost", our_topic, &mut to_us)?,
        Contender::new(bench, NAME, their_topic, &mut to_them)?,
    ];
    let measured = latency::in_turn(bench, "peers-latency", "PostgreSQL, an outbox table", &mut sides)?;
    results.latencies.extend(measured);
    for (topic, count) in topics.names.iter().zip(sides.map(|side| side.count)) {
        bench.broker.verify(topic, &Expected::written(0..count, PAD))?;
    }
    running.stop()?;
    remove_connector(debezium, &mut theirs, their_topic)
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> Result<bool, BenchError>) -> Result<(), BenchError> {
    let since = Instant::now();
    while !is_done()? {
        if since.elapsed() > PATIENCE {
            return Err(BenchError::Late {
                what: what.to_owned(),
                seconds: PATIENCE.as_secs(),
            });
        }
        sleep(Duration::from_millis(100));
    }
    Ok(())
}
