//! Signs the receipt of each outbox row whose record the target has acknowledged, so that the cleanup may delete the
//! row. Any other row stays, because its table may have the only copy.

use std::collections::VecDeque;
use std::sync::Arc;

use tailpost_core::acks::{Acks, Seq};
use tailpost_core::position::Position;
use tailpost_core::receipt::{DeliveryReceipt, RowDigest};
use tailpost_stores::delivered::{DeliveryNotes, PreparedNotes};

use crate::relay::update::RelayUpdate;

#[derive(Debug)]
pub(super) struct ReceiptGate {
    notes: Arc<DeliveryNotes>,
    acks: Acks,
    /// The receipt of the event that is being processed.
    pub(super) current: Option<Arc<DeliveryReceipt>>,
    in_flight: VecDeque<(Seq, Arc<DeliveryReceipt>)>,
    prepared: Option<PreparedNotes>,
}

impl ReceiptGate {
    pub(super) fn new(notes: Arc<DeliveryNotes>, acks: Acks) -> Self {
        acks.take_dropped_as_duplicates();
        Self {
            notes,
            acks,
            current: None,
            in_flight: VecDeque::new(),
            prepared: None,
        }
    }

    pub(super) fn track_receipts_from_update(&mut self, update: &RelayUpdate<'_>) {
        match update {
            RelayUpdate::Sent(sent) => {
                let receipt = self.current.take();
                let record = sent.outgoing.record();
                if let Some(receipt) = receipt.as_ref().filter(|_| record.encoded_from.is_some()) {
                    receipt.lock_schema_refs().add_schemas_of(record);
                }
                self.in_flight.extend(receipt.map(|receipt| (sent.seq, receipt)));
            }
            RelayUpdate::GivenBack(seq) => self.current = self.remove_in_flight_receipt(*seq),
            RelayUpdate::Skipped(_) => self.sign_if_skipped_rows_may_go(),
            RelayUpdate::Refused(refused) if !self.notes.deletes_skipped_rows => {
                self.remove_in_flight_receipt(refused.seq);
            }
            RelayUpdate::Refused(_)
            | RelayUpdate::Taken(_)
            | RelayUpdate::BatchHandled { .. }
            | RelayUpdate::Filtered { .. }
            | RelayUpdate::Rejected
            | RelayUpdate::Failed(_)
            | RelayUpdate::Reached(_)
            | RelayUpdate::Ended => {}
        }
    }

    /// The pipeline file's own policy has skipped the current event.
    pub(super) fn sign_if_skipped_rows_may_go(&mut self) {
        let receipt = self.current.take().filter(|_| self.notes.deletes_skipped_rows);
        self.notes.confirm_rows_for_one_sink(receipt.into_iter());
    }

    pub(super) fn sign_as_filtered(&mut self) {
        if self.notes.deletes_skipped_rows {
            self.sign_if_skipped_rows_may_go();
        } else if let Some(receipt) = self.current.take() {
            self.notes.confirm_filtered_row_for_one_sink(&receipt);
        }
    }

    /// Leaves the receipt of the record `seq` unsigned, or else that of the current event. Returns the name of its row.
    pub(super) fn withdraw_receipt(&mut self, seq: Option<Seq>, sink: &str) -> Option<RowDigest> {
        let receipt = match seq {
            Some(seq) => self.remove_in_flight_receipt(seq),
            None => self.current.take(),
        }?;
        self.notes.refuse_row_for_one_sink(&receipt, sink);
        Some(receipt.fingerprint.digest(&receipt.table.name))
    }

    fn remove_in_flight_receipt(&mut self, seq: Seq) -> Option<Arc<DeliveryReceipt>> {
        let at = self.in_flight.binary_search_by_key(&seq, |(seq, _)| *seq).ok()?;
        self.in_flight.remove(at).map(|(_, receipt)| receipt)
    }

    /// Signs the receipts of the records below `low`.
    pub(super) fn confirm_receipts_before_seq(&mut self, low: Seq) {
        for seq in self.acks.take_dropped_as_duplicates() {
            self.remove_in_flight_receipt(seq);
        }
        let settled = self.in_flight.partition_point(|(seq, _)| *seq < low);
        self.notes
            .confirm_rows_for_one_sink(self.in_flight.drain(..settled).map(|(_, receipt)| receipt));
    }

    /// Returns true if the commit of `position` must wait for [`Self::is_commit_prepared`].
    pub(super) fn prepare_commit(&mut self, position: &Position) -> bool {
        let receipts = self.in_flight.iter().map(|(_, receipt)| &**receipt);
        self.prepared = self.notes.prepare_commit(receipts, position, self.acks.clone());
        self.prepared.is_some()
    }

    pub(super) fn is_commit_prepared(&self) -> bool {
        self.prepared
            .as_ref()
            .is_none_or(|prepared| self.notes.may_begin_commit(prepared))
    }
}
