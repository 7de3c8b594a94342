//! The states of a pipeline, and the reasons why a pipeline is not ready.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::report::diagnosis::Diagnosis;

/// The state of a pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum State {
    #[default]
    Starting,
    Streaming,
    /// An operator has paused the pipeline. This state is never entered; it is only shown in place of the actual state.
    Paused,
    /// A temporary problem keeps the pipeline from streaming.
    Waiting {
        reason: String,
    },
    /// Another instance is reading the source, and this instance is waiting to take over.
    StandBy {
        reason: String,
    },
    Draining,
    /// The pipeline has ended as requested.
    Stopped,
    /// The pipeline has ended with an error, and an operator must act.
    Failed {
        reason: String,
    },
}

impl State {
    /// The names of all states.
    pub const NAMES: [&str; 8] = [
        "starting",
        "streaming",
        "paused",
        "waiting",
        "stand_by",
        "draining",
        "stopped",
        "failed",
    ];

    pub fn name(&self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Streaming => "streaming",
            Self::Paused => "paused",
            Self::Waiting { .. } => "waiting",
            Self::StandBy { .. } => "stand_by",
            Self::Draining => "draining",
            Self::Stopped => "stopped",
            Self::Failed { .. } => "failed",
        }
    }

    /// Whether the pipeline has stopped or failed.
    pub fn is_stopped_or_failed(&self) -> bool {
        matches!(self, Self::Stopped | Self::Failed { .. })
    }
}

/// The part of a pipeline that a problem or a retry concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PipelinePart {
    Source,
    Sink,
    Checkpoint,
    Audit,
    Registry,
    Pipeline,
}

impl PipelinePart {
    pub fn name(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Sink => "sink",
            Self::Checkpoint => "checkpoint store",
            Self::Audit => "audit log",
            Self::Registry => "schema registry",
            Self::Pipeline => "pipeline",
        }
    }
}

// A state's reason begins with one of these prefixes. `/status` has no field that tells it from a part's problem.
const WAITING: &str = "waiting: ";
const STANDING_BY: &str = "standing by: ";
const FAILED: &str = "failed: ";

/// Why a pipeline is not ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotReady {
    pub part: PipelinePart,
    /// The whole line, with the remedy.
    pub reason: String,
    /// Older versions omit this field.
    #[serde(default)]
    pub remedy: Option<String>,
}

impl NotReady {
    pub fn new(part: PipelinePart, reason: String) -> Self {
        let remedy = Diagnosis::from_message(&reason).remedy;
        Self { part, reason, remedy }
    }

    /// False if the reason only names a state in which nothing is wrong.
    pub fn is_fault(&self) -> bool {
        !State::NAMES.contains(&self.reason.as_str()) && !self.reason.starts_with(STANDING_BY)
    }

    pub fn reason_without_state(&self) -> &str {
        let rest = self.reason.strip_prefix(FAILED).or(self.reason.strip_prefix(WAITING));
        rest.unwrap_or(&self.reason)
    }
}

/// A scheduled restart of a part of the pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartWait {
    pub part: PipelinePart,
    /// The number of consecutive restarts, starting at 1.
    pub attempt: u32,
    pub at: SystemTime,
}

/// Summary of the deliveries that a sink is retrying while it continues with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SinkRetry {
    /// The highest number of failed attempts of any delivery.
    pub attempts: u32,
    /// When the delivery with the most attempts is retried. In the past while that retry is running or waiting for a
    /// free slot.
    pub at: SystemTime,
    /// Number of ordering keys that the retries block. Each event without a key counts as one.
    pub keys: u64,
    /// Whether the last attempt of every retried delivery could connect to the target.
    pub is_reached: bool,
    /// Whether the target denies access to the delivery that is shown.
    pub is_denied: bool,
}

/// The current problem of each part of a pipeline.
#[derive(Debug, Default)]
pub(crate) struct PartProblems<'a> {
    /// Why no events arrive although the source is streaming.
    pub(crate) source: Option<&'a str>,
    pub(crate) is_source_waiting_for_room: bool,
    pub(crate) start_obstacle: Option<&'a str>,
    pub(crate) not_captured: &'a [String],
    pub(crate) sink: Option<&'a str>,
    pub(crate) checkpoint: Option<&'a str>,
    pub(crate) audit: Option<&'a str>,
    pub(crate) registry: Option<&'a str>,
}

/// Lists the reasons why a pipeline is not ready: first a pause, then its state, then the problems of its parts.
/// A wait for room comes last, because it is only their result.
pub(crate) fn not_ready_reasons(
    state: &State,
    is_paused: bool,
    retry: Option<&RestartWait>,
    troubles: &PartProblems<'_>,
) -> Vec<NotReady> {
    // The source is well if it waits for room. The part that takes no events has the fault.
    let blocked_parts = [
        (PipelinePart::Sink, troubles.sink),
        (PipelinePart::Registry, troubles.registry),
        (PipelinePart::Audit, troubles.audit),
    ];
    let blocking = blocked_parts
        .into_iter()
        .find_map(|(part, trouble)| trouble.map(|_| part));
    let waiting_part = if troubles.is_source_waiting_for_room {
        blocking.unwrap_or(PipelinePart::Sink)
    } else {
        retry.map_or(PipelinePart::Source, |retry| retry.part)
    };
    let of_state = match state {
        State::Streaming | State::Paused => None,
        State::Starting => Some((PipelinePart::Source, state.name().to_owned())),
        State::Waiting { reason } => Some((waiting_part, format!("{WAITING}{reason}"))),
        State::StandBy { reason } => Some((PipelinePart::Source, format!("{STANDING_BY}{reason}"))),
        State::Draining | State::Stopped => Some((PipelinePart::Pipeline, state.name().to_owned())),
        State::Failed { reason } => Some((PipelinePart::Pipeline, format!("{FAILED}{reason}"))),
    };
    let paused = is_paused.then(|| (PipelinePart::Pipeline, State::Paused.name().to_owned()));
    // Problems of the parts are not reported while the pipeline is standing by, draining or ended.
    let is_at_work = matches!(
        state,
        State::Starting | State::Streaming | State::Paused | State::Waiting { .. }
    );
    let of_parts = [
        (PipelinePart::Source, troubles.start_obstacle),
        // The source's problem survives reconnects, but is reported only while the source is connected.
        (
            PipelinePart::Source,
            troubles
                .source
                .filter(|_| matches!(state, State::Starting | State::Streaming)),
        ),
        (PipelinePart::Sink, troubles.sink),
        (PipelinePart::Checkpoint, troubles.checkpoint),
        (PipelinePart::Audit, troubles.audit),
        (PipelinePart::Registry, troubles.registry),
    ];
    let not_captured = troubles
        .not_captured
        .iter()
        .map(|line| (PipelinePart::Source, Some(line.as_str())));
    let of_parts = not_captured.chain(of_parts).filter(|_| is_at_work);
    let of_parts = of_parts.filter_map(|(part, trouble)| Some((part, trouble?.to_owned())));
    let (before, after) = if troubles.is_source_waiting_for_room {
        (None, of_state)
    } else {
        (of_state, None)
    };
    let all = paused.into_iter().chain(before).chain(of_parts).chain(after);
    all.map(|(part, reason)| NotReady::new(part, reason)).collect()
}

/// Returns `Ok` if the pipeline is ready, and otherwise all reasons joined into one text.
pub(crate) fn check_readiness(state: &State, not_ready: &[NotReady]) -> Result<(), String> {
    if not_ready.is_empty() {
        return Ok(());
    }
    let reasons: Vec<&str> = not_ready.iter().map(|found| found.reason.as_str()).collect();
    // During the start, the other reasons explain why it is not finished, so they follow a colon.
    let between = match (state, not_ready) {
        (State::Starting, [first, ..]) if first.part == PipelinePart::Source => ": ",
        _ => "; ",
    };
    Err(reasons.join(between))
}
