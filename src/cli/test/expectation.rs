//! Reads the lines of `expect`, and compares them with the results of a test.

use super::record_line::{Difference, RecordParts};
use super::results::EventResult;

pub(super) struct Expectation<'t> {
    line: &'t str,
    /// `None` if the event must not be published.
    record: Option<RecordParts>,
}

pub(super) fn parse_expectations(text: &str) -> Result<Vec<Expectation<'_>>, String> {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .zip(1..)
        .map(|(line, number)| Expectation::parse(line).map_err(|message| format!("result {number}: {message}")))
        .collect()
}

impl<'t> Expectation<'t> {
    fn parse(line: &'t str) -> Result<Self, String> {
        const EXPECTED: &str =
            "expected a record in JSON, `filtered`, `skipped: REASON`, `dead letter: REASON` or `halt: POLICY`";
        let record = match line.split(':').next() {
            Some("filtered" | "skipped" | "dead letter" | "halt") => None,
            _ if line.starts_with('{') => Some(RecordParts::parse(line)?),
            _ => return Err(EXPECTED.to_owned()),
        };
        Ok(Self { line, record })
    }

    /// The line has the form `OUTCOME[: REASON[: PART OF THE ERROR]]`.
    fn matches_unpublished_result(&self, result: &EventResult) -> bool {
        let EventResult::Unpublished { outcome, error } = result else {
            return false;
        };
        let outcome = outcome.to_string();
        let mut wanted = self.line.splitn(3, ':').map(str::trim);
        let mut found = outcome.split(": ");
        wanted.by_ref().take(2).all(|word| found.next() == Some(word))
            && wanted.all(|part| error.as_ref().is_some_and(|error| error.contains(part)))
    }
}

/// Returns a text of three lines for each difference.
pub(super) fn list_differences(expected: &[Expectation<'_>], results: &[EventResult]) -> Vec<String> {
    let mut texts = Vec::new();
    for index in 0..expected.len().max(results.len()) {
        for Difference { what, expected, found } in diff_expectation_and_result(expected.get(index), results.get(index))
        {
            texts.push(format!(
                "result {}: {what}\n  expected: {expected}\n  found:    {found}",
                index + 1
            ));
        }
    }
    texts
}

fn diff_expectation_and_result(expected: Option<&Expectation<'_>>, result: Option<&EventResult>) -> Vec<Difference> {
    const NOTHING: &str = "(nothing)";
    let what = match (expected, result) {
        (
            Some(Expectation {
                record: Some(parts), ..
            }),
            Some(EventResult::Published(record)),
        ) => {
            return parts.list_differences(record);
        }
        (Some(expected), Some(result)) if expected.matches_unpublished_result(result) => return Vec::new(),
        (Some(_), Some(_)) => "differs",
        (Some(_), None) => "is missing",
        (None, _) => "has no line in `expect`; --update writes it",
    };
    vec![Difference {
        what: what.to_owned(),
        expected: expected.map_or(NOTHING, |expected| expected.line).to_owned(),
        found: result.map_or(NOTHING.to_owned(), EventResult::to_line_with_error),
    }]
}
