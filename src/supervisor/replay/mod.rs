//! Sends published events again, beside the running pipeline. The replay has its own connection, lock and temporary slot,
//! and saves no checkpoint.

mod sink;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::PipelineError;
use super::parts::PartsFactory;
use super::sink_progress::SinkIndex;
use super::tail::{NullCheckpointStore, run_without_checkpoint, strip_side_effects, unique_reader_identity};
use crate::config::pipeline::OnFault;
use crate::config::{ErrorPolicy, Pipeline, ProcessorConfig};
use crate::model::acks::Acks;
use crate::model::position::{BackfillPosition, Position, UnprefixedIdOutbox};
use crate::processors::{ProcessorChain, RefusedEvents};
use crate::sinks::{SinkError, SinkParts};
use crate::sources::backfill::{BackfillPurpose, RowReplay};
use crate::sources::cleanup::KeptRowSet;
use crate::sources::database::{SourceFactory, TemporaryReaderStart};
use crate::sources::replay::{PublishHistory, PublishedRange, ReplayFilter, SharedReplayFindings};
use crate::sources::{LogChannel, SourceError, SourceOptions, TimeRange};
use crate::status::{PipelineStatus, Totals};
use crate::stores::checkpoints::CheckpointError;
use sink::{ReplayRecordChanges, ReplaySink};

/// The time between two log lines about the progress.
const REPORT: Duration = Duration::from_secs(5);

/// The events to replay, and where they go.
#[derive(Debug)]
pub(crate) struct ReplayRequest {
    pub(crate) times: TimeRange,
    /// Each field with the text that it must have.
    pub(crate) conditions: Vec<(String, String)>,
    pub(crate) origin: ReplayOrigin,
    /// The topic or URL that replaces each record's own.
    pub(crate) to: Option<String>,
    /// The pipeline's checkpoint. Later events are not published yet, so they are left out.
    pub(crate) published: Position,
    pub(crate) past: PublishHistory,
    pub(crate) refused: Arc<RefusedEvents>,
    pub(crate) tally: SharedReplayFindings,
    pub(crate) is_dry_run: bool,
}

/// Where a replay finds its events.
#[derive(Debug)]
pub(crate) enum ReplayOrigin {
    /// The log that the server has kept.
    Log(TemporaryReaderStart),
    /// The rows that the outbox tables still have.
    Rows {
        time_column: Option<String>,
        order_by: Vec<String>,
        /// `None` unless only the rows that the clean-up keeps are wanted.
        kept: Option<Arc<KeptRowSet>>,
    },
}

/// Replays the events for the pipeline's leading sink. Returns the counts.
///
/// # Errors
/// Any error that would also end the pipeline.
pub(crate) async fn replay(
    pipeline: Pipeline,
    request: ReplayRequest,
    stop: CancellationToken,
) -> Result<Totals, PipelineError> {
    let span = tracing::info_span!("replay", name = pipeline.name);
    let is_cleaned = pipeline.cleanup.is_some();
    let pipeline = pipeline_for_replay(pipeline, &request);
    let status = crate::supervisor::new_pipeline_status(&pipeline);
    let ReplayRequest {
        times,
        published,
        past,
        tally,
        ..
    } = request;
    let bare_ids = published.read_by().map(|read_by| read_by.bare_ids.clone());
    let (purpose, from, filter) = match request.origin {
        // A backfill leaves out the rows that the log has after its position, and those are the unpublished ones.
        ReplayOrigin::Rows {
            time_column,
            order_by,
            kept,
        } => {
            let from = Position::Backfill(Box::new(BackfillPosition::before_first_row(
                published.log_position().into(),
            )));
            let rows = RowReplay {
                times,
                time_column,
                order_by,
                past,
                is_cleaned,
                backfill: pipeline.backfill.clone(),
                tally,
            };
            (
                BackfillPurpose::Replay(Box::new(rows)),
                Some(from),
                kept.map(ReplayFilter::Kept),
            )
        }
        ReplayOrigin::Log(_) => {
            let span = PublishedRange::new(times, published, past, tally);
            (BackfillPurpose::None, None, Some(ReplayFilter::Log(Box::new(span))))
        }
    };
    let parts = ReplayParts {
        source: SourceFactory::new(unique_reader_identity(&pipeline, "replay"), &pipeline.source, purpose),
        from,
        bare_ids: Arc::new(bare_ids.map(OnceLock::from).unwrap_or_default()),
        filter,
        conditions: request.conditions,
        refused: request.refused,
        sink: (!request.is_dry_run).then(|| SinkParts::new(&pipeline, Path::new(""))),
        mark: ReplayRecordChanges::new(request.to.as_deref()),
        status: Arc::clone(&status),
    };
    let mut running = Box::pin(run_without_checkpoint(parts, pipeline, &status, true, stop).instrument(span));
    loop {
        let ended = timeout(REPORT, &mut running).await;
        let snapshot = status.snapshot();
        if let Ok(ended) = ended {
            return ended.map(|()| snapshot.totals);
        }
        let rows = snapshot.saved.as_ref().and_then(|saved| saved.backfill()?.total);
        let log_bytes_left = snapshot.pending_bytes.filter(|_| rows.is_none());
        tracing::info!(
            sent = snapshot.totals.published,
            rows,
            log_bytes_left,
            "replay continues"
        );
    }
}

/// Changes the pipeline so that it reads the wanted events, and stores nothing.
fn pipeline_for_replay(pipeline: Pipeline, request: &ReplayRequest) -> Pipeline {
    let start = match &request.origin {
        ReplayOrigin::Log(start) => start,
        ReplayOrigin::Rows { .. } => &TemporaryReaderStart::Checkpoint,
    };
    let mut pipeline = strip_side_effects(pipeline, "replay", start);
    // A replay stores nothing. It counts the events that fail.
    pipeline.dead_letter = None;
    let errors = &mut pipeline.errors;
    for policy in [&mut errors.invalid, &mut errors.unroutable, &mut errors.rejected] {
        if *policy == ErrorPolicy::DeadLetter {
            *policy = ErrorPolicy::Skip;
        }
    }
    if request.to.is_some() {
        pipeline.set_dummy_destinations();
    }
    let has_holes = matches!(request.origin, ReplayOrigin::Rows { kept: Some(_), .. });
    for processor in &mut pipeline.processors {
        let ProcessorConfig::Validate(validate) = processor else {
            continue;
        };
        if let Some(rule) = validate.sequence.as_mut().filter(|_| has_holes) {
            rule.on_gap = OnFault::Ignore;
        }
        let of_sequence = validate
            .sequence
            .iter_mut()
            .flat_map(|rule| [&mut rule.on_repeat, &mut rule.on_gap, &mut rule.on_backwards]);
        // Only a dead letter has kept an event from the target while the checkpoint passed it.
        let actions = of_sequence.chain(validate.unique.iter_mut().map(|rule| &mut rule.on_conflict));
        actions
            .filter(|action| **action != OnFault::DeadLetter)
            .for_each(|action| *action = OnFault::Ignore);
    }
    pipeline
}

struct ReplayParts {
    source: SourceFactory,
    /// The position to start from; `None` for the start of the log that is kept.
    from: Option<Position>,
    /// The checkpoint's choice, so that a replayed event has the id of its first delivery.
    bare_ids: Arc<OnceLock<UnprefixedIdOutbox>>,
    filter: Option<ReplayFilter>,
    conditions: Vec<(String, String)>,
    refused: Arc<RefusedEvents>,
    /// `None` for a dry run.
    sink: Option<SinkParts>,
    mark: ReplayRecordChanges,
    status: Arc<PipelineStatus>,
}

impl PartsFactory for ReplayParts {
    type Store = NullCheckpointStore;
    type Sink = ReplaySink;

    fn open_checkpoint_store(&self) -> Result<NullCheckpointStore, CheckpointError> {
        Ok(NullCheckpointStore(self.from.clone()))
    }

    fn create_processor_chain(&self, pipeline: &Pipeline) -> ProcessorChain {
        ProcessorChain::with_unprefixed_ids(pipeline, Arc::clone(&self.bare_ids)).with_replay_filter(
            pipeline,
            &self.conditions,
            Arc::clone(&self.refused),
        )
    }

    fn create_sink(&self, _sink_index: SinkIndex, acks: Acks) -> Result<ReplaySink, SinkError> {
        Ok(match &self.sink {
            Some(sink) => ReplaySink::Sending(Box::new(sink.create_sink(acks, &self.status)?), self.mark.clone()),
            None => ReplaySink::Counting(acks),
        })
    }

    async fn run_source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches.init_replay_filter(self.filter.as_ref());
        self.source.run(options, log).await
    }
}
