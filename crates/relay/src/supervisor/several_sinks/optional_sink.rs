//! Runs and restarts a sink that the source does not wait for: an optional sink or a member of a quorum.

use std::mem;
use std::sync::Arc;

use tailpost_config::backoff::Backoff;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Failure, log_failure};
use tailpost_facts::{Obstacle, RequiredAccess};
use tailpost_sink::SinkError;
use tailpost_stores::audit::AuditHandle;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::fan_out::{ProgressCombiner, SinkChannels};
use super::sink_progress::SinkIndex;
use crate::relay::window::{InFlightWindow, WindowLimits};
use crate::relay::{HaltError, RefusalSearchState, Relay, RelayEnd, RelayOutcome};
use crate::supervisor::parts::PartsFactory;
use crate::supervisor::pipeline_sink::PipelineSink;

pub(in crate::supervisor) struct OptionalSink<P> {
    pub(in crate::supervisor) sink_index: SinkIndex,
    pub(in crate::supervisor) configured: PipelineSink,
    pub(in crate::supervisor) parts: Arc<P>,
    pub(in crate::supervisor) combiner: Arc<ProgressCombiner>,
    pub(in crate::supervisor) audit: AuditHandle,
    pub(in crate::supervisor) may_miss_takeover: bool,
    pub(in crate::supervisor) in_quorum: bool,
    /// Initial state of the search for a refused record. Only quorum members carry it over, because only their batches
    /// are read again.
    pub(in crate::supervisor) first_search: RefusalSearchState,
    /// The first non-empty search state that a failure left behind, kept for the next session. A sink that restarts
    /// within this session cannot use it, because it does not get the events again.
    pub(in crate::supervisor) search_state: Option<RefusalSearchState>,
}

/// How an optional sink or a quorum member ended, with its search state for the next session.
pub(in crate::supervisor) struct OptionalSinkEnd {
    pub(in crate::supervisor) sink_index: SinkIndex,
    /// `None` if the sink ended normally, because the source ended or the pipeline stopped.
    pub(in crate::supervisor) error: Option<OptionalSinkError>,
    pub(in crate::supervisor) search_state: RefusalSearchState,
}

impl<P: PartsFactory> OptionalSink<P> {
    /// Relays events and restarts the sink after each failure, until the source ends or a restart cannot help.
    pub(in crate::supervisor) async fn run(
        mut self,
        channels: SinkChannels,
        stop: CancellationToken,
        abandon: CancellationToken,
    ) -> OptionalSinkEnd {
        let SinkChannels { mut batches, acked } = channels;
        let handles = Arc::clone(&self.configured.handles);
        let mut backoff = Backoff::new(self.configured.pipeline.restart);
        handles.obstacles.set(Obstacle::SinkFailed, None);
        let error = loop {
            let settled = handles.counts.totals().finished_event_count();
            let Err(error) = self.create_and_run_relay(&mut batches, &acked, &stop, &abandon).await else {
                break None;
            };
            if !error.is_transient() {
                break Some(error);
            }
            // Count the events in flight as lost. They may have arrived, but there is no way to find out.
            let lost = handles.counts.count_in_flight_as_lost();
            self.mark_in_flight_batches_lost(batches.len(), &acked);
            if stop.is_cancelled() || abandon.is_cancelled() {
                break None;
            }
            if handles.counts.totals().finished_event_count() > settled {
                backoff.reset();
            }
            let wait = backoff.next_delay();
            let reason = error.diagnosis();
            log_failure!(
                warn,
                error = reason,
                lost,
                again_in = ?wait,
                "the sink failed and will be restarted; the pipeline does not wait for it"
            );
            handles.obstacles.set(Obstacle::SinkDown, Some(reason));
            tokio::select! {
                () = stop.cancelled() => break None,
                () = abandon.cancelled() => break None,
                () = sleep(wait) => {}
            }
        };
        batches.close();
        let mut queued = 0;
        while let Ok(batch) = batches.try_recv() {
            handles.counts.record_lost_events(batch.events.len() as u64);
            queued += batch.events.len() as u64;
        }
        let lost = queued + handles.counts.count_in_flight_as_lost();
        self.mark_in_flight_batches_lost(0, &acked);
        match &error {
            Some(error) => {
                let remedy = format!(
                    "if the pipeline goes on, this sink misses its events, and `give-up` cannot save them: fix the \
                     cause, reload, and then run `tailpost replay PIPELINE --sink {} --since TIME` before a cleanup \
                     deletes the rows",
                    handles.id
                );
                let reason = error.diagnosis().with_remedy(remedy);
                if self.in_quorum {
                    // Whether the pipeline continues depends on the other sinks of the quorum.
                    log_failure!(
                        warn,
                        error = reason,
                        lost,
                        "the sink failed permanently; the other sinks must now reach the quorum without it"
                    );
                } else {
                    log_failure!(
                        error,
                        error = reason,
                        lost,
                        "the sink failed permanently; the pipeline continues without it"
                    );
                }
                handles.obstacles.set(Obstacle::Registry, None);
                handles.obstacles.set(Obstacle::SinkFailed, Some(reason));
            }
            None if lost > 0 => {
                tracing::warn!(
                    lost,
                    "the sink stopped before it delivered all its events; the pipeline does not wait for it"
                );
            }
            None => {}
        }
        let sink_index = self.sink_index;
        let search_state = self.search_state.unwrap_or(self.first_search);
        OptionalSinkEnd {
            sink_index,
            error,
            search_state,
        }
    }

    /// Marks this sink's unacknowledged batches as lost, except for the last `waiting` batches, which are still queued.
    fn mark_in_flight_batches_lost(&self, waiting: usize, acked: &watch::Sender<Option<Checkpoint>>) {
        let last = acked.borrow().clone();
        self.combiner.update_and_publish_progress(|progress| {
            if let Some(last) = last {
                progress.mark_ended_at(self.sink_index, &last);
            }
            progress.mark_in_flight_batches_lost(self.sink_index, waiting);
        });
    }

    async fn create_and_run_relay(
        &mut self,
        batches: &mut mpsc::Receiver<LogBatch>,
        acked: &watch::Sender<Option<Checkpoint>>,
        stop: &CancellationToken,
        abandon: &CancellationToken,
    ) -> Result<(), OptionalSinkError> {
        let pipeline = &self.configured.pipeline;
        let window = InFlightWindow::new(WindowLimits::from_delivery_config(&pipeline.delivery, false));
        let sink = self.parts.create_sink(self.sink_index, window.acks());
        let sink = sink.map_err(|error| {
            self.configured
                .make_denial_retryable_if_allowed(error, RequiredAccess::SinkLogin)
        })?;
        self.configured.handles.obstacles.set(Obstacle::SinkDown, None);
        let search_state = mem::take(&mut self.first_search);
        let parts = self.configured.build_relay_parts(
            &*self.parts,
            &self.audit,
            (sink, window),
            search_state,
            self.may_miss_takeover,
        );
        let relay = Relay::new(parts);
        let RelayOutcome { end, search_state, .. } =
            relay.run_with_borrowed_channels(batches, acked, stop, abandon).await;
        if self
            .search_state
            .as_ref()
            .is_none_or(|search_state| *search_state == RefusalSearchState::default())
        {
            self.search_state = Some(search_state);
        }
        match end {
            RelayEnd::Drained | RelayEnd::Abandoned | RelayEnd::ReadAgain => Ok(()),
            RelayEnd::SinkFailed(error) => Err(self.configured.make_runtime_denial_retryable_if_allowed(error).into()),
            RelayEnd::Halted(halt) => Err(OptionalSinkError::Halted(halt)),
            RelayEnd::Suspended { seconds } => Err(OptionalSinkError::Suspended { seconds }),
        }
    }
}

/// Why an optional sink or a quorum member ended.
#[derive(Debug, thiserror::Error, Failure)]
pub(in crate::supervisor) enum OptionalSinkError {
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error(transparent)]
    Halted(HaltError),
    /// The process was suspended and another instance may have taken over the source, so the session must end.
    #[error("the process was suspended for {seconds} s")]
    Suspended { seconds: u64 },
}
