//! Prints each group's results, and merges them into the files. An interrupted run keeps its finished groups.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::bench::Bench;
use crate::error::{BenchError, Tried};
use crate::pipeline::Tailpost;
use crate::results::{Origin, Results, median};
use crate::settings::Settings;
use crate::{page, readme, targets};

const JSON: &str = "performance.json";
/// The results in this folder are published. They come from one run.
const PUBLISHED: &str = "benches";

pub struct Report {
    folder: PathBuf,
    all: Results,
    origin: Origin,
    /// The names of the sides that are printed, but not saved.
    other_builds: Vec<String>,
    measured: BTreeSet<String>,
    failures: usize,
}

impl Report {
    pub fn open(bench: &Bench, origin: Origin) -> Result<Self, BenchError> {
        let settings = &bench.settings;
        let folder = settings.results.clone();
        let is_published = folder.ends_with(PUBLISHED);
        if is_published && !settings.is_thorough() {
            return Err(BenchError::Setting {
                name: "RESULTS",
                found: folder.display().to_string(),
                expected: "another directory for a quick run or fewer than 5 pairs",
            });
        }
        fs::create_dir_all(&folder).tried(format!("make {}", folder.display()))?;
        Ok(Self {
            all: if is_published {
                Results::default()
            } else {
                read(&folder)?
            },
            folder,
            origin,
            other_builds: bench.other_builds.iter().map(Tailpost::name).collect(),
            measured: BTreeSet::new(),
            failures: 0,
        })
    }

    /// Measures and saves a group of rows. A failed group saves nothing, and fails [`Self::close`].
    pub fn group(&mut self, measure: impl FnOnce(&mut Results) -> Result<(), BenchError>) -> Result<(), BenchError> {
        let (since, mut new) = (Instant::now(), Results::default());
        if let Err(error) = measure(&mut new) {
            print_error(&error);
            self.failures += 1;
            return Ok(());
        }
        let rows = Vec::from_iter(new.rows());
        if rows.is_empty() {
            return Ok(());
        }
        targets::judge(&mut new);
        println!("== {} ({} s)", rows.join(", "), since.elapsed().as_secs());
        print(&new);
        self.print_and_remove_other_builds(&mut new);
        self.measured.extend(rows);
        self.all.merge(new, &self.origin);
        write(&self.all, &self.folder)
    }

    /// Prints the median of the pairs' ratios against each other build.
    fn print_and_remove_other_builds(&self, results: &mut Results) {
        for build in &self.other_builds {
            for of in &mut results.comparisons {
                if let Some(at) = of.sides.iter().rposition(|side| side.name == *build) {
                    let ratio = median(of.ratios([0, at], |run| of.rate(run)));
                    println!("   {}: {ratio:.2} times the rate of {build}", of.row);
                    of.sides.remove(at);
                }
            }
            for of in &mut results.latencies {
                if let Some(at) = of.sides.iter().rposition(|side| side.name == *build) {
                    let ratio = median(of.ratios([0, at], |round| round.p50));
                    println!(
                        "   {} at {}/s: {ratio:.2} times the median of {build}",
                        of.row, of.per_second
                    );
                    of.sides.remove(at);
                }
            }
        }
    }

    /// # Errors
    /// A group failed, or a name in `ONLY` selected no row.
    pub fn close(self, settings: &Settings) -> Result<(), BenchError> {
        if self.failures > 0 {
            return Err(BenchError::Groups { count: self.failures });
        }
        match settings
            .only
            .iter()
            .find(|name| !self.measured.iter().any(|row| row.starts_with(*name)))
        {
            Some(name) => Err(BenchError::Setting {
                name: "ONLY",
                found: name.clone(),
                expected: "the start of a row's name, and PEERS=1 for the rows of peers",
            }),
            None => Ok(()),
        }
    }
}

/// Writes the page and the README's table again from the saved results, without measuring.
pub fn rewrite(folder: &Path) -> Result<(), BenchError> {
    write(&read(folder)?, folder)
}

fn read(folder: &Path) -> Result<Results, BenchError> {
    let path = folder.join(JSON);
    let parsed = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    match parsed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Results::default()),
        parsed => parsed.tried(format!("read the earlier results in {}", path.display())),
    }
}

fn write(results: &Results, folder: &Path) -> Result<(), BenchError> {
    let mut files = vec![(folder.join(JSON), serde_json::to_string_pretty(results)?)];
    if folder.ends_with(PUBLISHED) {
        let path = folder.with_file_name("README.md");
        let old = fs::read_to_string(&path).tried(format!("read {}", path.display()))?;
        files.push((path, readme::fill(&old, results)));
        files.push((folder.with_file_name("docs/performance.md"), page::fill(results)));
    } else {
        files.push((folder.join("performance.md"), page::fill(results)));
    }
    for (path, text) in files {
        let new = path.with_added_extension("new");
        // Rename last, so that an interruption cannot destroy the earlier results.
        let written = fs::write(&new, text).and_then(|()| fs::rename(&new, &path));
        written.map_err(|source| BenchError::Results { path, source })?;
    }
    Ok(())
}

fn print(results: &Results) {
    let brokers = |cpu: Option<f64>| {
        cpu.map(|us| format!(", brokers {us:.1} us an event"))
            .unwrap_or_default()
    };
    for comparison in &results.comparisons {
        for side in &comparison.sides {
            println!(
                "   {}: {}{}",
                comparison.row,
                comparison.describe(side),
                brokers(comparison.broker_cpu_per_event(side))
            );
        }
    }
    for latency in results.latencies.iter().chain(&results.cleanups) {
        for side in &latency.sides {
            let (p50, p99) = (side.median(|of| of.p50), side.median(|of| of.p99));
            println!(
                "   {} at {}/s: {}: p50 {p50:.2} ms, p99 {p99:.2} ms{}",
                latency.row,
                latency.per_second,
                side.name,
                brokers(side.broker_cpu_per_event())
            );
        }
    }
    for of in &results.start {
        println!("   {}: {}: {:.3?} s", of.row, of.title, of.seconds);
    }
    for of in &results.verdicts {
        let word = if of.met { "met" } else { "MISSED" };
        println!("{word}: {}: {}: {}, target {}", of.row, of.what, of.measured, of.target);
    }
}

pub fn print_error(error: &BenchError) {
    eprint!("FAILED: {error}");
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        eprint!(": {error}");
        cause = error.source();
    }
    eprintln!();
}
