//! The results as they are stored in JSON, and the figures that follow from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::process::{Usage, cores};

/// The places of the sides in a comparison with Debezium. In other comparisons, only the first two hold.
pub const MEASURED: usize = 0;
pub const BASELINE: usize = 1;
pub const DEFAULT_DEBEZIUM: usize = 2;
pub const PLAIN_CLIENT: usize = 3;

/// The date, commit, machine and versions of a measurement, by name.
pub type Origin = BTreeMap<String, String>;

/// The results of some rows, which may come from different runs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Results {
    /// The origin of each row.
    pub origins: BTreeMap<String, Origin>,
    pub comparisons: Vec<Comparison>,
    pub latencies: Vec<Latency>,
    /// The time of an application's transaction, with and without a cleanup.
    pub cleanups: Vec<Latency>,
    pub growth: Vec<Growth>,
    pub start: Vec<Start>,
    pub verdicts: Vec<Verdict>,
}

/// The same work done by several programs in turn.
#[derive(Debug, Serialize, Deserialize)]
pub struct Comparison {
    /// The name that `ONLY` selects.
    pub row: String,
    pub title: String,
    pub events: u64,
    pub payload_bytes: u64,
    /// tailpost first, then the baseline, then any sides that are only shown for reference. Each side has one run for
    /// each pair.
    pub sides: Vec<Side>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Side {
    pub name: String,
    pub runs: Vec<Usage>,
}

/// Latencies from commit to consumer for each round, in milliseconds.
#[derive(Debug, Serialize, Deserialize)]
pub struct Latency {
    pub row: String,
    pub title: String,
    pub per_second: u64,
    /// tailpost first, then the ping or a peer, then any other builds.
    pub sides: Vec<LatencySide>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LatencySide {
    pub name: String,
    pub rounds: Vec<Quantiles>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Quantiles {
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
    /// The brokers' CPU time per event in that round, in microseconds; `None` unless the row has its own brokers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_cpu_us: Option<f64>,
}

impl fmt::Display for Quantiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p50 {:.1} ms, p99 {:.1} ms", self.p50, self.p99)?;
        self.broker_cpu_us
            .map_or(Ok(()), |us| write!(f, ", brokers' CPU {us:.0} us/event"))
    }
}

/// The same work in growing sizes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Growth {
    pub row: String,
    pub title: String,
    /// The quantity that grows.
    pub of: String,
    pub sizes: Vec<Size>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Size {
    pub size: u64,
    /// Number of events that each run publishes; 0 for an idle run.
    pub events: u64,
    pub runs: Vec<Usage>,
}

/// From the start of the process until its first event is visible, in seconds.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    pub row: String,
    pub title: String,
    pub seconds: Vec<f64>,
}

/// A target, and whether it is met.
#[derive(Debug, Serialize, Deserialize)]
pub struct Verdict {
    pub row: String,
    pub what: String,
    pub target: String,
    pub measured: String,
    pub met: bool,
    /// Related measurements that limit this result.
    pub beside: Option<String>,
}

/// The median: the mean of the middle two for an even count, and 0 for no values.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        count if count % 2 == 1 => sorted[middle],
        _ => f64::midpoint(sorted[middle - 1], sorted[middle]),
    }
}

impl Results {
    pub fn rows(&self) -> BTreeSet<String> {
        let rows = self
            .comparisons
            .iter()
            .map(|of| &of.row)
            .chain(self.latencies.iter().chain(&self.cleanups).map(|of| &of.row))
            .chain(self.growth.iter().map(|of| &of.row))
            .chain(self.start.iter().map(|of| &of.row));
        rows.cloned().collect()
    }

    /// Replaces the rows that `new` has. The other rows keep their figures and their origin.
    pub fn merge(&mut self, new: Self, origin: &Origin) {
        fn replace<T>(old: &mut Vec<T>, new: Vec<T>, rows: &BTreeSet<String>, row: fn(&T) -> &String) {
            old.retain(|item| !rows.contains(row(item)));
            old.extend(new);
        }
        let rows = new.rows();
        replace(&mut self.comparisons, new.comparisons, &rows, |of| &of.row);
        replace(&mut self.latencies, new.latencies, &rows, |of| &of.row);
        replace(&mut self.cleanups, new.cleanups, &rows, |of| &of.row);
        replace(&mut self.growth, new.growth, &rows, |of| &of.row);
        replace(&mut self.start, new.start, &rows, |of| &of.row);
        replace(&mut self.verdicts, new.verdicts, &rows, |of| &of.row);
        self.origins.extend(rows.into_iter().map(|row| (row, origin.clone())));
    }
}

impl Side {
    pub fn median(&self, figure: impl Fn(&Usage) -> f64) -> f64 {
        median(self.runs.iter().map(figure))
    }

    pub fn is_capped(&self) -> bool {
        self.runs.iter().any(|run| run.capped)
    }

    /// The highest peak of all runs, because the limit applies to each run.
    pub fn peak_rss(&self) -> u64 {
        self.runs.iter().map(|run| run.peak_rss_bytes).max().unwrap_or_default()
    }
}

impl Comparison {
    /// A capped run without any event counts as one event, so that ratios stay finite.
    fn events_of(&self, run: &Usage) -> f64 {
        run.events.unwrap_or(self.events).max(1) as f64
    }

    /// Events per second.
    pub fn rate(&self, run: &Usage) -> f64 {
        self.events_of(run) / run.seconds
    }

    /// The process's CPU time per event, in microseconds.
    pub fn cpu_per_event(&self, run: &Usage) -> f64 {
        run.cpu_seconds * 1e6 / self.events_of(run)
    }

    /// The median of the brokers' CPU time per event, in microseconds; `None` if it was not measured.
    pub fn broker_cpu_per_event(&self, side: &Side) -> Option<f64> {
        let runs = side.runs.iter();
        let times: Option<Vec<f64>> = runs
            .map(|run| Some(run.broker_cpu_seconds? * 1e6 / self.events_of(run)))
            .collect();
        times.map(median)
    }

    /// A figure of one side divided by that of another, for each pair. Comparing within pairs cancels drift.
    pub fn ratios(&self, [one, other]: [usize; 2], figure: impl Fn(&Usage) -> f64) -> Vec<f64> {
        let pairs = self.sides[one].runs.iter().zip(&self.sides[other].runs);
        pairs.map(|(one, other)| figure(one) / figure(other)).collect()
    }

    /// A side's medians, which show whether its start, its own CPU, the servers' CPU or waiting limits it.
    pub fn describe(&self, side: &Side) -> String {
        let first = side.median(|run| run.first_record_seconds.unwrap_or_default());
        let all = side.median(|run| run.all_topics_seconds.unwrap_or_default());
        format!(
            "{}: {:.0}/s for {:.2} s{}{}, {:.2} us an event of its own and {:.2} us of the servers', cores {:.0} % busy, {:.0} MB",
            side.name,
            side.median(|run| self.rate(run)),
            side.median(|run| run.seconds),
            if side.is_capped() {
                " (stopped at the time cap)"
            } else {
                ""
            },
            if first > 0.0 {
                format!(", first record at {first:.2} s, in each topic at {all:.2} s")
            } else {
                String::new()
            },
            side.median(|run| self.cpu_per_event(run)),
            side.median(|run| (run.machine_cpu_seconds - run.cpu_seconds) * 1e6 / self.events_of(run)),
            side.median(|run| 100.0 * run.machine_cpu_seconds / run.exit_seconds / cores() as f64),
            side.peak_rss() as f64 / 1e6,
        )
    }
}

impl Latency {
    /// How many times as long one side takes as another, for each pair of rounds.
    pub fn ratios(&self, [one, other]: [usize; 2], quantile: fn(&Quantiles) -> f64) -> Vec<f64> {
        let pairs = self.sides[one].rounds.iter().zip(&self.sides[other].rounds);
        pairs.map(|(ours, theirs)| quantile(ours) / quantile(theirs)).collect()
    }

    /// Lists a quantile for each round of each side, to show how much it varies.
    pub fn rounds(&self, quantile: fn(&Quantiles) -> f64) -> String {
        let sides = self.sides.iter().map(|side| {
            let rounds: Vec<String> = side
                .rounds
                .iter()
                .map(|round| format!("{:.1}", quantile(round)))
                .collect();
            format!("{}: rounds of {} ms", side.name, rounds.join(", "))
        });
        sides.collect::<Vec<_>>().join("; ")
    }
}

impl LatencySide {
    /// The median of a quantile over the rounds, in milliseconds.
    pub fn median(&self, quantile: fn(&Quantiles) -> f64) -> f64 {
        median(self.rounds.iter().map(quantile))
    }

    /// The median of the brokers' CPU time per event, in microseconds; `None` if it was not measured.
    pub fn broker_cpu_per_event(&self) -> Option<f64> {
        let times: Option<Vec<f64>> = self.rounds.iter().map(|round| round.broker_cpu_us).collect();
        times.map(median)
    }
}

impl Size {
    pub fn new(size: u64, events: u64) -> Self {
        Self {
            size,
            events,
            runs: Vec::new(),
        }
    }

    pub fn seconds(&self) -> f64 {
        median(self.runs.iter().map(|run| run.seconds))
    }

    pub fn peak_rss(&self) -> u64 {
        self.runs.iter().map(|run| run.peak_rss_bytes).max().unwrap_or_default()
    }

    pub fn threads(&self) -> u64 {
        self.runs.iter().map(|run| run.threads).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_results_replaces_remeasured_rows_and_keeps_the_other_rows_and_their_commit() {
        let mut all = Results::default();
        for (row, commit) in [("a", "old"), ("b", "old"), ("b", "new")] {
            let mut new = Results::default();
            new.start.push(Start {
                row: row.to_owned(),
                title: commit.to_owned(),
                seconds: Vec::new(),
            });
            all.merge(new, &Origin::from([("commit".to_owned(), commit.to_owned())]));
        }
        let titles: Vec<_> = all.start.iter().map(|start| &start.title).collect();
        assert_eq!(titles, ["old", "new"]);
        assert_eq!(["a", "b"].map(|row| &all.origins[row]["commit"]), ["old", "new"]);
    }

    #[test]
    fn the_median_is_the_middle_one_or_between_the_middle_two() {
        assert_eq!(median([3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median([4.0, 1.0, 3.0, 2.0]), 2.5);
        assert_eq!(median([]), 0.0);
    }
}
