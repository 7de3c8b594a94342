//! The facts that parts report, and the handle that takes them.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tailpost_core::batch::LogBatch;
use tailpost_core::position::{DisplayPosition, LogCoordinates, Position};
use tailpost_core::report::Diagnosis;
use tailpost_core::sequence_fault::SequenceFault;

use crate::events::RecentEvents;
use crate::progress::WatermarkProgress;
use crate::{
    BusyKey, DeadLetterCounts, FailedAttempts, KeptRows, MarkProgress, OutboxSize, PipelinePart, RetainedLog, State,
    WaitingEvent,
};

/// Something that operators want to see.
#[derive(Debug)]
pub enum Fact<'a> {
    Entered(&'a State),
    Paused(bool),
    /// The last error, which by itself keeps no pipeline from being ready.
    Error(&'a Diagnosis),
    Counted(Counter, u64),
    /// A part starts again after this wait.
    Restarting(PipelinePart, Duration),
    /// The failed pipeline starts again.
    RestartPlanned {
        attempt: u32,
        wait: Duration,
    },
    /// A session starts, from the checkpoint if there is one.
    SessionStarted(Option<&'a Position>),

    // The source.
    StreamStarted,
    /// A stream has begun, and has then failed.
    StreamFailed(&'a Diagnosis),
    /// The state is `Waiting` only because the relay takes no events.
    SourceWaitsForRoom,
    Evidence(SourceEvidence),
    BatchRead(&'a LogBatch),
    /// The source has got further, in a part of the log that is not worth a checkpoint.
    LogWithoutEvents,
    /// The end of each log file, oldest first. A continuous log has one entry.
    LogFiles(Vec<LogCoordinates>),
    RetainedLog(RetainedLog),
    /// The bytes of log that the server keeps for replays.
    ReplayLogBytes(Option<u64>),
    Confirmed(DisplayPosition),
    DecodingLargeTransaction(bool),
    /// Whether an earlier connection has skipped events that the pipeline file leaves out.
    LeftOutEarlier(bool),

    // A sink's relay.
    RelayStarted,
    /// The relay has taken the batch that ends here.
    BatchTaken(&'a Position),
    /// `published` is the number of published events that were not counted before.
    Settled {
        progress: &'a WatermarkProgress,
        published: u64,
    },
    OldestRecordSettled,
    /// Enough sinks have acknowledged everything before this position.
    Acked(&'a Position),
    /// Whether the relay sends nothing, because it is paused or has ended.
    SendingStopped(bool),
    OldestEvent(Option<WaitingEvent>),
    /// The last events of this session.
    RecentEvents(RecentEvents),

    // A sink.
    RetryDelay(Duration),
    /// The earliest records that the sink retries, in their order.
    RetriedEvents(Vec<Arc<FailedAttempts>>),
    BusyKey(Option<BusyKey>),

    // The stores and the tables.
    /// The checkpoint is a file that ends with this container, although the pipeline file does not ask for one.
    TemporaryCheckpoint(Diagnosis),
    Saving,
    Saved,
    /// `counts` is `None` if counting failed. `made_before` is the number of dead letters of this process before the count.
    DeadLettersCounted {
        counts: Option<DeadLetterCounts>,
        made_before: u64,
    },
    OutboxSizes(Vec<OutboxSize>),
    /// `None` if this instance does not count.
    KeptRows(Option<KeptRows>),
    /// `None` if this instance marks no rows.
    Marks(Option<MarkProgress>),
    DeliveryRecordBytes(u64),
}

/// The counter that a [`Fact::Counted`] increases.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    /// Deliveries that were reported failed, before any retry or policy.
    FailedDeliveries,
    /// Connections to the target that could not be made, or that broke.
    NetworkErrors,
    Timeouts,
    /// Events that this processor has handled, including redelivered ones.
    Processed(Arc<str>),
    SequenceFaults(SequenceFault),
    /// Events that reused an idempotency key for another payload.
    KeyConflicts,
    Restarts,
    /// Requests to the webhook for dead letters.
    NoticesTaken,
    NoticesFailed,
    CleanedRows,
    DroppedPartitions,
    CleanupFailures,
}

/// A source's evidence that it is well, although its position does not move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceEvidence {
    /// The server has just shown that nothing waits.
    Idle,
    /// A long step advances, such as a huge transaction or the sort of a backfill.
    Working,
}

/// Receives the facts of one pipeline. It runs on the reporting task, so it must be quick.
pub trait Observer: Debug + Send + Sync {
    /// `sink` is the index of the sink that the fact concerns. Facts about the whole pipeline come with 0.
    fn observe(&self, sink: usize, fact: Fact<'_>);
}

/// Reports by a direct call, because a channel could drop facts.
#[derive(Debug, Clone)]
pub struct Reporter {
    pub(crate) observer: Option<Arc<dyn Observer>>,
    pub(crate) sink: usize,
}

impl Reporter {
    pub fn report(&self, fact: Fact<'_>) {
        if let Some(observer) = &self.observer {
            observer.observe(self.sink, fact);
        }
    }

    pub fn count(&self, counter: Counter, count: u64) {
        self.report(Fact::Counted(counter, count));
    }
}
