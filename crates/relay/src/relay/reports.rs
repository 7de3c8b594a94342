//! Acts on the sink's reports: acknowledged, refused or failed.
//!
//! Acknowledgements move the watermark. A refused record gets its error policy under its original sequence number, and
//! the watermark waits until then. A failure ends the session.

use std::time::SystemTime;

use tailpost_config::ErrorPolicy;
use tailpost_core::acks::{DeliveryFailure, RefusalReport, Seq};
use tailpost_core::dead_letter::{DeadLetter, DeadLetterReason};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::failpoint;
use tailpost_core::position::{Checkpoint, EventPosition};
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_core::skip::SkipReason;
use tailpost_facts::progress::WatermarkProgress;
use tailpost_sink::{ReturnReason, Sink, poll_reports_once};
use tokio::sync::watch;

use super::halt::HaltError;
use super::holds::{FailedEvent, KeptEvent};
use super::standings::publish_checkpoint;
use super::update::{ReachedPoint, RefusedRecord, RelayUpdate};
use super::{Relay, RelayEnd};

impl<S: Sink> Relay<S> {
    /// Acts on all reports since the last call. Returns `Some` if the relay must end.
    pub(super) fn handle_sink_reports(&mut self, acked: &watch::Sender<Option<Checkpoint>>) -> Option<RelayEnd> {
        poll_reports_once(&mut self.sink);
        self.advance_and_publish_acked_position(acked);
        self.begin_commit_if_writes_done();
        for seq in self
            .policy
            .replaced
            .extract_if(.., |seq| self.window.is_record_finished(*seq))
        {
            self.sink.release_refused_record(seq);
        }
        for refused in self.window.take_refused_records() {
            let seq = refused.seq;
            // The next start reads the events after a halt again, and would repeat their dead letters.
            if self.is_before_halt(seq)
                && let Some(halt) = self.apply_policy_to_refused_record(refused)
            {
                // Any sink that refuses a record holds back its ordering key, so the wait is safe in either case.
                self.sink.try_stop_before(seq);
                self.halt_at(seq, RelayEnd::Halted(halt));
            }
        }
        if self.window.event_count() == 0 {
            self.search.note_nothing_in_flight();
        }
        self.sent.forget_before(self.window.first_unfinished_seq());
        self.report_oldest_waiting_event();
        let mut failures = self.window.take_failures();
        failures.retain(|failure| !self.try_halt_at_failed_record(failure));
        if !failures.is_empty() {
            self.notify_listeners(&RelayUpdate::Failed(&failures));
            self.failures.add(failures);
        }
        if self.add_resume_point_at_watermark_if_halting() {
            self.advance_and_publish_acked_position(acked);
        }
        if !self.failures.has_any_failure() {
            return self.answer_dead_letter_requests();
        }
        let DeliveryFailure { seq, error } = self.failures.take_most_severe_if_due(self.window.unacked_count())?;
        let of_event = seq.is_some_and(|seq| self.window.pending_outcome(seq) != Some(RecordOutcome::Position));
        Some(self.end_after_delivery_error(error, of_event))
    }

    /// Moves the watermark past the settled events and publishes the position that it reached.
    pub(super) fn advance_and_publish_acked_position(&mut self, acked: &watch::Sender<Option<Checkpoint>>) {
        let progress = self.gates.advance_watermark(&mut self.window);
        if let (false, Some(last)) = (
            self.settings.resumes_at_own_boundary,
            self.window.first_seq_after_resume_point().0.checked_sub(1),
        ) && let Some(at) = self.sent.position(Seq(last))
        {
            self.search.set_last_finished_event(at);
        }
        self.notify_listeners_of_progress(&progress);
        if let Some(position) = progress.position {
            failpoint::hit("ack");
            publish_checkpoint(acked, || match &mut self.transaction {
                Some(transaction) => transaction.take_checkpoint_before(progress.counted_before),
                None => self.holds.checkpoint_at(position, progress.intake),
            });
        }
    }

    pub(super) fn notify_listeners_of_progress(&mut self, progress: &WatermarkProgress) {
        let waiting = self.processing.chain.event_awaiting_schema().or(self.intake.peek());
        let unsent_us = self.unsent.as_ref().map(|unsent| unsent.commit_time_us);
        self.listeners.notify_listeners(&RelayUpdate::Reached(ReachedPoint {
            progress,
            window: &self.window,
            unwritten: self.gates.unwritten_audit_line_count(),
            waiting_us: unsent_us.or(waiting.map(|event| event.commit_time_us)),
        }));
    }

    /// Applies the error policy to a record that the target refused while the sink continues with other records.
    /// Returns `Some` if the pipeline must halt.
    fn apply_policy_to_refused_record(&mut self, refused: RefusalReport) -> Option<HaltError> {
        let RefusalReport {
            seq,
            record,
            error,
            attempts,
            said,
        } = refused;
        let position = self.sent.position(seq).cloned();
        let at = position.as_ref().map(EventPosition::to_string).unwrap_or_default();
        if let Some(RecordOutcome::DeadLettered(_)) = self.window.pending_outcome(seq) {
            return Some(HaltError::DeadLetter { at, error });
        }
        // The relay itself takes a slow retry back, and the sink reports that as given up.
        let sent = self
            .sent
            .event(seq)
            .filter(|sent| !error.is_given_up() || sent.mark.is_retry);
        if let Some(sent) =
            sent.filter(|sent| self.holds.policies.rejected || sent.mark.is_retry && error.is_given_up())
        {
            let failed = FailedEvent {
                seq,
                mark: sent.mark,
                at: sent.at.clone(),
                commit_time_us: self.window.commit_time_us(seq).unwrap_or_default(),
                kept: KeptEvent::Refused(record),
                refusal: Some(error.clone()),
            };
            self.hold_record_in_flight(failed, attempts, &error);
            return None;
        }
        match (
            self.policy.report_refusal_and_choose_policy(&error),
            &self.policy.dead_letters,
            position,
        ) {
            (ErrorPolicy::DeadLetter, Some(dead_letters), Some(at)) => {
                let reason = DeadLetterReason::from_delivery_error(&error);
                // The target's answer may contain event data, so only the dead letter gets it.
                let mut with_answer = error.clone();
                if !said.is_empty() {
                    with_answer.text = diagnosis!("{error} ({said})");
                }
                let mut dead_letter =
                    dead_letters.build_for_record(record, &with_answer, &at, attempts, SystemTime::now());
                self.gates.keep_row_of_dead_letter(&mut dead_letter, Some(seq));
                self.policy
                    .log_dead_letter(&at, &dead_letter, Some(attempts), &error, false, dead_letter.remedy());
                self.set_refused_record_outcome(RefusedRecord {
                    seq,
                    outcome: RecordOutcome::DeadLettered(reason),
                    dead_letter: Some(&dead_letter),
                    attempts,
                    error: &error,
                });
                self.send_replacement_dead_letter(seq, dead_letter);
            }
            (ErrorPolicy::Skip, ..) => {
                let reason = SkipReason::Rejected;
                log_failure!(
                    warn,
                    error = error,
                    at,
                    reason = reason.label(),
                    attempts,
                    "event skipped"
                );
                self.set_refused_record_outcome(RefusedRecord {
                    seq,
                    outcome: RecordOutcome::Skipped(reason),
                    dead_letter: None,
                    attempts,
                    error: &error,
                });
                self.sink.release_refused_record(seq);
                self.window.acks().report_acked(seq);
            }
            (ErrorPolicy::Halt | ErrorPolicy::DeadLetter, ..) => return Some(HaltError::Rejected { at, error }),
        }
        None
    }

    fn hold_record_in_flight(&mut self, failed: FailedEvent, attempts: u32, error: &DeliveryError) {
        let seq = failed.seq;
        self.hold_failed_event(failed);
        if !self.is_before_halt(seq) {
            self.sink.try_stop_before(seq);
            return;
        }
        self.set_refused_record_outcome(RefusedRecord {
            seq,
            outcome: RecordOutcome::Held,
            dead_letter: None,
            attempts,
            error,
        });
        self.sink.hold_refused_record(seq);
        self.window.acks().report_acked(seq);
    }

    fn set_refused_record_outcome(&mut self, refused: RefusedRecord<'_>) {
        self.window.set_outcome(refused.seq, refused.outcome);
        self.notify_listeners(&RelayUpdate::Refused(refused));
    }

    /// Sends a dead letter under the sequence number of its refused record. The session ends if the sink has no room.
    fn send_replacement_dead_letter(&mut self, seq: Seq, dead_letter: DeadLetter) {
        self.policy.replaced.push(seq);
        if let Err(given_back) = self.sink.send(seq, dead_letter.into()) {
            let text = match given_back.reason {
                ReturnReason::Rejected(error) => error.text,
                ReturnReason::NoRoom | ReturnReason::CommitFirst => {
                    "the sink has no room for the dead letter of a refused record".into()
                }
            };
            let kind = DeliveryErrorKind::Unavailable;
            self.window.acks().report_sink_broken(DeliveryError::new(kind, text));
        }
    }
}
