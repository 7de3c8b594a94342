//! Explains that an event lacks a field because its JSON is broken.

use tailpost_core::event::{Change, ChangeEvent};
use tailpost_json::find_syntax_error;

use super::EventProblem;

/// Returns the words that go before the problem's own text. They are empty if broken JSON is not the cause.
pub(super) fn describe_broken_json(event: &ChangeEvent, problem: &EventProblem) -> String {
    let found = match event.change.underlying_change() {
        _ if !may_be_caused_by_invalid_json(problem) => None,
        Change::Message(message) => find_syntax_error(&message.content).map(|error| ("the message".to_owned(), error)),
        Change::Row(change) => change.after.as_ref().or(change.before.as_ref()).and_then(|row| {
            let text = problem.to_string();
            // A path into a column shows that the pipeline expects JSON there.
            let is_read_as_json = |name: &str| {
                ["`", "`after.", "`before."]
                    .iter()
                    .any(|start| text.contains(&format!("{start}{name}.")))
            };
            let cells = change.table.columns.iter().zip(&row.values);
            cells
                .filter(|(column, _)| is_read_as_json(&column.name))
                .find_map(|(column, value)| {
                    Some((format!("column `{}`", column.name), find_syntax_error(value.bytes()?)?))
                })
        }),
        Change::Oversized(_) | Change::Unreadable(_) => None,
    };
    found.map_or_else(String::new, |(place, error)| {
        format!("{place} is not valid JSON ({error}), so ")
    })
}

fn may_be_caused_by_invalid_json(problem: &EventProblem) -> bool {
    problem.is_missing_field()
        || matches!(
            problem,
            EventProblem::MaskedNotJson { .. }
                | EventProblem::NoSchema { .. }
                | EventProblem::PayloadLacks { .. }
                | EventProblem::NoTableTopic { .. }
                | EventProblem::NoTableUrl { .. }
        )
}
