//! The channel between a source and the relay: batches go in, and saved positions come back.

pub(crate) mod batches;
pub(crate) mod checkpoint_echo;
pub mod horizons;
mod id_generations;
pub mod read_ahead;
pub mod read_rows;
pub mod receipts;
pub mod run_history;

use std::mem;
use std::sync::Arc;

use tailpost_core::position::{Checkpoint, HighestKeys};
use tailpost_facts::SourceHandle;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::start::StartPlan;
use crate::{BatchSender, SourceError};

/// The channels between a source and the rest of its pipeline. They outlive a database connection.
#[derive(Debug)]
pub struct LogChannel {
    pub batches: BatchSender,
    /// The position in the checkpoint. The source may confirm it to the server.
    pub confirmed: watch::Receiver<Option<Checkpoint>>,
    pub stop: CancellationToken,
    /// Tells the first connection of a session how to get its start position.
    pub claim: StartPositionSource,
    /// The source reports its status to operators here.
    pub source_handle: SourceHandle,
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
    pub async fn resolve_start_position(&mut self) -> Result<Option<Checkpoint>, SourceError> {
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

    /// Prepares the channel for a stream that begins at `start`.
    pub fn begin_stream(&mut self, start: &Checkpoint, plan: &StartPlan) {
        self.batches.set_start_position(start);
        // A later refill must not take the rows that the operator gives up for rows of its own gap.
        if plan.flag.gives_up_events() {
            self.batches.restart_horizons_after_gap(None, HighestKeys::default());
        }
    }

    /// Ends the batches, and waits until the last checkpoint is saved. The caller keeps its lock until then.
    pub async fn close_and_await_last_checkpoint(&mut self) {
        self.batches.close();
        while self.confirmed.changed().await.is_ok() {}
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
    answer: watch::Receiver<Option<Option<Checkpoint>>>,
}

/// The handle that answers a [`CheckpointRequest`].
#[derive(Debug)]
pub struct CheckpointResponder {
    asked: Arc<Notify>,
    answer: watch::Sender<Option<Option<Checkpoint>>>,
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
    pub fn send_checkpoint(self, from: Option<Checkpoint>) {
        self.answer.send_replace(Some(from));
    }
}
