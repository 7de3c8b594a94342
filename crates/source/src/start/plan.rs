//! The results of the decision about a start, which a source carries out.

use std::time::Duration;

use tailpost_core::position::{Checkpoint, History, Position, ReaderIdentity};
use tailpost_core::report::Diagnosis;
use tailpost_core::scope::Scope;
use tailpost_facts::SourceHandle;

use super::AcceptedGap;
use crate::RecoveryOverride;
use crate::ownership::{EarlierRuns, OwnerEvidence};

/// The position that a source must find on its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantedPosition {
    /// The position after the checkpoint. Without a checkpoint, the file's `start` applies.
    Next,
    /// The slot's position, or on a server without slots the file's `start`. The checkpoint does not count.
    Afresh,
    /// The oldest unread position that the server still has. A refill replaces the log before it.
    RestOfLog,
    /// The end of the log. A refill replaces the log before it. A slot stays at its position, because it keeps its log.
    LogEnd,
}

impl WantedPosition {
    pub fn follows_refill(self) -> bool {
        matches!(self, Self::RestOfLog | Self::LogEnd)
    }
}

/// The start that a pipeline wants, before its server was asked.
#[derive(Debug)]
pub struct WantedStart {
    pub position: WantedPosition,
    /// The checkpoint, or the position of a trace that replaces it.
    pub checkpoint: Option<Checkpoint>,
    /// The place of the trace that replaces the checkpoint.
    pub continued_from: Option<String>,
    /// The traces are empty if the pipeline has a checkpoint.
    pub runs: EarlierRuns,
    /// The last run, which may have had another pipeline name.
    pub last_run: Option<Box<ReaderIdentity>>,
    /// Whether the last stream has shown that the server cannot continue at the checkpoint.
    pub is_refused: bool,
    /// Whether the start must decide about the events from before it.
    pub is_first_start: bool,
    /// Whether the pipeline file says nothing about the rows of its outbox tables.
    pub leaves_rows_undecided: bool,
    pub is_past_backfill: bool,
    /// Whether `start: latest` applies although the slot holds events.
    pub may_skip_slot: bool,
    /// Whether the stream may skip what only it can find, such as a change that it cannot read.
    pub may_skip_unusable_events: bool,
}

impl WantedStart {
    /// The checkpoint, unless the start sets it aside.
    pub fn kept_checkpoint(&self) -> Option<&Checkpoint> {
        (self.checkpoint.as_ref()).filter(|_| self.position != WantedPosition::Afresh)
    }

    /// The place of [`Self::kept_checkpoint`] in the log.
    pub fn saved_position<P: TryFrom<Position>>(&self) -> Option<P> {
        P::try_from(Position::from(self.kept_checkpoint()?.log_position())).ok()
    }

    /// The reader that has saved the checkpoint, or else the furthest trace.
    pub fn earlier_reader(&self) -> Option<&ReaderIdentity> {
        let checkpoint = self.checkpoint.as_ref().map(OwnerEvidence::Checkpoint);
        checkpoint.or(self.runs.ownership_evidence())?.reader_identity()
    }

    /// The warning for a start that continues from a trace; `None` for any other start.
    pub fn describe_continuation(&self) -> Option<String> {
        let place = self.continued_from.as_ref()?;
        Some(format!(
            "the pipeline has no checkpoint, but has run before: it continues from its last one in {place}, so events can be \
             redelivered"
        ))
    }

    /// Whether neither a checkpoint nor a trace shows that this pipeline has run before.
    pub fn has_no_past(&self) -> bool {
        self.checkpoint.is_none() && self.runs.own.is_empty()
    }

    /// Whether the start may create anew what the pipeline has lost on the server.
    pub fn is_recovery(&self) -> bool {
        self.position != WantedPosition::Next || self.may_skip_unusable_events
    }
}

/// The decided start.
#[derive(Debug)]
pub struct StartPlan {
    pub wanted: WantedStart,
    /// The history with which the stream begins. The source adds what only it knows.
    pub history: History,
    /// The gap in the log that the operator or a refill passes.
    pub gap: Option<Diagnosis>,
    /// The earlier patterns that the pipeline file lacks. An event of one of them halts the pipeline.
    pub left_out: Scope,
    /// Whether the stream may give up the rows of a former outbox.
    pub may_release_former_outbox: bool,
    /// Whether the start has `--refill`, and no earlier start has used that flag.
    pub has_refill_flag: bool,
    pub(crate) flag: RecoveryOverride,
    /// The earlier patterns whose events the operator gives up with this start.
    pub(crate) given_up: Scope,
    pub(crate) left_out_warning: Option<Diagnosis>,
    pub(crate) gives_up_rows: bool,
}

impl StartPlan {
    /// The flag that has taken effect. The comparison and the backfill apply it to the gaps among the rows.
    pub fn applied_flag(&self) -> RecoveryOverride {
        self.flag
    }

    /// Records in `reader` that the events which the operator gives up with this start reach until now.
    pub fn extend_accepted_gap_until_now(&self, reader: &mut ReaderIdentity) {
        if self.flag.gives_up_events() {
            reader.gaps.gap_ended_us = Some(jiff::Timestamp::now().as_microsecond());
        }
    }
}

/// The consumer of a stream's batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamPurpose {
    Pipeline,
    /// A reader beside the pipeline. It saves no position, so no operator could pass its halt.
    TemporaryReader,
    /// A backfill, which looks for the rows that it must leave out. The same log is read again afterwards.
    Backfill,
}

/// The terms on which an open stream is read.
#[derive(Debug, Clone)]
pub struct ReadTerms {
    pub purpose: StreamPurpose,
    /// Whether the stream ends at the position where the log ended at its start.
    pub ends_at_log_end: bool,
    /// How long the stream may wait for room in the channel.
    pub room_timeout: Duration,
    /// The log's message for the start of the stream.
    pub start_message: &'static str,
    /// The source reports this gap once its server has accepted the position.
    pub gap: Option<AcceptedGap>,
}

impl ReadTerms {
    pub fn report_gap(&self, source_handle: &SourceHandle) {
        self.gap.iter().for_each(|gap| gap.report(source_handle));
    }
}
