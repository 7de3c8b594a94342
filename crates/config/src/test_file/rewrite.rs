//! Reads and writes the key `expect`. Writing replaces only that key's lines, so comments and layout stay.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;

use super::{TestFile, invalid_path_error, read_suite};
use crate::document::{NodeValue, locate_nodes};
use crate::key::{ConfigValueParser, ValueDescription};
use crate::{ConfigError, strip_byte_order_mark};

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
        let old_lines = Vec::from_iter(text.lines());
        let tests = self.locate_tests(text, &old_lines);
        let (mut lines, mut copied) = (Vec::new(), 0);
        for (index, results) in updates {
            let found = tests
                .get(*index)
                .and_then(|test| locate_expect_lines_and_indent(&old_lines, test.clone()));
            let (old, lead) = found.ok_or_else(|| self.error_at(&self.suite.tests[*index], NEEDS_BLOCK_STYLE))?;
            let indent = " ".repeat(lead.len() + 2);
            lines.extend(old_lines[copied..old.start].iter().map(|line| (*line).to_owned()));
            lines.push(format!("{lead}expect: |"));
            lines.extend(results.iter().map(|result| format!("{indent}{result}")));
            copied = old.end;
        }
        lines.extend(old_lines[copied..].iter().map(|line| (*line).to_owned()));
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

    /// The lines of each test; empty if the list is not in block style. The parser locates only the first test, because it
    /// reads the whole file for each place.
    fn locate_tests(&self, text: &str, lines: &[&str]) -> Vec<Range<usize>> {
        let first = self.suite.tests.first().and_then(|test| {
            let place = locate_nodes(text, &BTreeSet::from([test.at.value])).remove(&test.at.value)?;
            lines.get(..place.line)?.iter().rposition(|line| is_item(line))
        });
        let Some(first) = first else { return Vec::new() };
        let mut tests: Vec<Range<usize>> = Vec::new();
        for (number, line) in lines.iter().enumerate().skip(first) {
            match (indent_of(line).cmp(&indent_of(lines[first])), tests.last_mut()) {
                (Ordering::Equal, _) if is_item(line) => tests.push(number..number + 1),
                (Ordering::Greater, Some(test)) => test.end = number + 1,
                _ if is_blank_or_comment(line) => {}
                _ => break,
            }
        }
        tests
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

fn indent_of(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

fn is_item(line: &str) -> bool {
    line.split_whitespace().next() == Some("-")
}

fn is_blank_or_comment(line: &str) -> bool {
    line.trim_start().chars().next().is_none_or(|first| first == '#')
}

/// Splits a line into the text before its key, which may have a list's dash, and the rest.
fn split_at_key(line: &str, is_first: bool) -> (&str, &str) {
    let rest = line.trim_start_matches(' ');
    let rest = rest.strip_prefix('-').filter(|_| is_first).unwrap_or(rest);
    line.split_at(line.len() - rest.trim_start_matches(' ').len())
}

/// Returns the lines of a test's `expect`, and the text before the key. Without that key, the range is empty and lies at
/// the end of the test. `None` if the test is not in block style.
fn locate_expect_lines_and_indent(lines: &[&str], test: Range<usize>) -> Option<(Range<usize>, String)> {
    let parts = test
        .clone()
        .map(|number| (number, split_at_key(lines[number], number == test.start)));
    let is_anchor = |rest: &str| rest.starts_with('&') && !rest.contains(':');
    let mut keys = parts
        .filter(|(_, (_, rest))| !is_blank_or_comment(rest) && !is_anchor(rest))
        .peekable();
    let &(first, (lead, _)) = keys
        .peek()
        .filter(|(_, (_, rest))| !rest.starts_with(['{', '*', '&']))?;
    let indent = lead.len();
    let expect = keys.find(|(_, (lead, rest))| {
        let key = rest
            .split_once(':')
            .map(|(key, _)| key.trim_end().trim_matches(['"', '\'']));
        lead.len() == indent && key == Some("expect")
    });
    let start = expect.map_or(first, |(number, _)| number);
    let min_indent = indent + usize::from(expect.is_some());
    let mut end = start + 1;
    for (number, line) in lines.iter().enumerate().take(test.end).skip(start + 1) {
        match line.trim_start_matches(' ') {
            "" => {}
            _ if indent_of(line) >= min_indent => end = number + 1,
            rest if rest.starts_with('#') => {}
            _ => break,
        }
    }
    Some(match expect {
        Some((_, (lead, _))) => (start..end, lead.to_owned()),
        None => (end..end, " ".repeat(indent)),
    })
}
