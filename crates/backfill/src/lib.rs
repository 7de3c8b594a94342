//! Publishes the rows that the selected tables had before the start that first selects them. Then the log follows, from the
//! position of that start.
//!
//! The rows come from a snapshot, which is always younger than that position: much younger after a restart. So the source
//! streams as usual, but its batches go to this crate, which notes the rows that were inserted since the position. The
//! backfill leaves those rows out. They come from the log afterwards, once and in commit order. The stream beside the
//! backfill also holds the pipeline's lock, and it confirms nothing.
//!
//! A refill is such a backfill after a gap in the log.
//!
//! Begin with [`Backfill`]. A database takes part by implementing [`Rows`].

mod channels;
mod contract;
pub mod cursor_cipher;
pub mod inserted;
pub mod lock_watch;
mod order_risk;
pub mod preflight;
pub mod refill;
pub mod row_sender;
pub mod sample;
mod start_decision;
pub mod temporary_database;

use std::time::Duration;

pub use channels::{Backfill, StreamBesideBackfill};
pub use contract::{InsertIdentifier, LockWatch, RowSampler, Rows, Snapshot};
use futures_util::future::BoxFuture;
pub use order_risk::OrderRisk;
pub use preflight::check_new_tables;
pub use refill::preflight::{check_halt, check_refill};
pub use refill::{BeforeHalt, DecidedRefill, GapResponse, respond_to_halt};
pub use start_decision::ExistingRowsDecision;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{BackfillPosition, Checkpoint, Position};
use tailpost_core::skip::SkipCounts;
use tailpost_source::backfill_plan::{BackfillPlan, BackfillPurpose};
use tailpost_source::progress::preparation::report_work_to;
use tailpost_source::start::AcceptedGap;
use tailpost_source::{SourceError, TableError};

impl Backfill<'_> {
    /// Runs beside the source's stream, and stops that stream at the end. Returns true if all rows were handed over.
    pub fn run<'r>(
        mut self,
        rows: &'r dyn Rows,
        plan: &'r BackfillPlan,
        stall_timeout: Duration,
    ) -> BoxFuture<'r, Result<bool, SourceError>>
    where
        Self: 'r,
    {
        Box::pin(async move {
            let (stop, source_handle) = (self.log.stop.clone(), self.log.source_handle.clone());
            let sending = Box::pin(send_rows_then_log_position(rows, plan, &mut self, stall_timeout));
            let result = stop.run_until_cancelled(report_work_to(source_handle, sending)).await;
            if result.is_none() {
                self.log.close_and_await_last_checkpoint().await;
            }
            self.stop.cancel();
            result.unwrap_or(Ok(false))
        })
    }

    /// Returns the error, unless the operator has accepted that rows are missing.
    pub fn fail_unless_gap_accepted(&self, gap: TableError) -> Result<(), TableError> {
        if !self.accepts_gap {
            return Err(gap);
        }
        self.report_accepted_gap(gap.to_string());
        Ok(())
    }

    fn report_accepted_gap(&self, gap: String) {
        let (kind, sent) = (self.position.kind_name(), self.position.rows);
        AcceptedGap::UnsentRows { gap, kind, sent }.report(&self.log.source_handle);
    }
}

/// Hands over the remaining rows, and then the log's position. Returns false if the source's stream ended first.
pub(crate) async fn send_rows_then_log_position(
    rows: &dyn Rows,
    plan: &BackfillPlan,
    backfill: &mut Backfill<'_>,
    stall_timeout: Duration,
) -> Result<bool, SourceError> {
    if let (Some(decided), BackfillPurpose::Pipeline(pipeline)) = (backfill.new_refill.take(), &plan.purpose) {
        decided.confirm_after_stream_start(rows, pipeline).await?;
        backfill.log.source_handle.record_refill_start();
        let (horizon, keys) = decided.next;
        if !decided.before.has_whole_log {
            backfill.log.batches.restart_horizons_after_gap(horizon, keys);
        }
    }
    let refill = backfill.position.refill.clone();
    let refill = refill.and_then(|before| plan.to_refill_plan(before));
    let is_by_default = backfill.position.is_by_default;
    let by_default = is_by_default.then(|| plan.to_default_backfill_plan()).flatten();
    let plan = refill.as_ref().or(by_default.as_ref()).unwrap_or(plan);
    let is_abandoned = match refill {
        Some(_) => backfill.accepts_gap,
        None => plan.backfill_settings().is_none() && plan.replay_settings().is_none(),
    };
    if let Some(unread) = backfill.position.unread.take() {
        backfill.fail_unless_gap_accepted(TableError::Unread { rows: unread })?;
    }
    if let Some(choice) = plan.row_selection_settings_checksum()
        && backfill
            .position
            .choice
            .replace(choice)
            .is_some_and(|before| before != choice)
    {
        if backfill.position.after.is_some() {
            backfill.fail_unless_gap_accepted(TableError::OtherChoice)?;
        }
        backfill.position.total = None;
    }
    if is_abandoned && refill.is_some() {
        backfill.report_accepted_gap("--accept-gap ends the refill".to_owned());
    } else if is_abandoned && is_by_default {
        tracing::info!("`existing_rows: skip` ends the backfill");
    } else if is_abandoned {
        backfill.fail_unless_gap_accepted(TableError::Abandoned)?;
    } else if !row_sender::send_remaining_rows(rows, plan, backfill, stall_timeout).await? {
        return Ok(false);
    }
    if refill.is_some() {
        backfill.log.source_handle.record_refill_end();
    }
    let log = backfill.position.log.clone();
    let rows = backfill.position.rows;
    let end = match backfill.next.take() {
        None => log,
        scope => position_from_backfill(&BackfillPosition {
            rows,
            scope,
            ..BackfillPosition::before_first_row(log)
        }),
    };
    let Backfill {
        log, stream, history, ..
    } = backfill;
    let handing_over = async {
        log.batches
            .send_batch(&mut Some(empty_batch(history.at(end.clone()))))
            .await;
        // The lock is free until the next connection has it. A standby instance that takes it must not begin the backfill again.
        let is_saved = |saved: &Option<Checkpoint>| saved.as_ref().is_some_and(|saved| saved.position == end);
        !log.may_have_stale_checkpoint() || log.confirmed.wait_for(is_saved).await.is_ok()
    };
    Ok(stream.await_while_discarding_batches(handing_over).await == Some(true))
}

pub(crate) fn empty_batch(end: Checkpoint) -> LogBatch {
    LogBatch {
        events: Vec::new(),
        skipped: SkipCounts::default(),
        end,
        more_follows: false,
    }
}

pub(crate) fn position_from_backfill(backfill: &BackfillPosition) -> Position {
    Position::Backfill(Box::new(backfill.clone()))
}
