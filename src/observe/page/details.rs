//! The details of one pipeline: its problems, its event flow, its graphs, and each line of `tailpost status`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::figures::format_count;
use super::html::{HtmlEscaped, render_message};
use super::{PipelineView, flow, graph, remedy};
use crate::model::dead_letter::DeadLetterReason;
use crate::observe::facts::{describe_state_and_age, format_age, status_detail_lines};
use crate::observe::report::PipelineReport;

/// `now` is in seconds since 1970.
pub(super) fn render(view: &PipelineView<'_>, now: u64) -> String {
    let (pipeline, health) = (view.report, &view.health);
    let (name, class, badge) = (
        HtmlEscaped(&pipeline.name),
        health.level.css_class(),
        health.badge_html(),
    );
    let headline = describe_state_and_age(pipeline, now);
    let causes: String = health.causes.iter().map(|cause| remedy::render(cause)).collect();
    let alarm = match causes.is_empty() {
        true => causes,
        false => format!("<div class=\"alarm\">{causes}</div>\n"),
    };
    let rows = status_detail_lines(pipeline).into_iter().map(|fact| {
        let (about, text) = (HtmlEscaped(fact.about), render_message(&fact.text));
        format!("<tr><th scope=\"row\">{about}</th><td>{text}</td></tr>\n")
    });
    format!(
        "<section class=\"{class}\" aria-label=\"{name}\">\n\
         <header><h2>{name}</h2>{badge}{}<span class=\"dim since\">{}</span></header>\n\
         {alarm}{}<h3>Event flow</h3>\n{}<h3>History</h3>\n<div class=\"graphs\">\n{}{}{}</div>\n\
         <h3>Status details</h3>\n<table>\n{}</table>\n</section>\n",
        render_labels(pipeline),
        HtmlEscaped(&headline),
        render_last_error(view, now).unwrap_or_default(),
        flow::render(view),
        graph::render(view),
        render_dead_letters(pipeline),
        render_skips(pipeline).unwrap_or_default(),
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

/// `None` if there was no error, or if it is shown as a cause already.
fn render_last_error(view: &PipelineView<'_>, now: u64) -> Option<String> {
    let error = view.report.last_error.as_ref()?;
    if view.health.causes.iter().any(|cause| cause.contains(error)) {
        return None;
    }
    let ago = format_age(now.saturating_sub(view.report.last_error_at?));
    let error = remedy::render(error);
    Some(format!(
        "<div class=\"alarm inactive\"><h4>Last error, {ago} ago</h4>{error}</div>\n"
    ))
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
fn render_skips(pipeline: &PipelineReport) -> Option<String> {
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
        render_message(note)
    )
}
