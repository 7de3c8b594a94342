//! Supervises a pipeline: reconnects a failed source, recreates a failed sink, and stops on errors that a retry cannot
//! fix.
//!
//! A failed source resumes after the last batch that it handed over. The in-flight window stays, so nothing is sent
//! twice. A failed sink ends the *session*: relay, source and checkpoint saver end together, and the next session
//! starts at the last acknowledged position. One of several sinks can also restart alone (`several_sinks`). The checkpoint store outlives all sessions, and so does its lock, which
//! keeps other processes out.

pub(crate) mod checkpoint_saver;
mod claim;
mod connect;
mod errors;
mod give_up;
mod parts;
mod pipeline_sink;
mod relays;
mod session;
mod several_sinks;
#[cfg(test)]
mod tests;
pub mod without_checkpoint;

use std::sync::Arc;
use std::time::Duration;

use connect::report_restart;
pub use errors::PipelineError;
use errors::SessionError;
pub use parts::PartsFactory;
use pipeline_sink::PipelineSink;
use session::{SessionCarryOver, SinkCarryOver};
use tailpost_config::backoff::Backoff;
use tailpost_config::{OnFenced, Pipeline};
use tailpost_core::report::{Diagnosis, Failure, log_failure};
use tailpost_facts::{PipelineHandles, RequiredAccess, SourceHandle, State};
use tailpost_source::RecoveryOverride;
use tailpost_stores::audit::AuditHandle;
use tailpost_stores::checkpoints::CheckpointStore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub use crate::relay::standings::SinkIndex;
use crate::relay::{RefusalSearchProgress, RefusalSearchState};

/// How long an instance stands by after it was fenced twice in a row, so that the other instance can work.
const FENCED_WAIT: Duration = Duration::from_secs(30);

/// Shows in the log and in the status that the pipeline has stopped, or has failed for this reason.
pub fn report_end(handles: &PipelineHandles, failure: Option<Diagnosis>) {
    if let Some(reason) = failure {
        log_failure!(error, error = reason, "pipeline failed and has stopped");
        handles.lifecycle.enter(State::Failed { reason });
        return;
    }
    handles.lifecycle.enter(State::Stopped);
    let totals = handles.leading().counts.totals();
    let dead_lettered: u64 = totals.dead_lettered.values().sum();
    tracing::info!(
        published = totals.published,
        skipped = totals.skipped.total(),
        dead_lettered,
        "pipeline stopped"
    );
}

/// Runs the sessions of one pipeline, one after another.
pub struct Supervisor<P> {
    pub(crate) parts: Arc<P>,
    pub pipeline: Pipeline,
    /// The pipeline's sinks, the leading sink first. Never empty.
    pub(crate) sinks: Vec<PipelineSink>,
    /// Stop at the position where the database's log ended when the pipeline started.
    pub once: bool,
    pub recovery: RecoveryOverride,
    pub audit: AuditHandle,
    pub(crate) handles: Arc<PipelineHandles>,
    pub(crate) stop: CancellationToken,
}

impl<P: PartsFactory> Supervisor<P> {
    /// Creates the supervisor of a pipeline that runs until `stop`, without a recovery flag and without an audit log.
    pub fn new(parts: P, pipeline: Pipeline, handles: &Arc<PipelineHandles>, stop: CancellationToken) -> Self {
        Self {
            parts: Arc::new(parts),
            sinks: PipelineSink::all_from_pipeline(&pipeline, handles),
            pipeline,
            once: false,
            recovery: RecoveryOverride::Nothing,
            audit: AuditHandle::default(),
            handles: Arc::clone(handles),
            stop,
        }
    }

    /// Runs sessions until the pipeline is stopped or cannot continue.
    pub async fn run(self) -> Result<(), PipelineError> {
        let mut carry_over = self.open_checkpoint_store().await?;
        let mut backoff = Backoff::new(self.pipeline.restart);
        let mut fenced_before = false;
        let mut searches = RefusalSearchProgress::new(self.sinks.len());
        loop {
            let settled = self.handles.leading().counts.totals().finished_event_count();
            let from = carry_over.from.clone();
            let (next, error) = self.run_session(carry_over).await?;
            carry_over = next;
            let error = match error {
                None => return Ok(()),
                Some(SessionError::ReadAgain) if self.stop.is_cancelled() => return Ok(()),
                Some(SessionError::ReadAgain) => continue,
                Some(error) if self.should_restart_session(&error) && !self.stop.is_cancelled() => error,
                // Treat this failure like an expired drain timeout.
                Some(error) if error.allows_clean_stop() => {
                    log_failure!(
                        warn,
                        error = error,
                        "the pipeline failed while it was stopping; unacknowledged events are sent again at the next \
                         start"
                    );
                    return Ok(());
                }
                Some(error) => return Err(error.into()),
            };
            // With several sinks, only a new checkpoint is progress: without frontiers, the healthy sinks settle the same
            // events again in each session.
            let has_moved = self.sinks.len() == 1 || carry_over.from != from;
            if has_moved && self.handles.leading().counts.totals().finished_event_count() > settled {
                backoff.reset();
                searches = RefusalSearchProgress::new(self.sinks.len());
                fenced_before = false;
            }
            if searches.update_if_any_search_advanced(carry_over.sinks.iter().map(|sink| &sink.search_state)) {
                backoff.reset();
            }
            // One fencing can come from a transaction that took too long. A second in a row means that another instance
            // is running.
            let fenced = error.is_fenced();
            if fenced && fenced_before {
                if self
                    .pipeline
                    .sink
                    .as_kafka()
                    .is_some_and(|kafka| kafka.on_fenced == OnFenced::Stop)
                {
                    return Err(error.into());
                }
                SourceHandle::new(Arc::clone(&self.handles)).enter_stand_by(error.diagnosis());
                self.sleep_unless_stopped(FENCED_WAIT).await;
            } else {
                let wait = backoff.next_delay();
                report_restart(&self.handles, error.failed_component(), &error.diagnosis(), wait);
                self.sleep_unless_stopped(wait).await;
            }
            fenced_before = fenced;
            if self.stop.is_cancelled() {
                return Ok(());
            }
        }
    }

    /// Whether a new session follows this error.
    fn should_restart_session(&self, error: &SessionError) -> bool {
        match error {
            SessionError::Checkpoint(error) if error.is_auth_or_certificate_error() => self
                .handles
                .access
                .record_denial_if_allowed_to_wait(RequiredAccess::Checkpoint, &error.diagnosis()),
            error => error.is_transient(),
        }
    }

    /// Opens the checkpoint store. A shared checkpoint is read later, by the claim of each session.
    async fn open_checkpoint_store(&self) -> Result<SessionCarryOver<P::Store>, PipelineError> {
        let mut store = self.parts.open_checkpoint_store()?;
        if !self.pipeline.labels.is_empty() || !self.pipeline.annotations.is_empty() {
            let labels = &self.pipeline.labels;
            let annotations = &self.pipeline.annotations;
            tracing::info!(?labels, ?annotations, "pipeline starting");
        }
        let from = if store.is_shared() { None } else { store.load().await? };
        if !store.is_shared() {
            self.report_loaded_checkpoint(from.as_ref(), &mut store);
        }
        Ok(SessionCarryOver {
            store,
            from,
            recovery: self.recovery,
            sinks: Vec::from_iter(self.sinks.iter().map(|_| SinkCarryOver {
                search_state: RefusalSearchState::default(),
                restart_delays: Backoff::new(self.pipeline.restart),
            })),
            unsettled: None,
        })
    }

    /// The tracing span that adds the sink's id to log lines, if the pipeline has several sinks.
    pub(crate) fn sink_span(&self, configured: &PipelineSink) -> tracing::Span {
        match self.sinks.len() {
            1 => tracing::Span::current(),
            _ => tracing::info_span!("sink", id = configured.pipeline.sink.id()),
        }
    }

    async fn sleep_unless_stopped(&self, wait: Duration) {
        tokio::select! {
            biased; // a stop request ends the wait
            () = self.stop.cancelled() => {}
            () = sleep(wait) => {}
        }
    }
}
