//! Applies the error policies to events that the processors cannot handle or that the sink refuses.
//!
//! A dead letter takes its event's place in the order. A skipped event is counted with its batch. A halt stops taking
//! events and leaves the position just before the failed event. A hold postpones that halt: see [`super::holds`].

use std::sync::Arc;
use std::time::SystemTime;

use tailpost_config::{ErrorPolicies, ErrorPolicy};
use tailpost_core::acks::Seq;
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::position::EventPosition;
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_core::report::log_throttle::{LogLineQuota, LogThrottle};
use tailpost_core::report::{Failure, diagnosis, log_failure};
use tailpost_core::skip::SkipReason;
use tailpost_facts::{Fact, SinkHandles};
use tailpost_processors::{DeadLetterBuilder, ProcessError};
use tailpost_schema_registry::RegistryError;
use tailpost_sink::Sink;
use tokio::time::Instant;

use super::Relay;
use super::halt::{HaltError, PendingHalt};
use super::holds::KeptEvent;
use super::sending::UnsentRecord;
use super::update::{RelayUpdate, SkippedEvent};

/// An event whose record or dead letter the sink refused when it was sent alone. The next session applies the error
/// policy to this event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownRefusedEvent {
    pub at: EventPosition,
    /// The refusals in order: first for the record (if there was one), then for its dead letter, then for the dead
    /// letter's stub.
    pub refusals: Vec<RecordRefusal>,
}

/// The sink's refusal of one specific record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordRefusal {
    pub error: DeliveryError,
    /// Number of times that the record was given to the sink.
    pub attempts: u32,
}

/// The error policies of one relay, and the means to carry them out.
#[derive(Debug)]
pub(super) struct RelayErrorPolicies {
    pub(super) errors: ErrorPolicies,
    /// Builds dead letters; `None` if the pipeline does not use them.
    pub(super) dead_letters: Option<DeadLetterBuilder>,
    only_prints_dead_letters: bool,
    pub(super) halted: Option<PendingHalt>,
    /// Refused records whose dead letters are not stored yet. The sink holds their ordering keys until then.
    pub(super) replaced: Vec<Seq>,
    /// The sequence number that the next record has if it directly follows a rejected one.
    seq_after_rejection: Seq,
    log_throttle: LogThrottle,
    dead_letter_lines: LogLineQuota,
    skipped_lines: LogLineQuota,
    handles: Arc<SinkHandles>,
}

impl RelayErrorPolicies {
    pub(super) fn new(
        errors: ErrorPolicies,
        dead_letters: Option<DeadLetterBuilder>,
        only_prints_dead_letters: bool,
        handles: &Arc<SinkHandles>,
    ) -> Self {
        Self {
            errors,
            dead_letters,
            only_prints_dead_letters,
            halted: None,
            replaced: Vec::new(),
            seq_after_rejection: Seq(0),
            log_throttle: LogThrottle::default(),
            dead_letter_lines: LogLineQuota::default(),
            skipped_lines: LogLineQuota::default(),
            handles: Arc::clone(handles),
        }
    }

    /// Notes a refused record in the status, and returns its policy. An event that an operator gave up becomes a dead
    /// letter, whatever `errors.rejected` says.
    pub(super) fn report_refusal_and_choose_policy(&self, error: &DeliveryError) -> ErrorPolicy {
        self.handles.refusals.record(error);
        if error.is_given_up() {
            ErrorPolicy::DeadLetter
        } else {
            self.errors.rejected
        }
    }

    /// Logs that an event became a dead letter, with its position, the reason and the remedy. `attempts` is set by
    /// sinks that retry on their own.
    pub(super) fn log_dead_letter(
        &mut self,
        at: &EventPosition,
        dead_letter: &DeadLetter,
        attempts: Option<u32>,
        error: &dyn Failure,
        names_position: bool,
        remedy: &str,
    ) {
        let reason = dead_letter.reason.label();
        if self.only_prints_dead_letters {
            return log_failure!(warn, error = error, %at, reason, "the pipeline would refuse this event");
        }
        let error = error.diagnosis().with_remedy(remedy);
        if let Some(spared) = self.dead_letter_lines.suppressed_count_if_may_log(Instant::now()) {
            let spared = (spared > 0).then_some(spared);
            log_failure!(warn, error = error, %at, reason, attempts, spared, "event dead-lettered");
            if self.dead_letter_lines.is_used_up() {
                tracing::warn!(
                    "the log leaves out further dead letters for up to a minute; `tailpost dlq list` shows all"
                );
            }
        }

        // A processing error already contains the event's position, so do not repeat it.
        self.handles.reporter.report(Fact::Error(&if names_position {
            diagnosis!("event dead-lettered: {error}")
        } else {
            diagnosis!("event at {at} dead-lettered: {error}")
        }));
    }

    fn log_skipped_event(&mut self, error: &ProcessError) {
        let due = if error.is_likely_to_recur() {
            self.log_throttle
                .suppressed_count_if_may_log(&error.event, Instant::now())
        } else {
            self.skipped_lines.suppressed_count_if_may_log(Instant::now())
        };
        if let Some(spared) = due {
            let reason = error.skip_reason().label();
            let spared = (spared > 0).then_some(spared);
            log_failure!(warn, error = error, at = %error.position, reason, spared, "event skipped");
        }
    }
}

impl<S: Sink> Relay<S> {
    /// Applies the error policy to an event that the processors could not turn into a record.
    pub(super) fn apply_policy_to_process_error(&mut self, error: ProcessError, commit_time_us: i64) {
        let is_only_shown = self.policy.only_prints_dead_letters && error.is_fault_of_file();
        let policy = if is_only_shown || self.policy.handles.is_give_up_planned_for(&error.position) {
            ErrorPolicy::DeadLetter
        } else {
            error.policy(&self.policy.errors)
        };
        match policy {
            ErrorPolicy::DeadLetter => self.dead_letter_unprocessed_event(error, commit_time_us),
            ErrorPolicy::Skip => {
                self.policy.log_skipped_event(&error);
                self.skip_failed_event(SkippedEvent {
                    next: self.window.next_seq(),
                    reason: error.skip_reason(),
                    at: &error.position,
                    commit_time_us,
                    metadata: error.partial_record.metadata.as_deref(),
                    record: None,
                    attempts: 0,
                    error: &error,
                });
            }
            ErrorPolicy::Halt if error.is_held_by(self.holds.policies) => {
                self.hold_unprocessed_event(error, commit_time_us)
            }
            ErrorPolicy::Halt => self.halt_at_unprocessed_event(error),
        }
    }

    pub(super) fn dead_letter_unprocessed_event(&mut self, error: ProcessError, commit_time_us: i64) {
        let Some(dead_letters) = &mut self.policy.dead_letters else {
            return self.halt_at_unprocessed_event(error);
        };
        match dead_letters.build_for_event(&error, SystemTime::now()) {
            Ok(dead_letter) => {
                let remedy = error.dead_letter_remedy().unwrap_or(dead_letter.remedy());
                self.policy
                    .log_dead_letter(&error.position, &dead_letter, None, &error, true, remedy);
                self.unsent = Some(UnsentRecord::new(dead_letter.into(), commit_time_us));
            }
            Err(reason) => self.halt(HaltError::ProcessWithoutDeadLetter { error, reason }),
        }
    }

    fn halt_at_unprocessed_event(&mut self, error: ProcessError) {
        self.halt(if error.is_fault_of_file() {
            HaltError::WrongFile { error }
        } else {
            HaltError::Process { error }
        });
    }

    /// Counts a failure and applies the error policy to a record that the sink refused before sending it.
    pub(super) fn reject_unsent_record(&mut self, unsent: UnsentRecord, error: DeliveryError) {
        self.notify_listeners(&RelayUpdate::Rejected);
        // A rejection comes at once, long before the acknowledgements that would show good events in between.
        if self.window.next_seq() > self.policy.seq_after_rejection {
            self.policy.handles.refusals.reset();
        }
        self.apply_rejection_policy(unsent, RecordRefusal { error, attempts: 1 });
        self.policy.seq_after_rejection = Seq(self.window.next_seq().0 + u64::from(self.unsent.is_some()));
    }

    /// If an earlier session found that the sink refuses the current event, applies the error policy without sending it
    /// again.
    pub(super) fn reject_event_if_refused_earlier(&mut self) {
        let Some(refusals) = self.search.take_known_refusals(self.intake.current_position()) else {
            return self.dead_letter_event_if_requested();
        };
        for refusal in refusals {
            if let Some(unsent) = self.unsent.take() {
                self.apply_rejection_policy(unsent, refusal);
            }
        }
        // Mark a boundary after the skipped event, so that it is not read again if the sink also refuses a later event.
        if self.unsent.is_none() && self.policy.halted.is_none() {
            self.add_resume_point_after_current_event();
        }
    }

    /// Applies the error policy to a record or a dead letter that the sink will never accept.
    pub(super) fn apply_rejection_policy(&mut self, mut unsent: UnsentRecord, refusal: RecordRefusal) {
        let Some(at) = self.intake.current_position().cloned() else {
            return;
        };
        let replacement = match unsent.outgoing {
            OutgoingRecord::Record(record) if self.holds.policies.rejected && !refusal.error.is_given_up() => {
                let kept = KeptEvent::Refused(record);
                return self.hold_current_event(kept, Some(refusal.error), unsent.commit_time_us);
            }
            OutgoingRecord::Record(record) => {
                self.dead_letter_skip_or_halt(record, &at, unsent.commit_time_us, &refusal)
            }
            OutgoingRecord::DeadLetter(dead_letter) => {
                self.shrink_dead_letter_or_halt(*dead_letter, &at, &refusal.error)
            }
        };
        if let Some(dead_letter) = replacement {
            unsent.outgoing = dead_letter.into();
            unsent.refusals.push(refusal);
            self.unsent = Some(unsent);
        }
    }

    /// Returns the dead letter that replaces the record; `None` if the event is skipped or halts the pipeline.
    fn dead_letter_skip_or_halt(
        &mut self,
        record: Record,
        at: &EventPosition,
        commit_time_us: i64,
        RecordRefusal { error, attempts }: &RecordRefusal,
    ) -> Option<DeadLetter> {
        match (
            self.policy.report_refusal_and_choose_policy(error),
            &self.policy.dead_letters,
        ) {
            (ErrorPolicy::DeadLetter, Some(dead_letters)) => {
                let dead_letter = dead_letters.build_for_record(record, error, at, *attempts, SystemTime::now());
                self.policy
                    .log_dead_letter(at, &dead_letter, None, error, false, dead_letter.remedy());
                return Some(dead_letter);
            }
            (ErrorPolicy::Skip, _) => {
                let reason = SkipReason::Rejected;
                if let Some(spared) = self.policy.skipped_lines.suppressed_count_if_may_log(Instant::now()) {
                    let spared = (spared > 0).then_some(spared);
                    log_failure!(warn, error = error, %at, reason = reason.label(), spared, "event skipped");
                }
                self.skip_failed_event(SkippedEvent {
                    next: self.window.next_seq(),
                    reason,
                    at,
                    commit_time_us,
                    metadata: record.metadata.as_deref(),
                    record: Some(&record),
                    attempts: *attempts,
                    error,
                });
            }
            (ErrorPolicy::Halt | ErrorPolicy::DeadLetter, _) => {
                let at = at.to_string();
                let error = error.clone();
                self.halt(HaltError::Rejected { at, error });
            }
        }
        None
    }

    /// Returns the stub that replaces an oversized dead letter. Any other refusal halts the pipeline, so that the event
    /// is not lost.
    fn shrink_dead_letter_or_halt(
        &mut self,
        dead_letter: DeadLetter,
        at: &EventPosition,
        error: &DeliveryError,
    ) -> Option<DeadLetter> {
        let at = at.to_string();
        let is_too_large = error.kind == DeliveryErrorKind::Record(RecordFault::TooLarge);
        let dead_letters = self.policy.dead_letters.as_ref().filter(|_| is_too_large);
        match dead_letters.map(|dead_letters| dead_letters.shrink_by_omitting_value(dead_letter)) {
            Some(Ok(stub)) => {
                const STORED: &str = "the dead letter is too large, so a stub without the payload is stored instead";
                let remedy = stub.remedy();
                log_failure!(warn, error = error.diagnosis().with_remedy(remedy), at, "{STORED}");
                let cause = diagnosis!("event at {at} dead-lettered: {STORED}").with_remedy(remedy);
                self.policy.handles.reporter.report(Fact::Error(&cause));
                return Some(stub);
            }
            Some(Err(reason)) => self.halt(HaltError::NoDeadLetter { at, reason }),
            None => {
                let error = error.clone();
                self.halt(HaltError::DeadLetter { at, error });
            }
        }
        None
    }

    fn skip_failed_event(&mut self, skipped: SkippedEvent<'_>) {
        self.intake.count_skipped_event(skipped.reason);
        self.notify_listeners(&RelayUpdate::Skipped(skipped));
    }

    /// Halts the pipeline because a schema cannot be fetched until an operator acts.
    pub(super) fn halt_on_schema_error(&mut self, error: RegistryError) {
        let at = self.intake.current_position().map(|at| at.to_string());
        self.halt(
            match at.filter(|_| self.processing.chain.event_awaiting_schema().is_some()) {
                Some(at) => HaltError::Schema { at, error },
                None => HaltError::Schemas { error },
            },
        );
    }

    /// The relay must take no further batch afterwards.
    pub(super) fn end_batch_before_current_event(&mut self) {
        self.processing.report_processor_faults();
        self.processing.chain.discard_event_awaiting_schema();
        self.unsent = None;
        if let Some(point) = self.intake.take_resume_point_before_current() {
            self.add_resume_point(point);
        }
        self.intake.close_batch();
    }
}
