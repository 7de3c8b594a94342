//! The steps of a start that only a database's adapter can take.

use std::ops::ControlFlow;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tailpost_core::position::{Checkpoint, History, Position, SlotIdentity};
use tailpost_core::report::finding::Finding;
use tailpost_state::earlier_runs::EarlierRunTrace;

use super::{ReadTerms, ReaderPast, StartObstacle, StartPlan, WantedStart};
use crate::contract::StreamRequest;
use crate::ownership::EarlierRuns;
use crate::ownership::waiting_rows::StartPoint;
use crate::{LogChannel, PositionOrTraces, SourceError};

/// The answer of [`LogServer::describe_first_start`].
#[derive(Debug, Default)]
pub struct FirstStartAnswer {
    /// Where the start begins; `None` if it need not decide about the events from before it.
    pub point: Option<StartPoint>,
    /// A warning for an operator who knows that the pipeline has run before.
    pub notice: Option<String>,
}

/// A connection to the server whose log a pipeline wants to read. The methods stand in the order of a start.
///
/// No method decides whether a gap is passed. Only `lock`, `prepare`, `open`, `create_slot_early`,
/// `announce_start` and `read` may change the server.
#[async_trait]
pub trait LogServer: Send + Sized {
    type Position: TryFrom<Position, Error = Position> + Send;
    /// The server's way to begin at the wanted position.
    type Start: Send + Sync;
    type Stream: Send;

    /// The slot that the pipeline would read; `None` on a server that keeps no position.
    fn slot(&self) -> Option<&SlotIdentity> {
        None
    }

    /// Whether the server keeps no log for the pipeline until it gets a slot.
    fn lacks_slot(&self) -> bool {
        false
    }

    /// Returns the obstacle if this position is plainly from another server.
    async fn recognise(&mut self, saved: &Self::Position) -> Result<Option<StartObstacle>, SourceError>;

    /// Takes the lock that keeps other instances out, if the server has one.
    async fn lock(&mut self, _past: ReaderPast, _log: &LogChannel) -> Result<(), SourceError> {
        Ok(())
    }

    /// Keeps the lock while the checkpoint is `loading`. An earlier answer of the server is void afterwards, because another
    /// instance may have saved a newer position.
    async fn await_checkpoint(
        &mut self,
        loading: BoxFuture<'_, Result<PositionOrTraces, SourceError>>,
        request: &StreamRequest,
    ) -> Result<PositionOrTraces, SourceError>;

    /// Lists the traces that the server itself keeps.
    async fn query_traces(&mut self) -> Result<Vec<EarlierRunTrace>, SourceError> {
        Ok(Vec::new())
    }

    /// Drops the traces of other servers. A server with slots also compares the slots with the remaining traces.
    async fn compare_traces(&mut self, runs: &mut EarlierRuns) -> Result<Option<StartObstacle>, SourceError>;

    /// Where a first start begins, if it must create a slot. Such a start is judged twice: a refusal must come before
    /// anything is created, and the new slot lacks the rows of the transactions for which it has waited.
    fn new_slot_point(&self, _wanted: &WantedStart) -> Option<StartPoint> {
        None
    }

    /// Refuses a setup that would lose events, and creates what the stream needs beside its position.
    async fn prepare(&mut self, _wanted: &WantedStart, _request: &StreamRequest) -> Result<(), SourceError> {
        Ok(())
    }

    /// Replaces `prepare` in `tailpost check`. It breaks if a running instance makes the later steps meaningless.
    async fn check_wanted(
        &mut self,
        wanted: &WantedStart,
        findings: &mut Vec<Finding>,
    ) -> Result<ControlFlow<()>, SourceError>;

    /// Finds the wanted position, and the part of the checkpoint's history that holds there. Adds each gap on the way to
    /// `gaps`, and returns the nearest start behind them.
    async fn inspect(
        &mut self,
        wanted: &WantedStart,
        gaps: &mut Vec<SourceError>,
    ) -> Result<(Self::Start, History), SourceError>;

    /// Starts the stream. Also returns the checkpoint at which it begins.
    async fn open(
        &mut self,
        start: &Self::Start,
        plan: &StartPlan,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(Self::Stream, Checkpoint), SourceError>;

    /// Replaces `open` while the checkpoint's store cannot be read. A later start takes the slot over.
    async fn create_slot_early(&mut self, _start: &Self::Start, _request: &StreamRequest) -> Result<(), SourceError> {
        Ok(())
    }

    /// Replaces `open` in `tailpost check`.
    async fn check_stream(
        &mut self,
        _start: &Self::Start,
        _plan: &StartPlan,
        _findings: &mut Vec<Finding>,
    ) -> Result<(), SourceError> {
        Ok(())
    }

    async fn describe_first_start(
        &mut self,
        start: &Self::Start,
        wanted: &WantedStart,
    ) -> Result<FirstStartAnswer, SourceError>;

    /// Awaits other work, on a server whose lock ends with an idle connection.
    async fn keep_lock_during<T: Send>(&mut self, work: BoxFuture<'_, T>) -> Result<T, SourceError> {
        Ok(work.await)
    }

    /// Shows other instances that the start is decided. `owes_rows` says whether it must still send the waiting rows.
    async fn announce_start(&mut self, _stream: &mut Self::Stream, _owes_rows: bool) -> Result<(), SourceError> {
        Ok(())
    }

    /// Follows a failed step. Returns the DSN's next server if the start may go on there, and otherwise the final error.
    async fn fall_back(self, error: SourceError, _log: &LogChannel) -> Result<Self, SourceError> {
        Err(error)
    }

    /// Sends the stream's batches until it is stopped, as [`Source`](crate::contract::Source) describes.
    async fn read(
        self,
        stream: Self::Stream,
        terms: ReadTerms,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(), SourceError>;
}
