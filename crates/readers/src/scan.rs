//! Reads events and builds their records, but sends nothing. The caller gets each event with the processors' result.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_config::{ErrorPolicies, ErrorPolicy, Pipeline, ProcessorConfig, QueueTarget};
use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{Checkpoint, EventPosition, Position, RowIdentity};
use tailpost_core::receipt::DeliveryReceipt;
use tailpost_core::record::Record;
use tailpost_core::record::encoded::RecordPart;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_core::skip::SkipReason;
use tailpost_encoding::registry::SchemaRequest;
use tailpost_factories::sources;
use tailpost_factories::sources::TemporaryPublication;
use tailpost_processors::{EventProblem, ProcessError, ProcessorChain};
use tailpost_schema_registry::{RegistryError, SchemaFetcher};
use tailpost_source::SourceError;
use tailpost_source::contract::TemporaryReaderStart;
use tokio::time::timeout;

use super::direct_source::{DirectSource, ReadUntil, SourcePlan};
use super::isolation::pipeline_without_side_effects;
use super::past_events::{PastEventReader, PastEventSelection, ReplayOrigin, pipeline_for_replay};
use super::schemas::{ProcessedEvent, process_to_end};

const COMMAND: &str = "verify";
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a call waits for events.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error, Failure)]
pub enum ScanError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("the schema registry gave no answer within {REGISTRY_TIMEOUT:?}")]
    SilentRegistry,
}

pub struct ScannedEvent {
    pub id: String,
    pub position: EventPosition,
    /// The time of the commit, or of the row, in microseconds since 1970.
    pub time_us: i64,
    pub is_before_checkpoint: bool,
    /// Whether the event meets `--where` and `--id`.
    pub is_wanted: bool,
    pub outcome: ScanOutcome,
    /// `None` unless only the rows that the cleanup keeps are read.
    pub kept_row: Option<Arc<DeliveryReceipt>>,
    /// The event's `message` in the sink's `key_encoding` and `encoding`.
    pub encoding_messages: [Option<String>; 2],
}

pub enum ScanOutcome {
    Record(Record),
    /// The filter with this id drops the event.
    Filtered(Arc<str>),
    Refused(Box<ProcessError>, ErrorPolicy),
}

pub struct EventScan {
    source: DirectSource,
    chain: ProcessorChain,
    lookups: SchemaFetcher,
    policies: ErrorPolicies,
    has_filters: bool,
    /// `None` if only events after the checkpoint are read.
    past: Option<PastEventSelection>,
    /// A row can hold several events.
    last_unpublished_row: Option<RowIdentity>,
    publication: Option<TemporaryPublication>,
    first_time_us: Option<i64>,
    /// The number of events that were read, wanted or not.
    pub read_count: u64,
    /// The part of the range that was read, from 0 to 1.
    pub fraction: Option<f64>,
}

/// Reads the binlog or oplog from its beginning, until it has had more selected events than `count`.
pub fn has_log_more_events(pipeline: &Pipeline, count: u64) -> BoxFuture<'static, Result<bool, SourceError>> {
    let mut reader = pipeline_without_side_effects(pipeline.clone(), COMMAND, &TemporaryReaderStart::GivenStart);
    reader.source.set_start_to_earliest();
    let mut source = DirectSource::start(&reader, COMMAND, SourcePlan::whole_log_from(None), ReadUntil::LogEnd);
    Box::pin(async move {
        let mut found = 0;
        while let Some(batch) = source.next_batch().await? {
            found += batch.events.len() as u64;
            if found > count {
                return Ok(true);
            }
        }
        Ok(false)
    })
}

impl EventScan {
    pub fn open_past_events(pipeline: &Pipeline, events: PastEventSelection) -> Self {
        let reader = pipeline_for_replay(pipeline.clone(), COMMAND, &events.origin);
        // Without ids, another event's record can be taken for a wanted one. In Redis, it shows the age of a stream.
        let mut outboxes = pipeline.processors.iter().filter_map(ProcessorConfig::as_outbox);
        let needs_unwanted_events = outboxes.any(|outbox| outbox.header_names.event_id.is_none())
            || matches!(pipeline.sink.queue_target(), Some(QueueTarget::Redis(_)));
        let scan = if needs_unwanted_events {
            PastEventReader::ScanWithUnwantedEvents
        } else {
            PastEventReader::Scan
        };
        let plan = events.plan_source(&reader, scan);
        let source = DirectSource::start(&reader, COMMAND, plan, ReadUntil::LogEnd);
        Self {
            chain: events.create_processor_chain(&reader, None),
            past: Some(events),
            ..Self::new(pipeline, source)
        }
    }

    /// Reads from the checkpoint to the present end of the log.
    pub fn open_unpublished_events(pipeline: &Pipeline, checkpoint: Checkpoint) -> Self {
        let reader = pipeline_without_side_effects(pipeline.clone(), COMMAND, &TemporaryReaderStart::Checkpoint);
        let plan = SourcePlan::whole_log_from(Some(checkpoint));
        Self::new(&reader, DirectSource::start(&reader, COMMAND, plan, ReadUntil::LogEnd))
    }

    /// Reads from the position in the file's `start` to the present end of the log.
    pub fn open_events_of_first_start(pipeline: &Pipeline) -> Self {
        let reader = pipeline_without_side_effects(pipeline.clone(), COMMAND, &TemporaryReaderStart::GivenStart);
        let plan = SourcePlan::whole_log_from(None);
        Self::new(&reader, DirectSource::start(&reader, COMMAND, plan, ReadUntil::LogEnd))
    }

    /// Counts the selected events that the log has after the checkpoint, except those that the file skips.
    pub async fn count_waiting_events(pipeline: &Pipeline, events: PastEventSelection) -> Result<u64, ScanError> {
        let range = events.times;
        let mut scan = Self::open_unpublished_events(pipeline, events.published.clone());
        scan.chain =
            events.create_processor_chain(&pipeline_for_replay(pipeline.clone(), COMMAND, &events.origin), None);
        (scan.past, scan.policies) = (Some(events), pipeline.errors);
        let is_waiting = |event: &&ScannedEvent| {
            let is_skipped = matches!(
                event.outcome,
                ScanOutcome::Filtered(_) | ScanOutcome::Refused(_, ErrorPolicy::Skip)
            );
            event.is_wanted && !event.is_before_checkpoint && !is_skipped && range.contains(event.time_us)
        };
        let mut count = 0;
        while let Some(events) = scan.next_events().await? {
            count += events.iter().filter(is_waiting).count() as u64;
        }
        Ok(count)
    }

    /// Follows the log from its present end. The caller must call [`Self::close`].
    pub async fn open_new_events(pipeline: &Pipeline) -> Result<Self, ScanError> {
        let mut reader = pipeline_without_side_effects(pipeline.clone(), COMMAND, &TemporaryReaderStart::LogEnd);
        let publication = sources::create_temporary_publication(&pipeline.source, &mut reader.source).await?;
        let source = DirectSource::start(&reader, COMMAND, SourcePlan::whole_log_from(None), ReadUntil::Dropped);
        Ok(Self {
            publication,
            ..Self::new(&reader, source)
        })
    }

    fn new(pipeline: &Pipeline, source: DirectSource) -> Self {
        Self {
            source,
            chain: ProcessorChain::with_event_metadata(pipeline, Arc::default()),
            lookups: SchemaFetcher::without_refresher(),
            policies: pipeline.errors,
            has_filters: pipeline
                .processors
                .iter()
                .any(|processor| matches!(processor, ProcessorConfig::Filter(_))),
            past: None,
            last_unpublished_row: None,
            publication: None,
            first_time_us: None,
            read_count: 0,
            fraction: None,
        }
    }

    pub fn has_started(&self) -> bool {
        self.source.handles.stream_start_count() > 0
    }

    /// The reasons why events of the selected tables may not have reached this reader.
    pub fn reasons_events_may_be_missing(&self) -> Vec<Diagnosis> {
        self.source.handles.uncaptured_tables()
    }

    pub async fn close(self) {
        drop(self.source);
        if let Some(publication) = self.publication {
            publication.remove().await;
        }
    }

    /// The next events, or an empty list after a short wait. `None` at the end.
    pub async fn next_events(&mut self) -> Result<Option<Vec<ScannedEvent>>, ScanError> {
        let Ok(batch) = timeout(POLL_TIMEOUT, self.source.next_batch()).await else {
            return Ok(Some(Vec::new()));
        };
        let Some(batch) = batch? else { return Ok(None) };
        if let (Some(past), Some(last)) = (&self.past, batch.events.last()) {
            let first_us = *self.first_time_us.get_or_insert(last.commit_time_us);
            let since_first = |time_us: i64| time_us.saturating_sub(first_us).max(1) as f64;
            let of_time = since_first(last.commit_time_us) / since_first(past.times.until.as_microsecond());
            self.fraction = backfill_fraction_done(&batch.end).or(Some(of_time));
        }
        self.read_count += batch.events.len() as u64;
        let mut scanned = Vec::with_capacity(batch.events.len());
        for event in batch.events {
            scanned.extend(self.run_processors(event).await?);
        }
        self.source.confirm(batch.end);
        Ok(Some(scanned))
    }

    /// `None` if the event is only the UPDATE or DELETE of an outbox row.
    async fn run_processors(&mut self, event: ChangeEvent) -> Result<Option<ScannedEvent>, ScanError> {
        let position = event.position.clone();
        let time_us = event.commit_time_us;
        let is_before_checkpoint = self.is_before_checkpoint(&position);
        let origin = self.past.as_ref().map(|past| &past.origin);
        let reads_kept_rows = matches!(origin, Some(ReplayOrigin::Rows { kept: Some(_), .. }));
        let kept_row = event.receipt.as_ref().filter(|_| reads_kept_rows).cloned();
        let unfiltered = self.has_filters.then(|| event.clone());
        let fetch = async |request: &SchemaRequest| {
            let asking = self
                .lookups
                .wait_for_answer(Some(request), time_us, self.source.handles.leading());
            let answer = timeout(REGISTRY_TIMEOUT, asking).await;
            answer.map_err(|_| ScanError::SilentRegistry)?.map_err(ScanError::from)
        };
        let (id, outcome) = match process_to_end(&mut self.chain, event, fetch).await? {
            ProcessedEvent::Record(record) => (
                record.metadata.as_ref().map(|metadata| metadata.event_id.clone()),
                ScanOutcome::Record(record),
            ),
            ProcessedEvent::Skipped(SkipReason::Filtered) => {
                let metadata = unfiltered.and_then(|event| self.chain.predict_partial_record(&event).metadata);
                let filter = self.chain.take_id_of_filter_that_dropped_event().unwrap_or_default();
                (
                    metadata.map(|metadata| metadata.event_id),
                    ScanOutcome::Filtered(filter),
                )
            }
            ProcessedEvent::Refused(mut error) => {
                let policy = error.policy(&self.policies);
                if matches!(*error.problem, EventProblem::Updated { .. }) && policy != ErrorPolicy::Halt {
                    return Ok(None);
                }
                (
                    error.partial_record.metadata.take().map(|metadata| metadata.event_id),
                    ScanOutcome::Refused(Box::new(error), policy),
                )
            }
            ProcessedEvent::Skipped(_) => return Ok(None),
        };
        let id = id.unwrap_or_else(|| position.to_string());
        let error = match &outcome {
            ScanOutcome::Refused(error, _) => Some(&**error),
            ScanOutcome::Record(_) | ScanOutcome::Filtered(_) => None,
        };
        let is_wanted = self.chain.is_event_wanted(id.as_bytes(), error);
        Ok(Some(ScannedEvent {
            id,
            position,
            time_us,
            is_before_checkpoint,
            is_wanted,
            outcome,
            kept_row,
            encoding_messages: [RecordPart::Key, RecordPart::Value].map(|part| self.chain.last_message_type_name(part)),
        }))
    }

    fn is_before_checkpoint(&mut self, position: &EventPosition) -> bool {
        let Some(past) = &self.past else { return false };
        let EventPosition::Backfill(row) = position.whole_change_position() else {
            return past.published.is_at_or_past_event(position);
        };
        if past.tally.lock_findings().unpublished_rows.remove(&row.identity) {
            self.last_unpublished_row = Some(row.identity);
        }
        self.last_unpublished_row != Some(row.identity)
    }
}

/// `None` for a position in the log, and until the rows are counted.
fn backfill_fraction_done(position: &Position) -> Option<f64> {
    let backfill = position.backfill_position()?;
    Some(backfill.rows as f64 / backfill.total?.max(1) as f64)
}
