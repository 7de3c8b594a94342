//! The same work in growing sizes: backlogs, columns and headers. The cost per event should not grow with the backlog.
//! With columns and headers, it should grow no faster than their bytes.

use std::cell::RefCell;

use crate::backlogs_postgres::{self, PAD, Waiting};
use crate::bench::Bench;
use crate::error::BenchError;
use crate::event::{Expected, Keys};
use crate::many_pipelines;
use crate::pipeline::{Delivery, Pipeline};
use crate::postgres::{PUBLICATION, Postgres, Way};
use crate::process::print_usage;
use crate::results::{Growth, Results, Size};

pub const BACKLOGS: [u64; 4] = [10_000, 100_000, 1_000_000, 5_000_000];
const ROWS: u64 = 100_000;
const COLUMNS: [u64; 4] = [1, 5, 20, 50];
const HEADERS: [u64; 3] = [1, 5, 20];

/// The backlog sizes that the rows about growth need, counted from the end of the log.
pub fn backlogs(bench: &Bench) -> Vec<u64> {
    let mut wanted = Vec::new();
    if bench.settings.wants("growth-backlog") {
        wanted.extend(BACKLOGS);
    }
    if bench.settings.wants("growth-pipelines") {
        wanted.extend(many_pipelines::backlogs());
    }
    wanted
}

/// Drains the backlog sizes in turn, so that a disturbance does not hit only one size. `waiting` returns the backlog of
/// a given size.
pub fn of_backlogs<'a, 'b: 'a>(
    bench: &Bench,
    results: &mut Results,
    waiting: impl Fn(u64) -> Waiting<'a, 'b>,
) -> Result<(), BenchError> {
    let sizes = [1].into_iter().chain(BACKLOGS);
    let mut sizes: Vec<(Size, Waiting<'_, '_>)> = sizes.map(|size| (Size::new(size, size), waiting(size))).collect();
    for round in 0..bench.settings.pairs {
        for (size, waiting) in &mut sizes {
            // Two runs of the largest size take as long as all other runs together.
            if size.size > 1_000_000 && round >= 2 {
                continue;
            }
            let usage = waiting.drain(bench, &bench.unique_name(), Way::Tcp, Delivery::AtLeastOnce)?;
            size.events = waiting.expected.count();
            print_usage("growth-backlog", size.size, &usage);
            size.runs.push(usage);
        }
    }
    let mut sizes: Vec<Size> = sizes.into_iter().map(|(size, _)| size).collect();
    // Subtract the time of the run with one event: start, preflight and stop.
    let frame = sizes.remove(0).seconds();
    for size in &mut sizes {
        for run in &mut size.runs {
            run.seconds -= frame;
        }
    }
    results.growth.push(Growth {
        row: "growth-backlog".to_owned(),
        title: "PostgreSQL, 100 a transaction, TCP, less the time of a run over one event".to_owned(),
        of: "events".to_owned(),
        sizes,
    });
    Ok(())
}

/// Measures an outbox table with more and more columns, and with more and more of them sent as headers.
pub fn of_rows(bench: &Bench, results: &mut Results, server: &Postgres) -> Result<(), BenchError> {
    if bench.settings.wants("growth-columns") {
        let mut sizes = Vec::new();
        for columns in COLUMNS {
            sizes.push(of_table(bench, server, columns, &[0])?.remove(0));
        }
        results.growth.push(Growth {
            row: "growth-columns".to_owned(),
            title: "PostgreSQL, an outbox table, 100 rows a transaction".to_owned(),
            of: "columns".to_owned(),
            sizes,
        });
    }
    if bench.settings.wants("growth-headers") {
        results.growth.push(Growth {
            row: "growth-headers".to_owned(),
            title: "PostgreSQL, an outbox table of 50 columns, headers beside the own four".to_owned(),
            of: "headers".to_owned(),
            sizes: of_table(bench, server, 50, &HEADERS)?,
        });
    }
    Ok(())
}

/// Drains a table's rows with each of these numbers of headers.
fn of_table(bench: &Bench, server: &Postgres, columns: u64, headers: &[u64]) -> Result<Vec<Size>, BenchError> {
    let all = Expected {
        keys: if columns >= 5 { Keys::Usual } else { Keys::Absent },
        ..Expected::written(0..bench.settings.events(ROWS), PAD)
    };
    let backlog = RefCell::new(server.backlog(&bench.unique_name())?);
    backlog.borrow_mut().outbox_table(columns)?;
    backlog.borrow_mut().slot("all")?;
    backlog.borrow_mut().fill_table(all.numbers.clone(), 100, PAD)?;
    let dsn = backlog.borrow().dsn(Way::Tcp);
    let mut sizes = Vec::new();
    for &count in headers {
        let more: Vec<String> = (0..count).map(|at| format!("h{at}: c{at}")).collect();
        let mut size = Size::new(if count == 0 { columns } else { count }, all.count());
        for _ in 0..bench.settings.pairs.min(3) {
            let name = bench.unique_name();
            let slot = backlog.borrow_mut().twin("all", &name)?;
            let pipeline = Pipeline {
                source: format!(
                    "{{type: postgres, config: {{id: pg, dsn: '{dsn}', slot: {slot}, publication: {PUBLICATION}, \
                     outbox: {{tables: [public.outbox]}}}}}}"
                ),
                processor: format!(", additional_headers: {{{}}}", more.join(", ")),
                ..backlogs_postgres::pipeline(&name, &dsn, &slot, &name)
            };
            let usage = bench.verified_drain(&[pipeline], crate::kafka::PARTITIONS, &all)?;
            backlog.borrow_mut().drop_slot(&slot)?;
            print_usage(&format!("{columns} columns, headers"), count, &usage);
            size.runs.push(usage);
        }
        sizes.push(size);
    }
    Ok(sizes)
}
