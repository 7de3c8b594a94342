//! Runs one connection of a source without a relay, for commands that only read events.

use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_factories::sources::SourceFactory;
use tailpost_facts::{PipelineHandles, SourceHandle};
use tailpost_source::backfill_plan::BackfillPurpose;
use tailpost_source::replay::ReplayFilter;
use tailpost_source::{BatchSender, LogChannel, RecoveryOverride, SourceError, SourceOptions, StartPositionSource};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::isolation::unique_reader_identity;

/// How a source reads the wanted events.
pub(crate) struct SourcePlan {
    pub(crate) purpose: BackfillPurpose,
    /// `None` if the source's settings say where to start.
    pub(crate) from: Option<Checkpoint>,
    pub(crate) filter: Option<ReplayFilter>,
}

impl SourcePlan {
    pub(crate) fn whole_log_from(from: Option<Checkpoint>) -> Self {
        Self {
            purpose: BackfillPurpose::None,
            from,
            filter: None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadUntil {
    LogEnd,
    Dropped,
}

pub(crate) struct DirectSource {
    pub(crate) handles: Arc<PipelineHandles>,
    batches: mpsc::Receiver<LogBatch>,
    /// A source that has ended waits until this is dropped.
    confirming: Option<watch::Sender<Option<Checkpoint>>>,
    task: AbortOnDropHandle<Result<(), SourceError>>,
}

impl DirectSource {
    /// `reader` must be a pipeline without side effects.
    pub(crate) fn start(reader: &Pipeline, command: &str, plan: SourcePlan, until: ReadUntil) -> Self {
        let (sender, batches) = mpsc::channel(1);
        let (confirming, confirmed) = watch::channel(None);
        let handles = PipelineHandles::unobserved(reader);
        let mut log = LogChannel {
            batches: BatchSender::new(sender, plan.from),
            confirmed,
            stop: CancellationToken::new(),
            claim: StartPositionSource::Known { shared: false },
            source_handle: SourceHandle::new(Arc::clone(&handles)),
        };
        log.batches.set_replay_filter_if_unset(plan.filter.as_ref());
        let options = SourceOptions {
            stall_timeout: reader.delivery.stall_timeout,
            progress_timeout: reader.delivery.progress_timeout,
            once: until == ReadUntil::LogEnd,
            recovery: RecoveryOverride::Nothing,
            again: until == ReadUntil::LogEnd,
        };
        let source = SourceFactory::new(unique_reader_identity(reader, command), &reader.source, plan.purpose);
        let task = tokio::spawn(async move { Box::pin(source.run(options, &mut log)).await });
        Self {
            handles,
            batches,
            confirming: Some(confirming),
            task: AbortOnDropHandle::new(task),
        }
    }

    /// `None` at the end. Cancel safe. Do not call it again after the end or an error.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<LogBatch>, SourceError> {
        if let Some(batch) = self.batches.recv().await {
            return Ok(Some(batch));
        }
        self.confirming = None;
        let ended = (&mut self.task).await;
        ended
            .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
            .map(|()| None)
    }

    /// Lets the server free the log that a temporary slot holds before this position.
    pub(crate) fn confirm(&self, position: Checkpoint) {
        if let Some(confirming) = &self.confirming {
            confirming.send_replace(Some(position));
        }
    }
}
