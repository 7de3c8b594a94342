//! Processes events and sends their records, as far as the sink, the in-flight window and the search for a refused
//! record allow.

use tailpost_core::failpoint;
use tailpost_core::record::outgoing::{OutgoingRecord, RecordOutcome};
use tailpost_core::skip::SkipReason;
use tailpost_processors::{ProcessError, ProcessOutcome};
use tailpost_sink::{RECORD_OVERHEAD, ReturnReason, ReturnedRecord, Sink};

use super::Relay;
use super::intake::ResumePoint;
use super::policy::RecordRefusal;
use super::refusal_search::InFlightLimit;
use super::transaction::SinkTransaction;
use super::update::{RelayUpdate, SentRecord};

/// Number of events that the relay handles before it checks for acknowledgements again.
const TURN: usize = 256;

/// The next record or dead letter to send.
#[derive(Debug)]
pub(super) struct UnsentRecord {
    pub(super) outgoing: OutgoingRecord,
    pub(super) commit_time_us: i64,
    /// Refusals of the records that this record replaces, such as the original record of a dead letter.
    pub(super) refusals: Vec<RecordRefusal>,
}

impl UnsentRecord {
    pub(super) fn new(outgoing: OutgoingRecord, commit_time_us: i64) -> Self {
        Self {
            outgoing,
            commit_time_us,
            refusals: Vec::new(),
        }
    }
}

impl<S: Sink> Relay<S> {
    /// Processes and sends events while there is room. Returns true if there is more work to do at once.
    pub(super) fn process_and_send_events(&mut self) -> bool {
        if self.failures.has_any_failure() || self.is_commit_awaiting_writes() {
            return false;
        }
        if self.transaction.as_ref().is_some_and(SinkTransaction::is_commit_due) && !self.sink_busy {
            self.try_start_commit();
        }
        self.processing.chain.forget_recent_schemas();
        for _ in 0..TURN {
            if self.sink_busy || self.is_commit_awaiting_writes() {
                return false;
            }
            if let Some(unsent) = self.unsent.take() {
                if !self.try_send_record(unsent) {
                    return false;
                }
                continue;
            }
            let chain = &mut self.processing.chain;
            if chain.pending_schema_request().is_some() {
                return false;
            }
            let waited_us = chain.event_awaiting_schema().map(|event| event.commit_time_us);
            let (processed, commit_time_us) = match (chain.resume_event_awaiting_schema(), waited_us) {
                (Some(processed), Some(commit_time_us)) => (processed, commit_time_us),
                _ => {
                    let Some(mut event) = self.intake.next_event() else {
                        // The batch is used up. For a batch without events, this call alone advances the position.
                        return self.finish_batch_if_open();
                    };
                    let commit_time_us = event.commit_time_us;
                    self.search
                        .start_search_if_at_last_accepted(self.intake.current_position());
                    let mark = self.intake.current_event().map(|(_, mark)| mark).unwrap_or_default();
                    self.gates
                        .begin_event(event.receipt.take(), mark.ordinal, mark.was_held);
                    (chain.process(event), commit_time_us)
                }
            };
            if !self.accept_processed_event(processed, commit_time_us) {
                return false;
            }
            self.reject_event_if_refused_earlier();
            if self.policy.halted.is_some() {
                return true;
            }
        }
        true
    }

    /// Prepares the current event's record, or skips the event, or applies its error policy. Returns false if the event waits
    /// for a schema.
    #[inline]
    pub(super) fn accept_processed_event(
        &mut self,
        processed: Result<ProcessOutcome, ProcessError>,
        commit_time_us: i64,
    ) -> bool {
        match processed {
            Ok(ProcessOutcome::Wait) => return false,
            Ok(ProcessOutcome::Publish(mut record)) => {
                self.holds.limit_attempts(&mut record, self.intake.current_position());
                self.unsent = Some(UnsentRecord::new(OutgoingRecord::Record(record), commit_time_us));
            }
            Ok(ProcessOutcome::Skip(reason)) => {
                self.intake.count_skipped_event(reason);
                if reason == SkipReason::Filtered {
                    let at = self.intake.current_position();
                    self.listeners
                        .notify_listeners(&RelayUpdate::Filtered { at, commit_time_us });
                }
                let lacks_column = self.processing.chain.take_was_dropped_for_missing_column();
                self.gates.settle_receipt_of_dropped_event(reason, lacks_column);
            }
            Err(error) => self.apply_policy_to_process_error(error, commit_time_us),
        }
        true
    }

    /// Sends a record. Returns false if the record must wait for room and was kept for a later try.
    fn try_send_record(&mut self, mut unsent: UnsentRecord) -> bool {
        match &mut unsent.outgoing {
            OutgoingRecord::DeadLetter(dead_letter) => self.gates.keep_row_of_dead_letter(dead_letter, None),
            // The key is checked this late, because the target can refuse an earlier record while this one waits for room.
            OutgoingRecord::Record(record) if self.holds.has_events() && !self.may_send_past_holds(record) => {
                return true;
            }
            OutgoingRecord::Record(_) => {}
        }
        let bytes = (unsent.outgoing.byte_len() + unsent.outgoing.record().unencoded_copies_byte_len()) as u64
            + RECORD_OVERHEAD;
        let limit = self.search.choose_in_flight_limit(&unsent);
        if self.window.event_count() as u64 >= limit.max_in_flight() || !self.window.has_room(bytes) {
            if let Some(sink) = self.sink.as_exactly_once() {
                sink.stop_holding_records();
            }
            self.unsent = Some(unsent);
            return false;
        }
        let seq = self.window.next_seq();
        self.notify_listeners_of_next_record(&unsent);
        let UnsentRecord {
            outgoing,
            commit_time_us,
            refusals,
        } = unsent;
        let outcome = outgoing.outcome_when_acked();
        if let Err(ReturnedRecord { outgoing, reason }) = self.sink.send(seq, outgoing) {
            let unsent = UnsentRecord {
                outgoing: *outgoing,
                commit_time_us,
                refusals,
            };
            return self.hold_or_reject_returned_record(unsent, reason);
        }
        self.window
            .add_sent_record(bytes, commit_time_us, self.last_turn.into_std(), outcome);
        failpoint::hit("send");
        if self.holds.has_events() {
            self.note_sent_record_for_holds(seq);
        }
        if let Some(transaction) = &mut self.transaction {
            transaction.track_added_record(commit_time_us);
        }
        if limit.is_part_of_refusal_search() {
            self.note_send_for_refusal_search(limit, outcome, refusals);
        } else if refusals.iter().any(|refusal| refusal.error.is_given_up()) {
            // The checkpoint passes the event even while the rest of its batch waits.
            self.add_resume_point_after_current_event();
        }
        true
    }

    /// Announces the next record. This comes before the sending, because the sink keeps a record that it takes.
    fn notify_listeners_of_next_record(&mut self, unsent: &UnsentRecord) {
        let seq = self.window.next_seq();
        let record = unsent.outgoing.record();
        let current = self.intake.current_event();
        let at = current.map(|(at, _)| at);
        let event_id = self.processing.chain.event_id(record);
        // A transaction settles as a whole, so only its first event can be the oldest waiting event.
        if let (Some((at, mark)), false) = (
            current,
            self.transaction.as_ref().is_some_and(SinkTransaction::has_records),
        ) {
            self.sent.push(seq, (at.clone(), mark), &record.topic, event_id);
        }
        let update = RelayUpdate::Sent(SentRecord {
            seq,
            outgoing: &unsent.outgoing,
            event_id,
            event_type: self.processing.chain.event_type(record),
            at,
            commit_time_us: unsent.commit_time_us,
        });
        self.gates.notify_gates(&update);
        self.listeners.notify_listeners(&update);
    }

    /// Handles a record that the sink did not take. Returns false if the record must wait.
    fn hold_or_reject_returned_record(&mut self, unsent: UnsentRecord, reason: ReturnReason) -> bool {
        let seq = self.window.next_seq();
        self.sent.forget_if_last(seq);
        self.notify_listeners(&RelayUpdate::GivenBack(seq));
        let chain = &mut self.processing.chain;
        let mut upcoming = self
            .intake
            .unprocessed_events()
            .filter_map(|event| chain.predict_topic(event));
        self.sink.prepare_upcoming_topics(&mut upcoming);
        match reason {
            ReturnReason::NoRoom => {
                // The wait may be long, so let the checkpoint pass the earlier events of this batch.
                if self.transaction.is_none()
                    && let Some(point) = self.intake.take_resume_point_before_current()
                {
                    self.add_resume_point(point);
                }
                self.unsent = Some(unsent);
                self.sink_busy = true;
                false
            }
            ReturnReason::CommitFirst => {
                self.unsent = Some(unsent);
                // A commit needs a position, which exists once a record was sent. Without a position, wait for the
                // sink, which then reports what is wrong.
                self.sink_busy |= !self.try_start_commit();
                false
            }
            ReturnReason::Rejected(error) => {
                self.reject_unsent_record(unsent, error);
                true
            }
        }
    }

    fn note_send_for_refusal_search(
        &mut self,
        limit: InFlightLimit,
        outcome: RecordOutcome,
        refusals: Vec<RecordRefusal>,
    ) {
        self.search
            .note_suspect_record_sent(limit, self.intake.current_position().cloned(), outcome, refusals);
        // Mark a boundary after each record, so that records before the refused one are not sent again. A transactional
        // sink commits once per group instead.
        if self.transaction.is_none() || self.window.event_count() as u64 >= limit.max_in_flight() {
            self.add_resume_point_after_current_event();
        }
    }

    /// Marks the end of the current batch as a position to resume from. Returns false if there is no current batch.
    pub(super) fn finish_batch_if_open(&mut self) -> bool {
        let Some(end) = self.intake.close_batch() else {
            return false;
        };
        let next = self.window.next_seq();
        self.notify_listeners(&RelayUpdate::BatchHandled { next });
        self.add_resume_point(end);
        self.processing.report_processor_faults();
        self.processing.report_processor_counts();
        true
    }

    /// Marks a position to resume from. A transactional sink gets it with its next commit.
    pub(super) fn add_resume_point(&mut self, mut point: ResumePoint) {
        self.processing.chain.exchange_clock_offsets(&mut point.position);
        match &mut self.transaction {
            None => self
                .window
                .add_resume_point(point.position, point.skipped, point.intake),
            Some(transaction) => transaction.add_resume_point(point),
        }
    }

    /// Marks the position after the current event as a position to resume from. A transactional sink commits it now.
    pub(super) fn add_resume_point_after_current_event(&mut self) {
        if self.transaction.is_some() {
            self.try_start_commit();
        } else if let Some(point) = self.intake.take_resume_point_after_current() {
            self.add_resume_point(point);
        }
    }

    /// The point after the last sent or skipped event of the current batch; `None` if no event was handled yet.
    pub(super) fn take_resume_point_after_last_handled(&mut self) -> Option<ResumePoint> {
        if self.is_current_event_blocked() {
            self.intake.take_resume_point_before_current()
        } else {
            self.intake.take_resume_point_after_current()
        }
    }

    /// Whether the current event is blocked, either in the processors or as a record that waits to be sent.
    pub(super) fn is_current_event_blocked(&self) -> bool {
        self.unsent.is_some() || self.processing.chain.event_awaiting_schema().is_some()
    }
}
