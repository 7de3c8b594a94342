//! The arguments and answers of the contract's calls that have no module of their own.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tailpost_core::event::{SelectedAs, UnreadableReason};
use tailpost_core::position::{BinlogCoordinates, ClusterTime};
use tailpost_core::report::finding::FindingLevel;
use tailpost_facts::SourceHandle;

use super::LookedAhead;
use crate::TableCoverageReport;
use crate::backfill_plan::BackfillPlan;

/// The options of one connection, and the state that a source keeps across its connections. [`SourceOptions`] explains the
/// first four fields.
///
/// [`SourceOptions`]: crate::SourceOptions
#[derive(Debug)]
pub struct StreamRequest {
    pub stall_timeout: Duration,
    pub progress_timeout: Duration,
    pub once: bool,
    pub again: bool,
    pub source_handle: SourceHandle,
    pub report: TableCoverageReport,
    pub backfill: Arc<BackfillPlan>,
    pub accepted: AcceptedGapEnd,
    pub looked_ahead: LookedAhead,
}

/// The binlog position up to which the operator allows unreadable changes to be skipped. It is the end of the binlog at
/// the time of the start with `--accept-gap`, and a reconnect does not change it.
#[derive(Debug, Clone, Default)]
pub struct AcceptedGapEnd(pub Arc<OnceLock<BinlogCoordinates>>);

/// Enables the extra checks for a pipeline whose next start may be its first.
#[derive(Clone, Copy)]
pub struct FirstStart<'a> {
    /// Rates rows with unknown column names: good if the pipeline does not need those columns, bad if such a row would
    /// halt it.
    pub judge: &'a (dyn Fn(&UnreadableReason, SelectedAs) -> FindingLevel + Sync),
}

/// Where a temporary reader begins in the log.
#[derive(Debug, Clone)]
pub enum TemporaryReaderStart {
    LogEnd,
    /// At the position that `start` in the pipeline file names.
    GivenStart,
    /// At a position that the caller gives. The log is there from the pipeline's checkpoint on.
    Checkpoint,
    /// At the oldest log that the slot for replays keeps.
    ReplaySlot,
    /// At the start of this binlog file.
    LogFile(String),
    /// At this time of an oplog.
    ClusterTime(ClusterTime),
}

/// The log that a replay can read.
pub struct ReplayableLog {
    pub start: TemporaryReaderStart,
    /// The time at `start`, in microseconds since 1970.
    pub begins_us: i64,
    /// Why the log reaches no further back.
    pub cause: String,
}
