//! The relay's loop. Each turn acts on the sink's reports, sends what it can, and then waits for something to change.

use std::time::Duration;

use tailpost_core::batch::LogBatch;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Failure, log_failure};
use tailpost_facts::{Fact, State};
use tailpost_sink::{Sink, SinkError};
use tailpost_time::timer::sleep_until_or_forever;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::halt::UNSENT;
use super::transaction::SinkTransaction;
use super::update::RelayUpdate;
use super::window::{ACK_BATCH_DELAY, UnsettledCommit};
use super::{Relay, RelayEnd, RelayOutcome};

/// With this many records in flight, the sink may linger to fill its batches even while the relay waits for room.
const LINGERING: usize = 1024;
/// The relay's loop runs at least this often, even when idle.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A gap this long between two loop iterations means that the process was suspended. The value is half the time for
/// which database servers let a silent client keep the source's lock.
const SUSPENSION_THRESHOLD: Duration = Duration::from_secs(5);

/// The longest drain while the target denies access. The stop may be the restart that brings a new secret.
const DENIED_DRAIN: Duration = Duration::from_secs(3);

/// The relay's channels to the rest of its session, and the progress of a stop.
struct RelayChannels<'a> {
    batches: &'a mut mpsc::Receiver<LogBatch>,
    stop: &'a CancellationToken,
    abandon: &'a CancellationToken,
    source_ended: bool,
    /// When the drain timeout expires; `None` until the relay stops or halts.
    drain_until: Option<Instant>,
}

impl<S: Sink> Relay<S> {
    /// Relays events until the source ends, the sink fails or an event halts the pipeline.
    ///
    /// `acked` receives each position that is reached, and is closed at the end. `stop` starts the drain timeout.
    /// `abandon` ends the relay at once.
    pub(crate) async fn run(
        mut self,
        mut batches: mpsc::Receiver<LogBatch>,
        acked: watch::Sender<Option<Checkpoint>>,
        stop: CancellationToken,
        abandon: CancellationToken,
    ) -> RelayOutcome {
        let (batches, acked, stop, abandon) = (&mut batches, &acked, &stop, &abandon);
        self.last_turn = Instant::now();
        self.operator.handles.reporter.report(Fact::SendingStopped(false));
        let mut around = RelayChannels {
            batches,
            stop,
            abandon,
            source_ended: false,
            drain_until: None,
        };
        let end = loop {
            if let Some(end) = self
                .handle_sink_reports(acked)
                .or_else(|| self.end_if_other_instance_took_over(abandon))
            {
                break end;
            }
            if self.processing.is_blocked_by_failing_registry() && stop.is_cancelled() {
                // The stop may be the reload that brings a new secret. The next start reads the event again.
                self.end_batch_before_current_event();
                around.source_ended = true;
                continue;
            }
            around.source_ended |= self.holds.is_full() && (stop.is_cancelled() || around.batches.is_closed());
            let paused = *self.operator.pauses.borrow_and_update();
            if !paused {
                self.operator.resume();
            }
            let is_ending = around.source_ended || stop.is_cancelled();
            let has_more = if self.look_after_holds(!paused && !is_ending) {
                true
            } else if paused {
                self.pause_sending()
            } else {
                self.process_and_send_events()
            };
            if has_more {
                // Yield, so that acknowledgements and a stop request are handled between rounds of work.
                tokio::task::yield_now().await;
                continue;
            }
            if paused || !self.may_delay_for_batching() {
                self.sink.flush();
            }
            let ending = around.source_ended || around.drain_until.is_some();
            let commit_at = self.next_commit_time(ending, paused, around.batches.is_empty());
            if commit_at.is_some_and(|at| at <= Instant::now()) && self.try_start_commit() {
                continue;
            }
            if self.is_drained(&around, paused) {
                break RelayEnd::Drained;
            }
            self.start_draining(&mut around);
            if let Some(end) = self.wait_for_work(&mut around, commit_at).await {
                break end;
            }
        };
        // A slow sink among several is often ended inside a batch, and must not begin that batch again each time.
        if matches!(end, RelayEnd::Drained | RelayEnd::Abandoned)
            && !self.settings.is_only_sink
            && !self.failures.has_any_failure()
            && self.add_resume_point_at_watermark()
        {
            self.advance_and_publish_acked_position(acked);
        }
        self.finish(end).await
    }

    /// Returns `Some` if another instance has taken over, or may have. Nothing more may be sent then.
    fn end_if_other_instance_took_over(&mut self, abandon: &CancellationToken) -> Option<RelayEnd> {
        let gap = self.last_turn.elapsed();
        if self.settings.may_miss_takeover && gap >= SUSPENSION_THRESHOLD {
            return Some(RelayEnd::Suspended { seconds: gap.as_secs() });
        }
        self.last_turn = Instant::now();
        abandon.is_cancelled().then_some(RelayEnd::Abandoned)
    }

    /// Whether the sink may delay the records it holds, to batch them with the records that follow.
    fn may_delay_for_batching(&self) -> bool {
        // If the relay is blocked mid-batch with few records in flight, it sends nothing more until they are
        // acknowledged.
        let continues = !self.intake.has_batch() || self.window.event_count() >= LINGERING;
        self.intake.has_more_batches() && continues
    }

    /// Whether everything that was sent before any halt is settled, and nothing more will be sent.
    fn is_drained(&self, around: &RelayChannels<'_>, paused: bool) -> bool {
        let is_committed = self.transaction.as_ref().is_none_or(SinkTransaction::is_empty);
        let is_at_halt = !self.is_before_halt(self.window.first_seq_after_resume_point());
        let is_settled =
            (self.window.is_empty() || is_at_halt) && is_committed && self.gates.has_released_all_progress();
        // A paused pipeline may stop with unsent events: the next start reads them again.
        let stops_in_pause = paused && around.stop.is_cancelled();
        let has_no_more = !self.intake.has_batch() && (around.source_ended || self.policy.halted.is_some());
        is_settled && (stops_in_pause || has_no_more)
    }

    /// Starts the drain timeout after a stop request or a halt.
    fn start_draining(&self, around: &mut RelayChannels<'_>) {
        if around.drain_until.is_some() || !(around.stop.is_cancelled() || self.policy.halted.is_some()) {
            return;
        }
        // With several sinks, one halted sink does not mean that the pipeline drains: it may continue without that
        // sink.
        if self.settings.is_only_sink || around.stop.is_cancelled() {
            self.operator.handles.lifecycle.enter(State::Draining);
        }
        let max = if self.operator.handles.obstacles.is_retry_denied() {
            DENIED_DRAIN
        } else {
            Duration::MAX
        };
        around.drain_until = Some(Instant::now() + self.settings.drain_timeout.min(max));
    }

    /// Waits for a report, a batch, a schema, the operator or a deadline. Returns `Some` if the relay must end.
    async fn wait_for_work(&mut self, around: &mut RelayChannels<'_>, commit_at: Option<Instant>) -> Option<RelayEnd> {
        let drain_until = around.drain_until;
        let decide_at = self.failures.decision_deadline();
        let is_halted = self.policy.halted.is_some();
        let is_between_batches = !self.intake.has_batch() && !is_halted && !around.source_ended;
        let wants_batch = is_between_batches && !self.holds.is_full();
        // A look is only skipped inside a batch, and the end of that batch wakes the loop.
        let look_at = self.holds.next_look().filter(|_| is_between_batches);
        let needs_schema = !is_halted && self.processing.needs_schema();
        tokio::select! {
            biased; // handle acknowledgements first, because they make room for the next batch
            () = self.window.wait_for_delivery_report() => {}
            batch = around.batches.recv(), if wants_batch => match batch {
                Some(batch) => self.begin_batch(batch),
                None => around.source_ended = true,
            },
            ready = wait_for_sink_ready_or_report(&mut self.sink, self.sink_busy, self.window.should_batch_delivery_reports()) => {
                self.sink_busy = false;
                return ready.err().and_then(|error| self.report_sink_error_or_end(error));
            }
            fetched = self.processing.fetch_schema(), if needs_schema => {
                if let Err(error) = fetched {
                    self.halt_on_schema_error(error);
                }
            }
            () = around.stop.cancelled(), if drain_until.is_none() => {}
            Ok(()) = self.operator.pauses.changed() => {}
            () = around.abandon.cancelled() => {}
            () = sleep_until_or_forever(commit_at), if commit_at.is_some() => {}
            () = sleep_until(self.last_turn + HEARTBEAT_INTERVAL) => {}
            () = sleep_until_or_forever(look_at), if look_at.is_some() => {}
            () = sleep_until_or_forever(decide_at), if decide_at.is_some() => {}
            () = sleep_until_or_forever(drain_until), if drain_until.is_some() => {
                tracing::warn!(
                    in_flight = self.window.event_count(),
                    "drain_timeout expired; unacknowledged events are sent again at the next start"
                );
                return Some(RelayEnd::Drained);
            }
        }
        None
    }

    fn begin_batch(&mut self, mut batch: LogBatch) {
        self.processing.chain.exchange_clock_offsets(&mut batch.end);
        let Some(marks) = self.mark_events_of_batch(&mut batch) else {
            return;
        };
        self.notify_listeners(&RelayUpdate::Taken(&batch));
        self.search.begin_batch(&batch.end);
        self.sent.begin_batch(self.window.next_seq(), &batch.end);
        self.intake.begin_batch(batch, marks, self.holds.intake());
    }

    /// Handles an error of [`Sink::ready`]. Returns `Some` if the relay must end at once.
    fn report_sink_error_or_end(&mut self, error: SinkError) -> Option<RelayEnd> {
        match error {
            // The error is caused by the record that is waiting to be sent.
            SinkError::Delivery(error) if error.kind.is_record_fault() => {
                if let Some(unsent) = self.unsent.take() {
                    self.reject_unsent_record(unsent, error);
                }
            }
            // Wait for the sink's reports on the records in flight: the failed record may not be reported yet, and it
            // decides how to continue. A fenced sink needs no wait, because no record is at fault.
            error if error.is_transient() && !error.is_fenced() && self.window.event_count() > 0 => {
                self.window
                    .acks()
                    .report_sink_broken(DeliveryError::unavailable(match error {
                        SinkError::Delivery(error) => error.text,
                        error => error.diagnosis(),
                    }));
            }
            error if !error.is_transient() && self.transaction.is_none() && self.window.event_count() > 0 => {
                self.halt_at(UNSENT, RelayEnd::SinkFailed(error));
            }
            error => return Some(RelayEnd::SinkFailed(error)),
        }
        None
    }

    /// Closes the sink, and collects what the next session must know.
    async fn finish(mut self, end: RelayEnd) -> RelayOutcome {
        let mut unsettled = None;
        if let Some(last_commit) = self
            .transaction
            .as_mut()
            .map(|transaction| transaction.commits.pop_back())
        {
            if let Some(mut committed) = self.gates.take_committed_progress() {
                // Only count these events. The next session reads the position from the target.
                committed.position = None;
                self.notify_listeners_of_progress(&committed);
            }
            if matches!(end, RelayEnd::SinkFailed(_) | RelayEnd::Abandoned) {
                let commit = self.window.unsettled_commit().zip(last_commit);
                unsettled = commit.map(|(commit, (_, position))| UnsettledCommit { position, ..commit });
            }
        }
        let reached = self.take_session_progress();
        let search_state = self.search.take_state_for_next_session(&self.window, reached);
        self.report_last_hold();
        self.notify_listeners(&RelayUpdate::Ended);
        // Close without delay: a sink that keeps sending after a failure could let later records overtake the failed
        // record.
        if let Err(error) = self.sink.close(Instant::now()).await {
            log_failure!(debug, error = error, "the sink closed with an error");
        }
        let end = match (self.policy.halted.take().map(|halt| halt.end), end) {
            // A sink's later errors only follow from its first one.
            (Some(halt), RelayEnd::Drained) | (Some(halt @ RelayEnd::SinkFailed(_)), RelayEnd::SinkFailed(_)) => halt,
            (_, end) => end,
        };
        RelayOutcome {
            end,
            search_state,
            unsettled,
        }
    }
}

/// Waits until a busy sink accepts records again, or until a sink that is not busy has delivery reports. With `gather`,
/// the wait for reports is slightly longer, so that they accumulate. Cancel safe.
async fn wait_for_sink_ready_or_report(sink: &mut impl Sink, busy: bool, gather: bool) -> Result<(), SinkError> {
    if busy {
        return sink.ready().await;
    }
    if gather {
        sleep(ACK_BATCH_DELAY).await;
    }
    sink.poll_reports().await;
    Ok(())
}
