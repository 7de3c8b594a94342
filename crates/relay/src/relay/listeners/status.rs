//! Keeps the pipeline's status up to date. `/status`, the status page and the metrics are all read from it.

use std::sync::Arc;

use tailpost_core::acks::Seq;
use tailpost_core::batch::LogBatch;
use tailpost_core::status::PipelineStatus;

use super::{ListenerSettings, RelayListener};
use crate::relay::update::{ReachedPoint, RelayUpdate};

#[derive(Debug)]
pub(super) struct StatusUpdater {
    status: Arc<PipelineStatus>,
    /// Number of coming events that an earlier session already counted as received.
    counted: u64,
    /// With several sinks, the fan-out shows the pipeline's position instead.
    is_only_sink: bool,
    watermark: Seq,
}

impl StatusUpdater {
    pub(super) fn new(status: &Arc<PipelineStatus>, settings: ListenerSettings) -> Self {
        status.update_totals(|totals| totals.early_in_session = 0);
        Self {
            status: Arc::clone(status),
            counted: settings.counted,
            is_only_sink: settings.is_only_sink,
            watermark: Seq(0),
        }
    }

    fn count_received_batch(&mut self, batch: &LogBatch) {
        let received = batch.events.len() as u64;
        let again = received.min(self.counted);
        self.counted -= again;
        self.status.update_totals(|totals| totals.received += received - again);
        self.status.record_batch_dequeued(&batch.end);
    }

    fn write_progress_to_status(&mut self, reached: &ReachedPoint<'_>) {
        let ReachedPoint { progress, window, .. } = reached;
        self.status.record_finished_events(progress);
        if let (true, Some(position)) = (self.is_only_sink, &progress.position) {
            self.status.record_acked(position);
        }
        if self.watermark != window.first_unfinished_seq() {
            self.watermark = window.first_unfinished_seq();
            self.status.record_oldest_record_settled();
        }
        let records = window.event_count() as u64 + reached.unwritten;
        let oldest_us = window.oldest_commit_time_us().or(reached.waiting_us);
        self.status.set_in_flight(records, window.byte_count(), oldest_us);
    }
}

impl RelayListener for StatusUpdater {
    fn on_relay_update(&mut self, update: &RelayUpdate<'_>) {
        match update {
            RelayUpdate::Taken(batch) => self.count_received_batch(batch),
            RelayUpdate::Rejected => self.status.update_totals(|totals| totals.failed += 1),
            RelayUpdate::Failed(failures) => {
                let deliveries = failures.iter().filter(|failure| failure.seq.is_some()).count();
                self.status.update_totals(|totals| totals.failed += deliveries as u64);
            }
            RelayUpdate::Reached(reached) => self.write_progress_to_status(reached),
            RelayUpdate::Ended => self.status.set_sending_stopped(true),
            RelayUpdate::BatchHandled { .. }
            | RelayUpdate::Filtered { .. }
            | RelayUpdate::Sent(_)
            | RelayUpdate::GivenBack(_)
            | RelayUpdate::Skipped(_)
            | RelayUpdate::Refused(_) => {}
        }
    }
}
