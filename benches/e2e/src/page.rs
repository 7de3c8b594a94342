//! Fills the tables of the users' page, `page.md`, from the results. `tailpost-bench page docs` does only this.
//!
//! A line `{{KIND ROW...}}` becomes a table of the rows whose names start with one of the `ROW`s.

use std::collections::{BTreeMap, BTreeSet};

use crate::debezium;
use crate::results::{Comparison, Growth, Latency, Results, Side, median};

const TEMPLATE: &str = include_str!("page.md");

pub fn fill(results: &Results) -> String {
    let lines = TEMPLATE.lines().map(|line| match &placeholder_words(line)[..] {
        ["backlogs", rows @ ..] => backlogs(&select(&results.comparisons, rows, |of| &of.row), true),
        ["own-backlogs", rows @ ..] => backlogs(&select(&results.comparisons, rows, |of| &of.row), false),
        ["latencies", rows @ ..] => latencies(&select(&results.latencies, rows, |of| &of.row)),
        ["growth", rows @ ..] => growth(&select(&results.growth, rows, |of| &of.row)),
        ["origins"] => origins(results),
        _ => line.to_owned(),
    });
    lines.map(|line| line + "\n").collect()
}

/// The starts of the names of all rows on the page. `ONLY=page` selects them.
pub fn shown_rows() -> Vec<&'static str> {
    let rows_of = |line| placeholder_words(line).into_iter().skip(1);
    TEMPLATE.lines().flat_map(rows_of).collect()
}

/// Empty if the line is ordinary text.
fn placeholder_words(line: &str) -> Vec<&str> {
    let words = line.strip_prefix("{{").and_then(|rest| rest.strip_suffix("}}"));
    words.unwrap_or_default().split_whitespace().collect()
}

fn select<'a, T>(all: &'a [T], starts: &[&str], row: fn(&T) -> &String) -> Vec<&'a T> {
    starts
        .iter()
        .flat_map(|start| all.iter().filter(move |item| row(item).starts_with(start)))
        .collect()
}

/// A table whose first `labels` columns are text. The other columns are numbers.
fn table(columns: &str, labels: usize, lines: &[String]) -> String {
    if lines.is_empty() {
        return "These rows have not been measured.".to_owned();
    }
    let rule = "---|".repeat(labels) + &"---:|".repeat(columns.split('|').count() - labels);
    format!("| {columns} |\n|{rule}\n| {} |", lines.join(" |\n| "))
}

fn backlogs(rows: &[&Comparison], has_all_sides: bool) -> String {
    const FIGURES: &str = "events/s | CPU µs an event | peak MB";
    if !has_all_sides {
        let lines = rows
            .iter()
            .filter_map(|of| Some(format!("{} | {}", of.title, figures(of, of.sides.first()?))));
        return table(&format!("backlog | {FIGURES}"), 1, &Vec::from_iter(lines));
    }
    let mut lines = Vec::new();
    for of in rows {
        for (at, side) in of.sides.iter().enumerate() {
            let title = if at == 0 { &of.title } else { "" };
            let line = format!("{title} | {} | {}", side.name, figures(of, side));
            lines.push((line, of.broker_cpu_per_event(side)));
        }
    }
    table_of_sides(&format!("backlog | | {FIGURES}"), lines)
}

/// A table with a line for each side. It ends with the brokers' CPU time if all lines have that figure.
fn table_of_sides(columns: &str, lines: Vec<(String, Option<f64>)>) -> String {
    let with_brokers: Option<Vec<String>> = lines
        .iter()
        .map(|(line, broker_cpu)| Some(format!("{line} | {}", rounded((*broker_cpu)?))))
        .collect();
    match with_brokers {
        Some(lines) => table(&format!("{columns} | brokers' CPU µs an event"), 2, &lines),
        None => table(columns, 2, &Vec::from_iter(lines.into_iter().map(|(line, _)| line))),
    }
}

fn figures(of: &Comparison, side: &Side) -> String {
    format!(
        "{}{} | {:.1} | {}",
        rounded(side.median(|run| of.rate(run))),
        if side.is_capped() { " (stopped)" } else { "" },
        side.median(|run| of.cpu_per_event(run)),
        rounded(side.peak_rss() as f64 / 1e6)
    )
}

fn latencies(rows: &[&Latency]) -> String {
    let mut lines = Vec::new();
    for of in rows {
        for (at, side) in of.sides.iter().enumerate() {
            let title = if at == 0 { &of.title } else { "" };
            let (p50, p99) = (side.median(|of| of.p50), side.median(|of| of.p99));
            let line = format!("{title} | {} | {p50:.1} | {p99:.1}", side.name);
            lines.push((line, side.broker_cpu_per_event()));
        }
    }
    table_of_sides("from commit to consumer | | median ms | p99 ms", lines)
}

fn growth(rows: &[&Growth]) -> String {
    let mut lines = Vec::new();
    for of in rows {
        for (at, size) in of.sizes.iter().enumerate() {
            let title = if at == 0 { &of.title } else { "" };
            let (count, megabytes) = (rounded(size.size as f64), size.peak_rss() as f64 / 1e6);
            lines.push(format!(
                "{title} | {count} | {:.2} | {:.2} | {megabytes:.0} | {}",
                size.seconds(),
                median(size.runs.iter().map(|run| run.cpu_seconds)),
                size.threads()
            ));
        }
    }
    let quantity = rows.first().map_or("", |of| &of.of);
    table(
        &format!("work | {quantity} | seconds | CPU seconds | peak MB | threads"),
        1,
        &lines,
    )
}

/// A line for each build and machine that the page's rows come from.
fn origins(results: &Results) -> String {
    let shown = shown_rows();
    let mut runs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (row, origin) in &results.origins {
        if !shown.iter().any(|start| row.starts_with(start)) {
            continue;
        }
        let text = |names: &[&str]| {
            let values = names.iter().filter_map(|name| origin.get(*name).map(String::as_str));
            Vec::from_iter(values).join(", ")
        };
        let run = format!("{} | {}", text(&["commit", "note"]), text(&["processor"]));
        let servers = runs.entry(run).or_default();
        servers.insert(text(&["broker"]));
        for name in ["PostgreSQL", "MySQL", "MariaDB", debezium::NAME] {
            let version = origin.get(name).and_then(|text| text.split([' ', '-']).next());
            servers.extend(version.map(|version| format!("{name} {version}")));
        }
    }
    let lines = runs
        .into_iter()
        .map(|(run, servers)| format!("{run} | {}", Vec::from_iter(servers).join(", ")));
    table("commit | machine | servers", 3, &Vec::from_iter(lines))
}

/// A whole number with at most three significant digits, and commas between the thousands.
fn rounded(number: f64) -> String {
    let step = 10_f64.powf((number.log10().floor() - 2.0).max(0.0));
    let digits = format!("{:.0}", (number / step).round() * step);
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_performance_page_in_the_docs_matches_the_saved_benchmark_results() {
        let results = serde_json::from_str(include_str!("../../../docs/performance.json")).unwrap();
        let page = fill(&results);
        assert!(!page.contains("{{"));
        assert!(
            page == include_str!("../../../docs/performance.md"),
            "run `tailpost-bench page docs`"
        );
    }

    #[test]
    fn all_figures_on_the_page_are_from_one_commit_and_one_machine() {
        let results = serde_json::from_str(include_str!("../../../docs/performance.json")).unwrap();
        let table = origins(&results);
        assert_eq!(table.lines().skip(2).count(), 1, "measure with ONLY=page:\n{table}");
    }

    #[test]
    fn large_numbers_are_rounded_to_three_significant_digits_and_small_ones_to_integers() {
        assert_eq!([0.0, 47.6, 278_862.0].map(rounded), ["0", "48", "279,000"]);
    }
}
