//! Explains that an event lacks a field because its JSON is broken.

use tailpost_core::event::{Change, ChangeEvent};
use tailpost_json::find_syntax_error;

use super::EventProblem;

/// Returns the words that go before the problem's own text. They are empty if broken JSON is not the cause.
pub(super) fn describe_broken_json(event: &ChangeEvent, problem: &EventProblem) -> String {
    let fields = fields_that_invalid_json_may_hide(problem);
    let found = match event.change.underlying_change() {
        _ if fields.is_none() => None,
        Change::Message(message) => find_syntax_error(&message.content).map(|error| ("the message".to_owned(), error)),
        Change::Row(change) => change.after.as_ref().or(change.before.as_ref()).and_then(|row| {
            let fields = fields.as_ref()?;
            // A path into a column shows that the pipeline expects JSON there.
            let is_read_as_json = |name: &str| {
                ["`", "`after.", "`before."]
                    .iter()
                    .any(|start| fields.contains(&format!("{start}{name}.")))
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

/// The paths that the event lacks, each in backticks. `None` if invalid JSON cannot be the cause of the problem.
fn fields_that_invalid_json_may_hide(problem: &EventProblem) -> Option<String> {
    match problem {
        EventProblem::NoPayload { field }
        | EventProblem::NoKey { field }
        | EventProblem::NoAdditionalField { field, .. }
        | EventProblem::NoSinkPayload { field, .. }
        | EventProblem::NoExchange { field }
        | EventProblem::NoUrl { field }
        | EventProblem::NoTableUrl { field, .. }
        | EventProblem::MaskedNotJson { path: field, .. } => Some(format!("`{field}`")),
        EventProblem::StrictFields { fields }
        | EventProblem::FieldsMissing { fields }
        | EventProblem::StrictTopic { tried: fields, .. }
        | EventProblem::NoTopic { tried: fields, .. }
        | EventProblem::NoTableTopic { tried: fields, .. }
        | EventProblem::NoSchema { event: fields, .. }
        | EventProblem::PayloadLacks { paths: fields } => Some(fields.clone()),
        _ => None,
    }
}
