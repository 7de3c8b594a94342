//! Gates hold a position back until they have written: the audit log, the sequence numbers and the notes of
//! delivered rows.
//!
//! A position passes the gates on its way from the in-flight window to the saver. With a transactional sink, the
//! position also passes them before its commit begins. The saver syncs their files before it saves a checkpoint.

mod audit;
mod receipts;

use std::sync::Arc;

use audit::AuditGate;
use receipts::ReceiptGate;
use tailpost_core::acks::Seq;
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::position::Checkpoint;
use tailpost_core::receipt::DeliveryReceipt;
use tailpost_core::skip::SkipReason;
use tailpost_facts::progress::WatermarkProgress;
use tailpost_stores::audit::AuditSender;
use tailpost_stores::delivered::DeliveryNotes;
use tailpost_stores::sequences::PipelineSequenceNumbers;

use super::standings::SinkReporter;
use super::update::RelayUpdate;
use super::window::InFlightWindow;

/// The gates of one relay.
#[derive(Debug)]
pub(super) struct Gates {
    /// `None` if the pipeline writes neither an audit log nor dispatch records.
    audit: Option<AuditGate>,
    /// `None` if no processor keeps sequence numbers.
    sequences: Option<Arc<PipelineSequenceNumbers>>,
    /// `None` if no rows are marked or deleted, or that does not wait for this sink.
    receipts: Option<ReceiptGate>,
}

impl Gates {
    pub(super) fn new(
        audit: Option<AuditSender>,
        sequences: Option<Arc<PipelineSequenceNumbers>>,
        notes: Option<Arc<DeliveryNotes>>,
        window: &InFlightWindow,
        reporter: &SinkReporter,
    ) -> Self {
        if audit.is_some() {
            window.enable_failed_attempt_tracking();
        }
        Self {
            audit: audit.map(AuditGate::new),
            sequences,
            receipts: notes.map(|notes| ReceiptGate::new(notes, window.acks(), reporter.clone())),
        }
    }

    pub(super) fn notify_gates(&mut self, update: &RelayUpdate<'_>) {
        if let Some(audit) = &mut self.audit {
            audit.draft_entries_from_update(update);
        }
        if let Some(receipts) = &mut self.receipts {
            receipts.track_receipts_from_update(update);
        }
    }

    /// Called before an event goes to the processors.
    pub(super) fn begin_event(&mut self, receipt: Option<Arc<DeliveryReceipt>>, ordinal: u64, was_held: bool) {
        if let Some(audit) = &mut self.audit {
            audit.was_current_event_held = was_held;
        }
        if let Some(receipts) = &mut self.receipts {
            receipts.begin_event(receipt, ordinal);
        }
    }

    /// Takes the receipts of events that the sink has settled in an earlier session. Each has its event's ordinal.
    pub(super) fn sign_left_out_rows(&mut self, rows: &mut Vec<(u64, Arc<DeliveryReceipt>)>) {
        let rows = rows.drain(..);
        if let Some(receipts) = &mut self.receipts {
            receipts.sign_left_out_rows(rows);
        }
    }

    /// Takes the receipt of a held event back, so that its row is neither marked nor deleted. `seq` is the event's record in
    /// flight; `None` for the current event.
    pub(super) fn take_receipt(&mut self, seq: Option<Seq>) -> Option<Arc<DeliveryReceipt>> {
        self.receipts.as_mut()?.take_receipt(seq)
    }

    /// Called when a processor drops the current event.
    pub(super) fn settle_receipt_of_dropped_event(&mut self, reason: SkipReason, lacks_column: bool) {
        match (&mut self.receipts, reason) {
            (Some(receipts), _) if lacks_column => receipts.keep_current_row(),
            (Some(receipts), SkipReason::Filtered) => receipts.settle_as_filtered(),
            (Some(receipts), _) => receipts.settle_as_skipped(),
            (None, _) => {}
        }
    }

    /// Keeps the row of a dead letter from the cleanup, and names the row in the dead letter. `replaced` is the record
    /// in flight that the dead letter replaces; `None` for the current event.
    pub(super) fn keep_row_of_dead_letter(&mut self, dead_letter: &mut DeadLetter, replaced: Option<Seq>) {
        if let Some(receipts) = &mut self.receipts {
            receipts.replace_by_dead_letter(replaced, dead_letter);
        }
    }

    /// Moves the window's watermark, and returns the progress that has passed the gates.
    pub(super) fn advance_watermark(&mut self, window: &mut InFlightWindow) -> WatermarkProgress {
        let progress = self.advance_watermark_after_audit_write(window);
        if let Some(receipts) = &mut self.receipts {
            receipts.settle_rows_before_seq(window.first_unfinished_seq());
        }
        progress
    }

    fn advance_watermark_after_audit_write(&mut self, window: &mut InFlightWindow) -> WatermarkProgress {
        let mut progress = WatermarkProgress::default();
        let Some(audit) = &mut self.audit else {
            window.advance_watermark(&mut progress);
            return progress;
        };
        if audit.has_room() {
            window.advance_watermark(&mut progress);
            // Take the failed attempts after advancing: a sink reports them before the acknowledgement, so none is
            // missed.
            audit.record_failed_attempts(window.take_failed_attempts());
            audit.submit_finished_entries(window.first_unfinished_seq(), progress);
        }
        audit.take_audited_progress()
    }

    /// Takes all progress that the gates hold back. Only for a transactional sink, whose committed events are not
    /// delivered again.
    pub(super) fn take_committed_progress(&mut self) -> Option<WatermarkProgress> {
        self.audit.as_mut().map(AuditGate::take_committed_progress)
    }

    /// Starts the writes that must be durable before `position` is committed. Returns true if the commit must wait for
    /// [`Self::is_commit_prepared`].
    pub(super) fn prepare_commit(&mut self, position: &Checkpoint) -> bool {
        if let Some(sequences) = &self.sequences {
            sequences.write_sequence_numbers(position);
            // The position can count as saved already, because the next commit starts only after this commit has
            // succeeded.
            sequences.record_checkpoint_saved(position);
        }
        let has_notes = self
            .receipts
            .as_mut()
            .is_some_and(|receipts| receipts.prepare_commit(position));
        self.audit.as_mut().is_some_and(|audit| audit.prepare_commit(position)) || has_notes
    }

    pub(super) fn is_commit_prepared(&self) -> bool {
        self.audit.as_ref().is_none_or(AuditGate::is_commit_prepared)
            && self.receipts.as_ref().is_none_or(ReceiptGate::is_commit_prepared)
    }

    /// Number of entries that are not written yet.
    pub(super) fn unwritten_audit_line_count(&self) -> u64 {
        self.audit.as_ref().map_or(0, AuditGate::unwritten_count)
    }

    /// Whether the gates hold no progress back.
    pub(super) fn has_released_all_progress(&self) -> bool {
        self.audit.as_ref().is_none_or(AuditGate::has_released_all_progress)
    }
}
