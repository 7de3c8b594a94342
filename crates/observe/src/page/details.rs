//! The details of one pipeline: its problems, its event flow, its events, its graphs, and the remaining facts of its status.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::status::events::PipelineOutline;
use maud::{Markup, html};
use tailpost_core::dead_letter::DeadLetterReason;
use tailpost_core::report::Diagnosis;
use tailpost_facts::State;

use super::health::Urgency;
use super::html::with_code_spans;
use super::number_format::format_count;
use super::{PipelineView, errors, events, flow, graph};
use crate::problems::add_if_new;
use crate::report::PipelineReport;
use crate::status_lines::{LineSubject, StatusLine, describe_state_and_age, status_detail_lines};

/// The lines of `tailpost status` that the badge, the errors, the event flow or the bar charts show.
const SHOWN_ABOVE: &[LineSubject] = &[
    LineSubject::Ready,
    LineSubject::LastError,
    LineSubject::LikelyCause,
    LineSubject::SinkProblem,
    LineSubject::Published,
    LineSubject::Pending,
    LineSubject::Claimed,
    LineSubject::Dead,
    LineSubject::Skipped,
    LineSubject::OldestUnpublished,
    LineSubject::Lag,
    LineSubject::Read,
    LineSubject::Acked,
    LineSubject::Saved,
    LineSubject::Confirmed,
    LineSubject::Sink,
    LineSubject::ServerKeeps,
];

/// `now` is in seconds since 1970. An overview above the details has shown the causes already.
pub(super) fn render(view: &PipelineView<'_>, now: u64, is_below_overview: bool) -> Markup {
    let (pipeline, health) = (view.report, &view.health);
    let tenant = pipeline.tenant.iter().map(|tenant| ("tenant", tenant));
    let labels = tenant.chain(pipeline.labels.iter().map(|(name, value)| (name.as_str(), value)));
    let mut figures = graph::render(view);
    figures.extend(
        render_dead_letters(pipeline)
            .into_iter()
            .chain(render_skipped_counts(pipeline)),
    );
    let lines = remaining_status_lines(view);
    html! {
        section.(health.level.css_class()) aria-label=(pipeline.name) {
            header {
                h2 { (pipeline.name) }
                (health.badge())
                @for (name, value) in labels { span.label { (name) ": " (value) } }
                span.dim.since { (headline_text(view, now)) }
            }
            @if !health.causes.is_empty() && !is_below_overview { div.alarm { (errors::render_fault_causes(view, true)) } }
            (errors::render_secondary_errors(view, now))
            h3 { "Event flow" }
            (render_config_summary(&view.events.outline))
            (flow::render(view))
            (events::render(view))
            @if !figures.is_empty() {
                h3 { "History" }
                div.graphs { @for figure in figures { (figure) } }
            }
            @if !lines.is_empty() {
                h3 { "Other facts" }
                table.facts {
                    @for line in lines { tr { th scope="row" { (line.fact.label()) } td { (with_code_spans(&line.text)) } } }
                }
            }
        }
    }
}

/// The source of a stuck pipeline may still stream, but that word would hide the fault.
fn headline_text(view: &PipelineView<'_>, now: u64) -> String {
    let pipeline = view.report;
    if view.health.level != Urgency::Trouble || pipeline.source != State::Streaming {
        return describe_state_and_age(pipeline, now);
    }
    "connected to the database".to_owned()
}

/// The lines of `tailpost status` whose facts the page has not shown yet. Keys need the token.
fn remaining_status_lines(view: &PipelineView<'_>) -> Vec<StatusLine> {
    let mut pipeline = view.report.clone();
    if !view.shows_keys {
        pipeline.hide_event_keys();
    }
    pipeline.problems = Vec::new();
    let is_not_shown_above = |failure: Option<Diagnosis>| {
        failure.is_some_and(|failure| add_if_new(&mut view.health.causes.clone(), &failure))
    };
    let mut lines = status_detail_lines(&pipeline);
    lines.retain(|line| match line.fact {
        fact if SHOWN_ABOVE.contains(&fact) => false,
        LineSubject::Retrying => false,
        LineSubject::Restarts => pipeline.restarts > 0,
        LineSubject::LeftOut => is_not_shown_above(pipeline.left_out.clone()),
        LineSubject::TemporaryCheckpoint => is_not_shown_above(pipeline.temporary_checkpoint.clone()),
        LineSubject::UnmarkedRows => is_not_shown_above(pipeline.describe_unmarked_rows()),
        LineSubject::KeptRows => is_not_shown_above(pipeline.describe_rows_kept_by_cleanup()),
        LineSubject::DeadLetters => is_not_shown_above(pipeline.describe_open_dead_letters()),
        _ => true,
    });
    lines
}

fn render_config_summary(outline: &PipelineOutline) -> Markup {
    let selection = &outline.selection;
    let sources = [
        ("Database", vec![&outline.database]),
        ("Outbox", Vec::from_iter(&selection.outboxes)),
        ("Message prefixes", Vec::from_iter(&selection.prefixes)),
        ("Tables", Vec::from_iter(&selection.tables)),
    ];
    let sinks = outline
        .destinations
        .iter()
        .map(|(sink, places)| (format!("Sink {sink}"), Vec::from_iter(places)));
    let entries = sources
        .into_iter()
        .map(|(title, names)| (title.to_owned(), names))
        .chain(sinks);
    html! {
        ul.outline {
            @for (title, names) in entries.filter(|(_, names)| !names.is_empty()) {
                li {
                    small { (title) }
                    @for (index, name) in names.iter().enumerate() { @if index > 0 { "," } " " code { (name) } }
                }
            }
        }
    }
}

/// The dead letters by reason, and the remedy for the most frequent reason. `None` if there is no dead letter.
fn render_dead_letters(pipeline: &PipelineReport) -> Option<Markup> {
    let reasons = most_frequent_first(&pipeline.events.dead_lettered);
    let max = reasons.first().map(|(label, _)| *label)?;
    let max = DeadLetterReason::ALL.into_iter().find(|reason| reason.label() == max);
    let note = max.map_or("since the process started", DeadLetterReason::remedy);
    Some(render_bar_chart("Dead letters by reason", &reasons, note))
}

/// `None` if nothing was skipped.
fn render_skipped_counts(pipeline: &PipelineReport) -> Option<Markup> {
    let reasons = most_frequent_first(&pipeline.events.skipped);
    (!reasons.is_empty()).then(|| render_bar_chart("Skipped by reason", &reasons, "since the process started"))
}

fn most_frequent_first(counts: &BTreeMap<String, u64>) -> Vec<(&str, u64)> {
    let reasons = counts.iter().map(|(reason, number)| (reason.as_str(), *number));
    let mut reasons: Vec<_> = reasons.filter(|(_, number)| *number > 0).collect();
    reasons.sort_by_key(|(_, number)| Reverse(*number));
    reasons
}

/// A figure with a bar for each reason.
fn render_bar_chart(title: &str, reasons: &[(&str, u64)], note: &str) -> Markup {
    let total: u64 = reasons.iter().map(|(_, number)| number).sum();
    html! {
        figure {
            figcaption { h4 { (title) } b { (format_count(total)) } }
            ul.reasons {
                @for (reason, number) in reasons {
                    @let percent = (100.0 * *number as f64 / total as f64).ceil();
                    li { code { (reason) } b { (format_count(*number)) } span style={ "width:" (percent) "%" } {} }
                }
            }
            small { (with_code_spans(note)) }
        }
    }
}
