//! The details of one pipeline: its problems, its event flow, its events, its graphs, and the lines of `tailpost status`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::health::Urgency;
use super::html::{HtmlEscaped, escape_with_code_spans};
use super::number_format::format_count;
use super::{PipelineView, errors, events, flow, graph};
use crate::model::dead_letter::DeadLetterReason;
use crate::observe::report::PipelineReport;
use crate::observe::status_lines::{StatusLine, describe_state_and_age, format_age, status_detail_lines};
use crate::status::State;
use crate::status::events::PipelineOutline;

/// `now` is in seconds since 1970. An overview above the details has shown the causes already.
pub(super) fn render(view: &PipelineView<'_>, now: u64, is_below_overview: bool) -> String {
    let (pipeline, health) = (view.report, &view.health);
    let (name, class, badge) = (
        HtmlEscaped(&pipeline.name),
        health.level.css_class(),
        health.badge_html(),
    );
    let headline = headline_text(view, now);
    let alarm = match health.causes.is_empty() || is_below_overview {
        true => String::new(),
        false => {
            let advice = errors::render_give_up_advice(view).unwrap_or_default();
            format!(
                "<div class=\"alarm\">{}{advice}</div>\n",
                errors::render_fault_causes(view)
            )
        }
    };
    let rows = non_error_status_lines(view).into_iter().map(|fact| {
        let (about, text) = (HtmlEscaped(fact.about), escape_with_code_spans(&fact.text));
        format!("<tr><th scope=\"row\">{about}</th><td>{text}</td></tr>\n")
    });
    format!(
        "<section class=\"{class}\" aria-label=\"{name}\">\n\
         <header><h2>{name}</h2>{badge}{}<span class=\"dim since\">{}</span></header>\n\
         {alarm}{}<h3>Event flow</h3>\n{}{}{}<h3>History</h3>\n<div class=\"graphs\">\n{}{}{}</div>\n\
         <h3>Status details</h3>\n<table class=\"facts\">\n{}</table>\n</section>\n",
        render_labels(pipeline),
        HtmlEscaped(&headline),
        errors::render_secondary_errors(view, now),
        render_config_summary(&view.events.outline),
        flow::render(view),
        events::render(view),
        graph::render(view),
        render_dead_letters(pipeline),
        render_skipped_counts(pipeline).unwrap_or_default(),
        rows.collect::<String>(),
    )
}

fn render_labels(pipeline: &PipelineReport) -> String {
    let tenant = pipeline.tenant.iter().map(|tenant| ("tenant", tenant));
    let labels = pipeline.labels.iter().map(|(name, value)| (name.as_str(), value));
    let label = |(name, value): (&str, &String)| {
        format!(
            r#"<span class="label">{}: {}</span>"#,
            HtmlEscaped(name),
            HtmlEscaped(value)
        )
    };
    tenant.chain(labels).map(label).collect()
}

/// The source of a stuck pipeline may still stream, but that word would hide the fault.
fn headline_text(view: &PipelineView<'_>, now: u64) -> String {
    let pipeline = view.report;
    if view.health.level != Urgency::Trouble || pipeline.source != State::Streaming {
        return describe_state_and_age(pipeline, now);
    }
    match pipeline.oldest_unpublished_seconds as u64 {
        0 => "connected to the database".to_owned(),
        seconds => format!("an event has waited {}", format_age(seconds)),
    }
}

/// The lines of `tailpost status`, without the errors that stand above them. Keys need the token.
fn non_error_status_lines(view: &PipelineView<'_>) -> Vec<StatusLine> {
    let mut pipeline = view.report.clone();
    if !view.shows_keys {
        pipeline.hide_event_keys();
    }
    pipeline.last_error = None;
    if let Some(event) = &mut pipeline.oldest_event {
        event.last_error = None;
    }
    for sink in &mut pipeline.sinks {
        sink.trouble = None;
    }
    let lines = status_detail_lines(&pipeline)
        .into_iter()
        .filter_map(|line| match line.about {
            "ready" if !pipeline.ready => Some(StatusLine {
                text: "no".to_owned(),
                ..line
            }),
            "likely cause" => None,
            "left out" | "kept rows" | "given up" if errors::is_cause_in_messages(&line.text, &view.health.causes) => {
                None
            }
            _ => Some(line),
        });
    lines.collect()
}

fn render_config_summary(outline: &PipelineOutline) -> String {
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
    let entries = entries.filter(|(_, names)| !names.is_empty()).map(|(title, names)| {
        let names = Vec::from_iter(names.iter().map(|name| format!("<code>{}</code>", HtmlEscaped(name))));
        format!("<li><small>{}</small> {}</li>", HtmlEscaped(&title), names.join(", "))
    });
    format!("<ul class=\"outline\">{}</ul>\n", String::from_iter(entries))
}

/// The dead letters by reason, and the remedy for the most frequent reason.
fn render_dead_letters(pipeline: &PipelineReport) -> String {
    let reasons = most_frequent_first(&pipeline.events.dead_lettered);
    let most = reasons.first().map(|(label, _)| *label);
    let most = DeadLetterReason::ALL
        .into_iter()
        .find(|reason| Some(reason.label()) == most);
    let note = most.map_or("none since the process started", DeadLetterReason::remedy);
    render_bar_chart("Dead letters by reason", &reasons, note)
}

/// `None` if nothing was skipped.
fn render_skipped_counts(pipeline: &PipelineReport) -> Option<String> {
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
fn render_bar_chart(title: &str, reasons: &[(&str, u64)], note: &str) -> String {
    let total: u64 = reasons.iter().map(|(_, number)| number).sum();
    let bars = reasons.iter().map(|(reason, number)| {
        let (reason, percent) = (HtmlEscaped(reason), (100.0 * *number as f64 / total as f64).ceil());
        let number = format_count(*number);
        format!(r#"<li><code>{reason}</code><b>{number}</b><span style="width:{percent}%"></span></li>"#)
    });
    format!(
        "<figure><figcaption><h4>{title}</h4><b>{}</b></figcaption>\
         <ul class=\"reasons\">{}</ul><small>{}</small></figure>\n",
        format_count(total),
        bars.collect::<String>(),
        escape_with_code_spans(note)
    )
}
