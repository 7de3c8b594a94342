//! Sends published events again, beside the running pipeline. The replay has its own connection, lock and temporary slot,
//! and saves no checkpoint.

pub(crate) mod newer_records;
pub(crate) mod scan;
mod sink;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::PipelineError;
use super::direct_source::SourcePlan;
use super::parts::PartsFactory;
use super::several_sinks::sink_progress::SinkIndex;
use super::tail::{NullCheckpointStore, pipeline_without_side_effects, run_without_checkpoint, unique_reader_identity};
use crate::config::pipeline::BrokenRuleAction;
use crate::config::{ErrorPolicy, Pipeline, ProcessorConfig, SchemaRegistration};
use crate::model::acks::Acks;
use crate::model::position::{BackfillPosition, Position};
use crate::processors::{DeadLetteredEvents, ProcessorChain, WantedEventIds};
use crate::sinks::{SinkError, SinkFactory};
use crate::sources::backfill::{BackfillPurpose, RowReplay};
use crate::sources::cleanup::KeptRowSet;
use crate::sources::database::{SourceFactory, TemporaryReaderStart};
use crate::sources::replay::{PublishHistory, PublishedRange, ReplayFilter, SharedReplayFindings};
use crate::sources::{LogChannel, SourceError, SourceOptions, TimeRange};
use crate::status::{PipelineStatus, Totals};
use crate::stores::checkpoints::CheckpointError;
use crate::stores::delivered::DeliveryNotes;
use newer_records::{NewerRecordGuard, ReplayedTopics, warn_if_newer_records_may_be_erased};
use sink::{ReplayRecordChanges, ReplaySink};

/// The time between two reports of the progress.
const REPORT: Duration = Duration::from_millis(200);

/// A choice among a pipeline's earlier events.
#[derive(Debug, Clone)]
pub(crate) struct PastEventSelection {
    pub(crate) times: TimeRange,
    /// Each field with the text that it must have.
    pub(crate) conditions: Vec<(String, String)>,
    /// `None` if any id is wanted.
    pub(crate) ids: Option<Arc<WantedEventIds>>,
    pub(crate) origin: ReplayOrigin,
    /// The pipeline's checkpoint. Later events are not published yet.
    pub(crate) published: Position,
    pub(crate) past: PublishHistory,
    pub(crate) tally: SharedReplayFindings,
}

/// The events to replay, and where they go.
pub(crate) struct ReplayRequest {
    pub(crate) events: PastEventSelection,
    /// The topic or URL that replaces each record's own.
    pub(crate) to: Option<String>,
    pub(crate) refused: Arc<DeadLetteredEvents>,
    pub(crate) is_dry_run: bool,
    /// The records that it holds back count as published.
    pub(crate) guard: Option<Arc<NewerRecordGuard>>,
    /// Gets the rows whose records the target acknowledges; `None` if the replay does not count for the clean-up.
    pub(crate) notes: Option<Arc<DeliveryNotes>>,
}

pub(crate) struct ReplayProgress {
    pub(crate) sent: u64,
    /// The number of rows in the range; `None` for the log.
    pub(crate) rows: Option<u64>,
    pub(crate) log_bytes_left: Option<u64>,
    /// The part of the range that was read, from 0 to 1.
    pub(crate) fraction: Option<f64>,
}

/// Where a replay finds its events.
#[derive(Debug, Clone)]
pub(crate) enum ReplayOrigin {
    /// The log that the server has kept.
    Log(TemporaryReaderStart),
    /// The rows that the outbox tables still have.
    Rows {
        time_column: Option<String>,
        order_by: Vec<String>,
        /// See [`RowReplay`] for these two.
        cleaned_until_us: i64,
        takes_every_row: bool,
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
    mut report: impl FnMut(ReplayProgress),
) -> Result<Totals, PipelineError> {
    let span = tracing::info_span!("replay", name = pipeline.name);
    let events = request.events;
    let mut pipeline = pipeline_for_replay(pipeline, "replay", &events.origin);
    if !request.is_dry_run {
        pipeline.set_schema_registration(SchemaRegistration::On);
    }
    let redirect = request.to.clone().map(|to| (to, Box::new(pipeline.clone())));
    if request.to.is_some() {
        pipeline.set_dummy_destinations();
    }
    let status = crate::supervisor::new_pipeline_status(&pipeline);
    let SourcePlan { purpose, from, filter } = events.plan_source(&pipeline);
    let (topics, new_topics) = ReplayedTopics::channel();
    let warning = stop
        .clone()
        .run_until_cancelled_owned(Box::pin(warn_if_newer_records_may_be_erased(
            pipeline.clone(),
            new_topics,
        )));
    let parts = ReplayParts {
        source: SourceFactory::new(unique_reader_identity(&pipeline, "replay"), &pipeline.source, purpose),
        from,
        filter,
        events,
        refused: request.refused,
        guard: request.guard,
        notes: request.notes,
        redirect,
        sink: (!request.is_dry_run).then(|| SinkFactory::new(&pipeline, Path::new(""))),
        mark: ReplayRecordChanges::new(request.to.as_deref(), topics),
        status: Arc::clone(&status),
    };
    let relaying = Box::pin(run_without_checkpoint(parts, pipeline, &status, true, stop).instrument(span));
    let mut running = Box::pin(async { tokio::join!(relaying, warning).0 });
    let mut log_bytes = 1;
    loop {
        let ended = timeout(REPORT, &mut running).await;
        let snapshot = status.snapshot();
        if let Ok(ended) = ended {
            return ended.map(|()| snapshot.totals);
        }
        let rows = snapshot
            .saved
            .as_ref()
            .and_then(|saved| saved.backfill_position()?.total);
        let log_bytes_left = snapshot.pending_bytes.filter(|_| rows.is_none());
        log_bytes = log_bytes_left.unwrap_or(0).max(log_bytes);
        let of_log = log_bytes_left.map(|left| 1.0 - left as f64 / log_bytes as f64);
        report(ReplayProgress {
            sent: snapshot.totals.published,
            rows,
            log_bytes_left,
            fraction: rows
                .map(|rows| snapshot.totals.received as f64 / rows.max(1) as f64)
                .or(of_log),
        });
    }
}

/// `None` for a position in the log, and until the rows are counted.
fn backfill_fraction_done(position: &Position) -> Option<f64> {
    let backfill = position.backfill_position()?;
    Some(backfill.rows as f64 / backfill.total?.max(1) as f64)
}

impl PastEventSelection {
    fn plan_source(&self, pipeline: &Pipeline) -> SourcePlan {
        let (times, past, tally) = (self.times, self.past.clone(), self.tally.clone());
        match &self.origin {
            ReplayOrigin::Rows {
                time_column,
                order_by,
                cleaned_until_us,
                takes_every_row,
                kept,
            } => {
                // A backfill leaves out the rows that the log has after its position, and those are the unpublished ones.
                let from = BackfillPosition::before_first_row(self.published.log_position().into());
                let rows = RowReplay {
                    times,
                    time_column: time_column.clone(),
                    order_by: order_by.clone(),
                    past,
                    cleaned_until_us: *cleaned_until_us,
                    takes_every_row: *takes_every_row,
                    backfill: pipeline.backfill.clone(),
                    tally,
                };
                SourcePlan {
                    purpose: BackfillPurpose::Replay(Box::new(rows)),
                    from: Some(Position::Backfill(Box::new(from))),
                    filter: kept.clone().map(ReplayFilter::Kept),
                }
            }
            ReplayOrigin::Log(_) => {
                let range = PublishedRange::new(times, self.published.clone(), past, tally);
                SourcePlan {
                    purpose: BackfillPurpose::None,
                    from: None,
                    filter: Some(ReplayFilter::Log(Box::new(range))),
                }
            }
        }
    }

    fn create_processor_chain(&self, pipeline: &Pipeline, refused: Option<Arc<DeadLetteredEvents>>) -> ProcessorChain {
        // The checkpoint's choice gives an event the id of its first delivery.
        let bare_ids = self
            .published
            .reader_identity()
            .map(|read_by| OnceLock::from(read_by.history.bare_ids.clone()));
        let chain = ProcessorChain::with_event_metadata(pipeline, Arc::new(bare_ids.unwrap_or_default()));
        chain.with_replay_filter(pipeline, &self.conditions, self.ids.clone(), refused)
    }
}

/// Changes the pipeline so that it reads the wanted events, and stores nothing.
fn pipeline_for_replay(pipeline: Pipeline, command: &str, origin: &ReplayOrigin) -> Pipeline {
    let start = match origin {
        ReplayOrigin::Log(start) => start,
        ReplayOrigin::Rows { .. } => &TemporaryReaderStart::Checkpoint,
    };
    let mut pipeline = pipeline_without_side_effects(pipeline, command, start);
    // A replay stores nothing. It counts the events that fail.
    pipeline.dead_letter = None;
    let errors = &mut pipeline.errors;
    for policy in [&mut errors.invalid, &mut errors.unroutable, &mut errors.rejected] {
        if *policy == ErrorPolicy::DeadLetter {
            *policy = ErrorPolicy::Skip;
        }
    }
    let has_holes = matches!(origin, ReplayOrigin::Rows { kept: Some(_), .. });
    for processor in &mut pipeline.processors {
        let ProcessorConfig::Validate(validate) = processor else {
            continue;
        };
        if let Some(rule) = validate.sequence.as_mut().filter(|_| has_holes) {
            rule.on_gap = BrokenRuleAction::Ignore;
        }
        let of_sequence = validate
            .sequence
            .iter_mut()
            .flat_map(|rule| [&mut rule.on_repeat, &mut rule.on_gap, &mut rule.on_backwards]);
        // Only a dead letter has kept an event from the target while the checkpoint passed it.
        let actions = of_sequence.chain(validate.unique.iter_mut().map(|rule| &mut rule.on_conflict));
        actions
            .filter(|action| **action != BrokenRuleAction::DeadLetter)
            .for_each(|action| *action = BrokenRuleAction::Ignore);
    }
    pipeline
}

struct ReplayParts {
    source: SourceFactory,
    /// The position to start from; `None` for the start of the log that is kept.
    from: Option<Position>,
    filter: Option<ReplayFilter>,
    events: PastEventSelection,
    refused: Arc<DeadLetteredEvents>,
    /// The target of `--to`, and the pipeline with its own destinations.
    redirect: Option<(String, Box<Pipeline>)>,
    /// `None` for a dry run.
    sink: Option<SinkFactory>,
    mark: ReplayRecordChanges,
    guard: Option<Arc<NewerRecordGuard>>,
    notes: Option<Arc<DeliveryNotes>>,
    status: Arc<PipelineStatus>,
}

impl PartsFactory for ReplayParts {
    type Store = NullCheckpointStore;
    type Sink = ReplaySink;

    fn open_checkpoint_store(&self) -> Result<NullCheckpointStore, CheckpointError> {
        Ok(NullCheckpointStore(self.from.clone()))
    }

    fn create_processor_chain(&self, pipeline: &Pipeline) -> ProcessorChain {
        let mut chain = self
            .events
            .create_processor_chain(pipeline, Some(Arc::clone(&self.refused)));
        if let Some((to, original)) = &self.redirect {
            chain.set_encoding_topic_override(to, original);
        }
        chain
    }

    fn delivery_notes(&self) -> Option<Arc<DeliveryNotes>> {
        self.notes.clone()
    }

    fn create_sink(&self, _sink_index: SinkIndex, acks: Acks) -> Result<ReplaySink, SinkError> {
        let target = self
            .sink
            .as_ref()
            .map(|sink| sink.create_sink(acks.clone(), &self.status));
        Ok(ReplaySink {
            target: target.transpose()?.map(Box::new),
            acks,
            changes: self.mark.clone(),
            guard: self.guard.clone(),
        })
    }

    async fn run_source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches.set_replay_filter_if_unset(self.filter.as_ref());
        self.source.run(options, log).await
    }
}
