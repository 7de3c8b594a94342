//! The things that a pipeline has left on servers and on disk.

use crate::report::Diagnosis;

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LeftoverKind {
    Slot,
    Publication,
    Mark,
    ControlTopic,
    DeadLetters,
    Notes,
    Checkpoint,
    File,
    AuditLog,
}

/// `Step` says how the thing is removed.
#[derive(Debug)]
pub struct Leftover<Step> {
    pub kind: LeftoverKind,
    pub description: String,
    pub removal: Result<Step, ReasonToKeep>,
}

#[derive(Debug, Clone)]
pub struct ReasonToKeep {
    pub reason: Diagnosis,
    /// The statement or command with which a person can remove the thing; `None` if it must stay.
    pub statement: Option<String>,
}

impl ReasonToKeep {
    pub fn still_needed(reason: impl Into<Diagnosis>) -> Self {
        Self {
            reason: reason.into(),
            statement: None,
        }
    }

    pub fn needs_manual_removal(reason: impl Into<Diagnosis>, statement: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            statement: Some(statement.into()),
        }
    }
}

impl<Step> Leftover<Step> {
    pub fn new(kind: LeftoverKind, description: String, removal: Result<Step, ReasonToKeep>) -> Self {
        Self {
            kind,
            description,
            removal,
        }
    }

    pub fn map_removal_step<Other>(self, wrap: impl FnOnce(Step) -> Other) -> Leftover<Other> {
        Leftover::new(self.kind, self.description, self.removal.map(wrap))
    }
}
