//! Feeds several sinks from one source. Each sink gets every batch through its own channel, and has its own relay,
//! order and watermark. The commit policy decides when the pipeline's position advances.
//!
//! The source waits for a *required* sink, whose failure ends the session for all sinks. An *optional* sink is never
//! waited for: it misses batches while its channel is full, restarts by itself, and counts the events that it loses.
//! With a quorum all sinks run like optional sinks, and the source waits until a quorum of them has room.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use tailpost_config::CommitPolicy;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_facts::{Fact, PipelineHandles, SinkHandles};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::sink_progress::{SinkIndex, SinkProgress};
use crate::supervisor::pipeline_sink::PipelineSink;
use crate::supervisor::session::CHANNEL;

/// Number of batches that may queue for a sink that the source does not wait for. A batch holds at most 256 KiB, or a
/// single larger event.
const OPTIONAL_CHANNEL: usize = 32;

/// Combines the progress of all sinks of one session into the pipeline's position.
#[derive(Debug)]
pub(in crate::supervisor) struct ProgressCombiner {
    state: Mutex<CombinedProgress>,
    handles: Arc<PipelineHandles>,
    /// Cancelled when too many sinks have lost the same batch, so that a new session must read it again.
    quorum_lost: CancellationToken,
}

#[derive(Debug)]
struct CombinedProgress {
    progress: SinkProgress,
    /// Publishes the pipeline's position; `None` once all sinks have ended.
    acked: Option<watch::Sender<Option<Checkpoint>>>,
}

impl ProgressCombiner {
    fn lock_state(&self) -> MutexGuard<'_, CombinedProgress> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any batch has not yet reached the sinks that the commit policy requires.
    pub(in crate::supervisor) fn has_pending_batches(&self) -> bool {
        !self.lock_state().progress.has_no_pending_batches()
    }

    /// Updates the sinks' progress, and publishes the pipeline's position if it has advanced.
    pub(in crate::supervisor) fn update_and_publish_progress(&self, change: impl FnOnce(&mut SinkProgress)) {
        let mut meeting = self.lock_state();
        change(&mut meeting.progress);
        if let Some(position) = meeting.progress.advance_position() {
            self.handles.reporter.report(Fact::Acked(&position));
            // Publish under the lock, so that positions are published in order.
            if let Some(acked) = &meeting.acked {
                acked.send_replace(Some(position));
            }
        }
        if meeting.progress.is_quorum_lost() {
            self.quorum_lost.cancel();
        }
    }
}

/// Distributes the source's batches to several sinks during one session.
pub(in crate::supervisor) struct FanOut {
    pub(in crate::supervisor) combiner: Arc<ProgressCombiner>,
    senders: Vec<SinkBatchSender>,
}

/// The sending end of one sink's batch channel.
struct SinkBatchSender {
    is_waited_for: bool,
    sender: mpsc::Sender<LogBatch>,
    handles: Arc<SinkHandles>,
}

/// The channels through which one sink's relay receives batches and reports its position.
pub(in crate::supervisor) struct SinkChannels {
    pub(in crate::supervisor) batches: mpsc::Receiver<LogBatch>,
    pub(in crate::supervisor) acked: watch::Sender<Option<Checkpoint>>,
}

impl FanOut {
    /// Creates the channels for all sinks. `acked` receives each position that satisfies the commit policy, and is
    /// closed when all sinks have ended. `quorum_lost` is cancelled when this session can no longer satisfy the policy.
    /// `position_collector` gets the task that collects the positions of the sinks.
    pub(in crate::supervisor) fn new(
        sinks: &[PipelineSink],
        policy: CommitPolicy,
        handles: &Arc<PipelineHandles>,
        acked: watch::Sender<Option<Checkpoint>>,
        quorum_lost: CancellationToken,
        position_collector: &mut JoinSet<()>,
    ) -> (Self, Vec<SinkChannels>) {
        let required: Vec<bool> = sinks.iter().map(|configured| configured.is_waited_for).collect();
        let combiner = Arc::new(ProgressCombiner {
            state: Mutex::new(CombinedProgress {
                progress: SinkProgress::new(policy, &required),
                acked: Some(acked),
            }),
            handles: Arc::clone(handles),
            quorum_lost,
        });
        let mut following = JoinSet::new();
        let channel_ends = sinks.iter().enumerate().map(|(sink_index, configured)| {
            let (sender, batches) = mpsc::channel(if configured.is_waited_for {
                CHANNEL
            } else {
                OPTIONAL_CHANNEL
            });
            let (acked, positions) = watch::channel(None);
            following.spawn(forward_acked_positions(sink_index, positions, Arc::clone(&combiner)));
            let sink = SinkBatchSender {
                is_waited_for: configured.is_waited_for,
                sender,
                handles: Arc::clone(&configured.handles),
            };
            (sink, SinkChannels { batches, acked })
        });
        let (senders, sink_channels) = channel_ends.unzip();
        position_collector.spawn({
            let combiner = Arc::clone(&combiner);
            async move {
                while following.join_next().await.is_some() {}
                combiner.lock_state().acked = None;
            }
        });
        (Self { combiner, senders }, sink_channels)
    }

    /// Hands each batch to every sink, until the source or a required sink ends.
    pub(in crate::supervisor) async fn run(self, mut batches: mpsc::Receiver<LogBatch>, policy: CommitPolicy) {
        while let Some(batch) = batches.recv().await {
            if let CommitPolicy::Quorum(size) = policy {
                self.wait_for_quorum_capacity(size).await;
            }
            let mut number = 0;
            let events = batch.events.iter().map(|event| event.position.clone()).collect();
            self.combiner
                .update_and_publish_progress(|progress| number = progress.register_batch(batch.end.clone(), events));
            for (sink_index, sink) in self.senders.iter().enumerate() {
                let batch = batch.clone();
                if sink.is_waited_for {
                    if sink.sender.send(batch).await.is_err() {
                        return;
                    }
                } else {
                    self.send_batch_or_mark_lost(sink_index, sink, batch, number);
                }
            }
        }
    }

    /// Offers a batch to a sink that the source does not wait for. If its channel is full or closed, the batch counts
    /// as lost.
    fn send_batch_or_mark_lost(&self, sink_index: SinkIndex, sink: &SinkBatchSender, batch: LogBatch, number: u64) {
        if let Err(TrySendError::Full(batch) | TrySendError::Closed(batch)) = sink.sender.try_send(batch) {
            let events = batch.events.len() as u64;
            sink.handles.counts.record_lost_events(events);
            self.combiner
                .update_and_publish_progress(|progress| progress.mark_batch_lost(sink_index, number));
        }
    }

    /// Waits until `size` sinks have room for a batch. Also returns if fewer than `size` sinks remain, which ends the
    /// session.
    async fn wait_for_quorum_capacity(&self, size: usize) {
        type Wait<'a> = Pin<Box<dyn Future<Output = bool> + Send + 'a>>;
        let mut waits: Vec<Option<Wait<'_>>> = self
            .senders
            .iter()
            .map(|sink| {
                let wait: Wait<'_> = Box::pin(async { sink.sender.reserve().await.is_ok() });
                Some(wait)
            })
            .collect();
        let mut ready = 0;
        let mut gone = 0;
        poll_fn(|context| {
            for slot in &mut waits {
                if let Some(Poll::Ready(has_room)) = slot.as_mut().map(|wait| wait.as_mut().poll(context)) {
                    *slot = None;
                    if has_room { ready += 1 } else { gone += 1 }
                }
            }
            let remaining = self.senders.len() - gone;
            if ready >= size || remaining < size {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

/// Forwards one sink's acknowledged positions to the junction, until the sink ends.
async fn forward_acked_positions(
    sink_index: SinkIndex,
    mut positions: watch::Receiver<Option<Checkpoint>>,
    combiner: Arc<ProgressCombiner>,
) {
    while positions.changed().await.is_ok() {
        let position = positions.borrow_and_update().clone();
        if let Some(position) = position {
            combiner.update_and_publish_progress(|progress| progress.mark_acked_up_to(sink_index, &position));
        }
    }
    let last = positions.borrow().clone();
    if let Some(last) = last {
        combiner.update_and_publish_progress(|progress| progress.mark_ended_at(sink_index, &last));
    }
}
