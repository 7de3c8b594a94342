//! Counts the relay's events, and reports its progress.

use std::sync::Arc;

use tailpost_core::acks::Seq;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Position;
use tailpost_facts::{Counter, Fact, SinkHandles};

use super::{ListenerSettings, RelayListener};
use crate::relay::standings::SinkReporter;
use crate::relay::update::{ReachedPoint, RelayUpdate};

#[derive(Debug)]
pub(super) struct ProgressReporter {
    handles: Arc<SinkHandles>,
    /// Number of coming events that an earlier session already counted as received.
    counted: u64,
    reporter: SinkReporter,
    watermark: Seq,
}

impl ProgressReporter {
    pub(super) fn new(handles: &Arc<SinkHandles>, settings: ListenerSettings) -> Self {
        handles.counts.update(|totals| totals.early_in_session = 0);
        handles.reporter.report(Fact::RelayStarted);
        Self {
            handles: Arc::clone(handles),
            counted: settings.counted,
            reporter: settings.reporter,
            watermark: Seq(0),
        }
    }

    fn count_received_batch(&mut self, batch: &LogBatch) {
        let received = batch.events.len() as u64;
        let again = received.min(self.counted);
        self.counted -= again;
        self.handles.counts.update(|totals| totals.received += received - again);
        // With several sinks, the fan-out takes the batches from the source.
        if self.reporter.is_only_sink() {
            self.handles.reporter.report(Fact::BatchTaken(&batch.end));
        }
    }

    fn report_progress(&mut self, reached: &ReachedPoint<'_>) {
        let ReachedPoint { progress, window, .. } = reached;
        self.handles.record_finished_events(progress);
        if let Some(position) = &progress.position {
            let show = |position: &Position| self.handles.reporter.report(Fact::Acked(position));
            self.reporter.report_passed(position, progress.intake, show);
        }
        if self.watermark != window.first_unfinished_seq() {
            self.watermark = window.first_unfinished_seq();
            self.handles.reporter.report(Fact::OldestRecordSettled);
        }
        let records = window.event_count() as u64 + reached.unwritten;
        let oldest_us = window.oldest_commit_time_us().or(reached.waiting_us);
        self.handles
            .counts
            .set_in_flight(records, window.byte_count(), oldest_us);
    }
}

impl RelayListener for ProgressReporter {
    fn on_relay_update(&mut self, update: &RelayUpdate<'_>) {
        match update {
            RelayUpdate::Taken(batch) => self.count_received_batch(batch),
            RelayUpdate::Rejected => self.handles.reporter.count(Counter::FailedDeliveries, 1),
            RelayUpdate::Failed(failures) => {
                let deliveries = failures.iter().filter(|failure| failure.seq.is_some()).count();
                self.handles
                    .reporter
                    .count(Counter::FailedDeliveries, deliveries as u64);
            }
            RelayUpdate::Reached(reached) => self.report_progress(reached),
            RelayUpdate::Ended => self.handles.reporter.report(Fact::SendingStopped(true)),
            RelayUpdate::BatchHandled { .. }
            | RelayUpdate::Filtered { .. }
            | RelayUpdate::Sent(_)
            | RelayUpdate::GivenBack(_)
            | RelayUpdate::Skipped(_)
            | RelayUpdate::Refused(_) => {}
        }
    }
}
