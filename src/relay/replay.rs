//! Sends published events again, beside the running pipeline. The replay has its own connection, lock and temporary slot,
//! and saves no checkpoint.

mod sink;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::parts::Parts;
use super::reach::SinkIndex;
use super::source_maker::SourceMaker;
use super::supervise::PipelineError;
use super::tail::{Nowhere, run_without_checkpoint, visitor, without_traces};
use crate::config::pipeline::{Condition, Demand, KeptTables, Literal, Test};
use crate::config::{ErrorPolicy, Filter, MysqlStart, Outbox, Pipeline, Processor, SourceConfig, Start};
use crate::model::acks::Acks;
use crate::model::position::{BackfillPosition, BareIds, BinlogPlace, Position};
use crate::model::status::{PipelineStatus, Totals};
use crate::processors::Chain;
use crate::sinks::{SinkError, SinkParts};
use crate::sources::backfill::{BackfillPurpose, RowReplay};
use crate::sources::{LogChannel, PublishedSpan, SourceError, SourceOptions, TimeRange};
use crate::stores::checkpoints::CheckpointError;

use sink::{ReplayMark, ReplaySink};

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
    pub(crate) is_dry_run: bool,
}

/// Where a replay finds its events.
#[derive(Debug)]
pub(crate) enum ReplayOrigin {
    /// The log that PostgreSQL keeps for the second slot.
    Slot,
    /// The binlog, from the start of this file.
    Binlog { file: String },
    /// The rows that the outbox tables still have.
    Rows { time_column: Option<String> },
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
    let pipeline = for_replay(pipeline, &request);
    let status = super::status_of(&pipeline);
    let (times, published) = (request.times, request.published);
    let bare_ids = published.read_by().map(|read_by| read_by.bare_ids.clone());
    let (purpose, from, span_of_log) = match request.origin {
        // A backfill leaves out the rows that the log has after its position, and those are the unpublished ones.
        ReplayOrigin::Rows { time_column } => {
            let from = Position::Backfill(Box::new(BackfillPosition::before(published.in_log().into())));
            (
                BackfillPurpose::Replay(Box::new(RowReplay {
                    times,
                    time_column,
                    order_by: Vec::new(),
                })),
                Some(from),
                None,
            )
        }
        ReplayOrigin::Slot | ReplayOrigin::Binlog { .. } => {
            (BackfillPurpose::None, None, Some(PublishedSpan { times, published }))
        }
    };
    let parts = ReplayParts {
        source: SourceMaker::new(visitor(&pipeline, "replay"), &pipeline.source, purpose),
        from,
        bare_ids: Arc::new(bare_ids.map(OnceLock::from).unwrap_or_default()),
        span: span_of_log,
        sink: (!request.is_dry_run).then(|| SinkParts::new(&pipeline, Path::new(""))),
        mark: ReplayMark::new(request.to.as_deref()),
        status: Arc::clone(&status),
    };
    run_without_checkpoint(parts, pipeline, &status, true, stop)
        .instrument(span)
        .await?;
    Ok(status.snapshot().totals)
}

/// Changes the pipeline so that it reads the wanted events, and stores nothing.
fn for_replay(pipeline: Pipeline, request: &ReplayRequest) -> Pipeline {
    let original_slot = match (&pipeline.source, &request.origin) {
        (SourceConfig::Postgres(source), ReplayOrigin::Slot) => Some(source.replay_slot()),
        (SourceConfig::Postgres(source), _) => Some(source.slot.clone()),
        (SourceConfig::Mysql(_), _) => None,
    };
    let mut pipeline = without_traces(pipeline, "replay");
    match (&mut pipeline.source, &request.origin) {
        (SourceConfig::Postgres(source), _) => (source.copy_of, source.start) = (original_slot, Start::Earliest),
        (SourceConfig::Mysql(source), ReplayOrigin::Binlog { file }) => {
            source.start = MysqlStart::File {
                file: file.clone(),
                position: BinlogPlace::FILE_START,
            };
        }
        (SourceConfig::Mysql(_), _) => {}
    }
    // An event that fails again already has its dead letter.
    pipeline.dead_letter = None;
    let errors = &mut pipeline.errors;
    for policy in [&mut errors.invalid, &mut errors.unroutable, &mut errors.rejected] {
        if *policy == ErrorPolicy::DeadLetter {
            *policy = ErrorPolicy::Skip;
        }
    }
    if request.to.is_some() {
        pipeline.route_everything();
    }
    pipeline.processors = with_conditions(std::mem::take(&mut pipeline.processors), &request.conditions);
    pipeline
}

/// Puts a filter before each outbox processor, and one at the end for ordinary tables.
fn with_conditions(processors: Vec<Processor>, conditions: &[(String, String)]) -> Vec<Processor> {
    let mut filtered = Vec::new();
    for mut processor in processors {
        match &mut processor {
            Processor::Outbox(outbox) => filtered.push(filter(conditions, Some(outbox))),
            // These rules compare with the events before, which the replay does not see.
            Processor::Validate(validate) => (validate.sequence, validate.unique) = (None, None),
            Processor::Filter(_) | Processor::Mask(_) => {}
        }
        filtered.push(processor);
    }
    filtered.push(filter(conditions, None));
    filtered
}

/// With `outbox`, the four standard names mean that processor's fields.
fn filter(conditions: &[(String, String)], outbox: Option<&Outbox>) -> Processor {
    let conditions = conditions.iter().map(|(name, text)| {
        let field = match (name.as_str(), outbox.map(|outbox| &outbox.columns)) {
            ("event_id", Some(columns)) => columns.event_id.name().unwrap_or(name),
            ("event_type", Some(columns)) => &columns.event_type,
            ("aggregate_type", Some(columns)) => &columns.aggregate_type,
            ("aggregate_id", Some(columns)) => &columns.aggregate_id,
            _ => name,
        };
        Condition {
            field: field.split('.').map(str::to_owned).collect(),
            test: Test::OneOf(vec![Literal::Text(text.clone())]),
        }
    });
    Processor::Filter(Box::new(Filter {
        id: "--where".to_owned(),
        tables: outbox.map(|outbox| outbox.tables.clone()).unwrap_or_default(),
        outboxes: outbox.is_some(),
        kept_tables: KeptTables::default(),
        operations: None,
        conditions: conditions.collect(),
        demand: Demand::All,
    }))
}

struct ReplayParts {
    source: SourceMaker,
    /// The position to start from; `None` for the start of the log that is kept.
    from: Option<Position>,
    /// The checkpoint's choice, so that a replayed event has the id of its first delivery.
    bare_ids: Arc<OnceLock<BareIds>>,
    /// `None` if the events come from rows.
    span: Option<PublishedSpan>,
    /// `None` for a dry run.
    sink: Option<SinkParts>,
    mark: ReplayMark,
    status: Arc<PipelineStatus>,
}

impl Parts for ReplayParts {
    type Store = Nowhere;
    type Sink = ReplaySink;

    fn store(&self) -> Result<Nowhere, CheckpointError> {
        Ok(Nowhere(self.from.clone()))
    }

    fn chain(&self, pipeline: &Pipeline) -> Chain {
        Chain::with_bare_ids(pipeline, Arc::clone(&self.bare_ids))
    }

    fn sink(&self, _sink_index: SinkIndex, acks: Acks) -> Result<ReplaySink, SinkError> {
        Ok(match &self.sink {
            Some(sink) => ReplaySink::Sending(Box::new(sink.make(acks, &self.status)?), self.mark.clone()),
            None => ReplaySink::Counting(acks),
        })
    }

    async fn source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches.keep_only(self.span.clone());
        self.source.run(options, log).await
    }
}
