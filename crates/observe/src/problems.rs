//! Lists what is wrong with a pipeline. The status has one failure in several fields, and this list has it once.

use serde::{Deserialize, Serialize};
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_facts::{PipelinePart, State};

use crate::report::PipelineReport;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Problem {
    pub(crate) kind: ProblemKind,
    /// `None` if the part is not known.
    pub(crate) part: Option<PipelinePart>,
    pub(crate) cause: String,
    pub(crate) remedy: Option<String>,
}

/// The first field of the status that has the failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProblemKind {
    NotReady,
    /// Also keeps the pipeline from being ready, but the events of other tables arrive.
    NotCaptured,
    LikelyCause,
    Sink,
    LastError,
    OldestEvent,
}

impl Problem {
    pub(crate) fn keeps_from_being_ready(&self) -> bool {
        matches!(self.kind, ProblemKind::NotReady | ProblemKind::NotCaptured)
    }
}

impl Failure for Problem {
    fn diagnosis(&self) -> Diagnosis {
        Diagnosis::from(self.cause.clone()).with_remedies(&self.remedy)
    }
}

/// Adds a failure to those that are shown. Returns false if its root cause is among them already.
pub(crate) fn add_if_new(shown: &mut Vec<Diagnosis>, failure: &Diagnosis) -> bool {
    let has_new_cause = !shown.iter().any(|known| known.has_same_root_cause(failure));
    if has_new_cause {
        shown.push(failure.clone());
    }
    has_new_cause
}

impl PipelineReport {
    /// The faults that keep the pipeline from being ready, the most important first.
    pub(crate) fn readiness_faults(&self) -> Vec<(PipelinePart, &Diagnosis)> {
        let faults = self.not_ready.iter();
        let mut faults = Vec::from_iter(faults.filter_map(|found| Some((found.part, found.fault.as_ref()?))));
        // A stuck sink makes the source wait too, so the sink's fault is the one to read first.
        faults.sort_by_key(|(part, _)| *part != PipelinePart::Sink);
        faults
    }

    pub(crate) fn sink_troubles(&self) -> impl Iterator<Item = Diagnosis> {
        let sinks = self.sinks.iter();
        sinks.filter_map(|sink| Some(diagnosis!("sink `{}`: {}", sink.id, sink.trouble.as_ref()?)))
    }

    pub(crate) fn list_problems(&self) -> Vec<Problem> {
        let (mut shown, mut problems) = (Vec::new(), Vec::new());
        let mut add = |kind, part, failure: &Diagnosis| {
            if add_if_new(&mut shown, failure) {
                let (cause, remedy) = (failure.cause().to_owned(), failure.remedy());
                problems.push(Problem {
                    kind,
                    part,
                    cause,
                    remedy,
                });
            }
        };
        for (part, fault) in self.readiness_faults() {
            if self.not_captured.contains(fault) {
                add(ProblemKind::NotCaptured, Some(part), fault);
            } else {
                add(ProblemKind::NotReady, Some(part), fault);
            }
        }
        let sink = Some(PipelinePart::Sink);
        for refusal in self.describe_sinks_rejecting_all_events() {
            add(ProblemKind::LikelyCause, sink, &refusal);
        }
        for trouble in self.sink_troubles() {
            add(ProblemKind::Sink, sink, &trouble);
        }
        // The reason of a standby instance is also its last error.
        if let Some(error) = &self.last_error
            && !matches!(&self.source, State::StandBy { reason } if reason == error)
        {
            add(ProblemKind::LastError, None, error);
        }
        if let Some(error) = self.oldest_event.as_ref().and_then(|event| event.last_error.as_ref()) {
            add(ProblemKind::OldestEvent, sink, error);
        }
        problems
    }
}
