//! The end-to-end benchmark. The release binary drains backlogs from real servers to a real broker, and each drain is
//! compared with a baseline in the same run. `make bench` runs it. It uses the product only through its command line
//! and its files.
//!
//! A drain is timed from process start until the broker has the last record. A program that writes no records is timed
//! until it exits at the current end of the log. Afterwards the published records are read back, untimed. They must be
//! complete and in order, or the run fails.

#![allow(unreachable_pub)] // this is a binary, so no item is reachable from outside

mod account;
mod backlogs_mongodb;
mod backlogs_mysql;
mod backlogs_postgres;
mod bench;
mod compare;
mod debezium;
mod error;
mod event;
mod features;
mod growth;
mod handover;
mod kafka;
mod kept_rows;
mod latency;
mod machine;
mod many_pipelines;
mod mysql;
#[path = "../../../tests/support/mysql/conn.rs"]
#[expect(dead_code, reason = "only the tests use some of the methods")]
mod mysql_conn;
mod page;
mod pipeline;
mod postgres;
mod process;
mod producer;
mod proxy;
mod queues;
mod readme;
mod report;
mod results;
mod servers;
mod settings;
mod shapes;
mod start;
mod targets;
mod wait;
mod warm;

use std::process::ExitCode;

use crate::backlogs_postgres::{Layers, PAD};
use crate::bench::Bench;
use crate::error::BenchError;
use crate::event::{Expected, Payload, Spacing};
use crate::mysql::{Flavor, Mysql};
use crate::postgres::Postgres;
use crate::report::Report;
use crate::results::{Results, Start};
use crate::settings::Settings;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ended = match arguments.split_first() {
        Some((first, rest)) if first == producer::ARGUMENT => producer::main(rest),
        Some((first, rest)) if first == queues::ARGUMENT => queues::main(rest),
        Some((first, rest)) if first == backlogs_mongodb::ARGUMENT => backlogs_mongodb::main(rest),
        Some((first, [folder])) if first == "page" => report::rewrite(folder.as_ref()),
        _ => measure(),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report::print_error(&error);
            ExitCode::FAILURE
        }
    }
}

/// Runs the groups of result rows one after another on the same servers. Each group removes its backlog, or the next
/// group would read it again.
fn measure() -> Result<(), BenchError> {
    let bench = Bench::new(Settings::from_environment(|name| match name {
        "targets" => targets::ROWS.to_vec(),
        "page" => page::shown_rows(),
        _ => vec![name],
    })?)?;
    let server = Postgres::from_environment()?;
    let mysqls = [
        Mysql::from_environment(Flavor::Mysql)?,
        Mysql::from_environment(Flavor::Mariadb)?,
    ];
    let mut report = Report::open(&bench, machine::describe(&bench, &server, &mysqls)?)?;
    let events = bench.settings.events(backlogs_postgres::EVENTS);
    if !bench.settings.is_warm
        && !bench.settings.wants_only(&[
            "handover",
            "holds-release",
            "holds-webhook",
            "queue",
            "feature",
            "busy-key",
            "pubsub",
            "topics",
            "replicated",
            "zones",
            "peers-zones",
            "peers-replicated",
        ])
    {
        producer::warm_up(&bench, &Expected::written(0..events, PAD))?;
    }
    report.group(|results| messages(&bench, results, &server))?;
    for server in &mysqls {
        report.group(|results| backlogs_mysql::of(&bench, results, server))?;
    }
    report.group(|results| backlogs_mongodb::measure(&bench, results))?;
    report.group(|results| queues::measure(&bench, results, &server))?;
    report.group(|results| steady_streams(&bench, results, (&server, &mysqls), "latency", latency::measure))?;
    report.group(|results| steady_streams(&bench, results, (&server, &mysqls), "handover", handover::measure))?;
    shapes::measure(&bench, &mut report, &server, &mysqls[0])?;
    report.group(|results| kept_rows::measure(&bench, results, &server, &mysqls))?;
    report.group(|results| backlogs_postgres::of_shapes(&bench, results, &server))?;
    report.group(|results| growing_messages(&bench, results, &server))?;
    report.group(|results| growth::of_rows(&bench, results, &server))?;
    features::measure(&bench, &mut report, &server, &mysqls[0])?;
    report.close(&bench.settings)
}

/// Measures messages of 270 B in PostgreSQL's log, 100 per transaction.
fn messages(bench: &Bench, results: &mut Results, server: &Postgres) -> Result<(), BenchError> {
    let rows = [
        "postgres-tcp",
        "postgres-socket",
        "postgres-distant",
        "exactly-once",
        "start",
    ];
    if !bench.settings.wants_any(&rows) {
        return Ok(());
    }
    let mut sizes = vec![backlogs_postgres::EVENTS];
    if bench.settings.wants_any(&["postgres-distant", "exactly-once"]) {
        sizes.push(backlogs_postgres::MANY);
    }
    let layers = Layers::fill(bench, server, sizes)?;
    backlogs_postgres::of_batches(bench, results, |size| layers.waiting(size))?;
    if bench.settings.wants("start") {
        let seconds = layers.waiting(1).first_event(bench)?;
        results.start.push(Start {
            row: "start".to_owned(),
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

/// Measures a steady stream of events on each SQL database, in the rows whose names begin with `kind`.
fn steady_streams(
    bench: &Bench,
    results: &mut Results,
    (server, mysqls): (&Postgres, &[Mysql]),
    kind: &str,
    measure: fn(&Bench, &mut Results, latency::Subject<'_>) -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    let payload = |spacing| Payload { pad: PAD, spacing };
    let row = format!("{kind}-postgres");
    if bench.settings.wants(&row) {
        let name = bench.unique_name();
        let mut backlog = server.backlog(&name)?;
        backlog.slot("all")?;
        let slot = backlog.twin("all", "one")?;
        let subject = latency::Subject {
            row: &row,
            database: "PostgreSQL",
            pipeline: backlogs_postgres::pipeline(&name, &backlog.dsn(postgres::Way::Tcp), &slot, &name),
            payload: payload(Spacing::Written),
            commit: &mut backlog.committer(PAD)?,
        };
        measure(bench, results, subject)?;
    }
    for server in mysqls {
        let row = format!("{kind}-{}", server.flavor.name());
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
            measure(bench, results, subject)?;
        }
    }
    Ok(())
}
