//! Begins a backfill, which stands between a source's stream and the pipeline's channel.

use std::sync::Arc;

use tailpost_core::batch::LogBatch;
use tailpost_core::position::{BackfillPosition, BackfillScope, Checkpoint, History};
use tailpost_core::scope::Scope;
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::start::StartPlan;
use tailpost_source::{BatchSender, LogChannel, RecoveryOverride, StartPositionSource};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::{DecidedRefill, ExistingRowsDecision};

/// A backfill that has begun, with the channels on both its sides.
#[derive(Debug)]
pub struct Backfill<'a> {
    /// The pipeline's own channel, which gets the rows.
    pub log: &'a mut LogChannel,
    pub(crate) stream: StreamBesideBackfill,
    /// Ends the source's connection.
    pub(crate) stop: CancellationToken,
    pub position: BackfillPosition,
    pub(crate) history: History,
    /// The tables that were added to the pipeline file during this backfill. They get the next one.
    pub(crate) next: Option<Arc<BackfillScope>>,
    /// Whether the operator has accepted that rows are missing.
    pub(crate) accepts_gap: bool,
    /// The refill that this connection begins.
    pub(crate) new_refill: Option<Box<DecidedRefill>>,
}

/// The batches of the source's connection.
#[derive(Debug)]
pub struct StreamBesideBackfill {
    batches: mpsc::Receiver<LogBatch>,
    /// A stopping source waits until this is dropped. It never sends a position, so nothing is confirmed.
    _confirmed: watch::Sender<Option<Checkpoint>>,
}

impl<'a> Backfill<'a> {
    /// Returns the backfill that is due before the stream at `start`, and the channel into which that stream must be read.
    /// `owes_waiting_rows` is the verdict on a first start.
    pub fn begin_if_due(
        plan: &Arc<BackfillPlan>,
        decided: &StartPlan,
        start: &Checkpoint,
        owes_waiting_rows: bool,
        refill: Option<Box<DecidedRefill>>,
        log: &'a mut LogChannel,
    ) -> Option<(Self, LogChannel)> {
        let wanted = &decided.wanted;
        if wanted.is_past_backfill && wanted.checkpoint.is_none() {
            tracing::info!("an earlier run was past the backfill; to backfill again, start once with --from-slot");
        }
        let old_rows = ExistingRowsDecision::new(plan, wanted.kept_checkpoint(), wanted.is_past_backfill);
        let mut next = old_rows.next_backfill_scope().cloned().map(Arc::new);
        // `--from-slot` begins such a backfill anew.
        let saved_rows = wanted.checkpoint.as_ref().and_then(|saved| saved.backfill_position());
        let owes_waiting_rows = owes_waiting_rows || saved_rows.is_some_and(|rows| rows.is_by_default);
        let mut history = start.history.clone();
        let position = match (refill.as_deref(), old_rows.resumed) {
            (Some(decided), _) => {
                // After lost log, the refill includes the rows of a backfill that has begun or is due.
                next.take_if(|_| !decided.before.has_whole_log);
                decided.note_in(&mut history);
                let selected = next.as_ref().map(|next| next.earlier.clone());
                BackfillPosition {
                    refill: Some(decided.before.clone()),
                    scope: Some(Arc::new(BackfillScope {
                        selected: selected.unwrap_or_else(|| plan.source.selection_patterns()),
                        earlier: Scope::default(),
                    })),
                    ..BackfillPosition::before_first_row(start.position.clone())
                }
            }
            // The start may differ from the saved position after a failover or an accepted gap.
            (None, Some(saved)) => BackfillPosition {
                log: start.position.clone(),
                ..saved
            },
            (None, None) if next.is_none() && owes_waiting_rows => BackfillPosition {
                scope: Some(Arc::new(BackfillScope {
                    selected: Scope {
                        outboxes: plan.source.selection_patterns().outboxes,
                        ..Scope::default()
                    },
                    earlier: Scope::default(),
                })),
                is_by_default: true,
                ..BackfillPosition::before_first_row(start.position.clone())
            },
            (None, None) if next.is_none() => return None,
            (None, None) => BackfillPosition {
                scope: next.take(),
                ..BackfillPosition::before_first_row(start.position.clone())
            },
        };
        let (sender, batches) = mpsc::channel(1);
        let (_confirmed, confirmed) = watch::channel(None);
        let log_of_stream = LogChannel {
            batches: BatchSender::new(sender, Some(start.clone())),
            confirmed,
            stop: CancellationToken::new(),
            claim: StartPositionSource::Known {
                shared: log.may_have_stale_checkpoint(),
            },
            source_handle: log.source_handle.clone(),
        };
        let backfill = Self {
            log,
            stream: StreamBesideBackfill { batches, _confirmed },
            stop: log_of_stream.stop.clone(),
            position,
            history,
            next,
            accepts_gap: decided.applied_flag() == RecoveryOverride::AcceptGap,
            new_refill: refill,
        };
        Some((backfill, log_of_stream))
    }
}

impl StreamBesideBackfill {
    /// The next batch; `None` if the source's connection has ended. Cancel safe.
    pub async fn next_batch(&mut self) -> Option<LogBatch> {
        self.batches.recv().await
    }

    /// Whether the source's connection has ended, and the pipeline's lock with it.
    pub fn has_ended(&self) -> bool {
        self.batches.is_closed()
    }

    /// Awaits `work`, and discards the stream's batches meanwhile. Returns `None` if the source's connection ends first,
    /// because the pipeline's lock is then lost.
    pub(crate) async fn await_while_discarding_batches<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let discard = async { while self.batches.recv().await.is_some() {} };
        tokio::select! {
            biased; // nothing is handed over without the lock
            () = discard => None,
            done = work => Some(done),
        }
    }
}
