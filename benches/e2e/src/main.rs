//! The end-to-end benchmark. The release binary drains backlogs from real servers to a real broker, and each drain is
//! compared with a baseline in the same run. `make bench` runs it. It uses the product only through its command line
//! and its files.
//!
//! A drain is timed from process start until the broker has the last record. A program that writes no records is timed
//! until it exits at the current end of the log. Afterwards the published records are read back, untimed. They must be
//! complete and in order, or the run fails.

#![allow(unreachable_pub)] // this is a binary, so no item is reachable from outside

mod backlogs_mysql;
mod backlogs_postgres;
mod bench;
mod cleanup;
mod compare;
mod error;
mod event;
mod growth;
mod kafka;
mod latency;
mod machine;
mod many_pipelines;
mod mysql;
#[path = "../../../tests/support/mysql/conn.rs"]
#[expect(dead_code, reason = "only the tests use some of the methods")]
mod mysql_conn;
mod peers;
mod pipeline;
mod plot;
mod postgres;
mod process;
mod producer;
mod queues;
mod report;
mod results;
mod servers;
mod settings;
mod start;
mod targets;
mod warm;

use std::process::ExitCode;

use crate::backlogs_postgres::{Layers, PAD};
use crate::bench::Bench;
use crate::error::BenchError;
use crate::event::{Expected, Payload, Spacing};
use crate::mysql::{Flavor, Mysql};
use crate::postgres::Postgres;
use crate::results::{Results, Start};
use crate::settings::Settings;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ended = match arguments.split_first() {
        Some((first, rest)) if first == producer::ARGUMENT => producer::main(rest),
        Some((first, rest)) if first == queues::ARGUMENT => queues::main(rest),
        _ => measure(),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint!("{error}");
            let mut cause = std::error::Error::source(&error);
            while let Some(error) = cause {
                eprint!(": {error}");
                cause = error.source();
            }
            eprintln!();
            ExitCode::FAILURE
        }
    }
}

/// Runs the groups of result rows one after another on the same servers. Each group removes its backlog, or the next
/// group would read it again. The page is rewritten after each group, so an interrupted run keeps its results.
fn measure() -> Result<(), BenchError> {
    let bench = Bench::new(Settings::from_environment()?)?;
    let server = Postgres::from_environment()?;
    let mysqls = [
        Mysql::from_environment(Flavor::Mysql)?,
        Mysql::from_environment(Flavor::Mariadb)?,
    ];
    let mut results = Results {
        machine: machine::describe(&bench, &server, &mysqls)?,
        binary_bytes: bench.tailpost.size()?,
        ..Results::default()
    };
    let events = bench.settings.events(backlogs_postgres::EVENTS);
    if !bench.settings.wants_only("queue") {
        producer::warm_up(&bench, &Expected::written(0..events, PAD))?;
    }
    let so_far = |results: &Results| report::write(results, &bench.settings.results);
    messages(&bench, &mut results, &server)?;
    so_far(&results)?;
    for server in &mysqls {
        backlogs_mysql::of(&bench, &mut results, server)?;
        so_far(&results)?;
    }
    queues::measure(&bench, &mut results, &server)?;
    so_far(&results)?;
    peers::measure(&bench, &mut results, &server)?;
    so_far(&results)?;
    latencies(&bench, &mut results, &server, &mysqls)?;
    so_far(&results)?;
    cleanup::measure(&bench, &mut results, &server, &mysqls)?;
    so_far(&results)?;
    backlogs_postgres::of_shapes(&bench, &mut results, &server)?;
    so_far(&results)?;
    growing_messages(&bench, &mut results, &server)?;
    so_far(&results)?;
    growth::of_rows(&bench, &mut results, &server)?;
    results.judge_memory();
    results.complete = true;
    so_far(&results)
}

/// Measures messages of 270 B in PostgreSQL's log, 100 per transaction.
fn messages(bench: &Bench, results: &mut Results, server: &Postgres) -> Result<(), BenchError> {
    let rows = ["postgres-tcp", "postgres-socket", "exactly-once", "start"];
    if !bench.settings.wants_any(&rows) {
        return Ok(());
    }
    let mut sizes = vec![backlogs_postgres::EVENTS];
    if bench.settings.wants("exactly-once") {
        sizes.push(backlogs_postgres::MANY);
    }
    let layers = Layers::fill(bench, server, sizes)?;
    backlogs_postgres::of_batches(bench, results, |size| layers.waiting(size))?;
    if bench.settings.wants("start") {
        let seconds = layers.waiting(1).first_event(bench)?;
        results.start.push(Start {
            title: "PostgreSQL".to_owned(),
            seconds,
        });
    }
    Ok(())
}

/// Measures growing numbers of the same messages.
fn growing_messages(bench: &Bench, results: &mut Results, server: &Postgres) -> Result<(), BenchError> {
    let sizes = growth::backlogs(bench);
    if sizes.is_empty() {
        return Ok(());
    }
    let layers = Layers::fill(bench, server, sizes)?;
    if bench.settings.wants("growth-backlog") {
        growth::of_backlogs(bench, results, |size| layers.waiting(size))?;
    }
    if bench.settings.wants("growth-pipelines") {
        many_pipelines::measure(bench, results, |size| layers.waiting(size))?;
    }
    Ok(())
}

fn latencies(bench: &Bench, results: &mut Results, server: &Postgres, mysqls: &[Mysql]) -> Result<(), BenchError> {
    let payload = |spacing| Payload { pad: PAD, spacing };
    if bench.settings.wants("latency-postgres") {
        let name = bench.unique_name();
        let mut backlog = server.backlog(&name)?;
        backlog.slot("all")?;
        let slot = backlog.twin("all", "one")?;
        let subject = latency::Subject {
            row: "latency-postgres",
            database: "PostgreSQL",
            pipeline: backlogs_postgres::pipeline(&name, &backlog.dsn(postgres::Way::Tcp), &slot, &name),
            payload: payload(Spacing::Written),
            commit: &mut backlog.committer(PAD)?,
        };
        latency::measure(bench, results, subject)?;
    }
    for server in mysqls {
        let row = format!("latency-{}", server.flavor.name());
        if bench.settings.wants(&row) {
            let name = bench.unique_name();
            let mut backlog = server.backlog(&name)?;
            let subject = latency::Subject {
                row: &row,
                database: server.flavor.title(),
                pipeline: backlogs_mysql::pipeline(&name, backlog.source(), &name),
                payload: payload(server.flavor.spacing()),
                commit: &mut backlog.committer(PAD)?,
            };
            latency::measure(bench, results, subject)?;
        }
    }
    Ok(())
}
