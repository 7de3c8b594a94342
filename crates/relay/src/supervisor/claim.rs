//! Claims a pipeline whose checkpoint is shared with other machines, at the start of each session.
//!
//! First the source takes its lock, then older instances are fenced off from the sink and the store, and only then is
//! the checkpoint read. In any other order, a standby instance would fence the active instance or resume from an
//! outdated position.

use tailpost_core::position::Checkpoint;
use tailpost_facts::RequiredAccess;
use tailpost_sink::Sink;
use tailpost_source::CheckpointResponder;
use tailpost_stores::checkpoints::CheckpointStore;
use tokio_util::sync::CancellationToken;

use super::Supervisor;
use super::errors::SessionError;
use super::parts::PartsFactory;
use crate::relay::window::UnsettledCommit;

/// The outcome of claiming the pipeline at the start of a session: the checkpoint to start from, or no claim.
pub(super) enum ClaimOutcome {
    From(Option<Checkpoint>),
    /// The claim failed, or the source ended before the claim was made.
    NotMade(Option<SessionError>),
}

impl<P: PartsFactory> Supervisor<P> {
    pub(super) fn report_loaded_checkpoint(&self, from: Option<&Checkpoint>, store: &mut P::Store) {
        if !P::Store::IS_DURABLE {
            return;
        }
        let Some(from) = from else {
            tracing::info!("the pipeline has no saved checkpoint yet");
            return;
        };
        tracing::info!(position = %from, "checkpoint read");
        self.handles.note_earlier_run();
        if store.take_gap_accepted_flag() {
            tracing::warn!(position = %from, "the position was set by hand; events before it may be missing or delivered twice");
            self.handles.leading().counts.update(|totals| totals.accepted_gaps += 1);
        }
    }

    /// Waits until the source holds its lock, then fences older instances and reads the checkpoint.
    pub(super) async fn claim_checkpoint(
        &self,
        answer: CheckpointResponder,
        leading: Option<&mut P::Sink>,
        store: &mut P::Store,
        unsettled: Option<&UnsettledCommit>,
        stop: &CancellationToken,
    ) -> ClaimOutcome {
        // A source that is stopped before it asks may keep its lock until the session ends. So a stop ends this wait too.
        if stop.run_until_cancelled(answer.wait_until_asked()).await != Some(true) {
            return ClaimOutcome::NotMade(None);
        }
        let claiming = async {
            if let Some(sink) = leading.and_then(Sink::as_exactly_once) {
                sink.fence_older_instances().await.map_err(|error| {
                    self.sinks[0].make_denial_retryable_if_allowed(error, RequiredAccess::SinkTransactions)
                })?;
                self.handles
                    .leading()
                    .access
                    .record_success(RequiredAccess::SinkTransactions);
                self.handles.leading().access.record_success(RequiredAccess::SinkLogin);
            }
            let from = store.load().await?;
            self.audit
                .recover_lines_of_last_commit(self.pipeline.sink.id(), from.as_ref())
                .await;
            Ok::<_, SessionError>(from)
        };
        let loaded = tokio::select! {
            biased; // a stop request or a failed source ends the wait for the broker
            () = stop.cancelled() => return ClaimOutcome::NotMade(None),
            // Abort if the source has lost its lock: the claim would fence the instance that holds the lock now.
            () = answer.wait_until_receiver_closed() => return ClaimOutcome::NotMade(None),
            loaded = claiming => loaded,
        };
        let from = match loaded {
            Ok(from) => from,
            Err(error) => {
                // Stop the source before its request for the checkpoint fails, because it would reconnect after that
                // failure.
                stop.cancel();
                return ClaimOutcome::NotMade(Some(error));
            }
        };
        self.handles.access.set_denial(RequiredAccess::Checkpoint, None);
        self.report_loaded_checkpoint(from.as_ref(), store);
        if let Some(unsettled) = unsettled.filter(|unsettled| Some(&unsettled.position) == from.as_ref()) {
            tracing::info!("the last commit of the previous session succeeded, although its outcome was unknown");
            self.handles
                .leading()
                .record_finished_events(&unsettled.progress_if_committed());
            if let Some(notices) = &self.handles.outputs.notices {
                notices.add(&unsettled.settled.dead_lettered, &[]);
            }
        }
        // Report the session before answering, because the source can hand over batches as soon as it has the checkpoint.
        self.handles.begin_session(from.as_deref());
        answer.send_checkpoint(from.as_ref().map(Checkpoint::without_frontiers));
        ClaimOutcome::From(from)
    }
}
