//! Runs one session: the source, the relays and the checkpoint saver, from their start until one of them fails.

use std::mem;
use std::sync::Arc;

use tailpost_config::CommitPolicy;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Failure, log_failure};
use tailpost_facts::{RequiredAccess, SourceHandle};
use tailpost_sink::{Sink, SinkError};
use tailpost_source::{BatchSender, CheckpointRequest, LogChannel, RecoveryOverride, SourceError, StartPositionSource};
use tailpost_stores::checkpoints::{CheckpointError, CheckpointStore};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::Supervisor;
use super::claim::ClaimOutcome;
use super::connect::SourceConnector;
use super::errors::{PipelineError, SessionError};
use super::parts::PartsFactory;
use super::relays::RelayOutcomes;
use super::several_sinks::optional_sink::{OptionalSinkEnd, OptionalSinkError};
use super::several_sinks::sink_progress::SinkIndex;
use crate::relay::window::{InFlightWindow, UnsettledCommit, WindowLimits};
use crate::relay::{HaltError, RefusalSearchState, RelayEnd, RelayOutcome};
use crate::supervisor::checkpoint_saver;

/// Capacity of the batch channel from source to relay: just enough for both to work at the same time.
pub(super) const CHANNEL: usize = 2;

/// A required sink that has been created but not used yet.
pub(super) struct RequiredSink<S> {
    pub(super) sink_index: SinkIndex,
    pub(super) sink: S,
    pub(super) window: InFlightWindow,
}

/// The state that one session hands to the next.
pub(super) struct SessionCarryOver<S> {
    pub(super) store: S,
    pub(super) from: Option<Checkpoint>,
    pub(super) recovery: RecoveryOverride,
    /// For each sink, the state of the search for a refused record.
    pub(super) search_state: Vec<RefusalSearchState>,
    /// A commit whose outcome is not known.
    pub(super) unsettled: Option<UnsettledCommit>,
}

/// The two ways to end a session.
#[derive(Clone)]
pub(super) struct SessionSignals {
    /// Lets the records in flight drain.
    pub(super) stop: CancellationToken,
    /// Ends at once, because another instance has taken over.
    pub(super) abandon: CancellationToken,
}

/// The task of a session's source, and the other ends of its channels.
struct RunningSource {
    task: JoinHandle<(Result<(), SourceError>, RecoveryOverride)>,
    batches: mpsc::Receiver<LogBatch>,
    confirmed: watch::Sender<Option<Checkpoint>>,
}

impl<P: PartsFactory> Supervisor<P> {
    /// Runs one session. Returns no session error if the pipeline ended as requested.
    pub(super) async fn run_session(
        &self,
        mut carry_over: SessionCarryOver<P::Store>,
    ) -> Result<(SessionCarryOver<P::Store>, Option<SessionError>), PipelineError> {
        let mut required = match self.create_required_sinks().await {
            Ok(required) => required,
            Err(error) if error.is_transient() => return Ok((carry_over, Some(error.into()))),
            Err(error) => return Err(error.into()),
        };
        let signals = SessionSignals {
            stop: self.stop.child_token(),
            abandon: CancellationToken::new(),
        };
        let is_shared = carry_over.store.is_shared();
        let (question, answer) = is_shared.then(CheckpointRequest::new).unzip();
        let claim = question.map_or(StartPositionSource::Known { shared: false }, StartPositionSource::Ask);
        let mut source = self.start_source(carry_over.from.as_ref(), claim, carry_over.recovery, &signals);
        if let Some(answer) = answer {
            let leading = required.first_mut().map(|required| &mut required.sink);
            let store = &mut carry_over.store;
            let unsettled = carry_over.unsettled.as_ref();
            match self
                .claim_checkpoint(answer, leading, store, unsettled, &signals.stop)
                .await
            {
                ClaimOutcome::From(from) => carry_over.from = from,
                ClaimOutcome::NotMade(failed) => {
                    // A source keeps its lock for as long as a position can be confirmed.
                    drop(source.confirmed);
                    let (ended, recovery) = source.task.await?;
                    close_sinks(required).await;
                    (carry_over.from, carry_over.recovery) = (None, recovery);
                    return Ok((carry_over, failed.or(classify_source_end(ended)?)));
                }
            }
        }
        self.parts.on_session_start(carry_over.from.as_ref());
        let _ending_stream = self.handles.control.planned_give_up.get().map(|plan| {
            super::give_up::end_stream_after_event(
                plan,
                &mut source.batches,
                carry_over.from.as_deref(),
                signals.stop.clone(),
            )
        });
        let (acked, to_save) = watch::channel(None);
        let last_acked = acked.subscribe();
        let saver = self.start_checkpoint_saver(carry_over.store, to_save, source.confirmed, &signals);
        let relays = self.start_relays(
            required,
            carry_over.search_state,
            (source.batches, acked),
            (carry_over.from.as_ref(), is_shared),
            &signals,
        );
        let drain_timeout = self.pipeline.delivery.drain_timeout;
        let ends = relays
            .join_all(&signals.stop, drain_timeout, self.tolerated_sink_failures())
            .await;
        signals.stop.cancel();
        let saver = saver.await;
        let source = source.task.await;
        let (store, saved) = saver?;
        let (source_ended, recovery) = source?;
        let mut ends = ends?;
        let mut next = SessionCarryOver {
            store,
            from: last_acked.borrow().clone().or(carry_over.from),
            recovery,
            search_state: self.initial_refusal_search_states(),
            unsettled: None,
        };
        self.carry_over_relay_state(&mut ends, &mut next);
        Ok((next, self.most_severe_error(saved, source_ended, ends)?))
    }

    fn start_source(
        &self,
        from: Option<&Checkpoint>,
        claim: StartPositionSource,
        recovery: RecoveryOverride,
        signals: &SessionSignals,
    ) -> RunningSource {
        let (batch_sender, batches) = mpsc::channel(CHANNEL);
        let (confirmed, to_confirm) = watch::channel(None);
        self.handles.begin_session(from.map(|from| &from.position));
        let log = LogChannel {
            batches: BatchSender::new(batch_sender, from.map(Checkpoint::without_frontier))
                .with_handle(SourceHandle::new(Arc::clone(&self.handles)))
                .with_shared_read_ahead(self.parts.read_ahead()),
            confirmed: to_confirm,
            stop: signals.stop.clone(),
            claim,
            source_handle: SourceHandle::new(Arc::clone(&self.handles)),
        };
        let delivery = self.pipeline.delivery;
        let connector = SourceConnector {
            parts: Arc::clone(&self.parts),
            stall_timeout: delivery.stall_timeout,
            progress_timeout: delivery.progress_timeout,
            once: self.once,
            recovery,
            again: self.handles.delivered.saved().is_some(),
            restart: self.pipeline.restart,
            handles: Arc::clone(&self.handles),
        };
        let connecting = connector.run(log);
        let signals = signals.clone();
        let run = async move {
            let ended = connecting.await;
            // A source that cannot continue ends the session. Records in flight may drain, unless another instance has
            // taken over and will send them.
            match &ended.0 {
                Ok(()) => {}
                Err(SourceError::TakenOver(_)) => signals.abandon.cancel(),
                Err(_) => signals.stop.cancel(),
            }
            ended
        };
        RunningSource {
            task: tokio::spawn(run.in_current_span()),
            batches,
            confirmed,
        }
    }

    fn start_checkpoint_saver(
        &self,
        store: P::Store,
        acked: watch::Receiver<Option<Checkpoint>>,
        confirmed: watch::Sender<Option<Checkpoint>>,
        signals: &SessionSignals,
    ) -> JoinHandle<(P::Store, Result<(), CheckpointError>)> {
        let saver = checkpoint_saver::save_acked_positions(
            store,
            self.audit.clone(),
            acked,
            confirmed,
            Arc::clone(&self.handles),
        );
        let saver = saver.in_current_span();
        let signals = signals.clone();
        tokio::spawn(async move {
            let (store, result) = saver.await;
            // The session ends with the checkpoint saver, because no position could be confirmed without it.
            match &result {
                Err(error) if error.is_fenced() => signals.abandon.cancel(),
                _ => signals.stop.cancel(),
            }
            (store, result)
        })
    }

    /// Number of optional sinks or quorum members that may fail permanently while the pipeline continues.
    fn tolerated_sink_failures(&self) -> usize {
        match self.pipeline.commit_policy {
            CommitPolicy::Required => self.sinks.len(),
            CommitPolicy::Quorum(size) => self.sinks.len() - size,
        }
    }

    /// Moves each relay's search state, and a commit with an unknown outcome, into the next session.
    fn carry_over_relay_state(&self, ends: &mut RelayOutcomes, next: &mut SessionCarryOver<P::Store>) {
        for (
            sink_index,
            RelayOutcome {
                search_state,
                unsettled,
                ..
            },
        ) in &mut ends.required
        {
            next.search_state[*sink_index] = mem::take(search_state).without_events_up_to(next.from.as_ref());
            next.unsettled = next.unsettled.take().or(unsettled.take());
        }
        // Only quorum members keep their search state: an optional sink never gets the same events again.
        if self.pipeline.commit_policy != CommitPolicy::Required {
            for OptionalSinkEnd {
                sink_index,
                search_state,
                ..
            } in &mut ends.optional
            {
                next.search_state[*sink_index] = mem::take(search_state).without_events_up_to(next.from.as_ref());
            }
        }
    }

    /// Picks the most severe error among those of the saver, the source and the relays.
    fn most_severe_error(
        &self,
        saved: Result<(), CheckpointError>,
        source_ended: Result<(), SourceError>,
        ends: RelayOutcomes,
    ) -> Result<Option<SessionError>, PipelineError> {
        let unsaved = match saved {
            Ok(()) => None,
            Err(error) if error.is_fenced() => return Ok(Some(error.into())),
            // The next session retries the save, and keeps this session's position and search state.
            Err(error) if error.is_transient() || error.is_auth_or_certificate_error() => {
                Some(SessionError::from(error))
            }
            Err(error) => return Err(error.into()),
        };
        let mut failed = Vec::new();
        for (sink_index, ended) in ends.required {
            match ended.end {
                RelayEnd::Halted(halt) => return Err(self.halt_error_with_sink_name(sink_index, halt).into()),
                RelayEnd::SinkFailed(error) => {
                    let error = self.sinks[sink_index].make_runtime_denial_retryable_if_allowed(error);
                    failed.push(SessionError::from(self.error_with_sink_name(sink_index, error)));
                }
                RelayEnd::Suspended { seconds } => failed.push(SessionError::Suspended { seconds }),
                RelayEnd::ReadAgain => failed.push(SessionError::ReadAgain),
                RelayEnd::Drained | RelayEnd::Abandoned => {}
            }
        }
        // An error of the source takes priority over an error of a sink, which can be recreated.
        if let Some(error) = classify_source_end(source_ended)? {
            return Ok(Some(error));
        }
        // Prefer an error that a restart cannot fix.
        let mut worst = unsaved;
        for error in failed {
            if worst.as_ref().is_none_or(SessionError::is_transient) {
                worst = Some(error);
            }
        }
        let tolerated_failures = self.tolerated_sink_failures();
        let mut given_up = 0;
        for OptionalSinkEnd { sink_index, error, .. } in ends.optional {
            given_up += usize::from(error.is_some());
            match error {
                Some(OptionalSinkError::Suspended { seconds }) => {
                    worst = worst.or(Some(SessionError::Suspended { seconds }));
                }
                Some(OptionalSinkError::Halted(halt)) if given_up > tolerated_failures => {
                    return Err(self.halt_error_with_sink_name(sink_index, halt).into());
                }
                Some(OptionalSinkError::Sink(error)) if given_up > tolerated_failures => {
                    return Err(self.error_with_sink_name(sink_index, error).into());
                }
                Some(OptionalSinkError::Halted(_) | OptionalSinkError::Sink(_)) | None => {}
            }
        }
        if let (true, CommitPolicy::Quorum(size)) = (ends.quorum_lost, self.pipeline.commit_policy) {
            let of = self.sinks.len();
            worst = worst.or(Some(SessionError::NoQuorum { size, of }));
        }
        Ok(worst)
    }

    /// The sink's id for error messages; `None` if the pipeline has only one sink.
    fn sink_name_for_errors(&self, sink_index: SinkIndex) -> Option<String> {
        let several = self.sinks.len() > 1;
        several.then(|| self.sinks[sink_index].pipeline.sink.id().to_owned())
    }

    fn halt_error_with_sink_name(&self, sink_index: SinkIndex, halt: HaltError) -> HaltError {
        match self.sink_name_for_errors(sink_index) {
            None => halt,
            Some(id) => HaltError::Of {
                id,
                source: Box::new(halt),
            },
        }
    }

    fn error_with_sink_name(&self, sink_index: SinkIndex, error: SinkError) -> SinkError {
        match self.sink_name_for_errors(sink_index) {
            None => error,
            Some(id) => SinkError::Of {
                id,
                source: Box::new(error),
            },
        }
    }

    /// Creates the required sinks.
    async fn create_required_sinks(&self) -> Result<Vec<RequiredSink<P::Sink>>, SinkError> {
        let mut made = Vec::new();
        for (sink_index, configured) in self
            .sinks
            .iter()
            .enumerate()
            .filter(|(_, configured)| configured.is_waited_for)
        {
            let commits = configured.pipeline.sink.is_exactly_once();
            let window = InFlightWindow::new(WindowLimits::from_delivery_config(&self.pipeline.delivery, commits));
            let made_here = self
                .sink_span(configured)
                .in_scope(|| self.parts.create_sink(sink_index, window.acks()));
            match made_here {
                Ok(sink) => made.push(RequiredSink {
                    sink_index,
                    sink,
                    window,
                }),
                Err(error) => {
                    close_sinks(made).await;
                    return Err(self.error_with_sink_name(
                        sink_index,
                        configured.make_denial_retryable_if_allowed(error, RequiredAccess::SinkLogin),
                    ));
                }
            }
        }
        Ok(made)
    }
}

/// Sorts the end of a source. After a takeover the next session tries to get the source's lock back. Any other error
/// ends the pipeline.
fn classify_source_end(ended: Result<(), SourceError>) -> Result<Option<SessionError>, PipelineError> {
    match ended {
        Ok(()) => Ok(None),
        Err(error @ SourceError::TakenOver(_)) => Ok(Some(error.into())),
        Err(error) => Err(error.into()),
    }
}

async fn close_sinks<S: Sink>(required: Vec<RequiredSink<S>>) {
    for RequiredSink { sink, .. } in required {
        if let Err(error) = sink.close(Instant::now()).await {
            log_failure!(debug, error = error, "the sink closed with an error");
        }
    }
}
