//! The driver of a start, over a source that only records its steps. No rule of a real database is tested here.

mod without_servers;

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_backfill::preflight::ExistingRowsCheck;
use tailpost_backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use tailpost_backfill::{Backfill, RowSampler, Rows, Snapshot};
use tailpost_config::SourceConfig;
use tailpost_core::position::{Checkpoint, History, Lsn, Position, PostgresPosition, SlotIdentity};
use tailpost_core::report::finding::Finding;
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::contract::{Source, StreamRequest};
use tailpost_source::error::Remedies;
use tailpost_source::ownership::EarlierRuns;
use tailpost_source::ownership::waiting_rows::{OutboxWithRows, StartPoint};
use tailpost_source::start::{
    FirstStartAnswer, LogServer, ReadTerms, ReaderPast, ReaderProfile, StartObstacle, StartPlan, StreamPurpose,
    WantedPosition, WantedStart,
};
use tailpost_source::{LogChannel, PositionOrTraces, SourceError};
use tailpost_state::earlier_runs::{EarlierRunSearch, EarlierRunTrace, FoundTraces, TraceReader};

const LOG_END: u64 = 1000;
const POINT: StartPoint = StartPoint::NewSlot { is_latest: false };

thread_local! {
    /// The judge of a first start is a plain function, so the steps are recorded for the test's thread.
    static STEPS: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
    /// The checkpoint at which the last stream began.
    static OPENED_AT: RefCell<Option<Checkpoint>> = const { RefCell::new(None) };
}

fn record(step: &'static str) {
    STEPS.with_borrow_mut(|steps| steps.push(step));
}

fn refusal(cause: &str) -> SourceError {
    SourceError::Refused {
        cause: cause.to_owned(),
        remedies: Remedies::default(),
    }
}

/// A server whose log reaches from `oldest` to [`LOG_END`].
#[derive(Clone)]
struct FakeServer {
    id: u64,
    oldest: u64,
    /// A slot that does not exist yet.
    slot: Option<SlotIdentity>,
}

impl Source for FakeServer {
    type Server = Self;

    fn connect<'a>(&'a self, _reader: &'a Arc<ReaderProfile>) -> BoxFuture<'a, Result<Self, SourceError>> {
        Box::pin(async { Ok(self.clone()) })
    }
}

#[async_trait]
impl LogServer for FakeServer {
    type Position = PostgresPosition;
    type Start = u64;
    type Stream = ();

    fn slot(&self) -> Option<&SlotIdentity> {
        self.slot.as_ref()
    }

    async fn recognise(&mut self, saved: &PostgresPosition) -> Result<Option<StartObstacle>, SourceError> {
        Ok((saved.system_identifier != self.id).then(|| StartObstacle::Foreign(refusal("another server"))))
    }

    async fn lock(&mut self, _past: ReaderPast, _log: &LogChannel) -> Result<(), SourceError> {
        record("lock");
        Ok(())
    }

    async fn await_checkpoint(
        &mut self,
        loading: BoxFuture<'_, Result<PositionOrTraces, SourceError>>,
        _request: &StreamRequest,
    ) -> Result<PositionOrTraces, SourceError> {
        loading.await
    }

    async fn compare_traces(&mut self, _runs: &mut EarlierRuns) -> Result<Option<StartObstacle>, SourceError> {
        record("traces");
        Ok(None)
    }

    fn new_slot_point(&self, wanted: &WantedStart) -> Option<StartPoint> {
        (self.slot.is_some() && wanted.is_first_start).then_some(POINT)
    }

    async fn prepare(&mut self, _wanted: &WantedStart, _request: &StreamRequest) -> Result<(), SourceError> {
        record("prepare");
        Ok(())
    }

    async fn check_wanted(&mut self, _: &WantedStart, _: &mut Vec<Finding>) -> Result<ControlFlow<()>, SourceError> {
        Ok(ControlFlow::Continue(()))
    }

    async fn inspect(
        &mut self,
        wanted: &WantedStart,
        gaps: &mut Vec<SourceError>,
    ) -> Result<(u64, History), SourceError> {
        record("inspect");
        let saved = wanted.saved_position::<PostgresPosition>();
        if let Some(saved) = &saved {
            if saved.system_identifier != self.id {
                return Err(refusal("another server"));
            }
            gaps.extend((saved.base.0 < self.oldest).then(|| refusal("purged")));
        }
        let start = match saved {
            _ if wanted.position == WantedPosition::LogEnd => LOG_END,
            Some(saved) if !wanted.is_refused => saved.base.0.max(self.oldest),
            _ => self.oldest,
        };
        let history = wanted.checkpoint.as_ref().map(|saved| saved.history.clone());
        Ok((start, history.unwrap_or_default()))
    }

    async fn open(
        &mut self,
        start: &u64,
        plan: &StartPlan,
        _request: &StreamRequest,
        _log: &mut LogChannel,
    ) -> Result<((), Checkpoint), SourceError> {
        record("open");
        let start = plan
            .history
            .at(Position::Postgres(PostgresPosition::at_lsn(self.id, 1, Lsn(*start))));
        OPENED_AT.set(Some(start.clone()));
        Ok(((), start))
    }

    async fn check_stream(
        &mut self,
        start: &u64,
        _: &StartPlan,
        findings: &mut Vec<Finding>,
    ) -> Result<(), SourceError> {
        findings.push(Finding::good("position", start.to_string()));
        Ok(())
    }

    async fn describe_first_start(&mut self, _: &u64, _: &WantedStart) -> Result<FirstStartAnswer, SourceError> {
        Ok(FirstStartAnswer {
            point: Some(POINT),
            notice: None,
        })
    }

    async fn announce_start(&mut self, _stream: &mut (), _owes_rows: bool) -> Result<(), SourceError> {
        record("announce");
        Ok(())
    }

    async fn read(self, (): (), terms: ReadTerms, _: &StreamRequest, log: &mut LogChannel) -> Result<(), SourceError> {
        terms.report_gap(&log.source_handle);
        if terms.purpose == StreamPurpose::Backfill {
            record("read-for-rows");
            log.stop.cancelled().await;
        } else {
            record("read");
        }
        Ok(())
    }
}

/// The pipeline's shared store, and the traces that a search finds.
#[derive(Debug, Clone, Default)]
struct FakeStore {
    checkpoint: Option<Checkpoint>,
    traces: Vec<EarlierRunTrace>,
}

impl TraceReader for FakeStore {
    fn find_traces<'a>(&self, _search: &'a EarlierRunSearch) -> BoxFuture<'a, FoundTraces> {
        let (found, unread) = (self.traces.clone(), Vec::new());
        Box::pin(async { FoundTraces { found, unread } })
    }

    fn peek_checkpoint<'a>(&self, _search: &'a EarlierRunSearch) -> BoxFuture<'a, Option<Checkpoint>> {
        record("peek");
        Box::pin(std::future::ready(self.checkpoint.clone()))
    }

    fn read_checkpoint_file(&self, _path: &Path) -> Option<Checkpoint> {
        None
    }
}

/// These rows end a backfill at its snapshot, with [`SourceError::Ended`].
struct FakeRows;

impl Rows for FakeRows {
    fn take_snapshot<'a: 'b, 'b>(
        &'a self,
        _plan: &'a BackfillPlan,
        _start: &'b Backfill<'_>,
    ) -> BoxFuture<'b, Result<Box<dyn Snapshot + 'a>, SourceError>> {
        record("rows");
        Box::pin(async { Err(SourceError::Ended) })
    }

    fn survey_gap<'a>(&'a self, _: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillSurvey, SourceError>> {
        panic!("a start decides no refill")
    }

    fn look_ahead<'a>(&'a self, _: PipelinePast<'a>) -> BoxFuture<'a, Result<RefillOutlook, SourceError>> {
        panic!("a start predicts no refill")
    }

    fn check_existing_rows<'a>(&'a self, _: ExistingRowsCheck<'a>) -> BoxFuture<'a, Result<(), SourceError>> {
        panic!("a start checks no rows")
    }

    fn survey_outboxes<'a>(
        &'a self,
        _: &'a SourceConfig,
        _: Timestamp,
        _: bool,
    ) -> BoxFuture<'a, Result<Vec<OutboxWithRows>, SourceError>> {
        panic!("only the judge of a first start surveys the outboxes")
    }

    fn open_sampler<'a: 'b, 'b>(
        &'b self,
        _: &'a SourceConfig,
    ) -> BoxFuture<'b, Result<Box<dyn RowSampler + 'a>, SourceError>> {
        panic!("a start samples no rows")
    }
}
