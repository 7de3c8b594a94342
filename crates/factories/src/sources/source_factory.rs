//! Runs a source's connections one after another: the next one follows a backfill, or passes the gap at which the last has halted.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_backfill::{BeforeHalt, DecidedRefill, GapResponse, Rows, respond_to_halt};
use tailpost_config::SourceConfig;
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction};
use tailpost_facts::SourceHandle;
use tailpost_source::backfill_plan::{BackfillPlan, BackfillPurpose};
use tailpost_source::contract::{AcceptedGapEnd, LookedAhead, StreamRequest};
use tailpost_source::{
    LogChannel, PipelineIdentity, RecoveryOverride, SourceError, SourceOptions, TableCoverageReport,
};

use super::{ConnectionEnd, Database, SourceConnection, StoreLock, rows_of};

/// A source adapter, and the state that it keeps across connections.
pub struct SourceFactory {
    source: Box<dyn Database>,
    rows: Box<dyn Rows>,
    identity: PipelineIdentity,
    accepted: AcceptedGapEnd,
    looked_ahead: LookedAhead,
    report: TableCoverageReport,
    backfill: Arc<BackfillPlan>,
}

impl SourceFactory {
    pub fn new(identity: PipelineIdentity, source: &SourceConfig, purpose: BackfillPurpose) -> Self {
        Self {
            source: super::of(source),
            rows: rows_of(source),
            identity,
            accepted: AcceptedGapEnd::default(),
            looked_ahead: LookedAhead::default(),
            report: TableCoverageReport::default(),
            backfill: Arc::new(BackfillPlan {
                source: source.clone(),
                purpose,
            }),
        }
    }

    /// The source of `run --dev`, whose report outlasts it.
    pub(super) fn with_report(self, report: TableCoverageReport) -> Self {
        Self { report, ..self }
    }

    /// Like [`Self::run`], but returns each error as it is.
    pub async fn run_without_recovery(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches.set_outbox_fields(self.backfill.source.outbox_fields());
        Box::pin(self.backfill_then_stream(options, None, None, &mut StoreLock::default(), log)).await
    }

    pub fn identity(&self) -> &PipelineIdentity {
        &self.identity
    }

    /// Creates the slot of a pipeline that nothing shows to have run, although its checkpoint's store cannot be read.
    pub(crate) async fn reserve_position(&self, source_handle: SourceHandle) -> Result<(), SourceError> {
        let request = StreamRequest {
            stall_timeout: Duration::MAX,
            progress_timeout: Duration::MAX,
            once: false,
            again: false,
            source_handle,
            report: self.report.clone(),
            backfill: Arc::clone(&self.backfill),
            accepted: self.accepted.clone(),
            looked_ahead: self.looked_ahead.clone(),
        };
        self.source.reserve_position(&self.identity, &request).await
    }

    /// Runs the source until its connection ends, and goes on after a gap that it may refill.
    pub fn run<'a>(
        &'a self,
        options: SourceOptions,
        log: &'a mut LogChannel,
    ) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(async move {
            let mut lock = StoreLock::default();
            let result = self.run_connections(options, &mut lock, log).await;
            lock.release().await;
            result
        })
    }

    async fn run_connections(
        &self,
        mut options: SourceOptions,
        lock: &mut StoreLock,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        let source = &self.backfill.source;
        log.batches.set_outbox_fields(source.outbox_fields());
        log.batches.is_pipeline = !self.identity.is_temporary_reader();
        log.batches.records_horizons = log.batches.is_pipeline && source.events_without_rows().is_none();
        let mut may_be_stale = log.may_have_stale_checkpoint();
        let (mut refusal, mut refill) = (None::<Diagnosis>, None::<Box<DecidedRefill>>);
        loop {
            let streams = log.source_handle.stream_start_count();
            let after_refill = refill.as_ref().map(|decided| decided.before_next_halt);
            let mut has_tried_to_pass = refusal.is_some() || refill.is_some();
            let may_accept_gap = options.recovery == RecoveryOverride::AcceptGap && !has_tried_to_pass;
            let connecting = self.backfill_then_stream(options, refusal.clone(), refill.take(), lock, log);
            let Err(error) = Box::pin(connecting).await else {
                return Ok(());
            };
            if log.source_handle.stream_start_count() > streams {
                (options.recovery, options.again) = (RecoveryOverride::Nothing, true);
                (refusal, has_tried_to_pass, may_be_stale) = (None, false, log.may_have_stale_checkpoint());
                self.identity.note_use_of_flag(log.batches.last_sent_position());
            }
            let is_overtaken = may_be_stale && error.fault().may_be_overtaken;
            if has_tried_to_pass || is_overtaken || log.batches.is_closed() {
                return Err(self.identity.explain_remedies(error));
            }
            // The start could not see this gap, so the next connection is told of it. An unused `--accept-gap` passes it at once.
            if error.fault().shows_only_in_stream {
                refusal = Some(error.diagnosis());
                if may_accept_gap && self.identity.used_flag().is_none() {
                    options.recovery = RecoveryOverride::AcceptGap;
                    continue;
                }
            }
            let before = match after_refill {
                // A refill has one stream of its own.
                Some(before) if log.source_handle.stream_start_count() == streams + 1 => before,
                _ if options.recovery == RecoveryOverride::RefillFlag => BeforeHalt::Flag,
                _ => BeforeHalt::Nothing,
            };
            let checkpoint = log.batches.last_sent_position();
            let responding = Box::pin(respond_to_halt(&*self.rows, &self.identity, error, checkpoint, before));
            let response = tokio::select! {
                biased; // a stop must not hide an error that needs no look at the rows
                response = responding => response,
                () = log.stop.cancelled() => return Ok(()),
            };
            match response {
                GapResponse::Refill(decided) => {
                    (options.recovery, refill) = (decided.recovery(options.recovery), Some(decided));
                }
                GapResponse::Fail(error) => return Err(error),
            }
        }
    }

    /// Runs a backfill or the `refill` if one is due, and then the stream. See [`SourceConnection::refusal`].
    async fn backfill_then_stream(
        &self,
        mut options: SourceOptions,
        refusal: Option<Diagnosis>,
        mut refill: Option<Box<DecidedRefill>>,
        lock: &mut StoreLock,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        loop {
            let left_out = log.batches.left_out.clone();
            let connection = SourceConnection {
                identity: &self.identity,
                request: StreamRequest {
                    stall_timeout: options.stall_timeout,
                    progress_timeout: options.progress_timeout,
                    once: options.once,
                    again: options.again,
                    source_handle: log.source_handle.clone(),
                    report: self.report.clone(),
                    backfill: Arc::clone(&self.backfill),
                    accepted: self.accepted.clone(),
                    looked_ahead: self.looked_ahead.clone(),
                },
                flag: options.recovery,
                refusal: refusal.clone(),
                refill: refill.take(),
                rows: &*self.rows,
                store_lock: lock,
                log,
            };
            let ended = match left_out.run_until_cancelled(self.source.run(connection)).await {
                Some(ended) if !left_out.is_cancelled() => ended,
                _ => Err(self.identity.left_out_error(log.batches.last_sent_position())),
            };
            let is_second_reading_due = self.looked_ahead.take_is_second_reading_due();
            match ended {
                Ok(ConnectionEnd::RowsSent) => {}
                Err(error)
                    if is_second_reading_due && error.recovery_action() == RecoveryAction::RetryWhenThereIsRoom =>
                {
                    self.identity.note_use_of_flag(log.batches.last_sent_position());
                    (options.recovery, options.again) = (RecoveryOverride::Nothing, true);
                    continue;
                }
                ended => return ended.map(drop),
            }
            if self.backfill.replay_settings().is_some() {
                log.batches.close();
                return Ok(());
            }
            (options.recovery, options.again) = (RecoveryOverride::Nothing, true);
        }
    }
}
