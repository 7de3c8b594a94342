//! Runs the sides of a comparison in turn, so that any disturbance affects all sides.

use crate::bench::Bench;
use crate::error::BenchError;
use crate::event::Expected;
use crate::process::Usage;
use crate::results::{Comparison, Side};

type Run<'a> = Box<dyn FnMut(&str) -> Result<Usage, BenchError> + 'a>;

/// One side of a comparison. Each run gets a unique name.
pub struct Way<'a> {
    pub name: String,
    pub run: Run<'a>,
}

impl<'a> Way<'a> {
    pub fn new(name: &str, run: impl FnMut(&str) -> Result<Usage, BenchError> + 'a) -> Self {
        Self {
            name: name.to_owned(),
            run: Box::new(run),
        }
    }
}

/// The name, title and size of a comparison.
#[derive(Debug, Clone, Copy)]
pub struct Row<'a> {
    pub name: &'a str,
    pub title: &'a str,
    pub events: u64,
    pub payload_bytes: u64,
}

impl<'a> Row<'a> {
    pub fn new(name: &'a str, title: &'a str, expected: &Expected) -> Self {
        Self {
            name,
            title,
            events: expected.count(),
            payload_bytes: expected.payload.size(&expected.numbers),
        }
    }
}

/// Runs the first side once without counting it, to load the shared input into memory. Then runs one round for each
/// pair, every second round in reverse order.
pub fn alternate(bench: &Bench, row: Row<'_>, mut ways: Vec<Way<'_>>) -> Result<Comparison, BenchError> {
    let mut sides: Vec<Side> = ways
        .iter()
        .map(|way| Side {
            name: way.name.clone(),
            runs: Vec::new(),
        })
        .collect();
    for round in 0..=bench.settings.pairs {
        let mut order: Vec<usize> = (0..ways.len()).collect();
        if round == 0 {
            order.truncate(1);
        } else if round % 2 == 1 {
            order.reverse();
        }
        for at in order {
            let usage = (ways[at].run)(&bench.unique_name())?;
            let events = usage.events.unwrap_or(row.events);
            eprintln!(
                "{}{}: {}: {:.2} s (exit {:.2}), {:.0}/s, CPU {:.2} us/event, peak {:.1} MB{}{}",
                row.name,
                if round == 0 { " (warm-up)" } else { "" },
                sides[at].name,
                usage.seconds,
                usage.exit_seconds,
                events as f64 / usage.seconds,
                usage.cpu_seconds * 1e6 / events as f64,
                usage.peak_rss_bytes as f64 / 1e6,
                usage
                    .repeats
                    .map(|count| format!(", {count} repeats"))
                    .unwrap_or_default(),
                if usage.capped { ", stopped at the time cap" } else { "" }
            );
            if round > 0 {
                sides[at].runs.push(usage);
            }
        }
    }
    Ok(Comparison {
        row: row.name.to_owned(),
        title: row.title.to_owned(),
        events: row.events,
        payload_bytes: row.payload_bytes,
        sides,
    })
}
