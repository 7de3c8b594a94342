//! Writes the README's table from the results: a few rows beside Debezium, and every row in which tailpost loses.

use crate::page::{rounded, table};
use crate::results::Results;

const HEADING: &str = "on two cores";
const SIDES: [&str; 3] = ["tailpost", "Debezium", "Debezium, tuned"];
/// The rows that always show: their name, their events a second if they measure latency, and their short title.
const HEADLINES: [(&str, u64, &str); 6] = [
    ("peers-loopback-backlog", 0, "one broker"),
    ("peers-zones-backlog", 0, "replicated Kafka"),
    ("peers-mysql-backlog", 0, "from MySQL"),
    ("peers-loopback-latency", 1000, "one broker, 1,000 events/s"),
    ("peers-zones-latency", 2000, "replicated Kafka, 2,000 events/s"),
    ("peers-partitions-latency", 4000, "240 partitions, 4,000 events/s"),
];

/// Returns `readme` with a new table in place of its old one.
pub fn fill(readme: &str, results: &Results) -> String {
    let is_table = |paragraph: &str| paragraph.starts_with(&format!("| {HEADING} |"));
    let lines = lines(results);
    // The first groups of a run have none of these rows, and a later group must still find the table.
    if lines.is_empty() {
        return readme.to_owned();
    }
    let new = table(&format!("{HEADING} | {}", SIDES.join(" | ")), 1, &lines);
    let paragraphs = readme.split("\n\n").map(|old| if is_table(old) { &new } else { old });
    Vec::from_iter(paragraphs).join("\n\n")
}

fn lines(results: &Results) -> Vec<String> {
    let backlogs = results.comparisons.iter().filter_map(|of| {
        let rates = by_side(|name| {
            Some(
                of.sides
                    .iter()
                    .find(|side| side.name == name)?
                    .median(|run| of.rate(run)),
            )
        })?;
        let title = title((&of.row, 0), &of.title, rates[0] < rates[1].max(rates[2]))?;
        Some(format!("backlog, {title} | {}/s", rates.map(rounded).join("/s | ")))
    });
    let latencies = results.latencies.iter().filter_map(|of| {
        let medians = by_side(|name| {
            Some(
                of.sides
                    .iter()
                    .find(|side| side.name == name)?
                    .median(|round| round.p50),
            )
        })?;
        let title = title(
            (&of.row, of.per_second),
            &of.title,
            medians[0] > medians[1].min(medians[2]),
        )?;
        let cells = medians.map(|median| format!("{median:.1} ms"));
        Some(format!("median latency, {title} | {}", cells.join(" | ")))
    });
    backlogs.chain(latencies).collect()
}

/// `None` if the row lacks a side.
fn by_side(figure: impl Fn(&str) -> Option<f64>) -> Option<[f64; 3]> {
    Some([figure(SIDES[0])?, figure(SIDES[1])?, figure(SIDES[2])?])
}

/// `None` if the README leaves the row out.
fn title<'a>(row: (&str, u64), long_title: &'a str, is_lost: bool) -> Option<&'a str> {
    let headline = HEADLINES
        .iter()
        .find(|(name, per_second, _)| (*name, *per_second) == row);
    headline.map(|(.., short)| *short).or(is_lost.then_some(long_title))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved() -> Results {
        serde_json::from_str(include_str!("../../performance.json")).unwrap()
    }

    #[test]
    fn the_readme_has_the_saved_figures() {
        let readme = include_str!("../../../README.md");
        assert!(readme.contains(HEADING));
        assert!(fill(readme, &saved()) == readme, "run `tailpost-bench page benches`");
    }

    #[test]
    fn results_without_a_peer_leave_the_table_in_place() {
        let readme = include_str!("../../../README.md");
        assert!(fill(readme, &Results::default()) == readme);
    }

    #[test]
    fn a_row_in_which_tailpost_loses_is_shown() {
        let mut results = saved();
        let row = results
            .latencies
            .iter_mut()
            .find(|of| of.row == "peers-zones-latency" && of.per_second == 100)
            .unwrap();
        row.sides[0].rounds.iter_mut().for_each(|round| round.p50 = 9999.0);
        let start = format!("median latency, {} | 9999.0 ms", row.title);
        assert!(lines(&results).iter().any(|line| line.starts_with(&start)));
    }
}
