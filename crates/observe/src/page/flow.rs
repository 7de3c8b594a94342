//! Draws the flow of a pipeline's events from the database's log to its sinks, and marks where they wait or are blocked.

use maud::{Markup, Render, html};
use tailpost_facts::{PipelinePart, RetainedLog, State};

use super::PipelineView;
use super::number_format::{format_bytes, format_count, format_count_with_noun, format_duration};
use crate::report::{PipelineReport, SinkReport, is_at_work};

/// One box of the picture.
struct DiagramBox {
    title: String,
    figure: String,
    /// The words after the figure, such as "published".
    unit: &'static str,
    notes: Vec<String>,
    /// A word or two that mark the box as the place of a fault.
    fault: Option<&'static str>,
}

impl DiagramBox {
    fn without_figure(title: &str) -> Self {
        Self {
            title: title.to_owned(),
            figure: "?".to_owned(),
            unit: "not known",
            notes: Vec::new(),
            fault: None,
        }
    }
}

impl Render for DiagramBox {
    fn render(&self) -> Markup {
        html! {
            div."box".trouble[self.fault.is_some()] {
                h4 { (self.title) @if let Some(fault) = self.fault { span.badge { i { "✕" } (fault) } } }
                p { b { (self.figure) } " " (self.unit) }
                small { (self.notes.join(" · ")) }
            }
        }
    }
}

pub(super) fn render(view: &PipelineView<'_>) -> Markup {
    let pipeline = view.report;
    let fault = |part, words| view.health.faulty.contains(&part).then_some(words);
    let log = database_log_diagram_box(pipeline, fault(PipelinePart::Source, "source problem"));
    let window = in_flight_diagram_box(pipeline, fault(PipelinePart::Registry, "schema registry"));
    let arrow = |is_blocked: bool| {
        html! {
            @if is_blocked {
                div.arrow.blocked.trouble role="img" aria-label="blocked" { i { "✕" } }
            } @else {
                div.arrow.still[pipeline.source != State::Streaming] {}
            }
        }
    };
    let stores =
        fault(PipelinePart::Checkpoint, "checkpoint not saved").or(fault(PipelinePart::Audit, "audit log not written"));
    html! {
        div.flow {
            (log) (arrow(log.fault.is_some()))
            (queue_diagram_box(pipeline)) (arrow(false))
            (window) (arrow(view.health.faulty.contains(&PipelinePart::Sink)))
            div.sinks { @for sink in &pipeline.sinks { (sink_diagram_box(sink)) } }
        }
        (render_positions(pipeline, stores))
    }
}

fn database_log_diagram_box(pipeline: &PipelineReport, fault: Option<&'static str>) -> DiagramBox {
    let kept = pipeline.server_keeps.as_ref();
    let title = match kept {
        Some(RetainedLog::Slot { .. }) => "PostgreSQL log",
        Some(RetainedLog::Binlog { .. }) => "Binlog",
        Some(RetainedLog::Oplog { .. }) => "Oplog",
        None => "Database log",
    };
    if !is_at_work(&pipeline.source) {
        return DiagramBox {
            fault,
            ..DiagramBox::without_figure(title)
        };
    }
    let (figure, unit) = match (pipeline.lag_bytes, kept.and_then(RetainedLog::oplog_seconds)) {
        (Some(lag), _) => (format_bytes(lag as f64), "to deliver"),
        (None, Some((left, _))) => (crate::status_lines::format_age(left), "left"),
        (None, None) => ("?".to_owned(), "not known yet"),
    };
    let notes = [
        kept.and_then(RetainedLog::bytes)
            .map(|kept| format!("the server keeps {}", format_bytes(kept as f64))),
        match kept {
            Some(RetainedLog::Slot { wal_status, .. }) => wal_status
                .as_ref()
                .filter(|status| *status != "reserved")
                .map(|status| format!("wal_status {status}")),
            _ => None,
        },
    ];
    DiagramBox {
        title: title.to_owned(),
        figure,
        unit,
        notes: notes.into_iter().flatten().collect(),
        fault,
    }
}

fn queue_diagram_box(pipeline: &PipelineReport) -> DiagramBox {
    let events = &pipeline.events;
    let mut notes = vec![format!("{} received", format_count(events.received))];
    if !is_at_work(&pipeline.source) {
        return DiagramBox {
            notes,
            ..DiagramBox::without_figure("Read")
        };
    }
    let pending = &pipeline.states.pending;
    // A full queue stops the source, and events that it has not read cannot be counted.
    if pending.events_read > 0 && pending.bytes.is_some_and(|bytes| bytes > 0) {
        notes.push("more may wait in the log".to_owned());
    }
    DiagramBox {
        title: "Read".to_owned(),
        figure: format_count(pending.events_read),
        unit: "waiting to be sent",
        notes,
        fault: None,
    }
}

fn in_flight_diagram_box(pipeline: &PipelineReport, fault: Option<&'static str>) -> DiagramBox {
    let mut notes = vec![format_bytes(pipeline.in_flight_bytes as f64)];
    notes.extend((pipeline.hold.as_ref()).map(|hold| format!("{} held", format_count(hold.events))));
    let age = pipeline.oldest_unpublished_seconds;
    notes.extend((age > 0.0).then(|| format!("oldest {}", format_duration(age))));
    DiagramBox {
        title: "In flight".to_owned(),
        figure: format_count(pipeline.states.claimed),
        unit: "not finished yet",
        notes,
        fault,
    }
}

fn sink_diagram_box(sink: &SinkReport) -> DiagramBox {
    let notes = [
        Some(format!("{} in flight", format_count(sink.in_flight_records))),
        (sink.retry.as_ref()).map(|retry| format!("tried {}", format_count_with_noun(retry.attempt.into(), "time"))),
        (sink.dead > 0).then(|| format_count_with_noun(sink.dead, "dead letter")),
        (sink.skipped_by_policy > 0).then(|| format!("{} skipped", format_count(sink.skipped_by_policy))),
        (sink.behind > 0).then(|| format!("{} behind", format_count(sink.behind))),
        (sink.lost > 0).then(|| format!("{} lost", format_count(sink.lost))),
        (!sink.required).then(|| "not required".to_owned()),
    ];
    DiagramBox {
        title: format!("Sink {}", sink.id),
        figure: format_count(sink.published),
        unit: "published",
        notes: notes.into_iter().flatten().collect(),
        fault: sink.trouble.as_ref().map(|_| "fails"),
    }
}

/// Shows the acknowledged, saved and confirmed positions, which flow from the sinks back to the database.
fn render_positions(pipeline: &PipelineReport, fault: Option<&str>) -> Markup {
    let positions = &pipeline.positions;
    let steps = [
        ("acknowledged", &positions.acked),
        ("saved", &positions.saved),
        ("confirmed", &positions.confirmed),
    ];
    let steps = Vec::from_iter(
        steps
            .into_iter()
            .filter_map(|(step, place)| Some((step, place.as_ref()?))),
    );
    html! {
        @if fault.is_some() || !steps.is_empty() {
            div.back { p {
                @if let Some(fault) = fault { span.badge.trouble { i { "✕" } (fault) } }
                @for (step, place) in steps { span { (step) " " code { (place) } } }
            } }
        }
    }
}
