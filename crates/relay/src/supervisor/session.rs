//! Runs one session: the source, the relays and the checkpoint saver, from their start until one of them fails.

use std::sync::Arc;

use tailpost_config::backoff::Backoff;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Failure, log_failure};
use tailpost_facts::SourceHandle;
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
use super::relays::{NewSink, SessionRelays};
use crate::relay::standings::{SinkIndex, StandingTable, Standings};
use crate::relay::window::UnsettledCommit;
use crate::relay::{HaltError, RefusalSearchState, RelayEnd};
use crate::supervisor::checkpoint_saver;

/// Capacity of the batch channel from source to relay: just enough for both to work at the same time.
pub(super) const CHANNEL: usize = 2;

/// The state that one relay of a sink hands to the next.
pub(super) struct SinkCarryOver {
    pub(super) search_state: RefusalSearchState,
    /// The delays before one of several sinks restarts alone.
    pub(super) restart_delays: Backoff,
}

/// The state that one session hands to the next.
pub(super) struct SessionCarryOver<S> {
    pub(super) store: S,
    pub(super) from: Option<Checkpoint>,
    pub(super) recovery: RecoveryOverride,
    pub(super) sinks: Vec<SinkCarryOver>,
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
        let table = StandingTable::new(&self.pipeline, carry_over.from.as_ref(), P::Store::IS_DURABLE);
        let session = SessionRelays {
            batches: source.batches,
            acked,
            standings: Standings::new(table),
            is_shared,
            signals: &signals,
        };
        let outcomes = self.run_relays(session, required, carry_over.sinks).await;
        signals.stop.cancel();
        let saver = saver.await;
        let source = source.task.await;
        let (store, saved) = saver?;
        let (source_ended, recovery) = source?;
        let outcomes = outcomes?;
        let next = SessionCarryOver {
            store,
            from: last_acked.borrow().clone().or(carry_over.from),
            recovery,
            sinks: outcomes.carry_over,
            unsettled: outcomes.unsettled,
        };
        Ok((next, self.most_severe_error(saved, source_ended, outcomes.ends)?))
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
            batches: BatchSender::new(batch_sender, from.map(Checkpoint::without_frontiers))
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

    /// Picks the most severe error among those of the saver, the source and the relays.
    fn most_severe_error(
        &self,
        saved: Result<(), CheckpointError>,
        source_ended: Result<(), SourceError>,
        ends: Vec<(SinkIndex, RelayEnd)>,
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
        for (sink_index, end) in ends {
            match end {
                RelayEnd::Halted(halt) => return Err(self.halt_error_with_sink_name(sink_index, halt).into()),
                RelayEnd::SinkFailed(error) => {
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

    /// Creates the required sinks before the source starts, so that a mistake in their settings leaves nothing behind.
    async fn create_required_sinks(&self) -> Result<Vec<NewSink<P::Sink>>, SinkError> {
        let mut made = Vec::new();
        let is_required = |sink_index: &SinkIndex| self.sinks.len() == 1 || self.sinks[*sink_index].handles.required;
        for sink_index in (0..self.sinks.len()).filter(is_required) {
            match self.create_sink(sink_index) {
                Ok(sink) => made.push(sink),
                Err(error) => {
                    close_sinks(made).await;
                    return Err(self.error_with_sink_name(sink_index, error));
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

async fn close_sinks<S: Sink>(required: Vec<NewSink<S>>) {
    for NewSink { sink, .. } in required {
        if let Err(error) = sink.close(Instant::now()).await {
            log_failure!(debug, error = error, "the sink closed with an error");
        }
    }
}
