//! The tables of single events: blocked keys, the last events and the newest dead letters.

use std::cmp::Reverse;

use maud::{Markup, html};
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_facts::events::{ListedEvent, RecentEvents};

use super::PipelineView;
use super::html::with_code_spans;
use crate::status_lines::format_utc_time;

/// The columns that only a reader with the token sees.
const CONFIDENTIAL: [&str; 3] = ["Key", "Answer", "Error"];

/// The heading and the HTML of each cell.
type EventRow = Vec<(&'static str, Markup)>;

pub(super) fn render(view: &PipelineView<'_>) -> Markup {
    let blocked = blocked_event_rows(view);
    let keys: u64 = view
        .report
        .sinks
        .iter()
        .filter_map(|sink| Some(sink.retry.as_ref()?.keys))
        .sum();
    let blocked_note = format!("{keys} in all. Later events with the same key wait for these events.");
    let last =
        events_newest_first(view, |recent| &recent.last).map(|(sink, event)| event_row(sink, event, "Committed"));
    let dead = events_newest_first(view, |recent| &recent.dead_letters).map(|(sink, event)| {
        let mut row = event_row(sink, event, "Failed at");
        row.push(("Error", with_code_spans(&event.error)));
        row
    });
    let dead_note = "Since the process started. `tailpost dlq list` shows all dead letters.";
    html! {
        (render_table(view, "Blocked keys", &blocked, &blocked_note))
        (render_table(view, "Last events", &Vec::from_iter(last), ""))
        (render_table(view, "Newest dead letters", &Vec::from_iter(dead), dead_note))
    }
}

fn blocked_event_rows(view: &PipelineView<'_>) -> Vec<EventRow> {
    let rows = view.events.sinks.iter().flat_map(|sink| {
        sink.retried.iter().map(|failed| {
            vec![
                ("Sink", render_code_tag(&sink.sink)),
                ("Key", render_code_tag(failed.key.as_deref().unwrap_or_default())),
                ("Event", render_code_tag(failed.event_id.as_deref().unwrap_or_default())),
                ("Attempts", html! { (failed.count) }),
                ("Answer", render_code_tag(&failed.answer)),
            ]
        })
    });
    rows.collect()
}

/// One list of all sinks, each event with its sink's id.
fn events_newest_first<'a>(
    view: &PipelineView<'a>,
    list: fn(&RecentEvents) -> &[ListedEvent],
) -> impl Iterator<Item = (&'a str, &'a ListedEvent)> {
    let sinks = &view.events.sinks;
    let mut events = Vec::from_iter(
        sinks
            .iter()
            .flat_map(|sink| list(&sink.recent).iter().map(|event| (sink.sink.as_str(), event))),
    );
    // The list of a single sink has the log's order, which is more exact than the times.
    if sinks.len() > 1 {
        events.sort_by_key(|(_, event)| Reverse(event.time_ms));
    }
    events.into_iter()
}

fn event_row(sink: &str, event: &ListedEvent, time_heading: &'static str) -> EventRow {
    let (class, outcome) = match (event.is_settled, event.outcome) {
        (false, _) => ("warning", "waiting".to_owned()),
        (true, RecordOutcome::Published | RecordOutcome::Position) => ("fine", "published".to_owned()),
        (true, RecordOutcome::Held) => ("trouble", "held".to_owned()),
        (true, RecordOutcome::Skipped(reason)) => ("inactive", format!("skipped: {}", reason.label())),
        (true, RecordOutcome::DeadLettered(reason)) => ("trouble", format!("dead letter: {}", reason.label())),
    };
    vec![
        (
            time_heading,
            html! { (format_utc_time(u64::try_from(event.time_ms / 1000).unwrap_or(0))) },
        ),
        ("Sink", render_code_tag(sink)),
        ("Event", render_code_tag(&event.id)),
        ("Type", html! { (event.event_type) }),
        ("Key", render_code_tag(&event.key)),
        ("Topic or target", render_code_tag(&event.target)),
        ("Status", html! { b.outcome.(class) { (outcome) } }),
    ]
}

fn render_code_tag(text: &str) -> Markup {
    html! { @if !text.is_empty() { code { (text) } } }
}

/// A table without rows is left out.
fn render_table(view: &PipelineView<'_>, title: &str, rows: &[EventRow], note: &str) -> Markup {
    let is_shown = |(heading, _): &&(&str, Markup)| match *heading {
        "Sink" => view.events.sinks.len() > 1,
        heading => view.shows_keys || !CONFIDENTIAL.contains(&heading),
    };
    html! {
        @if let Some(first) = rows.first() {
            h3 { (title) }
            table.events aria-label=(title) {
                thead { tr { @for (heading, _) in first.iter().filter(is_shown) { th { (heading) } } } }
                @for row in rows {
                    tr { @for (heading, cell) in row.iter().filter(is_shown) { td data-heading=(heading) { (cell) } } }
                }
            }
            small { (with_code_spans(note)) }
        }
    }
}
