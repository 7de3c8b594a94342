//! The section `marks`.

use super::{EXAMPLE, loaded, notes, violation};
use crate::MarkValue::{Boolean, Error, Integer, Now, Null, Text};
use crate::pipeline::TimeUnit;

fn with_marks(marks: &str) -> String {
    let file = EXAMPLE
        .replace("deltaforge/v1", "tailpost/v1")
        .replace("prefixes: [outbox]", "tables: [public.outbox]");
    format!("{file}  marks: {marks}\n")
}

#[test]
fn a_value_is_a_constant_the_time_or_the_error() {
    let file = with_marks(
        "{published: {a: X, b: 2, c: true, d: null, e: '${now}', f: '${now:ms}'}, dead_letter: {d: '${error}'}}",
    );
    let marks = loaded(&file).pipeline.marks.unwrap();
    let values = Vec::from_iter(
        marks
            .published
            .into_iter()
            .chain(marks.dead_letter)
            .map(|(_, value)| value),
    );

    assert_eq!(
        values,
        [
            Text("X".into()),
            Integer(2),
            Boolean(true),
            Null,
            Now(None),
            Now(Some(TimeUnit::Millis)),
            Error
        ]
    );
}

#[test]
fn marks_that_cannot_work_are_refused() {
    for (marks, text) in [
        ("{published: {}}", "`published` is empty"),
        ("{published: {a: [1]}}", "a text, a whole number"),
        ("{published: {a: 'at ${now}'}}", "without further text"),
        ("{published: {a: '${error}'}}", "has no `${error}`"),
        ("{published: {sent_at: 1, sentAt: 1}}", "twice"),
        (
            "{published: {done: '${now}'}, dead_letter: {done: '${now}', why: '${error}'}}",
            "would look published",
        ),
        (
            "{published: {done: '${now}', why: null}, dead_letter: {done: '${now}'}}",
            "would look published",
        ),
    ] {
        let found = violation(&with_marks(marks));
        assert!(found.contains(text), "{marks}: {found}");
    }
    let file = with_marks("{published: {done: '${now}', why: null}, dead_letter: {done: '${now}', why: '${error}'}}");
    assert!(loaded(&file).pipeline.marks.is_some());
    for (key, text) in [
        ("on_update: warn", "`on_update`"),
        ("on_update: halt", "`on_update`"),
        ("layout: cap", "`layout`"),
    ] {
        let found = violation(&file.replace("raw_payload: true", key));
        assert!(found.contains(text), "{key}: {found}");
    }
}

#[test]
fn a_source_without_rows_gets_a_warning_and_no_marks() {
    let file = with_marks("{published: {a: 1}}").replace("tables: [public.outbox]", "prefixes: [outbox]");
    assert!(notes(&file).iter().any(|note| note.contains("nothing is marked")));
    assert!(loaded(&file).pipeline.marks.is_none());
}
