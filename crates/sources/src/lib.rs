//! Sources. Each source reads one database's log and sends the events to the relay, in log order.
//!
//! A source owns its connection and keeps answering the server even while the relay is blocked. It sends
//! [`LogBatch`](tailpost_core::batch::LogBatch)es. It gets back only the saved position, which it may then confirm to the server.
//!
//! `contract/mod.rs` lists all that a source must do.

pub mod backfill;
mod batches;
mod bytea;
mod checkpoint_echo;
pub mod cleanup;
pub mod contract;
pub mod database;
mod dev_catch_up;
pub mod discovery;
mod error;
mod float_text;
mod horizons;
pub mod layouts;
mod lost_answer;
pub mod mongodb;
pub mod mysql;
mod ownership;
pub mod postgres;
mod preparation;
mod read_ahead;
mod renamed_outboxes;
pub mod replay;
mod run_history;
mod select;
mod sql;
mod table_coverage;
mod table_progress;
pub mod test_log;
mod type_name;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use backfill::BackfillRedirectRequest;
pub use batches::BatchSender;
pub use contract::LogEnd;
pub(crate) use error::TableError;
pub use error::{DatabaseError, Fault, RecoveryAction, SourceError};
pub(crate) use ownership::OwnershipError;
pub use ownership::{GivenFlag, PipelineIdentity, PositionOrMarks};
pub use read_ahead::ReadAhead;
pub use sql::{SqlDialect, TimeRange};
pub use table_coverage::TableCoverageReport;
pub(crate) use tailpost_clients::hosting::DatabaseHosting;
use tailpost_core::position::{HighestKeys, Position};
use tailpost_core::status::SourceStatus;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// The channels between a source and the rest of its pipeline. They outlive a database connection.
#[derive(Debug)]
pub struct LogChannel {
    pub batches: BatchSender,
    /// The position in the checkpoint. The source may confirm it to the server.
    pub confirmed: watch::Receiver<Option<Position>>,
    pub stop: CancellationToken,
    /// Tells the first connection of a session how to get its start position.
    pub claim: StartPositionSource,
    /// The source reports its status to operators here.
    pub source_status: SourceStatus,
    /// Set before a connection whose batches may have to go to a backfill.
    pub diversion: Option<BackfillRedirectRequest>,
}

impl LogChannel {
    /// Returns the start position: the end of the last batch sent or, before any batch, the checkpoint. `None` on the
    /// first start.
    ///
    /// Reading a checkpoint that is shared with other machines shuts out every other instance. So a source must take
    /// its lock before this call, unless [`LogChannel::is_start_position_known`].
    ///
    /// The source must hold the lock for the whole call. A call that is cancelled cannot be repeated.
    ///
    /// # Errors
    /// [`SourceError::Ended`] if the pipeline has ended. [`SourceError::TakenOver`] if an earlier call was cancelled.
    pub async fn resolve_start_position(&mut self) -> Result<Option<Position>, SourceError> {
        if let StartPositionSource::Ask(claim) = &mut self.claim {
            // The connection that asked first has lost its lock, so another instance may have saved a newer checkpoint.
            if mem::replace(&mut claim.asked, true) {
                return Err(SourceError::TakenOver(Box::new(SourceError::LockLost)));
            }
            claim.ask.notify_one();
            let answered = claim.answer.wait_for(Option::is_some).await;
            let from = answered.ok().and_then(|from| from.clone());
            self.batches.last = from.ok_or(SourceError::Ended)?;
            self.claim = StartPositionSource::Known { shared: true };
        }
        Ok(self.batches.last.clone())
    }

    /// Called by a source before its first batch, with the position at which its stream starts. Returns true if the
    /// batches now go to a backfill, which ends the stream itself. `recovery` is the operator's flag, if it has taken effect.
    fn begin_stream_or_divert_to_backfill(&mut self, start: &Position, recovery: RecoveryOverride) -> bool {
        self.batches.set_start_position(start);
        // A later refill must not take the rows that the operator gives up for rows of its own gap.
        if matches!(recovery, RecoveryOverride::AcceptGap | RecoveryOverride::FromSlot) {
            self.batches.restart_horizons_after_gap(None, HighestKeys::default());
        }
        self.diversion
            .take()
            .is_some_and(|diversion| diversion.redirect_batches_if_backfill_due(self, start, recovery))
    }

    /// Whether the start position is already known, so that the source need not take its lock first.
    pub fn is_start_position_known(&self) -> bool {
        matches!(self.claim, StartPositionSource::Known { .. })
    }

    /// Whether another instance may have advanced the checkpoint since this instance read it.
    pub fn may_have_stale_checkpoint(&self) -> bool {
        matches!(self.claim, StartPositionSource::Known { shared: true })
    }
}

/// How the first connection of a session gets its start position.
#[derive(Debug)]
pub enum StartPositionSource {
    /// The checkpoint is shared with other machines, so the source asks for it only while holding its lock.
    Ask(CheckpointRequest),
    /// The start position is already in `BatchSender::last_sent_position`.
    Known { shared: bool },
}

/// A source's request for the checkpoint. It can be made once per session.
#[derive(Debug)]
pub struct CheckpointRequest {
    ask: Arc<Notify>,
    asked: bool,
    answer: watch::Receiver<Option<Option<Position>>>,
}

/// The handle that answers a [`CheckpointRequest`].
#[derive(Debug)]
pub struct CheckpointResponder {
    asked: Arc<Notify>,
    answer: watch::Sender<Option<Option<Position>>>,
}

impl CheckpointRequest {
    pub fn new() -> (Self, CheckpointResponder) {
        let ask = Arc::new(Notify::new());
        let (sender, receiver) = watch::channel(None);
        let asked = Arc::clone(&ask);
        let question = Self {
            ask,
            asked: false,
            answer: receiver,
        };
        (question, CheckpointResponder { asked, answer: sender })
    }
}

impl CheckpointResponder {
    /// Waits until the source asks for the checkpoint. Returns false if the source is gone. Cancel safe.
    pub async fn wait_until_asked(&self) -> bool {
        tokio::select! {
            biased; // a question that was asked is answered
            () = self.asked.notified() => true,
            () = self.answer.closed() => false,
        }
    }

    /// Waits until the source no longer wants the checkpoint. Cancel safe.
    pub async fn wait_until_receiver_closed(&self) {
        self.answer.closed().await;
    }

    /// Sends the checkpoint to the source. If `self` is dropped without this call, the source's request fails.
    pub fn send_checkpoint(self, from: Option<Position>) {
        self.answer.send_replace(Some(from));
    }
}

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
    /// `--refill`: halt at a gap as without a flag. [`SourceFactory`](database::SourceFactory) then decides about a refill.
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
    fn passes_gap(self) -> bool {
        self == Self::AcceptGap || self.is_refill()
    }

    fn refills_up_to_end_of_log(self) -> bool {
        matches!(self, Self::Refill { reads_rest_of_log } if !reads_rest_of_log)
    }

    fn is_refill(self) -> bool {
        matches!(self, Self::Refill { .. })
    }
}

/// Converts the checkpoint to this source's position type. A checkpoint from another kind of database is an error,
/// unless `--from-slot` was given.
fn checkpoint_to_source_position<P: TryFrom<Position, Error = Position>>(
    from: Option<Position>,
    recovery: RecoveryOverride,
) -> Result<Option<P>, SourceError> {
    match from.map(|from| P::try_from(Position::from(from.log_position()))) {
        None => Ok(None),
        Some(Ok(position)) => Ok(Some(position)),
        Some(Err(_)) if recovery == RecoveryOverride::FromSlot => Ok(None),
        Some(Err(other)) => {
            let place = format!("the checkpoint ({other})");
            Err(Box::new(OwnershipError::OtherKind { place }).into())
        }
    }
}
