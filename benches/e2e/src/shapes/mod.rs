//! The shapes of real installations: a network, many topics, replicas, bad events, holds, a busy key, an encoding, a backfill.
//!
//! A shape can be hundreds of times slower than its baseline. So each drain has a time cap, and sides are compared by
//! the rates that they reach. A group fills its backlog and creates its topics once, for all its runs.

mod backfill;
mod bad_events;
mod busy_key;
mod cluster;
mod drain;
pub mod encoding;
mod holds;
mod memory;
mod network;
mod outbox;
mod peer;
mod peers_mysql;
mod pubsub;
mod scenarios;
mod topic_set;

pub use cluster::Cluster;

use crate::bench::Bench;
use crate::debezium::Mode;
use crate::error::BenchError;
use crate::mysql::Mysql;
use crate::postgres::Postgres;
use crate::report::Report;

/// The time cap is multiplied by this for the rows whose normal runs are long.
const LONG_CAP: u32 = 3;

pub fn measure(bench: &Bench, report: &mut Report, postgres: &Postgres, mysql: &Mysql) -> Result<(), BenchError> {
    let peers = [true, false].map(|is_tuned| peer::Peer::new(bench, is_tuned, Mode::Standalone));
    for scenario in &scenarios::ALL {
        report.group(|results| network::measure(bench, results, postgres, &peers, scenario))?;
    }
    report.group(|results| peers_mysql::measure(bench, results, mysql, &peers))?;
    drop(peers);
    for kind in bad_events::KINDS.iter().filter(|kind| bench.settings.wants(kind.row)) {
        report.group(|results| bad_events::measure(bench, results, postgres, kind))?;
    }
    for (row, measure) in holds::ROWS.iter().filter(|(row, _)| bench.settings.wants(row)) {
        report.group(|results| measure(bench, results, postgres, row))?;
    }
    if bench.settings.wants(busy_key::ROW) {
        report.group(|results| busy_key::measure(bench, results, postgres))?;
    }
    if bench.settings.wants(pubsub::ROW) {
        report.group(|results| pubsub::measure(bench, results, postgres))?;
    }
    report.group(|results| encoding::measure(bench, results, postgres))?;
    for load in memory::LOADS.iter().filter(|load| bench.settings.wants(load.row)) {
        report.group(|results| memory::measure(bench, results, postgres, load))?;
    }
    if bench.settings.wants(backfill::POSTGRES_ROW) {
        report.group(|results| backfill::of_postgres(bench, results, postgres))?;
    }
    if bench.settings.wants(backfill::MYSQL_ROW) {
        report.group(|results| backfill::of_mysql(bench, results, mysql))?;
    }
    Ok(())
}
