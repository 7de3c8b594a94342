//! The settings of a run, read from the environment: see `make bench`.

use std::path::PathBuf;
use std::time::Duration;

use crate::error::{BenchError, Tried};

/// The settings of a run.
#[derive(Debug, Clone)]
pub struct Settings {
    /// How often each side of a comparison runs, after one pair that does not count.
    pub pairs: usize,
    /// Names or name prefixes of the rows to measure. An empty list selects all rows.
    pub only: Vec<String>,
    /// Use a twentieth of the events, only to test the benchmark itself. The figures are then meaningless.
    pub quick: bool,
    /// A drain of a shape is stopped after this time.
    pub cap: Duration,
    /// Whether an earlier run has warmed up the broker.
    pub is_warm: bool,
    /// The release binary.
    pub tailpost: PathBuf,
    /// Other builds of tailpost, which run as further sides in the rows with a network, replicas or a comparison.
    pub other_builds: Vec<PathBuf>,
    /// The directory with Debezium's jars; `None` if the run has no peers.
    pub debezium: Option<String>,
    /// The same for MongoDB, whose connector is of another version.
    pub debezium_for_mongodb: Option<String>,
    /// Where the results go.
    pub results: PathBuf,
}

impl Settings {
    /// `expand_row_name` returns the rows that a name in `ONLY` stands for.
    ///
    /// # Errors
    /// A variable is not a valid number, or does not name a binary.
    pub fn from_environment(expand_row_name: fn(&str) -> Vec<&str>) -> Result<Self, BenchError> {
        let text = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let quick = text("QUICK").is_some();
        let number = |name, default: usize| match text(name) {
            Some(found) => found
                .parse()
                .ok()
                .filter(|number| *number > 0)
                .ok_or(BenchError::Setting {
                    name,
                    found,
                    expected: "a number of 1 or more",
                }),
            None => Ok(default),
        };
        let only = text("ONLY").unwrap_or_default();
        let tailpost = text("TAILPOST").ok_or(BenchError::Variable {
            name: "TAILPOST, the release binary".to_owned(),
        })?;
        let results = text("RESULTS").ok_or(BenchError::Variable {
            name: "RESULTS, the directory of the results".to_owned(),
        })?;
        // Use absolute paths, because child processes run in other directories.
        let binary = |path: &str| std::fs::canonicalize(path).tried(format!("the binary {path}"));
        let other_builds = text("BESIDE").unwrap_or_default();
        Ok(Self {
            pairs: number("PAIRS", if quick { 1 } else { 5 })?,
            cap: Duration::from_secs(number("CAP", 10)? as u64),
            is_warm: text("WARM").is_some(),
            only: only
                .split([',', ' '])
                .filter(|name| !name.is_empty())
                .flat_map(expand_row_name)
                .map(str::to_owned)
                .collect(),
            quick,
            tailpost: binary(&tailpost)?,
            other_builds: other_builds
                .split_terminator(',')
                .map(binary)
                .collect::<Result<_, _>>()?,
            debezium: text("DEBEZIUM"),
            debezium_for_mongodb: text("DEBEZIUM_MONGODB"),
            results: results.into(),
        })
    }

    /// Whether only rows whose names start in one of these ways are asked for.
    pub fn wants_only(&self, starts: &[&str]) -> bool {
        !self.only.is_empty()
            && self
                .only
                .iter()
                .all(|name| starts.iter().any(|start| name.starts_with(start)))
    }

    /// Whether this row is asked for.
    pub fn wants(&self, row: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| row.starts_with(only.as_str()))
    }

    /// Whether any of these rows is requested.
    pub fn wants_any(&self, rows: &[&str]) -> bool {
        rows.iter().any(|row| self.wants(row))
    }

    /// Whether the rows have their full size and enough pairs, so that their results may be published.
    pub fn is_thorough(&self) -> bool {
        !self.quick && self.pairs >= 5
    }

    /// A number of events, fewer in a quick run.
    pub fn events(&self, count: u64) -> u64 {
        if self.quick { (count / 20).max(1) } else { count }
    }
}
