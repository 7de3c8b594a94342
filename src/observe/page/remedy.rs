//! Shows an error as what happened and what to do.
//!
//! The status has each error as one line. The remedy is found by the forms that tailpost's own messages have. A line of
//! another form is shown whole.

use super::html::message;
use crate::model::dead_letter::DeadLetterReason;

/// Words with which a remedy begins, and no cause does.
const OPENINGS: &[&str] = &[
    "ALTER ",
    "CREATE ",
    "GRANT ",
    "SELECT ",
    "SET GLOBAL ",
    "Create it",
    "add the ",
    "add this ",
    "check the ",
    "correct the ",
    "fix ",
    "give this ",
    "grant ",
    "keep the event ",
    "run ALTER ",
    "restore it",
    "set `topic` ",
    "stop the ",
];

pub(super) fn render(error: &str) -> String {
    let (cause, remedy) = split(error);
    let remedy = remedy.map(|remedy| format!(r#"<p class="remedy"><b>What to do</b> {}</p>"#, message(remedy)));
    format!(
        r#"<p class="cause">{}</p>{}"#,
        message(&cause),
        remedy.unwrap_or_default()
    )
}

/// The cause, and the remedy if the line has one.
fn split(error: &str) -> (String, Option<&str>) {
    let parts = error.split_once(" Remedy: ").or_else(|| of_dead_letter(error));
    let Some((cause, remedy)) = parts.or_else(|| after_expected(error)).or_else(|| at_opening(error)) else {
        return (error.to_owned(), None);
    };
    // An error's source comes last in the line, after the remedy.
    match remedy.rsplit_once(": ") {
        Some((remedy, source)) if source.contains("(os error ") => (format!("{cause}: {source}"), Some(remedy)),
        _ => (cause.to_owned(), Some(remedy)),
    }
}

/// Splits the line about a dead letter, which ends with the remedy for its reason.
fn of_dead_letter(error: &str) -> Option<(&str, &str)> {
    let mut remedies = DeadLetterReason::ALL.into_iter().map(DeadLetterReason::remedy);
    remedies.find_map(|remedy| Some((error.strip_suffix(remedy)?.strip_suffix("; ")?, remedy)))
}

/// Splits before a clause that begins with one of [`OPENINGS`].
fn at_opening(error: &str) -> Option<(&str, &str)> {
    error.match_indices([':', ';', '.']).find_map(|(at, _)| {
        let (cause, rest) = error.split_at(at);
        let remedy = rest.get(1..)?.strip_prefix(' ')?;
        let is_remedy = OPENINGS.iter().any(|word| remedy.starts_with(word));
        is_remedy.then_some((cause, remedy))
    })
}

/// Splits `what was found, expected something else: what to do`. A colon between backticks does not count.
fn after_expected(error: &str) -> Option<(&str, &str)> {
    let expected = error.rfind(" expected ")?;
    error.match_indices(": ").find_map(|(at, colon)| {
        let (cause, rest) = error.split_at(at);
        let is_outside_code = cause.matches('`').count().is_multiple_of(2);
        (at > expected && is_outside_code).then_some((cause, rest.strip_prefix(colon)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_is_found_in_each_form_of_message() {
        for (cause, between, remedy) in [
            (
                "slot `s` is lost, expected a log: it is gone.",
                " Remedy: ",
                "start once",
            ),
            ("starting: no broker answers, expected at least one", ": ", "start it"),
            ("publication `p` lacks `t`", ": ", "ALTER PUBLICATION p ADD TABLE t"),
            (
                "event dead-lettered: expected a: b",
                "; ",
                DeadLetterReason::PoisonMessage.remedy(),
            ),
            ("`a.json` is damaged (EOF)", ": ", "restore it, or remove it"),
            ("it is `ä`; expected `a: b`", ": ", "set it: any value will do"),
        ] {
            let error = format!("{cause}{between}{remedy}");
            assert_eq!(split(&error), (cause.to_owned(), Some(remedy)));
        }
    }

    #[test]
    fn an_error_of_the_system_belongs_to_the_cause() {
        assert_eq!(
            split("save `a`, expected a folder: make room: No space left (os error 28)"),
            (
                "save `a`, expected a folder: No space left (os error 28)".to_owned(),
                Some("make room")
            )
        );
    }

    #[test]
    fn a_line_of_another_form_stays_whole() {
        for error in ["", "connect: refused", "no field: expected one, or `on_missing: skip`"] {
            assert_eq!(split(error), (error.to_owned(), None));
        }
    }
}
