//! The cells of a table with one line for each pipeline.

use tailpost_core::report::diagnosis::Diagnosis;
use tailpost_core::report::finding::FindingLevel;
use tailpost_core::status::DEV_WARNING;

use super::page::health::is_pipeline_stuck;
use super::report::PipelineReport;
use super::status_lines::{StatusSeverity, format_age, format_size, status_severity};

pub const HEADINGS: [&str; 7] = ["PIPELINE", "STATE", "FOR", "PUBLISHED", "DEAD", "LAG", "PROBLEM"];
pub const STATE_COLUMN: usize = 1;
pub const PROBLEM_COLUMN: usize = HEADINGS.len() - 1;

/// `now` is in seconds since 1970.
pub fn pipeline_table_row(pipeline: &PipelineReport, now: u64) -> [String; HEADINGS.len()] {
    let sink_trouble = || {
        pipeline
            .sinks
            .iter()
            .find_map(|sink| Some(format!("sink `{}`: {}", sink.id, sink.trouble.as_ref()?)))
    };
    [
        pipeline.name.clone(),
        if is_pipeline_stuck(pipeline) {
            "stuck".to_owned()
        } else {
            pipeline.source.name().replace('_', " ")
        },
        format_age(now.saturating_sub(pipeline.since)),
        pipeline.states.published.to_string(),
        pipeline.states.dead.max(pipeline.open_dead_letters).to_string(),
        pipeline.lag_bytes.map_or_else(|| "-".to_owned(), format_size),
        Diagnosis::from_message(
            pipeline
                .not_ready_because
                .clone()
                .or_else(sink_trouble)
                .or_else(|| pipeline.dev.then(|| DEV_WARNING.to_owned()))
                .unwrap_or_default(),
        )
        .cause,
    ]
}

pub fn health_level(pipeline: &PipelineReport) -> FindingLevel {
    match status_severity(pipeline) {
        StatusSeverity::Good => FindingLevel::Good,
        StatusSeverity::Waits if is_pipeline_stuck(pipeline) => FindingLevel::Bad,
        StatusSeverity::Waits => FindingLevel::Warning,
        StatusSeverity::Bad => FindingLevel::Bad,
    }
}
