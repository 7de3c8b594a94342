//! The order of a connection's start, for every database, and for `run` and `check` alike:
//!
//! ```text
//! peek → lock → fence and load → traces → choose → prepare → inspect → decide → open → first start → rows, if due → read
//! ```
//!
//! [`plan_start`] has the steps up to the decision, and [`SourceConnection`] takes the later ones. `check` runs
//! `plan_start` without the lock, and stops there. The rules are in `source/start/decision.rs`, and a database takes part as
//! a [`LogServer`].

use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_backfill::{Backfill, DecidedRefill, Rows};
use tailpost_core::position::Checkpoint;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_source::contract::{Source, StreamRequest};
use tailpost_source::ownership::EarlierRuns;
use tailpost_source::ownership::waiting_rows::StartPoint;
use tailpost_source::start::{
    AcceptedGap, LoadedPast, LogServer, ReadTerms, StartPlan, StartTerms, StreamPurpose, WaitingRows,
};
use tailpost_source::{LogChannel, PipelineIdentity, PositionOrTraces, RecoveryOverride, SourceError};

use super::store_lock::StoreLock;

/// One connection of a reader to its source.
pub struct SourceConnection<'a> {
    pub identity: &'a PipelineIdentity,
    pub request: StreamRequest,
    pub flag: RecoveryOverride,
    /// The gap that only the last stream has shown. `--accept-gap` or a refill may now pass it.
    pub refusal: Option<Diagnosis>,
    /// The refill that this connection begins.
    pub refill: Option<Box<DecidedRefill>>,
    pub rows: &'a dyn Rows,
    pub store_lock: &'a mut StoreLock,
    pub log: &'a mut LogChannel,
}

/// The reason why a connection has ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionEnd {
    /// The reader was stopped, or has reached the end of the log.
    Finished,
    /// A backfill has sent all its rows, so the next connection must read the log.
    RowsSent,
}

enum StartMode<'m, 'a> {
    Run(&'m mut SourceConnection<'a>),
    Check(&'m PositionOrTraces, &'m mut Vec<Finding>),
    /// The checkpoint's store cannot be read, so only a start without any past may go on.
    Reserve(&'m PositionOrTraces, &'m StreamRequest),
}

struct OpenStream<S: LogServer> {
    stream: S::Stream,
    start: Checkpoint,
    plan: StartPlan,
    owes_rows: bool,
}

/// Takes the steps up to the decision. Returns `None` to `check` if a running instance makes a prediction meaningless,
/// and to a reservation if the pipeline has a past.
async fn plan_start<S: LogServer>(
    server: &mut S,
    identity: &PipelineIdentity,
    mut mode: StartMode<'_, '_>,
) -> Result<Option<(StartPlan, S::Start)>, SourceError> {
    let (checkpoint, traces, flag, refusal) = match &mut mode {
        StartMode::Check(loaded, _) | StartMode::Reserve(loaded, _) => (
            loaded.from.clone(),
            loaded.traces.found.clone(),
            RecoveryOverride::Nothing,
            None,
        ),
        StartMode::Run(run) => {
            // The peek comes first, because the checkpoint's pipeline may be another one with the same name, which needs the
            // lock. If the store fails here, the load waits for it, and reports what is wrong with it.
            if identity.is_peek_due(run.log) {
                let peeked = identity.peek_checkpoint().await;
                if let Some(saved) = &peeked {
                    reject_foreign_checkpoint(server, identity, saved, run.flag).await?;
                }
                identity.note_peek(peeked.is_some());
            }
            // The lock comes before the load, because the load fences every other instance off.
            server.lock(identity.known_past(run.log), run.log).await?;
            run.store_lock.acquire(identity, run.log).await?;
            if !run.log.is_start_position_known() {
                run.log.source_handle.set_starting();
            }
            let loading = server.await_checkpoint(Box::pin(identity.load_start_position(run.log)), &run.request);
            let loaded = run.store_lock.keep_during(loading).await?;
            (loaded.from, loaded.traces.found, run.flag, run.refusal.clone())
        }
    };

    let (mut runs, mut obstacle) = (EarlierRuns::default(), None);
    if checkpoint.is_none() && !identity.is_temporary_reader() {
        let on_server = server.query_traces().await?;
        runs = identity.classify_earlier_runs(traces, on_server, server.slot());
        obstacle = server.compare_traces(&mut runs).await?;
    }
    let approved = identity.check_pipeline_may_start(server.slot(), checkpoint.as_ref(), &runs, flag)?;
    let past = LoadedPast {
        checkpoint,
        runs,
        has_slots: server.slot().is_some(),
        obstacle,
        refusal,
    };
    let terms = StartTerms::choose::<S::Position>(identity, approved, past)?;

    let new_slot = server.new_slot_point(&terms.wanted);
    let is_new = terms.wanted.is_first_start && terms.wanted.has_no_past();
    match &mut mode {
        StartMode::Run(run) => {
            // A refill needs the trace's position too, so it counts before any gap is found.
            if let Some((position, notice)) = terms
                .wanted
                .checkpoint
                .as_ref()
                .zip(terms.wanted.describe_continuation())
            {
                tracing::warn!(%position, "{notice}");
                run.log.batches.last = Some(position.clone());
            }
            if is_new {
                let judging = server.keep_lock_during(Box::pin(identity.judge_first_start(&StartPoint::Anywhere)));
                run.store_lock.keep_during(judging).await??;
            }
            if let Some(point) = &new_slot {
                WaitingRows::decide(identity.judge_first_start(point).await, terms.applied_flag())?;
            }
            server.prepare(&terms.wanted, &run.request).await?;
        }
        StartMode::Reserve(..) if !is_new => return Ok(None),
        StartMode::Reserve(_, request) => {
            if let Some(point) = &new_slot {
                identity.judge_first_start(point).await?;
            }
            server.prepare(&terms.wanted, request).await?;
        }
        StartMode::Check(_, findings) => {
            findings.extend(terms.findings());
            if is_new && let Err(refusal) = identity.judge_first_start(&StartPoint::Anywhere).await {
                findings.push(Finding::bad("first start", refusal.diagnosis()));
            }
            if let Some(point) = &new_slot {
                findings.extend(check_first_start(identity, point).await);
            }
            if server.check_wanted(&terms.wanted, findings).await?.is_break() {
                return Ok(None);
            }
        }
    }

    let mut gaps = Vec::new();
    let found = server.inspect(&terms.wanted, &mut gaps).await;
    terms.decide(gaps, found, Timestamp::now().as_microsecond()).map(Some)
}

impl SourceConnection<'_> {
    /// Starts a stream, and reads it for the reader or for a backfill that is due.
    pub async fn run<S: Source>(mut self, source: &S) -> Result<ConnectionEnd, SourceError> {
        let (identity, stop) = (self.identity, self.log.stop.clone());
        let source_handle = self.log.source_handle.clone();
        let may_be_first = !identity.is_temporary_reader() && !identity.known_past(self.log).has_checkpoint;
        let mut opening: BoxFuture<'_, _> = Box::pin(self.open_on_any_server(source));
        if may_be_first {
            opening = source.watch_first_start(opening, &source_handle);
        }
        // A stop may cancel the start, because it has handed nothing over yet.
        let opened = tokio::select! {
            biased; // a stop also hides an error of the start
            () = stop.cancelled() => None,
            opened = opening => Some(opened?),
        };
        let Some((server, open)) = opened else {
            if self.store_lock.is_requested() {
                self.log.close_and_await_last_checkpoint().await;
            }
            return Ok(ConnectionEnd::Finished);
        };

        let (request, log, store_lock) = (&self.request, self.log, self.store_lock);
        let OpenStream {
            stream, start, plan, ..
        } = open;
        log.begin_stream(&start, &plan);
        let gap = plan.gap.as_ref().filter(|_| !plan.applied_flag().is_refill());
        let mut terms = ReadTerms {
            purpose: if identity.is_temporary_reader() {
                StreamPurpose::TemporaryReader
            } else {
                StreamPurpose::Pipeline
            },
            ends_at_log_end: request.once,
            room_timeout: request.stall_timeout,
            start_message: identity.stream_start_message(&source_handle),
            gap: gap.map(|gap| AcceptedGap::Log {
                gap: gap.cause().to_owned(),
                position: start.position.to_string(),
            }),
        };
        let Some((backfill, mut log_of_backfill)) =
            Backfill::begin_if_due(&request.backfill, &plan, &start, open.owes_rows, self.refill, log)
        else {
            store_lock.keep_during(server.read(stream, terms, request, log)).await?;
            return Ok(ConnectionEnd::Finished);
        };
        // A backfill may leave its stream waiting while it prepares, and watches the sink itself.
        (terms.purpose, terms.ends_at_log_end, terms.room_timeout) = (StreamPurpose::Backfill, false, Duration::MAX);
        // The end of this future drops the channel, which tells the backfill that the lock is lost.
        let reading = async move {
            let reading = server.read(stream, terms, request, &mut log_of_backfill);
            store_lock.keep_during(reading).await
        };
        let sending = backfill.run(self.rows, &request.backfill, request.stall_timeout);
        let (read, has_sent_all) = tokio::join!(biased; reading, sending);
        Ok(if read.and(has_sent_all)? {
            ConnectionEnd::RowsSent
        } else {
            ConnectionEnd::Finished
        })
    }

    async fn open_on_any_server<S: Source>(
        &mut self,
        source: &S,
    ) -> Result<(S::Server, OpenStream<S::Server>), SourceError> {
        let mut server = source.connect(self.identity.profile()).await?;
        loop {
            match Box::pin(self.open(&mut server)).await {
                Ok(open) => return Ok((server, open)),
                Err(error) => server = server.fall_back(error, self.log).await?,
            }
        }
    }

    async fn open<S: LogServer>(&mut self, server: &mut S) -> Result<OpenStream<S>, SourceError> {
        let identity = self.identity;
        let planned = Box::pin(plan_start(server, identity, StartMode::Run(self))).await?;
        let (plan, found) = planned.expect("only a check ends before the decision");
        let (wanted, request) = (&plan.wanted, &self.request);
        request.report.note_start(wanted.checkpoint.is_none());
        let opening = server.open(&found, &plan, request, self.log);
        let (mut stream, start) = self.store_lock.keep_during(opening).await?;

        // The rows are judged only now that the position is fixed, so that no row falls between the two.
        if wanted.is_first_start {
            let answer = server.describe_first_start(&found, wanted).await?;
            if let Some(point) = &answer.point {
                let judging = server.keep_lock_during(Box::pin(identity.judge_first_start(point)));
                let rows = WaitingRows::decide(self.store_lock.keep_during(judging).await?, plan.applied_flag())?;
                identity.set_owes_waiting_rows(matches!(rows, WaitingRows::Owed));
                if let WaitingRows::GivenUp(gap) = rows {
                    gap.report(&request.source_handle);
                }
            }
            if let Some(notice) = answer.notice {
                tracing::warn!("{notice}");
            }
        }
        let applying = Box::pin(identity.apply_plan(&plan, &request.source_handle));
        server.keep_lock_during(applying).await?;
        let owes_rows = wanted.checkpoint.is_none() && identity.owes_waiting_rows();
        server.announce_start(&mut stream, owes_rows).await?;
        Ok(OpenStream {
            stream,
            start,
            plan,
            owes_rows,
        })
    }
}

/// Predicts a start for `tailpost check`, and changes nothing. Returns `None` if a running instance prevents a prediction.
///
/// # Errors
/// Returns the error with which the start would halt.
pub async fn predict_start<S: LogServer>(
    server: &mut S,
    identity: &PipelineIdentity,
    loaded: &PositionOrTraces,
    findings: &mut Vec<Finding>,
) -> Result<Option<StartPlan>, SourceError> {
    let Some((plan, found)) = Box::pin(plan_start(server, identity, StartMode::Check(loaded, findings))).await? else {
        return Ok(None);
    };
    if plan.wanted.is_first_start && server.new_slot_point(&plan.wanted).is_none() {
        let answer = server.describe_first_start(&found, &plan.wanted).await?;
        findings.extend(answer.notice.map(|notice| Finding::warning("first start", notice)));
        if let Some(point) = &answer.point {
            findings.extend(check_first_start(identity, point).await);
        }
    }
    server.check_stream(&found, &plan, findings).await?;
    Ok(Some(plan))
}

/// Makes the server keep its log from now on, for a pipeline that cannot read its checkpoint's store yet. Does nothing if the
/// server has the pipeline's slot, or if a trace shows an earlier run.
pub(super) async fn reserve_position<S: LogServer>(
    server: &mut S,
    identity: &PipelineIdentity,
    request: &StreamRequest,
) -> Result<(), SourceError> {
    if !server.lacks_slot() {
        return Ok(());
    }
    let loaded = identity.position_or_earlier_run_traces(None).await;
    match Box::pin(plan_start(server, identity, StartMode::Reserve(&loaded, request))).await? {
        Some((_, found)) => server.create_slot_early(&found, request).await,
        None => Ok(()),
    }
}

/// Fails if the checkpoint is plainly another pipeline's or another server's, unless the flag passes that.
pub(super) async fn reject_foreign_checkpoint<S: LogServer>(
    server: &mut S,
    identity: &PipelineIdentity,
    saved: &Checkpoint,
    flag: RecoveryOverride,
) -> Result<(), SourceError> {
    let approved = identity.check_pipeline_may_start(server.slot(), Some(saved), &EarlierRuns::default(), flag)?;
    if approved.recovery != RecoveryOverride::FromSlot
        && let Ok(position) = S::Position::try_from(saved.log_position().into())
        && let Some(obstacle) = server.recognise(&position).await?
    {
        obstacle.pass(approved.recovery)?;
    }
    Ok(())
}

async fn check_first_start(identity: &PipelineIdentity, point: &StartPoint) -> Option<Finding> {
    const SUBJECT: &str = "existing rows";
    match identity.judge_first_start(point).await {
        Ok(rows) => Some(Finding::good(SUBJECT, format!("the first start sends {}", rows?))),
        Err(error) => Some(Finding::bad(SUBJECT, error.diagnosis())),
    }
}
