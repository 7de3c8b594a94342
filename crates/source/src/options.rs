//! The options of one connection, and the ways in which its start may pass a gap.

use std::time::Duration;

/// Options for one connection of a source.
#[derive(Debug, Clone, Copy)]
pub struct SourceOptions {
    pub stall_timeout: Duration,
    /// How long the stream may deliver nothing, for no known reason, while the server's log grows.
    pub progress_timeout: Duration,
    /// Stop at the position where the log ended when the source started.
    pub once: bool,
    pub recovery: RecoveryOverride,
    /// Whether this process has connected before. If so, problems that are not urgent must not stop the running
    /// pipeline.
    pub again: bool,
}

/// The way in which this start may pass a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecoveryOverride {
    #[default]
    Nothing,
    /// `--accept-gap`: resume with the log that the server still has, although events may be missing.
    AcceptGap,
    /// `--from-slot`: ignore the checkpoint. PostgreSQL resumes at the slot's position, and the other databases at the configured
    /// `start`.
    FromSlot,
    /// `--refill`: halt at a gap as without a flag. `SourceFactory` then decides about a refill.
    RefillFlag,
    /// A refill was decided: resume with the log, after the rows that may be missing.
    Refill {
        /// Whether the log that the server still has may hold events without rows. If not, the stream begins at the log's
        /// end, because a busy server drops its oldest log while the rows are sent.
        reads_rest_of_log: bool,
    },
}

impl RecoveryOverride {
    /// Whether the start goes on with the log that the server has, although a part may be missing.
    pub(crate) fn passes_gap(self) -> bool {
        self == Self::AcceptGap || self.is_refill()
    }

    /// Whether the operator gives up the events before the start.
    pub(crate) fn gives_up_events(self) -> bool {
        matches!(self, Self::AcceptGap | Self::FromSlot)
    }

    pub fn is_refill(self) -> bool {
        matches!(self, Self::Refill { .. })
    }
}
