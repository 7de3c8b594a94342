//! Compares the results with the targets.

use crate::producer;
use crate::results::{Comparison, Results, Verdict, median};

/// Microseconds of the process's CPU per event.
const CPU_TARGET: f64 = 4.5;
/// The process's CPU per event, relative to a bare producer's.
const CPU_RATIO_TARGET: f64 = 0.5;
/// The memory limit while any backlog is drained.
pub const RSS_TARGET_MB: f64 = 48.0;

/// The bound for the ratios of a comparison's pairs.
#[derive(Debug, Clone, Copy)]
pub enum RatioTarget {
    MedianAtLeast(f64),
    EachAtLeast(f64),
    MedianAtMost(f64),
}

impl Results {
    /// Adds the verdict on the ratios of all pairs. `beside` has related measurements that limit the result.
    pub fn judge_ratios(&mut self, what: String, ratios: &[f64], target: RatioTarget, beside: String) {
        let least = ratios.iter().copied().fold(f64::MAX, f64::min);
        let most = ratios.iter().copied().fold(0.0, f64::max);
        let middle = median(ratios.iter().copied());
        let (target, met) = match target {
            RatioTarget::MedianAtLeast(bound) => (format!("at least {bound:.2} times"), middle >= bound),
            RatioTarget::EachAtLeast(bound) => (format!("at least {bound:.2} times in each pair"), least >= bound),
            RatioTarget::MedianAtMost(bound) => (format!("at most {bound:.2} times"), middle <= bound),
        };
        self.verdicts.push(Verdict {
            what,
            target,
            measured: format!("{middle:.2} ({least:.2} to {most:.2})"),
            met,
            beside: Some(beside),
        });
    }

    /// Adds the verdict on whether tailpost is at least `target` times as fast as the baseline.
    pub fn judge_ratio(&mut self, comparison: &Comparison, target: f64) {
        self.judge_throughput(comparison, RatioTarget::MedianAtLeast(target));
    }

    pub fn judge_throughput(&mut self, comparison: &Comparison, target: RatioTarget) {
        let baseline = comparison.sides.get(1).map_or("", |side| &side.name);
        let what = format!("{}: throughput against {baseline}", comparison.title);
        self.judge_ratios(what, &comparison.ratios(1), target, comparison.beside_throughput());
    }

    /// Adds the verdict on the throughput against the slower yardstick: reading alone or producing alone. tailpost does
    /// the work of both.
    pub fn judge_against_slower(&mut self, comparison: &Comparison, target: f64) {
        let yardsticks = comparison.sides.iter().enumerate().skip(1);
        let Some((at, slower)) = yardsticks.max_by(|one, other| one.1.seconds().total_cmp(&other.1.seconds())) else {
            return;
        };
        let what = format!(
            "{}: throughput against the slower yardstick ({})",
            comparison.title, slower.name
        );
        let target = RatioTarget::MedianAtLeast(target);
        self.judge_ratios(what, &comparison.ratios(at), target, comparison.beside_throughput());
    }

    /// Adds the verdict on tailpost's CPU time per event.
    pub fn judge_cpu(&mut self, comparison: &Comparison) {
        let what = format!("{}: CPU of the process per event", comparison.title);
        let beside = Some(comparison.beside_cpu());
        self.judge_most(what, comparison.cpu_per_event(), CPU_TARGET, "us", beside);
    }

    /// Adds the verdict on tailpost's CPU time against a bare producer's.
    pub fn judge_cpu_against_producer(&mut self, comparison: &Comparison) {
        let bare = comparison.sides.iter().find(|side| side.name == producer::NAME);
        let (Some(ours), Some(bare)) = (comparison.sides.first(), bare) else {
            return;
        };
        let pairs = ours.runs.iter().zip(&bare.runs);
        let ratios: Vec<f64> = pairs.map(|(ours, bare)| ours.cpu_seconds / bare.cpu_seconds).collect();
        let what = format!("{}: CPU per event against {}", comparison.title, bare.name);
        let target = RatioTarget::MedianAtMost(CPU_RATIO_TARGET);
        self.judge_ratios(what, &ratios, target, comparison.beside_cpu());
    }

    /// Adds the verdict on the highest peak memory of all drains.
    pub fn judge_memory(&mut self) {
        let drains = self.comparisons.iter().filter_map(|comparison| {
            let ours = comparison.sides.first()?;
            Some((comparison.title.as_str(), ours.peak_rss() as f64 / 1e6))
        });
        if let Some((title, peak)) = drains.max_by(|one, other| one.1.total_cmp(&other.1)) {
            let what = "Each of the backlogs: peak RSS".to_owned();
            let beside = format!("the highest of all runs is of: {title}");
            self.judge_most(what, peak, RSS_TARGET_MB, "MB", Some(beside));
        }
    }

    /// Adds the verdict on whether `measured` is at most `target`. `beside` has related measurements that limit the
    /// result.
    pub fn judge_most(&mut self, what: String, measured: f64, target: f64, unit: &str, beside: Option<String>) {
        self.verdicts.push(Verdict {
            what,
            target: format!("at most {target} {unit}"),
            measured: format!("{measured:.2} {unit}"),
            met: measured <= target,
            beside,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Usage;
    use crate::results::Side;

    fn comparison(sides: &[(&str, [f64; 3])]) -> Comparison {
        let run = |seconds| Usage {
            seconds,
            ..Usage::default()
        };
        let sides = sides.iter().map(|(name, seconds)| Side {
            name: (*name).to_owned(),
            runs: seconds.map(run).to_vec(),
        });
        Comparison {
            row: "row".to_owned(),
            title: "a row".to_owned(),
            events: 1,
            payload_bytes: 1,
            sides: sides.collect(),
        }
    }

    #[test]
    fn a_ratio_is_of_pairs_and_above_one_where_tailpost_is_faster() {
        let comparison = comparison(&[("tailpost", [1.0, 10.0, 2.0]), ("other", [2.0, 20.0, 3.0])]);
        assert_eq!(comparison.ratios(1), [2.0, 2.0, 1.5]);
        let mut results = Results::default();
        results.judge_ratio(&comparison, 2.0);
        results.judge_ratio(&comparison, 2.1);
        results.judge_throughput(&comparison, RatioTarget::EachAtLeast(2.0));
        results.judge_throughput(&comparison, RatioTarget::EachAtLeast(1.5));
        let met: Vec<bool> = results.verdicts.iter().map(|verdict| verdict.met).collect();
        assert_eq!(met, [true, false, false, true]);
    }

    #[test]
    fn the_slower_yardstick_is_the_baseline() {
        let comparison = comparison(&[("tailpost", [2.0; 3]), ("reader", [1.0; 3]), ("writer", [3.0; 3])]);
        let mut results = Results::default();
        results.judge_against_slower(&comparison, 1.0);
        let verdict = &results.verdicts[0];
        assert!(verdict.met && verdict.what.ends_with("(writer)"), "{verdict:?}");
    }
}
