//! Times the features beside the main path: large payloads, dead letters, `verify` and `check`. Each has a target as a ratio.

mod commands;
mod dead_letters;
mod encoders;
mod letter_replays;
mod payloads;
mod subject;

use std::time::Duration;

use crate::bench::Bench;
use crate::error::BenchError;
use crate::mysql::Mysql;
use crate::postgres::Postgres;
use crate::process::Usage;
use crate::report::Report;
use crate::results::{Growth, Results, Size, Verdict, median};

const ROUND_TRIP: Duration = Duration::from_millis(20);
/// Ten times the input may take this many times as long.
const MAX_GROWTH: f64 = 12.0;

type Measure = fn(&Bench, &Postgres, &mut FeatureRow<'_>) -> Result<(), BenchError>;

pub fn measure(bench: &Bench, report: &mut Report, postgres: &Postgres, mysql: &Mysql) -> Result<(), BenchError> {
    let rows: [(&str, Measure); 8] = [
        ("feature-payloads", payloads::of_large_payloads),
        ("feature-encoders", encoders::measure),
        ("feature-fields", payloads::of_fields),
        ("feature-letters", dead_letters::measure),
        ("feature-verify-rows", commands::of_verified_rows),
        ("feature-verify-topics", commands::of_verified_topics),
        ("feature-check-pipelines", commands::of_checked_pipelines),
        ("feature-check-tenants", commands::of_checked_tenants),
    ];
    for (name, measure) in rows.into_iter().filter(|(name, _)| bench.settings.wants(name)) {
        report.group(|results| measure(bench, postgres, &mut FeatureRow { name, results }))?;
    }
    let name = "feature-replay";
    if bench.settings.wants(name) {
        report.group(|results| letter_replays::measure(bench, postgres, mysql, &mut FeatureRow { name, results }))?;
    }
    Ok(())
}

struct FeatureRow<'a> {
    name: &'a str,
    results: &'a mut Results,
}

impl FeatureRow<'_> {
    fn at_most(&mut self, what: String, measured: f64, max: f64, unit: &str, beside: String) {
        eprintln!("{}: {what}: {measured:.2} {unit} ({beside})", self.name);
        self.results.verdicts.push(Verdict {
            row: self.name.to_owned(),
            what,
            target: format!("at most {max:.1} {unit}"),
            measured: format!("{measured:.2} {unit}"),
            met: measured <= max,
            beside: Some(beside),
        });
    }

    /// Judges the second of two runs by the first.
    fn compare(&mut self, what: String, runs: [&Usage; 2], figure: fn(&Usage) -> f64, max: f64) {
        let [one, other] = runs.map(figure);
        self.at_most(
            what,
            other / one,
            max,
            "times",
            format!("{other:.3} s against {one:.3} s"),
        );
    }

    fn save(&mut self, title: &str, of: &str, runs: &[(u64, Usage)]) {
        let size = |(size, usage): &(u64, Usage)| Size {
            runs: vec![*usage],
            ..Size::new(*size, 0)
        };
        self.results.growth.push(Growth {
            row: self.name.to_owned(),
            title: title.to_owned(),
            of: of.to_owned(),
            sizes: runs.iter().map(size).collect(),
        });
    }

    /// Saves two runs, of which the second has ten times the input.
    fn tenfold(&mut self, title: &str, of: &str, runs: [(u64, Usage); 2]) {
        self.save(title, of, &runs);
        let what = format!("{title}: time for ten times the {of}");
        self.compare(what, [&runs[0].1, &runs[1].1], seconds, MAX_GROWTH);
    }
}

fn seconds(usage: &Usage) -> f64 {
    usage.seconds
}

fn megabytes(usage: &Usage) -> f64 {
    usage.peak_rss_bytes as f64 / 1e6
}

/// The median times and the highest memory of a run for each pair.
fn typical(bench: &Bench, mut run: impl FnMut() -> Result<Usage, BenchError>) -> Result<Usage, BenchError> {
    let runs: Vec<Usage> = (0..bench.settings.pairs).map(|_| run()).collect::<Result<_, _>>()?;
    Ok(Usage {
        seconds: median(runs.iter().map(seconds)),
        cpu_seconds: median(runs.iter().map(|run| run.cpu_seconds)),
        ..runs
            .into_iter()
            .max_by_key(|run| run.peak_rss_bytes)
            .unwrap_or_default()
    })
}
