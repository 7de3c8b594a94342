//! Collects the entries for the audit log and the dispatch records while their events are in flight.
//!
//! An event is counted, and its position saved, only after its entry is written.

use std::collections::VecDeque;
use std::time::{SystemTime, UNIX_EPOCH};

use tailpost_core::acks::{DeliveryFailure, FailedAttemptReport, Seq};
use tailpost_core::position::{Checkpoint, EventPosition};
use tailpost_core::record::outgoing::{OutgoingRecord, RecordOutcome};
use tailpost_core::record::{EventMetadata, Record};
use tailpost_core::report::Failure;
use tailpost_facts::progress::WatermarkProgress;
use tailpost_facts::trace::span::{ParentSpan, SpanContext};
use tailpost_stores::audit::{AuditEntry, AuditOutcome, AuditSender};

use crate::relay::update::{RefusedRecord, RelayUpdate, SentRecord, SkippedEvent};

/// The watermark stops once this many entries are waiting to be written. The in-flight limits then bound the memory
/// use.
const MAX_UNWRITTEN: u64 = 4096;

/// One relay's pending audit entries, and the progress that waits for them to be written.
#[derive(Debug)]
pub(super) struct AuditGate {
    sender: AuditSender,
    /// Entries of the events in flight, in the order in which the events settle.
    drafts: VecDeque<DraftAuditEntry>,
    /// End position of the last batch. It is needed to turn an event's position into a position to resume from.
    end: Option<Checkpoint>,
    given: u64,
    /// Progress that is held back, each with the number of entries that must be written before it counts.
    waiting: VecDeque<(u64, WatermarkProgress)>,
    /// Number of commits whose audit log lines were handed to the writer to prepare.
    prepared: u64,
    /// Whether the last prepared commit may have audit log lines that are not synced to disk yet.
    is_open: bool,
    /// A held event has had no outcome, although later events have.
    pub(super) was_current_event_held: bool,
}

/// The audit entry of an event that is not settled yet.
#[derive(Debug)]
struct DraftAuditEntry {
    seq: u64,
    /// Whether the event was sent as `seq`. Otherwise it was skipped, and it settles once all lower sequence numbers
    /// have.
    is_sent: bool,
    at: EventPosition,
    entry: AuditEntry,
}

impl DraftAuditEntry {
    fn is_event_finished(&self, low: Seq) -> bool {
        if self.is_sent {
            self.seq < low.0
        } else {
            self.seq <= low.0
        }
    }
}

impl AuditGate {
    pub(super) fn new(sender: AuditSender) -> Self {
        Self {
            sender,
            drafts: VecDeque::new(),
            end: None,
            given: 0,
            waiting: VecDeque::new(),
            prepared: 0,
            is_open: false,
            was_current_event_held: false,
        }
    }

    pub(super) fn draft_entries_from_update(&mut self, update: &RelayUpdate<'_>) {
        match update {
            RelayUpdate::Taken(batch) => self.end = Some(batch.end.clone()),
            RelayUpdate::Sent(sent) => self.draft_entry_for_sent_record(sent),
            RelayUpdate::GivenBack(seq) => self.discard_entry_of_unsent_record(*seq),
            RelayUpdate::Skipped(skipped) => self.draft_entry_for_skipped_event(skipped),
            RelayUpdate::Refused(refused) => self.mark_entry_refused(refused),
            RelayUpdate::Failed(failures) => {
                self.record_failed_attempts(failures.iter().filter_map(to_failed_attempt_report).collect());
            }
            RelayUpdate::BatchHandled { .. }
            | RelayUpdate::Filtered { .. }
            | RelayUpdate::Rejected
            | RelayUpdate::Reached(_)
            | RelayUpdate::Ended => {}
        }
    }

    fn draft_entry_for_sent_record(&mut self, sent: &SentRecord<'_>) {
        let (Some(outcome), Some(at)) = (audit_outcome(sent.outgoing.outcome_when_acked()), sent.at) else {
            return;
        };
        let (attempts, last_error) = match sent.outgoing {
            OutgoingRecord::Record(_) => (1, None),
            OutgoingRecord::DeadLetter(dead_letter) => (dead_letter.attempts, Some(dead_letter.error.clone())),
        };
        let record = sent.outgoing.record();
        let entry = AuditEntry {
            attempts,
            last_error,
            context: self.span_context(record),
            ..self.build_entry(at, record.metadata.as_deref(), sent.commit_time_us, outcome)
        };
        self.drafts.push_back(DraftAuditEntry {
            seq: sent.seq.0,
            is_sent: true,
            at: at.clone(),
            entry,
        });
    }

    fn discard_entry_of_unsent_record(&mut self, seq: Seq) {
        if self
            .drafts
            .back()
            .is_some_and(|draft| draft.is_sent && draft.seq == seq.0)
        {
            self.drafts.pop_back();
        }
    }

    fn draft_entry_for_skipped_event(&mut self, skipped: &SkippedEvent<'_>) {
        let outcome = AuditOutcome::Skipped(skipped.reason);
        let entry = AuditEntry {
            attempts: skipped.attempts,
            last_error: Some(skipped.error.diagnosis().line()),
            context: skipped.record.and_then(|record| self.span_context(record)),
            ..self.build_entry(skipped.at, skipped.metadata, skipped.commit_time_us, outcome)
        };
        self.drafts.push_back(DraftAuditEntry {
            seq: skipped.next.0,
            is_sent: false,
            at: skipped.at.clone(),
            entry,
        });
    }

    fn build_entry(
        &self,
        at: &EventPosition,
        metadata: Option<&EventMetadata>,
        commit_time_us: i64,
        outcome: AuditOutcome,
    ) -> AuditEntry {
        AuditEntry {
            metadata: metadata.map_or_else(|| EventMetadata::from_position(at), EventMetadata::clone),
            repeated: !self.was_current_event_held && self.sender.was_finished_in_earlier_session(at),
            position: at.to_string(),
            commit_time_us,
            outcome,
            attempts: 0,
            last_error: None,
            time: UNIX_EPOCH,
            context: None,
        }
    }

    /// The context of the span in which the application wrote the event; `None` unless the dispatch records need it.
    fn span_context(&self, record: &Record) -> Option<SpanContext> {
        let parent = self
            .sender
            .wants_trace_context()
            .then(|| ParentSpan::from_record(record));
        parent.flatten().map(|parent| parent.context)
    }

    fn draft_entry_mut(&mut self, seq: Seq) -> Option<&mut AuditEntry> {
        let index = self
            .drafts
            .partition_point(|draft| (draft.seq, draft.is_sent) < (seq.0, true));
        let draft = self.drafts.get_mut(index)?;
        (draft.seq == seq.0).then_some(&mut draft.entry)
    }

    /// Updates the audit entry of a sent record that the target refused.
    fn mark_entry_refused(&mut self, refused: &RefusedRecord<'_>) {
        if refused.outcome == RecordOutcome::Held {
            // The event gets its line when it is settled.
            self.drafts
                .retain(|draft| !(draft.is_sent && draft.seq == refused.seq.0));
        } else if let (Some(outcome), Some(entry)) = (audit_outcome(refused.outcome), self.draft_entry_mut(refused.seq))
        {
            entry.outcome = outcome;
            entry.attempts = refused.attempts;
            entry.last_error = Some(refused.error.diagnosis().line());
        }
    }

    /// Records failed delivery attempts that the sink will retry.
    pub(super) fn record_failed_attempts(&mut self, tried: Vec<FailedAttemptReport>) {
        let mut failed = Vec::new();
        for FailedAttemptReport { seq, attempts, error } in tried {
            let Some(entry) = self.draft_entry_mut(seq) else {
                continue;
            };
            entry.attempts = attempts + 1;
            entry.last_error = Some(error.line());
            failed.push(AuditEntry {
                outcome: AuditOutcome::Failed,
                attempts,
                time: SystemTime::now(),
                ..entry.clone()
            });
        }
        if self.sender.wants_failed_attempts() && !failed.is_empty() {
            self.given += failed.len() as u64;
            self.sender.submit_entries(failed, None);
        }
    }

    /// Whether the backlog of unwritten entries is small enough for the watermark to advance.
    pub(super) fn has_room(&self) -> bool {
        self.unwritten_count() < MAX_UNWRITTEN
    }

    /// Number of entries that were handed to the writer and are not written yet.
    pub(super) fn unwritten_count(&self) -> u64 {
        self.given.saturating_sub(self.sender.written_entry_count())
    }

    /// Whether all progress has been released, so that none is waiting for the writer.
    pub(super) fn has_released_all_progress(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Hands the entries of settled events to the writer, and holds `progress` back until they are written.
    pub(super) fn submit_finished_entries(&mut self, low: Seq, progress: WatermarkProgress) {
        let now = SystemTime::now();
        let mut entries = Vec::new();
        let mut last = None;
        while self.drafts.front().is_some_and(|draft| draft.is_event_finished(low)) {
            let Some(mut draft) = self.drafts.pop_front() else {
                break;
            };
            set_entry_time_if_unset(&mut draft.entry, now);
            entries.push(draft.entry);
            last = Some(draft.at);
        }
        if let Some(last) = last {
            let reached = self.end.as_ref().map(|end| end.after_event(&last));
            self.given += entries.len() as u64;
            self.sender.submit_entries(entries, reached.as_deref());
        }
        match self.waiting.back_mut() {
            Some((until, waiting)) if *until == self.given => waiting.merge(progress),
            _ if progress.is_empty() => {}
            _ => self.waiting.push_back((self.given, progress)),
        }
    }

    /// Takes the progress whose audit entries have been written.
    pub(super) fn take_audited_progress(&mut self) -> WatermarkProgress {
        self.take_progress_up_to_entry_count(self.sender.written_entry_count())
    }

    /// Takes all held-back progress of a transactional sink. Committed events are not delivered again, and their audit
    /// lines are already stored in a file next to the audit log.
    pub(super) fn take_committed_progress(&mut self) -> WatermarkProgress {
        self.take_progress_up_to_entry_count(u64::MAX)
    }

    fn take_progress_up_to_entry_count(&mut self, written: u64) -> WatermarkProgress {
        let mut progress = WatermarkProgress::default();
        while self.waiting.front().is_some_and(|(until, _)| *until <= written) {
            let Some((_, next)) = self.waiting.pop_front() else {
                break;
            };
            progress.merge(next);
        }
        progress
    }

    /// Before a commit at `position`, asks the writer to store the audit lines of all sent events in a file next to the
    /// audit log. Returns false if this step is not needed.
    pub(super) fn prepare_commit(&mut self, position: &Checkpoint) -> bool {
        // A commit without audit lines needs this step too: the previous commit's lines must be on disk first, because
        // recovery can no longer find that commit's position afterwards.
        if !self.sender.must_store_lines_before_commit() || (self.drafts.is_empty() && !self.is_open) {
            return false;
        }
        self.is_open = !self.drafts.is_empty();
        let now = SystemTime::now();
        let entries = self.drafts.iter_mut().map(|draft| {
            set_entry_time_if_unset(&mut draft.entry, now);
            draft.entry.clone()
        });
        self.sender.prepare_commit(entries.collect(), position);
        self.prepared += 1;
        true
    }

    /// Whether the writer has stored the audit lines of all commits that it was asked to prepare.
    pub(super) fn is_commit_prepared(&self) -> bool {
        self.sender.prepared_commit_count() >= self.prepared
    }
}

/// Describes a failed delivery as the one attempt of its record; `None` for a failure of the whole sink.
fn to_failed_attempt_report(failure: &DeliveryFailure) -> Option<FailedAttemptReport> {
    failure.seq.map(|seq| FailedAttemptReport {
        seq,
        attempts: 1,
        error: failure.error.diagnosis(),
    })
}

/// Sets the entry's time, once only. A committed event keeps the time at which its commit began, because a line that is
/// recovered after a crash must be identical.
fn set_entry_time_if_unset(entry: &mut AuditEntry, now: SystemTime) {
    if entry.time == UNIX_EPOCH {
        entry.time = now;
    }
}

/// The outcome to write to the audit log; `None` for a held event, and for a position record.
fn audit_outcome(outcome: RecordOutcome) -> Option<AuditOutcome> {
    match outcome {
        RecordOutcome::Published => Some(AuditOutcome::Published),
        RecordOutcome::DeadLettered(reason) => Some(AuditOutcome::DeadLettered(reason)),
        RecordOutcome::Skipped(reason) => Some(AuditOutcome::Skipped(reason)),
        RecordOutcome::Held | RecordOutcome::Position => None,
    }
}
