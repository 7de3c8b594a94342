//! Signs the receipt of each outbox row whose event is settled, so that the clean-up may delete the row.
//!
//! A row must stay if its table has the only usable copy: its dead letter cannot restore it, or the target dropped it.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::model::acks::{Acks, Seq};
use crate::model::position::Position;
use crate::model::receipt::DeliveryReceipt;
use crate::model::record::outgoing::OutgoingRecord;
use crate::relay::news::RelayUpdate;
use crate::stores::delivered::{DeliveryNotes, PreparedNotes};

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
                let is_whole = match sent.outgoing {
                    OutgoingRecord::Record(_) => true,
                    OutgoingRecord::DeadLetter(dead_letter) => dead_letter.can_restore,
                };
                let receipt = self.current.take().filter(|_| is_whole);
                let record = sent.outgoing.record();
                if let Some(receipt) = receipt.as_ref().filter(|_| record.encoded_from.is_some()) {
                    receipt.lock_schema_stamps().add_schemas_of(record);
                }
                self.in_flight.extend(receipt.map(|receipt| (sent.seq, receipt)));
            }
            RelayUpdate::GivenBack(seq) => self.current = self.remove_in_flight_receipt(*seq),
            RelayUpdate::Skipped(_) => self.confirm_skipped_event_receipt(),
            // A refused record is skipped by the file's policy, or its dead letter has all of it.
            RelayUpdate::Refused(_) => {}
            RelayUpdate::Taken(_)
            | RelayUpdate::BatchHandled { .. }
            | RelayUpdate::Filtered { .. }
            | RelayUpdate::Rejected
            | RelayUpdate::Failed(_)
            | RelayUpdate::Reached(_)
            | RelayUpdate::Ended => {}
        }
    }

    /// The pipeline file's own filter or policy has skipped the current event.
    pub(super) fn confirm_skipped_event_receipt(&mut self) {
        self.notes.confirm_rows_for_one_sink(self.current.take().into_iter());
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
