//! Judges a pipeline: how urgently a person should look at it, and why.

use tailpost_core::skip::SkipReason;
use tailpost_core::status::{DEV_WARNING, NotReady, PipelinePart, State};

use crate::history::Trend;
use crate::report::PipelineReport;
use crate::status_lines::{StatusSeverity, status_severity};

/// A ready pipeline is late if its oldest unpublished event is this old.
const LATE_SECONDS: f64 = 60.0;

/// The most urgent level comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// A fault keeps the pipeline from being ready.
    Trouble,
    /// It is ready, but some events are late or do not arrive.
    Warning,
    /// It does not stream, and nothing is wrong: it starts, stands by, or was paused or stopped.
    Inactive,
    Fine,
}

impl Urgency {
    /// The CSS class, which gives the colour.
    pub(super) fn css_class(self) -> &'static str {
        match self {
            Self::Trouble => "trouble",
            Self::Warning => "warning",
            Self::Inactive => "inactive",
            Self::Fine => "fine",
        }
    }

    /// A sign that tells the level without colour.
    pub(super) fn icon_html(self) -> &'static str {
        match self {
            Self::Trouble => "<i>✕</i>",
            Self::Warning => "<i>!</i>",
            Self::Inactive => "<i>–</i>",
            Self::Fine => "<i>✓</i>",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Health {
    pub(super) level: Urgency,
    /// The state in a word or two.
    pub(super) word: &'static str,
    /// Empty unless the level is trouble or warning.
    pub(super) causes: Vec<String>,
    /// The parts that have a fault.
    pub(super) faulty: Vec<PipelinePart>,
}

impl Health {
    pub(super) fn from_report(pipeline: &PipelineReport, trend: &Trend) -> Self {
        let faults = readiness_faults(pipeline);
        let (level, word) = match status_severity(pipeline) {
            StatusSeverity::Bad => (Urgency::Trouble, "failed"),
            StatusSeverity::Good => return Self::for_ready_pipeline(pipeline, trend),
            StatusSeverity::Waits if is_pipeline_stuck(pipeline) => (Urgency::Trouble, "stuck"),
            StatusSeverity::Waits if !faults.is_empty() => (Urgency::Trouble, "not ready"),
            StatusSeverity::Waits if matches!(pipeline.source, State::StandBy { .. }) => {
                (Urgency::Inactive, "stand-by")
            }
            StatusSeverity::Waits => (Urgency::Inactive, pipeline.source.name()),
        };
        Self {
            level,
            word,
            causes: faults
                .iter()
                .map(|fault| fault.reason_without_state().to_owned())
                .collect(),
            faulty: faults.iter().map(|fault| fault.part).collect(),
        }
    }

    fn for_ready_pipeline(pipeline: &PipelineReport, trend: &Trend) -> Self {
        let mut warnings: Vec<_> = pipeline
            .describe_sinks_rejecting_all_events()
            .map(|line| ("sink fails", line))
            .collect();
        for sink in &pipeline.sinks {
            let cause = sink.trouble.as_ref().map(|why| format!("sink `{}`: {why}", sink.id));
            warnings.extend(cause.map(|cause| ("sink fails", cause)));
        }
        // These causes contain no number, so that the overview can show each cause once for all pipelines.
        if let Some(cause) = pipeline.describe_events_left_out_by_config() {
            warnings.push(("left out", cause));
        }
        warnings.extend(
            pipeline
                .describe_rows_kept_by_cleanup()
                .map(|cause| ("kept rows", cause)),
        );
        if pipeline.oldest_unpublished_seconds >= LATE_SECONDS {
            warnings.push(("late", "an event has waited for more than a minute".to_owned()));
        }
        if pipeline.skipped_by_policy_count() > trend.older_skipped_by_policy {
            let cause = format!(
                "an error policy skipped events in the last hour. Remedy: {}",
                SkipReason::POLICY_REMEDY
            );
            warnings.push(("skips", cause));
        }
        if pipeline.states.dead > trend.older_dead_letters {
            warnings.push(("dead letters", "events were dead-lettered in the last hour".to_owned()));
        }
        warnings.extend(
            pipeline
                .describe_open_dead_letters()
                .map(|cause| ("dead letters", cause)),
        );
        warnings.extend(pipeline.dev.then(|| ("development", DEV_WARNING.to_owned())));
        let (level, word) = match warnings.first() {
            Some((word, _)) => (Urgency::Warning, *word),
            None => (Urgency::Fine, "streaming"),
        };
        Self {
            level,
            word,
            causes: warnings.into_iter().map(|(_, cause)| cause).collect(),
            faulty: Vec::new(),
        }
    }

    /// The sign and the word, as HTML.
    pub(super) fn badge_html(&self) -> String {
        format!(r#"<span class="badge">{}{}</span>"#, self.level.icon_html(), self.word)
    }
}

/// Whether a fault stops the events of a pipeline that has not failed.
pub(crate) fn is_pipeline_stuck(pipeline: &PipelineReport) -> bool {
    let stops_events =
        |fault: &&NotReady| fault.part != PipelinePart::Pipeline && !pipeline.not_captured.contains(&fault.reason);
    matches!(status_severity(pipeline), StatusSeverity::Waits) && readiness_faults(pipeline).iter().any(stops_events)
}

/// The reasons for not being ready, without those that only name a state in which nothing is wrong.
fn readiness_faults(pipeline: &PipelineReport) -> Vec<&NotReady> {
    let mut faults: Vec<&NotReady> = pipeline.not_ready.iter().filter(|found| found.is_fault()).collect();
    // A stuck sink makes the source wait too, so the sink's fault is the one to read first.
    faults.sort_by_key(|fault| fault.part != PipelinePart::Sink);
    faults
}
