//! Gates hold a position back until they have written: the audit log, the sequence numbers and the notes of
//! delivered rows.
//!
//! A position passes the gates on its way from the in-flight window to the saver. With a transactional sink, the
//! position also passes them before its commit begins. The saver syncs their files before it saves a checkpoint.

mod audit;
mod receipts;

use std::sync::Arc;

use crate::model::event::ChangeEvent;
use crate::model::position::Position;
use crate::model::progress::Progress;
use crate::stores::audit::AuditPort;
use crate::stores::delivered::DeliveryNotes;
use crate::stores::sequences::Sequences;

use super::news::News;
use super::window::InFlightWindow;
use audit::AuditGate;
use receipts::ReceiptGate;

/// The gates of one relay.
#[derive(Debug)]
pub(super) struct Gates {
    /// `None` if the pipeline writes neither an audit log nor dispatch records.
    audit: Option<AuditGate>,
    /// `None` if no processor keeps sequence numbers.
    sequences: Option<Arc<Sequences>>,
    /// `None` if the pipeline has no clean-up, or the clean-up does not wait for this sink.
    receipts: Option<ReceiptGate>,
}

impl Gates {
    pub(super) fn new(
        audit: Option<AuditPort>,
        sequences: Option<Arc<Sequences>>,
        notes: Option<Arc<DeliveryNotes>>,
        window: &InFlightWindow,
    ) -> Self {
        if audit.is_some() {
            window.keep_tried();
        }
        Self {
            audit: audit.map(AuditGate::new),
            sequences,
            receipts: notes.map(|notes| ReceiptGate::new(notes, window.acks())),
        }
    }

    pub(super) fn hear(&mut self, news: &News<'_>) {
        if let Some(audit) = &mut self.audit {
            audit.hear(news);
        }
        if let Some(receipts) = &mut self.receipts {
            receipts.hear(news);
        }
    }

    /// Called before an event goes to the processors.
    pub(super) fn arrive_at(&mut self, event: &mut ChangeEvent) {
        if let Some(receipts) = &mut self.receipts {
            receipts.current = event.receipt.take();
        }
    }

    /// Called when a processor drops the current event.
    pub(super) fn filtered(&mut self) {
        if let Some(receipts) = &mut self.receipts {
            receipts.skipped();
        }
    }

    /// Moves the window's watermark, and returns the progress that has passed the gates.
    pub(super) fn advance(&mut self, window: &mut InFlightWindow) -> Progress {
        let progress = self.advance_through_audit(window);
        if let Some(receipts) = &mut self.receipts {
            receipts.settle(window.low());
        }
        progress
    }

    fn advance_through_audit(&mut self, window: &mut InFlightWindow) -> Progress {
        let mut progress = Progress::default();
        let Some(audit) = &mut self.audit else {
            window.advance(&mut progress);
            return progress;
        };
        if audit.has_room() {
            window.advance(&mut progress);
            // Take the failed attempts after advancing: a sink reports them before the acknowledgement, so none is
            // missed.
            audit.tried(window.take_tried());
            audit.settle(window.low(), progress);
        }
        audit.take_written()
    }

    /// Takes all progress that the gates hold back. Only for a transactional sink, whose committed events are not
    /// delivered again.
    pub(super) fn take_committed(&mut self) -> Option<Progress> {
        self.audit.as_mut().map(AuditGate::take_committed)
    }

    /// Starts the writes that must be durable before `position` is committed. Returns true if the commit must wait for
    /// [`Self::is_prepared`].
    pub(super) fn prepare_commit(&mut self, position: &Position) -> bool {
        if let Some(sequences) = &self.sequences {
            sequences.write(position);
            // The position can count as saved already, because the next commit starts only after this commit has
            // succeeded.
            sequences.saved(position);
        }
        let has_notes = self
            .receipts
            .as_mut()
            .is_some_and(|receipts| receipts.prepare(position));
        self.audit.as_mut().is_some_and(|audit| audit.prepare(position)) || has_notes
    }

    pub(super) fn is_prepared(&self) -> bool {
        self.audit.as_ref().is_none_or(AuditGate::is_prepared)
            && self.receipts.as_ref().is_none_or(ReceiptGate::is_prepared)
    }

    /// Number of entries that are not written yet.
    pub(super) fn unwritten(&self) -> u64 {
        self.audit.as_ref().map_or(0, AuditGate::unwritten)
    }

    /// Whether the gates hold no progress back.
    pub(super) fn is_empty(&self) -> bool {
        self.audit.as_ref().is_none_or(AuditGate::is_settled)
    }
}
