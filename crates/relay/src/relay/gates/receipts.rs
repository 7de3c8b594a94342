//! Follows the receipt of each outbox row until its event is settled, so that the row can be marked and deleted. Without an
//! acknowledgement the row stays, because its table may have the only copy.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tailpost_core::acks::{Acks, Seq};
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::position::Checkpoint;
use tailpost_core::receipt::{DeliveryReceipt, RowOutcome};
use tailpost_stores::delivered::{DeliveryNotes, PreparedNotes};

use crate::relay::standings::SinkReporter;
use crate::relay::update::RelayUpdate;

#[derive(Debug)]
struct TrackedRow {
    receipt: Arc<DeliveryReceipt>,
    /// The outcome that the row has once the window has passed its record.
    outcome: RowOutcome,
    ordinal: u64,
}

#[derive(Debug)]
pub(super) struct ReceiptGate {
    signer: Signer,
    acks: Acks,
    /// The row of the event that is being processed.
    current: Option<TrackedRow>,
    in_flight: VecDeque<(Seq, TrackedRow)>,
    prepared: Option<PreparedNotes>,
}

/// Gives one sink's answer for each row, at most once.
#[derive(Debug)]
struct Signer {
    notes: Arc<DeliveryNotes>,
    reporter: SinkReporter,
    /// The sink's bit in [`DeliveryReceipt::answered_by`]. It is 0 if a second answer would do no harm.
    bit: u32,
}

impl Signer {
    fn has_answered(&self, receipt: &DeliveryReceipt) -> bool {
        self.bit != 0 && receipt.answered_by.load(Ordering::Relaxed) & self.bit != 0
    }

    fn note_answer(&self, receipt: &DeliveryReceipt) {
        if self.bit != 0 {
            receipt.answered_by.fetch_or(self.bit, Ordering::Relaxed);
        }
    }

    /// Does nothing if the row has lost its acknowledgement already. Returns whether it had one.
    fn withdraw_acknowledgement(&self, row: &mut TrackedRow, instead: RowOutcome) -> bool {
        let had_one = row.outcome == RowOutcome::Acknowledged;
        if had_one {
            row.outcome = instead;
            if self.bit != 0 {
                self.reporter.report_unacknowledged(row.ordinal, &row.outcome);
            }
        }
        had_one
    }

    fn settle(&self, rows: impl Iterator<Item = TrackedRow>) {
        let rows = rows.inspect(|row| self.note_answer(&row.receipt));
        self.notes
            .settle_rows_for_one_sink(rows.map(|row| (row.receipt, row.outcome)));
    }
}

impl ReceiptGate {
    pub(super) fn new(notes: Arc<DeliveryNotes>, acks: Acks, reporter: SinkReporter) -> Self {
        acks.take_dropped_by_target();
        let bit = u32::from(notes.needs_several_signatures()) << reporter.sink_index();
        Self {
            signer: Signer { notes, reporter, bit },
            acks,
            current: None,
            in_flight: VecDeque::new(),
            prepared: None,
        }
    }

    pub(super) fn begin_event(&mut self, receipt: Option<Arc<DeliveryReceipt>>, ordinal: u64) {
        let unanswered = receipt.filter(|receipt| !self.signer.has_answered(receipt));
        self.current = unanswered.map(|receipt| TrackedRow {
            receipt,
            outcome: RowOutcome::Acknowledged,
            ordinal,
        });
    }

    /// Another sink may get these rows' events only now, and its signature is not enough.
    pub(super) fn sign_left_out_rows(&self, rows: impl Iterator<Item = (u64, Arc<DeliveryReceipt>)>) {
        let signer = &self.signer;
        let may_sign_last = signer.reporter.completes_earlier_rows();
        let unanswered =
            rows.filter(|(_, receipt)| (signer.bit != 0 || may_sign_last) && !signer.has_answered(receipt));
        let known =
            unanswered.filter_map(|(ordinal, receipt)| Some((receipt, signer.reporter.earlier_outcome(ordinal)?)));
        let known = known.inspect(|(receipt, _)| signer.note_answer(receipt));
        if may_sign_last {
            signer.notes.settle_rows_for_one_sink(known);
        } else {
            signer.notes.settle_rows_of_earlier_session(known);
        }
    }

    /// The current event's row gets no answer, and so stays.
    pub(super) fn keep_current_row(&mut self) {
        if let Some(mut row) = self.current.take() {
            self.signer.withdraw_acknowledgement(&mut row, RowOutcome::Skipped);
        }
    }

    pub(super) fn take_receipt(&mut self, seq: Option<Seq>) -> Option<Arc<DeliveryReceipt>> {
        let row = match seq {
            Some(seq) => self.in_flight.remove(self.index_of(seq)?)?.1,
            None => self.current.take()?,
        };
        Some(row.receipt)
    }

    pub(super) fn track_receipts_from_update(&mut self, update: &RelayUpdate<'_>) {
        match update {
            RelayUpdate::Sent(sent) => {
                let row = self.current.take();
                let record = sent.outgoing.record();
                if let Some(row) = row.as_ref().filter(|_| record.encoded_from.is_some()) {
                    row.receipt.lock_schema_refs().add_schemas_of(record);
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
        if let Some(mut row) = self.current.take()
            && self.signer.withdraw_acknowledgement(&mut row, RowOutcome::Skipped)
        {
            self.signer.settle(std::iter::once(row));
        }
    }

    pub(super) fn settle_as_filtered(&mut self) {
        if let Some(row) = self.current.take() {
            if self.signer.bit != 0 {
                self.signer.reporter.report_filtered_event();
            }
            self.signer.note_answer(&row.receipt);
            self.signer.notes.confirm_filtered_row_for_one_sink(row.receipt);
        }
    }

    /// The dead letter replaces the record `seq`, or else the current event. It gets the name of its row.
    pub(super) fn replace_by_dead_letter(&mut self, seq: Option<Seq>, dead_letter: &mut DeadLetter) {
        let row = match seq {
            Some(seq) => self.index_of(seq).map(|at| &mut self.in_flight[at].1),
            None => self.current.as_mut(),
        };
        // A dead letter that has waited for room comes here again.
        if let Some(row) = row
            && (self.signer).withdraw_acknowledgement(row, RowOutcome::dead_letter(&dead_letter.error))
        {
            let receipt = &row.receipt;
            self.signer.note_answer(receipt);
            self.signer.notes.refuse_row_for_one_sink(receipt, &dead_letter.sink);
            dead_letter.row = Some(receipt.fingerprint.digest(&receipt.table.name));
        }
    }

    fn index_of(&self, seq: Seq) -> Option<usize> {
        self.in_flight.binary_search_by_key(&seq, |(seq, _)| *seq).ok()
    }

    fn withdraw_acknowledgement(&mut self, seq: Seq, instead: RowOutcome) {
        if let Some(at) = self.index_of(seq) {
            self.signer.withdraw_acknowledgement(&mut self.in_flight[at].1, instead);
        }
    }

    /// Settles the rows of the records below `low`.
    pub(super) fn settle_rows_before_seq(&mut self, low: Seq) {
        for seq in self.acks.take_dropped_by_target() {
            self.withdraw_acknowledgement(seq, RowOutcome::Duplicate);
        }
        let settled = self.in_flight.partition_point(|(seq, _)| *seq < low);
        self.signer.settle(self.in_flight.drain(..settled).map(|(_, row)| row));
    }

    /// Returns true if the commit of `position` must wait for [`Self::is_commit_prepared`].
    pub(super) fn prepare_commit(&mut self, position: &Checkpoint) -> bool {
        let rows = self.in_flight.iter().map(|(_, row)| (&*row.receipt, &row.outcome));
        self.prepared = self.signer.notes.prepare_commit(rows, position, self.acks.clone());
        self.prepared.is_some()
    }

    pub(super) fn is_commit_prepared(&self) -> bool {
        self.prepared
            .as_ref()
            .is_none_or(|prepared| self.signer.notes.may_begin_commit(prepared))
    }
}
