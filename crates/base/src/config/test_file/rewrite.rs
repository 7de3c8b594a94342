//! Reads and writes the key `expect`. Writing replaces only that key's lines, so comments and layout stay.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Located, TestCase, TestFile, invalid_path_error, read_suite};
use crate::config::document::{NodeValue, locate_nodes};
use crate::config::key::{ConfigValueParser, ValueDescription};
use crate::config::{ConfigError, strip_byte_order_mark};

const NEEDS_BLOCK_STYLE: &str =
    "cannot write `expect`: put each key of a test on its own line, without braces or anchors";

pub(super) fn expectation_parser() -> ConfigValueParser<String> {
    ConfigValueParser::new(ValueDescription::Anything, |reader, field| match &field.node.value {
        NodeValue::Text(lines) => Ok(lines.clone()),
        NodeValue::Null => Ok(String::new()),
        _ => Err(reader.refuse_value(
            field,
            "expected text: write `expect: |`, and below it one line for each result",
        )),
    })
}

impl TestFile {
    /// Returns the file's text with new expectations. `updates` has the indexes of tests in rising order, each with its lines.
    pub fn text_with_updated_expectations(&self, updates: &[(usize, Vec<String>)]) -> Result<String, ConfigError> {
        let text = strip_byte_order_mark(&self.text);
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        // From the end, so that the line numbers of the remaining tests stay valid.
        for (index, results) in updates.iter().rev() {
            let test = &self.suite.tests[*index];
            let (old, lead) =
                locate_expect_lines_and_indent(text, test).ok_or_else(|| self.error_at(test, NEEDS_BLOCK_STYLE))?;
            let indent = " ".repeat(lead.len() + 2);
            let body = results.iter().map(|result| format!("{indent}{result}"));
            let old = old.start.min(lines.len())..old.end.min(lines.len());
            lines.splice(old, [format!("{lead}expect: |")].into_iter().chain(body));
        }
        let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
        let new_text = lines.join(line_end) + line_end;
        if self.parses_to_updated_expectations(&new_text, updates) {
            Ok(new_text)
        } else {
            Err(invalid_path_error(
                &self.path,
                format!("{NEEDS_BLOCK_STYLE}, and keep the file below 1 MiB"),
            ))
        }
    }

    fn parses_to_updated_expectations(&self, new_text: &str, updates: &[(usize, Vec<String>)]) -> bool {
        let Ok(suite) = read_suite(&self.path, new_text) else {
            return false;
        };
        suite.tests.len() == self.suite.tests.len()
            && updates.iter().all(|(index, results)| {
                let written = suite.tests[*index].value.expect.as_ref();
                written.is_some_and(|written| written.value.lines().eq(results))
            })
    }
}

/// Returns the lines of a test's `expect`, and the text before the key. Without that key, the range is empty and lies at
/// the end of the test. `None` if the test is not in block style.
fn locate_expect_lines_and_indent(text: &str, test: &Located<TestCase>) -> Option<(Range<usize>, String)> {
    let expect = test.value.expect.as_ref();
    let first_key = test.at.value + 1;
    let key = expect.map_or(first_key, |expect| expect.at.key);
    let place = locate_nodes(text, &BTreeSet::from([key])).remove(&key)?;
    let (start, indent) = (place.line - 1, place.column - 1);
    let lead = text
        .lines()
        .nth(start)?
        .get(..indent)
        .filter(|lead| matches!(lead.trim(), "" | "-"))?;
    let least_indent = indent + usize::from(expect.is_some());
    let mut end = start + 1;
    for (number, line) in text.lines().enumerate().skip(start + 1) {
        match line.trim_start_matches(' ') {
            "" => {}
            rest if line.len() - rest.len() >= least_indent => end = number + 1,
            rest if rest.starts_with('#') => {}
            _ => break,
        }
    }
    Some(match expect {
        Some(_) => (start..end, lead.to_owned()),
        None => (end..end, " ".repeat(indent)),
    })
}
