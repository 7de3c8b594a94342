//! Judges a pipeline: how urgently a person should look at it, and why.

use crate::alerts::log_at_risk::describe_log_at_risk;
use maud::{Markup, html};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::skip::SkipReason;
use tailpost_facts::{DEV_WARNING, PipelinePart, State};

use crate::history::Trend;
use crate::problems::{Problem, ProblemKind, add_if_new};
use crate::report::PipelineReport;
use crate::status_lines::{StatusSeverity, status_severity};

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
    pub(super) fn icon(self) -> Markup {
        let sign = match self {
            Self::Trouble => "✕",
            Self::Warning => "!",
            Self::Inactive => "–",
            Self::Fine => "✓",
        };
        html! { i { (sign) } }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Health {
    pub(super) level: Urgency,
    /// The state in a word or two.
    pub(super) word: &'static str,
    /// Empty unless the level is trouble or warning.
    pub(super) causes: Vec<Diagnosis>,
    /// The parts that have a fault.
    pub(super) faulty: Vec<PipelinePart>,
}

impl Health {
    pub(super) fn from_report(pipeline: &PipelineReport, trend: &Trend) -> Self {
        let faults = pipeline.readiness_faults();
        let (level, word) = match status_severity(pipeline) {
            StatusSeverity::Bad => (Urgency::Trouble, "failed"),
            StatusSeverity::Good => return Self::for_ready_pipeline(pipeline, trend),
            StatusSeverity::Waits if is_pipeline_stuck(pipeline) => (Urgency::Trouble, "stuck"),
            StatusSeverity::Waits if pipeline.hold.is_some() => (Urgency::Trouble, "holding"),
            StatusSeverity::Waits if !faults.is_empty() => (Urgency::Trouble, "not ready"),
            StatusSeverity::Waits if matches!(pipeline.source, State::StandBy { .. }) => (Urgency::Inactive, "standby"),
            StatusSeverity::Waits => (Urgency::Inactive, pipeline.source.name()),
        };
        Self {
            level,
            word,
            causes: distinct(faults.iter().map(|(_, fault)| *fault)),
            faulty: faults.iter().map(|(part, _)| *part).collect(),
        }
    }

    fn for_ready_pipeline(pipeline: &PipelineReport, trend: &Trend) -> Self {
        let mut warnings: Vec<_> = pipeline
            .describe_sinks_rejecting_all_events()
            .map(|line| ("sink fails", line))
            .collect();
        warnings.extend(pipeline.sink_troubles().map(|cause| ("sink fails", cause)));
        // These causes contain no number, so that the overview can show each cause once for all pipelines.
        if let Some(cause) = pipeline.describe_events_left_out_by_config() {
            warnings.push(("left out", cause));
        }
        warnings.extend(
            pipeline
                .describe_rows_kept_by_cleanup()
                .map(|cause| ("kept rows", cause)),
        );
        warnings.extend(pipeline.temporary_checkpoint.clone().map(|cause| ("no volume", cause)));
        if pipeline.has_late_events() {
            warnings.push(("late", "an event has waited for more than a minute".into()));
        }
        if pipeline.skipped_by_policy_count() > trend.older_skipped_by_policy {
            let cause =
                diagnosis!("an error policy skipped events in the last hour").with_remedy(SkipReason::POLICY_REMEDY);
            warnings.push(("skips", cause));
        }
        warnings.extend(describe_log_at_risk(pipeline).map(|(_, cause)| ("log at risk", cause)));
        warnings.extend(
            pipeline
                .describe_open_dead_letters()
                .map(|cause| ("dead letters", cause)),
        );
        warnings.extend(pipeline.dev.then(|| ("development", DEV_WARNING.into())));
        let (level, word) = match warnings.first() {
            Some((word, _)) => (Urgency::Warning, *word),
            None => (Urgency::Fine, "streaming"),
        };
        Self {
            level,
            word,
            causes: distinct(warnings.iter().map(|(_, cause)| cause)),
            faulty: Vec::new(),
        }
    }

    pub(super) fn badge(&self) -> Markup {
        html! { span.badge { (self.level.icon()) (self.word) } }
    }
}

/// Whether a fault stops the events of a pipeline that has not failed.
pub(crate) fn is_pipeline_stuck(pipeline: &PipelineReport) -> bool {
    let stops_events =
        |problem: &Problem| problem.kind == ProblemKind::NotReady && problem.part != Some(PipelinePart::Pipeline);
    matches!(status_severity(pipeline), StatusSeverity::Waits) && pipeline.problems.iter().any(stops_events)
}

fn distinct<'a>(failures: impl Iterator<Item = &'a Diagnosis>) -> Vec<Diagnosis> {
    let mut shown = Vec::new();
    failures.for_each(|failure| _ = add_if_new(&mut shown, failure));
    shown
}
