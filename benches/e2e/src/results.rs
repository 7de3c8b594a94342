//! The results as they are stored in JSON, and the figures that follow from them.

use serde::Serialize;

use crate::machine::cores;
use crate::process::Usage;

/// All results of a run.
#[derive(Debug, Default, Serialize)]
pub struct Results {
    /// Whether all requested rows were measured.
    pub complete: bool,
    pub machine: Vec<(String, String)>,
    pub comparisons: Vec<Comparison>,
    pub latencies: Vec<Latency>,
    /// The time of an application's transaction, with and without a clean-up.
    pub cleanups: Vec<Latency>,
    pub growth: Vec<Growth>,
    pub start: Vec<Start>,
    pub binary_bytes: u64,
    pub verdicts: Vec<Verdict>,
}

/// The same work done by several programs in turn.
#[derive(Debug, Serialize)]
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

#[derive(Debug, Serialize)]
pub struct Side {
    pub name: String,
    pub runs: Vec<Usage>,
}

/// Latencies from commit to consumer for each round, in milliseconds.
#[derive(Debug, Serialize)]
pub struct Latency {
    pub row: String,
    pub title: String,
    pub per_second: u64,
    /// tailpost, and the ping or a peer.
    pub sides: [LatencySide; 2],
}

#[derive(Debug, Serialize)]
pub struct LatencySide {
    pub name: String,
    pub rounds: Vec<Quantiles>,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub struct Quantiles {
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
}

/// The same work in growing sizes.
#[derive(Debug, Serialize)]
pub struct Growth {
    pub row: String,
    pub title: String,
    /// The quantity that grows.
    pub of: String,
    pub sizes: Vec<Size>,
}

#[derive(Debug, Serialize)]
pub struct Size {
    pub size: u64,
    /// Number of events that each run publishes; 0 for an idle run.
    pub events: u64,
    pub runs: Vec<Usage>,
}

/// From the start of the process until its first event is visible, in seconds.
#[derive(Debug, Serialize)]
pub struct Start {
    pub title: String,
    pub seconds: Vec<f64>,
}

/// A target, and whether it is met.
#[derive(Debug, Serialize)]
pub struct Verdict {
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

impl Side {
    pub fn seconds(&self) -> f64 {
        median(self.runs.iter().map(|run| run.seconds))
    }

    pub fn exit_seconds(&self) -> f64 {
        median(self.runs.iter().map(|run| run.exit_seconds))
    }

    pub fn cpu_seconds(&self) -> f64 {
        median(self.runs.iter().map(|run| run.cpu_seconds))
    }

    /// Median CPU time of all processes of the machine.
    pub fn machine_cpu_seconds(&self) -> f64 {
        median(self.runs.iter().map(|run| run.machine_cpu_seconds))
    }

    /// The highest peak of all runs, because the limit applies to each run.
    pub fn peak_rss(&self) -> u64 {
        self.runs.iter().map(|run| run.peak_rss_bytes).max().unwrap_or_default()
    }

    pub fn threads(&self) -> u64 {
        self.runs.iter().map(|run| run.threads).max().unwrap_or_default()
    }
}

impl Comparison {
    /// Describes the limits of the throughput. The CPU that other processes used gives the best ratio that tailpost
    /// could reach on these cores if it used no CPU itself. Also gives the speed of the sides that do only a part of
    /// its work.
    pub fn beside_throughput(&self) -> String {
        let (Some(ours), Some(yardstick)) = (self.sides.first(), self.sides.get(1)) else {
            return String::new();
        };
        let (all, own, cores) = (ours.machine_cpu_seconds(), ours.cpu_seconds(), cores() as f64);
        let per_event = |seconds: f64| seconds * 1e6 / self.events as f64;
        let shown = self.sides.get(2..).unwrap_or_default();
        let parts: String = shown
            .iter()
            .map(|side| {
                format!(
                    "; {} by itself reached {:.2} times",
                    side.name,
                    yardstick.seconds() / side.seconds()
                )
            })
            .collect();
        format!(
            "{cores} cores were {:.0} % busy: {:.2} us an event of its own, {:.2} us of the servers'; with nothing of its own it \
             could be {:.2} times{parts}",
            100.0 * all / ours.exit_seconds() / cores,
            per_event(own),
            per_event(all - own),
            yardstick.seconds() / ((all - own) / cores)
        )
    }

    /// Describes the CPU use of the sides that do only a part of tailpost's work, on the same cores.
    pub fn beside_cpu(&self) -> String {
        let others = self.sides.get(1..).unwrap_or_default();
        let others: Vec<String> = others
            .iter()
            .map(|side| {
                format!(
                    "{} took {:.2} us",
                    side.name,
                    side.cpu_seconds() * 1e6 / self.events as f64
                )
            })
            .collect();
        others.join(", ")
    }

    /// How many times faster tailpost was than another side, for each pair. Comparing within pairs cancels drift.
    pub fn ratios(&self, other: usize) -> Vec<f64> {
        let (Some(ours), Some(theirs)) = (self.sides.first(), self.sides.get(other)) else {
            return Vec::new();
        };
        let pairs = ours.runs.iter().zip(&theirs.runs);
        pairs.map(|(ours, theirs)| theirs.seconds / ours.seconds).collect()
    }

    /// tailpost's CPU time per event, in microseconds.
    pub fn cpu_per_event(&self) -> f64 {
        let cpu = self.sides.first().map(Side::cpu_seconds).unwrap_or_default();
        cpu * 1e6 / self.events as f64
    }
}

impl Latency {
    /// How much longer tailpost takes than the ping, in milliseconds: the median over the pairs of rounds.
    pub fn above(&self, quantile: fn(&Quantiles) -> f64) -> f64 {
        let pairs = self.sides[0].rounds.iter().zip(&self.sides[1].rounds);
        median(pairs.map(|(ours, ping)| quantile(ours) - quantile(ping)))
    }

    /// How many times as long tailpost takes as the ping, for each pair of rounds.
    pub fn ratios(&self, quantile: fn(&Quantiles) -> f64) -> Vec<f64> {
        let pairs = self.sides[0].rounds.iter().zip(&self.sides[1].rounds);
        pairs.map(|(ours, ping)| quantile(ours) / quantile(ping)).collect()
    }

    /// Lists a quantile for each round of each side, to show how much it varies.
    pub fn rounds(&self, quantile: fn(&Quantiles) -> f64) -> String {
        let sides = self.sides.iter().map(|side| {
            let rounds: Vec<String> = side
                .rounds
                .iter()
                .map(|round| format!("{:.1}", quantile(round)))
                .collect();
            format!("{}'s rounds had {} ms", side.name, rounds.join(", "))
        });
        sides.collect::<Vec<_>>().join("; ")
    }
}

impl LatencySide {
    /// The median of a quantile over the rounds, in milliseconds.
    pub fn median(&self, quantile: fn(&Quantiles) -> f64) -> f64 {
        median(self.rounds.iter().map(quantile))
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

    pub fn cpu_seconds(&self) -> f64 {
        median(self.runs.iter().map(|run| run.cpu_seconds))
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
    fn the_median_is_the_middle_one_or_between_the_middle_two() {
        assert_eq!(median([3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median([4.0, 1.0, 3.0, 2.0]), 2.5);
        assert_eq!(median([]), 0.0);
    }
}
