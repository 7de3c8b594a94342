//! Explains violations that come from a character which one cannot see, or from a template without quotes.

use super::{WrittenTemplate, is_false_space};
use crate::error::{FileProblem, LineAndColumn, Violation};

/// Adds the cause to a violation, if the file's text shows one. The line itself is not shown, as it may have a secret.
pub(crate) fn explain_by_line(text: &str, violation: &mut Violation) {
    let Some(place) = violation.place else { return };
    let line = text.lines().nth(place.line.saturating_sub(1)).unwrap_or_default();
    let line = line.split(" #").next().unwrap_or_default();
    match &mut violation.problem {
        FileProblem::Syntax { message } => {
            if let Some((found, c)) = find_false_indentation(text, place) {
                *message = describe_character(c, found.column);
                violation.place = Some(found);
            } else if let Some(hint) = describe_missing_quotes(line, place.column) {
                *message = format!("{message}; {hint}");
            }
        }
        problem @ (FileProblem::UnknownKey { .. } | FileProblem::Unexpected { .. }) => {
            let invisible = line.chars().zip(1..).find(|(c, _)| is_false_space(*c));
            let hint = invisible.map(|(c, column)| describe_character(c, column));
            if let Some(hint) = hint.or_else(|| describe_unquoted_template(line)) {
                let message = format!("{problem}; {hint}");
                *problem = FileProblem::Refused { message };
            }
        }
        _ => {}
    }
}

fn describe_character(c: char, column: usize) -> String {
    let name = match c {
        '\t' => "a tab".to_owned(),
        '\u{a0}' => "a no-break space (U+00A0)".to_owned(),
        _ => format!("the invisible character U+{:04X}", u32::from(c)),
    };
    format!("column {column} has {name}: use only ordinary spaces")
}

/// The parser stops at a tab. It takes a no-break space for text, and so stops in that line or a later one.
fn find_false_indentation(text: &str, stop: LineAndColumn) -> Option<(LineAndColumn, char)> {
    text.lines().zip(1..=stop.line).find_map(|(content, line)| {
        let content = content.split('#').next().unwrap_or_default();
        let mut characters = content.char_indices().zip(1..);
        let ((_, c), column) = characters.find(|((at, c), _)| {
            let before = &content[..*at];
            let is_indentation = || before.trim_matches([' ', '-']).is_empty();
            match *c {
                '\t' => line == stop.line && is_indentation(),
                c => {
                    is_false_space(c)
                        && (is_indentation() || before.trim_end_matches(' ').ends_with([':', '"', '\'', '}', ']']))
                }
            }
        })?;
        Some((LineAndColumn { line, column }, c))
    })
}

fn describe_missing_quotes(line: &str, column: usize) -> Option<String> {
    let at_stop = String::from_iter(line.chars().skip(column.saturating_sub(2)).take(2));
    let in_brackets = || "inside `{...}` or `[...]`, a value with `${` needs quotes".to_owned();
    describe_unquoted_template(line).or_else(|| (at_stop == "${").then(in_brackets))
}

/// YAML reads `key: {{id}}` as a mapping.
fn describe_unquoted_template(line: &str) -> Option<String> {
    let (key, value) = line.trim_start_matches([' ', '-']).split_once(": ")?;
    let (path, text) = (key.to_owned(), value.trim().to_owned());
    let is_name = [
        "key",
        "topic",
        "subject",
        "exchange",
        "queue",
        "stream",
        "template",
        "ordering_key",
        "routing_key",
    ]
    .contains(&key);
    match key {
        _ if !text.starts_with('{') => None,
        "payload_template" => Some("a template that begins with `{` needs single quotes around it".to_owned()),
        _ if is_name && !text.contains(": ") => {
            Some(WrittenTemplate { path, text }.find_cause_and_remedy(&[], true)?.1)
        }
        _ => None,
    }
}
