//! What an error means for the pipeline.

use tailpost_core::report::RecoveryAction;

/// Each error type gives its faults in one `match` without a wildcard. So a new error does not compile until somebody has
/// decided what it means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    pub action: RecoveryAction,
    /// Whether the cause is a server, a right or a setting, and not the log or the checkpoint.
    pub is_setup: bool,
    /// Whether a login, a right or a certificate has failed.
    pub is_access_denied: bool,
    /// Whether the error may mean that another instance has taken over.
    pub may_be_overtaken: bool,
    /// `None` if a refill does not help.
    pub gap: Option<GapKind>,
    /// Whether the gap can show only in an open stream, so that the next connection must be told of it.
    pub shows_only_in_stream: bool,
    /// Whether the text says enough about its flags, and needs no hint at a backfill or a replay.
    pub has_whole_remedy: bool,
    /// Whether the server has refused a query for lack of a right on its table.
    pub is_table_denied: bool,
    /// Whether the server has ended a statement that waited for a lock.
    pub is_lock_timeout: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapKind {
    /// The server has dropped a part of the log that the pipeline was reading.
    LostLog,
    /// The log may be another one, or the pipeline does not know how far it had read.
    OtherLog,
    /// The server has kept its log, but that log lacks rows of an outbox.
    MissedRows,
}

impl Fault {
    pub const HALT: Self = Self::new(RecoveryAction::Halt);
    pub const RETRY: Self = Self::new(RecoveryAction::Retry);

    pub const fn new(action: RecoveryAction) -> Self {
        Self {
            action,
            is_setup: false,
            is_access_denied: false,
            may_be_overtaken: false,
            gap: None,
            shows_only_in_stream: false,
            has_whole_remedy: false,
            is_table_denied: false,
            is_lock_timeout: false,
        }
    }

    pub fn retry_if(is_temporary: bool) -> Self {
        if is_temporary { Self::RETRY } else { Self::HALT }
    }

    /// A halt that a refill can end.
    pub fn gap(kind: GapKind) -> Self {
        Self {
            gap: Some(kind),
            ..Self::HALT
        }
    }

    pub fn of_setup(self) -> Self {
        Self { is_setup: true, ..self }
    }

    pub fn denied_if(self, is_access_denied: bool) -> Self {
        Self {
            is_access_denied,
            ..self
        }
    }

    pub fn maybe_only_in_stream(self) -> Self {
        Self {
            shows_only_in_stream: true,
            ..self
        }
    }

    pub fn maybe_overtaken(self) -> Self {
        Self {
            may_be_overtaken: true,
            ..self
        }
    }
}
