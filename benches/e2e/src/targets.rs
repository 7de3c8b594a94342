//! The project's targets for speed and memory, and the verdicts on them.

use crate::process::Usage;
use crate::results::{
    BASELINE, Comparison, DEFAULT_DEBEZIUM, Latency, MEASURED, PLAIN_CLIENT, Quantiles, Results, Side, Verdict, median,
};

/// The rows that `ONLY=targets` selects.
pub const ROWS: [&str; 18] = [
    "partitions",
    "peers-zones",
    "peers-replicated",
    "peers-loopback",
    "peers-partitions",
    "peers-mysql",
    "peers-2ms",
    "peers-20ms",
    "zones-librdkafka",
    "zones-exactly-once-latency",
    "topics",
    "bad",
    "holds-backlog",
    "busy-key",
    "encoding-avro",
    "encoding-protobuf",
    "backfill",
    "memory",
];

/// The bound for the median of the pairs' ratios.
#[derive(Debug, Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// Adds the verdicts on all rows that have a target.
pub fn judge(results: &mut Results) {
    results.verdicts.extend(results.comparisons.iter().flat_map(of_backlog));
    let all = &results.latencies;
    results.verdicts.extend(all.iter().flat_map(|of| of_latency(of, all)));
}

fn of_backlog(of: &Comparison) -> Vec<Verdict> {
    let time = |sides, max| ratio(of, sides, "time an event", Bound::AtMost(max), |run| 1.0 / of.rate(run));
    let cpu = |max| {
        ratio(of, [0, 1], "CPU an event", Bound::AtMost(max), |run| {
            of.cpu_per_event(run)
        })
    };
    match of.row.as_str() {
        "partitions-backlog" => vec![
            rate(of, [0, 1], 0.5),
            ratio(
                of,
                [0, 1],
                "time to each topic's first record",
                Bound::AtMost(3.0),
                |run| run.all_topics_seconds.unwrap_or(run.seconds),
            ),
        ],
        "partitions-exactly-once-backlog" => vec![rate(of, [0, 1], 0.5)],
        "peers-2ms-backlog" | "peers-20ms-backlog" => vec![rate(of, [0, 1], 2.0)],
        "peers-mysql-backlog" => vec![rate(of, [0, 1], 2.0), cpu(0.2)],
        "peers-zones-backlog" | "peers-replicated-backlog" | "peers-partitions-backlog" => {
            vec![rate(of, [0, 1], 3.0), cpu(0.2)]
        }
        "peers-loopback-backlog" => vec![rate(of, [0, 1], 4.0), cpu(0.2)],
        "zones-librdkafka-backlog" => {
            let memory = |run: &Usage| run.peak_rss_bytes as f64;
            let memory = ratio(of, [0, 1], "peak memory", Bound::AtMost(1.0), memory);
            vec![rate(of, [0, 1], 1.0), cpu(1.0), memory]
        }
        "topics-backlog" => vec![cpu(5.0)],
        "busy-key" => vec![rate(of, [1, 0], 0.5), rate(of, [2, 0], 0.25)],
        "holds-backlog" => vec![rate(of, [1, 0], 0.9)],
        "encoding-avro" => vec![rate(of, [0, 1], 0.8)],
        "encoding-protobuf" => vec![rate(of, [0, 1], 0.6)],
        "memory-one" | "memory-one-1k" => vec![memory(of, &of.sides[0], 48.0)],
        "memory-hundred" => vec![memory(of, &of.sides[0], 150.0)],
        "mongodb" => {
            let rates = [(1, 0.9), (2, 2.0)].into_iter().take(of.sides.len() - 1);
            let rates = rates.map(|(other, min)| rate(of, [0, other], min));
            rates.chain([memory(of, &of.sides[0], 80.0)]).collect()
        }
        row if row.starts_with("bad-") => vec![time([1, 0], 3.0)],
        row if row.starts_with("backfill-") => vec![time([1, 0], 1.5), time([1, 2], 3.0)],
        _ => Vec::new(),
    }
}

fn of_latency(of: &Latency, all: &[Latency]) -> Vec<Verdict> {
    let against = |side, max| median_latency(of, [MEASURED, side], max);
    let median = |max| against(BASELINE, max);
    let p99 = |max| p99_latency(of, [MEASURED, BASELINE], max);
    match of.row.as_str() {
        "partitions-latency" => vec![median(1.5)],
        "partitions-exactly-once-latency" => vec![median(3.0)],
        "peers-zones-latency" => vec![
            median(0.8),
            added_latency(of, all, 0.5),
            p99(1.0),
            against(DEFAULT_DEBEZIUM, 1.0),
        ],
        "peers-loopback-latency" | "peers-partitions-latency" => {
            vec![median(0.5), p99(1.0), against(DEFAULT_DEBEZIUM, 1.0)]
        }
        // The third side has librdkafka.
        "zones-exactly-once-latency" => vec![median(1.0), against(2, 0.25)],
        "peers-replicated-latency" => vec![median(1.0)],
        "peers-2ms-latency" | "peers-20ms-latency" => vec![median(1.0), p99(1.0)],
        _ => Vec::new(),
    }
}

fn median_latency(of: &Latency, sides: [usize; 2], max: f64) -> Verdict {
    latency(of, sides, "median", |round| round.p50, max)
}

/// Compares what each relay adds to the wait for the replicas. That wait is a plain client's lowest median at any rate,
/// because its records also wait for each other at the higher rates.
fn added_latency(of: &Latency, all: &[Latency], max: f64) -> Verdict {
    let rates = all.iter().filter(|other| other.row == of.row);
    let medians = rates.map(|rate| rate.sides[PLAIN_CLIENT].median(|round| round.p50));
    let wait = medians.fold(f64::MAX, f64::min);
    let pairs = of.sides[MEASURED].rounds.iter().zip(&of.sides[BASELINE].rounds);
    let ratios = Vec::from_iter(pairs.map(|(ours, theirs)| (ours.p50 - wait) / (theirs.p50 - wait)));
    let what = format!("median latency beyond a plain client's at {}/s", of.per_second);
    verdict(&of.row, what, &ratios, Bound::AtMost(max), of.rounds(|round| round.p50))
}

fn p99_latency(of: &Latency, sides: [usize; 2], max: f64) -> Verdict {
    latency(of, sides, "p99", |round| round.p99, max)
}

fn latency(of: &Latency, sides: [usize; 2], name: &str, quantile: fn(&Quantiles) -> f64, max: f64) -> Verdict {
    let [one, other] = sides.map(|at| &of.sides[at].name);
    let what = format!("{name} latency at {}/s: {one} against {other}", of.per_second);
    verdict(
        &of.row,
        what,
        &of.ratios(sides, quantile),
        Bound::AtMost(max),
        of.rounds(quantile),
    )
}

/// Whether the first of two sides is at least `min` times as fast as the second.
pub fn rate(of: &Comparison, sides: [usize; 2], min: f64) -> Verdict {
    ratio(of, sides, "events a second", Bound::AtLeast(min), |run| of.rate(run))
}

fn ratio(of: &Comparison, sides: [usize; 2], name: &str, bound: Bound, figure: impl Fn(&Usage) -> f64) -> Verdict {
    let [one, other] = sides.map(|at| &of.sides[at]);
    let what = format!("{name}: {} against {}", one.name, other.name);
    let beside = format!("{}; {}", of.describe(one), of.describe(other));
    verdict(&of.row, what, &of.ratios(sides, figure), bound, beside)
}

fn verdict(row: &str, what: String, ratios: &[f64], bound: Bound, beside: String) -> Verdict {
    let min = ratios.iter().copied().fold(f64::MAX, f64::min);
    let max = ratios.iter().copied().fold(0.0, f64::max);
    let middle = median(ratios.iter().copied());
    let (target, met) = match bound {
        Bound::AtLeast(bound) => (format!("at least {bound} times"), middle >= bound),
        Bound::AtMost(bound) => (format!("at most {bound} times"), middle <= bound),
    };
    Verdict {
        row: row.to_owned(),
        what,
        target,
        measured: format!("{middle:.3} ({min:.3} to {max:.3})"),
        met,
        beside: Some(beside),
    }
}

fn memory(of: &Comparison, side: &Side, max_megabytes: f64) -> Verdict {
    let (middle, highest) = (
        side.median(|run| run.peak_rss_bytes as f64) / 1e6,
        side.peak_rss() as f64 / 1e6,
    );
    Verdict {
        row: of.row.clone(),
        what: "the highest peak memory of all runs".to_owned(),
        target: format!("at most {max_megabytes} MB"),
        measured: format!("{highest:.1} MB (median {middle:.1})"),
        met: highest <= max_megabytes,
        beside: Some(of.describe(side)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throughput_goal_is_checked_against_the_median_rate_ratio_of_paired_runs() {
        let side = |events, seconds: [f64; 3]| Side {
            name: String::new(),
            runs: seconds
                .map(|seconds| Usage {
                    seconds,
                    events,
                    ..Usage::default()
                })
                .to_vec(),
        };
        let of = Comparison {
            row: "bad-no-key".to_owned(),
            title: String::new(),
            events: 96,
            payload_bytes: 1,
            sides: vec![side(None, [1.0, 8.0, 2.0]), side(Some(48), [2.0, 16.0, 3.0])],
        };
        assert_eq!(rate(&of, [0, 1], 4.0).measured, "4.000 (3.000 to 4.000)");
        assert!(rate(&of, [0, 1], 4.0).met && !rate(&of, [0, 1], 4.1).met);
        assert!(!of_backlog(&of)[0].met, "four times the time of a clean backlog");
    }
}
