//! Errors for events that cannot become records. The messages contain names and positions, but never the event's data.

mod broken_json;
mod problem;

use std::sync::Arc;

use broken_json::describe_broken_json;
use bytes::Bytes;
pub use problem::EventProblem;
use problem::sequence_policy_config_key;
pub(crate) use problem::{MismatchRemedy, MissingValueRemedy, TopicFault, TopicRemedy};
use tailpost_config::pipeline::{BrokenRuleAction, ErrorPolicies, ErrorPolicy, HoldPolicies, OnUpdate};
use tailpost_config::syntax::path::EventPath;
use tailpost_core::dead_letter::DeadLetterReason;
use tailpost_core::event::{Change, ChangeEvent, SelectedAs};
use tailpost_core::position::EventPosition;
use tailpost_core::record::{EventMetadata, HeaderList, Record};
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_core::skip::SkipReason;

const MASK_REMEDY: &str = "correct the schema and run `tailpost dlq replay`. If the mask is wrong, the dead letter lacks the value: \
     correct the mask and run `tailpost replay --kept`, or without `cleanup` `tailpost replay --since TIME --id EVENT_ID`";

/// Replaces the remedy for a replay's error, because the event was stored after a mask had changed it.
pub fn with_remedy_for_masked_event(replay_error: Diagnosis) -> Diagnosis {
    diagnosis!(
        "{}; a mask changed the event before it was stored",
        replay_error.without_remedies()
    )
    .with_remedy(MASK_REMEDY)
}

/// An event that could not be processed. The pipeline's error policy decides what happens to it.
#[derive(Debug, thiserror::Error, Failure)]
#[error("{event} at {position}: {}{}{problem}", describe_broken_json(change, problem), progress.describe_suspected_mask())]
pub struct ProcessError {
    /// A description of the event: its kind, and its table or message prefix.
    pub event: String,
    pub position: EventPosition,
    pub problem: Box<EventProblem>,
    /// The failed event. A dead letter is built from this event and from `partial_record`.
    pub change: Box<ChangeEvent>,
    pub partial_record: Box<PartialRecord>,
    pub(super) progress: Box<ChainProgress>,
}

/// How far an event came, so that a replay masks nothing twice.
#[derive(Debug, Default)]
pub(super) struct ChainProgress {
    /// The index of the first processor that has not seen the event; `None` if all have.
    pub(super) next_processor: Option<usize>,
    /// The rules that have failed, if a mask has refused it. They have changed nothing.
    pub(super) failed_paths: Vec<EventPath>,
    /// The event after all masks, without copies of the values that they hide; `None` if it needs no change.
    pub(super) fully_masked: Option<ChangeEvent>,
    /// Whether a mask has failed, so that even the fully masked event may have a value that it hides.
    pub(super) exposes_values: bool,
    /// The finished record, if only its encoding has failed.
    pub(super) unencoded: Option<Record>,
    /// The id of a mask that changed the event before a schema refused it.
    pub(super) suspected_mask: Option<Arc<str>>,
}

impl ChainProgress {
    fn describe_suspected_mask(&self) -> String {
        self.suspected_mask
            .as_ref()
            .map_or_else(String::new, |id| format!("after masking by the processor `{id}`, "))
    }
}

/// The parts of a record that could be determined, although the whole record could not be built.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartialRecord {
    pub topic: Option<Arc<str>>,
    pub key: Option<Bytes>,
    pub headers: HeaderList,
    pub metadata: Option<Box<EventMetadata>>,
}

impl ProcessError {
    pub(super) fn new(event: ChangeEvent, problem: EventProblem, partial_record: PartialRecord) -> Self {
        let outbox = match event.selection {
            SelectedAs::Outbox => "outbox ",
            SelectedAs::Table => "",
        };
        let name = match event.change.underlying_change() {
            Change::Message(message) => format!("{outbox}message with prefix `{}`", message.prefix),
            Change::Row(row) => format!("{outbox}row of `{}.{}`", row.table.schema, row.table.name),
            Change::Oversized(_) | Change::Unreadable(_) => format!("{outbox}event"),
        };
        Self {
            event: name,
            position: event.position.clone(),
            problem: Box::new(problem),
            change: Box::new(event),
            partial_record: Box::new(partial_record),
            progress: Box::default(),
        }
    }

    pub(crate) fn may_be_caused_by_mask(&self) -> bool {
        self.progress.suspected_mask.is_some()
    }

    pub fn kind(&self) -> ProcessErrorKind {
        self.problem.kind()
    }

    /// The finished record, if only its encoding has failed.
    pub fn unencoded_record(&self) -> Option<&Record> {
        self.progress.unencoded.as_ref()
    }

    /// Whether the cause is the pipeline file or a whole table. No error policy applies then, because it would apply to
    /// every event.
    pub fn is_fault_of_file(&self) -> bool {
        matches!(
            *self.problem,
            EventProblem::UnfitTable { .. }
                | EventProblem::MisspeltFilterField { .. }
                | EventProblem::Misquoted { is_column: true, .. }
        )
    }

    /// How to deliver the event after it became a dead letter; `None` if the dead letter's usual remedy applies.
    pub fn dead_letter_remedy(&self) -> Option<&'static str> {
        if self.may_be_caused_by_mask() {
            return Some(MASK_REMEDY);
        }
        (self.progress.unencoded.is_some() || self.problem.lacks_usable_schema()).then_some(
            "run `tailpost dlq replay` once the event has a schema that fits; `tailpost dlq show` shows the event",
        )
    }

    /// The error policy that applies to the failed event.
    pub fn policy(&self, policies: &ErrorPolicies) -> ErrorPolicy {
        match &*self.problem {
            _ if self.is_fault_of_file() => ErrorPolicy::Halt,
            EventProblem::Updated {
                on_update: OnUpdate::Halt,
            } => ErrorPolicy::Halt,
            EventProblem::Updated { .. } => ErrorPolicy::Skip,
            EventProblem::OutOfSequence { action, .. } | EventProblem::KeyConflict { action, .. } => match action {
                BrokenRuleAction::Invalid => policies.invalid,
                BrokenRuleAction::DeadLetter => ErrorPolicy::DeadLetter,
                BrokenRuleAction::Halt | BrokenRuleAction::Warn | BrokenRuleAction::Ignore => ErrorPolicy::Halt,
            },
            problem => problem.kind().policy(policies),
        }
    }

    /// Whether the event holds its key, if that is safe.
    pub fn is_held_by(&self, holds: HoldPolicies) -> bool {
        let is_of_event = !self.is_fault_of_file() && !matches!(*self.problem, EventProblem::Updated { .. });
        is_of_event
            && match self.kind() {
                ProcessErrorKind::Invalid => holds.invalid,
                ProcessErrorKind::Unroutable => holds.unroutable,
                ProcessErrorKind::Rejected => holds.rejected,
            }
    }

    /// Whether the same pipeline file may take the event later, because the clock or a schema registry decides.
    pub fn may_pass(&self) -> bool {
        let problem = &*self.problem;
        let is_of_schema = matches!(
            problem,
            EventProblem::NoEncodingSchema { .. } | EventProblem::NotEncodable { .. }
        );
        self.progress.next_processor.is_some()
            && (is_of_schema || problem.is_schema_problem() || matches!(problem, EventProblem::DueLater { .. }))
    }

    /// A record without a value, with the key and the id that the event's record would have. `None` if a mask has failed,
    /// because the key could then differ, and show what the mask hides.
    pub fn outline_of_record(&self) -> Option<Record> {
        let partial = &self.partial_record;
        let outline = || Record {
            topic: partial.topic.clone().unwrap_or_default(),
            partition: None,
            key: partial.key.clone(),
            value: None,
            headers: partial.headers.clone(),
            timestamp_ms: 0,
            metadata: partial.metadata.clone(),
            encoded_from: None,
        };
        let has_mask_failed = self.progress.exposes_values || !self.progress.failed_paths.is_empty();
        (!has_mask_failed).then(outline)
    }

    /// The key in the pipeline file that sets the policy for this error.
    pub fn policy_config_key(&self) -> &'static str {
        match (&*self.problem, self.kind()) {
            (EventProblem::Updated { .. }, _) => "on_update",
            (EventProblem::OutOfSequence { fault, .. }, _) => sequence_policy_config_key(*fault),
            (EventProblem::KeyConflict { action, .. }, _) if *action != BrokenRuleAction::Invalid => "on_conflict",
            (_, ProcessErrorKind::Invalid) => "errors.invalid",
            (_, ProcessErrorKind::Unroutable) => "errors.unroutable",
            (_, ProcessErrorKind::Rejected) => "errors.rejected",
        }
    }

    /// The reason under which the event is counted if it is skipped.
    pub fn skip_reason(&self) -> SkipReason {
        match &*self.problem {
            EventProblem::Updated { .. } => SkipReason::OutboxUpdate,
            problem => problem.kind().skip_reason(),
        }
    }

    /// Whether this error is likely to recur for every event. An application that updates its outbox rows does so for
    /// each event.
    pub fn is_likely_to_recur(&self) -> bool {
        matches!(*self.problem, EventProblem::Updated { .. })
    }

    /// The reason to record if the event becomes a dead letter.
    pub fn dead_letter_reason(&self) -> DeadLetterReason {
        self.problem.dead_letter_reason_and_detail().0
    }
}

/// The category of an error, which selects one of the pipeline's error policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ProcessErrorKind {
    /// Data that the processor needs is missing from the event or is malformed.
    Invalid,
    /// The event has no topic or URL, or the name is not allowed.
    Unroutable,
    /// The event exceeds a size limit.
    Rejected,
}

impl ProcessErrorKind {
    /// The name of this error kind, both as a key under `errors` in the pipeline file and as a metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::Unroutable => "unroutable",
            Self::Rejected => "rejected",
        }
    }

    /// The reason under which an event is counted if the policy skips it.
    pub fn skip_reason(self) -> SkipReason {
        match self {
            Self::Invalid => SkipReason::Invalid,
            Self::Unroutable => SkipReason::Unroutable,
            Self::Rejected => SkipReason::Rejected,
        }
    }

    pub fn policy(self, policies: &ErrorPolicies) -> ErrorPolicy {
        match self {
            Self::Invalid => policies.invalid,
            Self::Unroutable => policies.unroutable,
            Self::Rejected => policies.rejected,
        }
    }
}
