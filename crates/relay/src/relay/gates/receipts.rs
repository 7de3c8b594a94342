//! Follows the receipt of each outbox row until its event is settled, so that the row can be marked and deleted. Without an
//! acknowledgement the row stays, because its table may have the only copy.

use std::collections::VecDeque;
use std::sync::Arc;

use tailpost_core::acks::{Acks, Seq};
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::position::Checkpoint;
use tailpost_core::receipt::{DeliveryReceipt, RowOutcome};
use tailpost_stores::delivered::{DeliveryNotes, PreparedNotes};

use crate::relay::update::RelayUpdate;

/// A receipt, with the outcome that its row has once the window has passed its record.
type TrackedRow = (Arc<DeliveryReceipt>, RowOutcome);

#[derive(Debug)]
pub(super) struct ReceiptGate {
    notes: Arc<DeliveryNotes>,
    acks: Acks,
    /// The row of the event that is being processed.
    current: Option<TrackedRow>,
    in_flight: VecDeque<(Seq, TrackedRow)>,
    prepared: Option<PreparedNotes>,
}

impl ReceiptGate {
    pub(super) fn new(notes: Arc<DeliveryNotes>, acks: Acks) -> Self {
        acks.take_dropped_by_target();
        Self {
            notes,
            acks,
            current: None,
            in_flight: VecDeque::new(),
            prepared: None,
        }
    }

    pub(super) fn begin_event(&mut self, receipt: Option<Arc<DeliveryReceipt>>) {
        self.current = receipt.map(|receipt| (receipt, RowOutcome::Acknowledged));
    }

    pub(super) fn take_receipt(&mut self, seq: Option<Seq>) -> Option<Arc<DeliveryReceipt>> {
        let (receipt, _) = match seq {
            Some(seq) => self.in_flight.remove(self.index_of(seq)?)?.1,
            None => self.current.take()?,
        };
        Some(receipt)
    }

    pub(super) fn track_receipts_from_update(&mut self, update: &RelayUpdate<'_>) {
        match update {
            RelayUpdate::Sent(sent) => {
                let row = self.current.take();
                let record = sent.outgoing.record();
                if let Some((receipt, _)) = row.as_ref().filter(|_| record.encoded_from.is_some()) {
                    receipt.lock_schema_refs().add_schemas_of(record);
                }
                self.in_flight.extend(row.map(|row| (sent.seq, row)));
            }
            RelayUpdate::GivenBack(seq) => {
                self.current = self
                    .index_of(*seq)
                    .and_then(|at| self.in_flight.remove(at))
                    .map(|(_, row)| row);
            }
            RelayUpdate::Skipped(_) => self.settle_as_skipped(),
            RelayUpdate::Refused(refused) => self.withdraw_acknowledgement(refused.seq, RowOutcome::Skipped),
            RelayUpdate::Taken(_)
            | RelayUpdate::BatchHandled { .. }
            | RelayUpdate::Filtered { .. }
            | RelayUpdate::Rejected
            | RelayUpdate::Failed(_)
            | RelayUpdate::Reached(_)
            | RelayUpdate::Ended => {}
        }
    }

    /// The pipeline file's own policy has skipped the current event.
    pub(super) fn settle_as_skipped(&mut self) {
        let row = self
            .current
            .take()
            .filter(|(_, outcome)| *outcome == RowOutcome::Acknowledged);
        self.notes
            .settle_rows_for_one_sink(row.into_iter().map(|(receipt, _)| (receipt, RowOutcome::Skipped)));
    }

    pub(super) fn settle_as_filtered(&mut self) {
        if let Some((receipt, _)) = self.current.take() {
            self.notes.confirm_filtered_row_for_one_sink(receipt);
        }
    }

    /// The dead letter replaces the record `seq`, or else the current event. It gets the name of its row.
    pub(super) fn replace_by_dead_letter(&mut self, seq: Option<Seq>, dead_letter: &mut DeadLetter) {
        let row = match seq {
            Some(seq) => self.index_of(seq).map(|at| &mut self.in_flight[at].1),
            None => self.current.as_mut(),
        };
        // A dead letter that has waited for room comes here again.
        if let Some((receipt, outcome @ RowOutcome::Acknowledged)) = row {
            *outcome = RowOutcome::dead_letter(&dead_letter.error);
            self.notes.refuse_row_for_one_sink(receipt, &dead_letter.sink);
            dead_letter.row = Some(receipt.fingerprint.digest(&receipt.table.name));
        }
    }

    fn index_of(&self, seq: Seq) -> Option<usize> {
        self.in_flight.binary_search_by_key(&seq, |(seq, _)| *seq).ok()
    }

    fn withdraw_acknowledgement(&mut self, seq: Seq, instead: RowOutcome) {
        if let Some((_, outcome @ RowOutcome::Acknowledged)) = self.index_of(seq).map(|at| &mut self.in_flight[at].1) {
            *outcome = instead;
        }
    }

    /// Settles the rows of the records below `low`.
    pub(super) fn settle_rows_before_seq(&mut self, low: Seq) {
        for seq in self.acks.take_dropped_by_target() {
            self.withdraw_acknowledgement(seq, RowOutcome::Duplicate);
        }
        let settled = self.in_flight.partition_point(|(seq, _)| *seq < low);
        self.notes
            .settle_rows_for_one_sink(self.in_flight.drain(..settled).map(|(_, row)| row));
    }

    /// Returns true if the commit of `position` must wait for [`Self::is_commit_prepared`].
    pub(super) fn prepare_commit(&mut self, position: &Checkpoint) -> bool {
        let rows = self
            .in_flight
            .iter()
            .map(|(_, (receipt, outcome))| (&**receipt, outcome));
        self.prepared = self.notes.prepare_commit(rows, position, self.acks.clone());
        self.prepared.is_some()
    }

    pub(super) fn is_commit_prepared(&self) -> bool {
        self.prepared
            .as_ref()
            .is_none_or(|prepared| self.notes.may_begin_commit(prepared))
    }
}
