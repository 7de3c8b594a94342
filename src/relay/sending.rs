//! Processes events and sends their records, as far as the sink, the in-flight window and the search for a refused
//! record allow.

use crate::model::failpoint;
use crate::model::outgoing::Outgoing;
use crate::model::progress::Fate;
use crate::processors::Outcome;
use crate::sinks::{GivenBack, NotTaken, RECORD_OVERHEAD, Sink};

use super::Relay;
use super::intake::ResumePoint;
use super::news::{News, SentRecord};
use super::policy::Refusal;
use super::search::Grouping;
use super::transaction::SinkTransaction;

/// Number of events that the relay handles before it checks for acknowledgements again.
const TURN: usize = 256;

/// The next record or dead letter to send.
#[derive(Debug)]
pub(super) struct UnsentRecord {
    pub(super) outgoing: Outgoing,
    pub(super) commit_time_us: i64,
    /// Refusals of the records that this record replaces, such as the original record of a dead letter.
    pub(super) refusals: Vec<Refusal>,
}

impl UnsentRecord {
    pub(super) fn new(outgoing: Outgoing, commit_time_us: i64) -> Self {
        Self {
            outgoing,
            commit_time_us,
            refusals: Vec::new(),
        }
    }
}

impl<S: Sink> Relay<S> {
    /// Processes and sends events while there is room. Returns true if there is more work to do at once.
    pub(super) fn work(&mut self) -> bool {
        if self.failures.has_any() || self.is_commit_held() {
            return false;
        }
        if self.transaction.as_ref().is_some_and(SinkTransaction::is_over) && !self.sink_busy {
            self.commit();
        }
        for _ in 0..TURN {
            if self.sink_busy || self.is_commit_held() {
                return false;
            }
            if let Some(unsent) = self.unsent.take() {
                if !self.send(unsent) {
                    return false;
                }
                continue;
            }
            let chain = &mut self.processing.chain;
            if chain.question().is_some() {
                return false;
            }
            let waited_us = chain.waiting().map(|event| event.commit_time_us);
            let (processed, commit_time_us) = match (chain.go_on(), waited_us) {
                (Some(processed), Some(commit_time_us)) => (processed, commit_time_us),
                _ => {
                    let Some(mut event) = self.intake.next_event() else {
                        // The batch is used up. For a batch without events, this call alone advances the position.
                        return self.finish_batch();
                    };
                    let commit_time_us = event.commit_time_us;
                    self.search.arrive_at(self.intake.at());
                    self.gates.arrive_at(&mut event);
                    (chain.process(event), commit_time_us)
                }
            };
            match processed {
                Ok(Outcome::Wait) => return false,
                Ok(Outcome::Publish(record)) => {
                    self.unsent = Some(UnsentRecord::new(Outgoing::Record(record), commit_time_us));
                }
                Ok(Outcome::Skip(reason)) => {
                    self.intake.skip(reason);
                    if !self.processing.chain.take_unseen_drop() {
                        self.gates.filtered();
                    }
                }
                Err(error) => self.refuse_event(error, commit_time_us),
            }
            self.repeat_refusals();
            if self.policy.halted.is_some() {
                return true;
            }
        }
        true
    }

    /// Sends a record. Returns false if the record must wait for room and was kept for a later try.
    fn send(&mut self, unsent: UnsentRecord) -> bool {
        let bytes = unsent.outgoing.byte_len() as u64 + RECORD_OVERHEAD;
        let grouping = self.search.grouping(&unsent);
        if self.window.event_count() as u64 >= grouping.most() || !self.window.has_room(bytes) {
            self.unsent = Some(unsent);
            return false;
        }
        let seq = self.window.next_seq();
        self.announce_next_record(&unsent);
        let UnsentRecord {
            outgoing,
            commit_time_us,
            refusals,
        } = unsent;
        let fate = outgoing.fate();
        if let Err(GivenBack { outgoing, reason }) = self.sink.send(seq, outgoing) {
            let unsent = UnsentRecord {
                outgoing: *outgoing,
                commit_time_us,
                refusals,
            };
            return self.take_back(unsent, reason);
        }
        self.window.sent(bytes, commit_time_us, std::time::Instant::now(), fate);
        failpoint::hit("send");
        if let Some(transaction) = &mut self.transaction {
            transaction.taken(commit_time_us);
        }
        if grouping.is_searched() {
            self.sent_in_search(grouping, fate, refusals);
        } else if refusals.iter().any(|refusal| refusal.error.is_given_up()) {
            // The checkpoint passes the event even while the rest of its batch waits.
            self.boundary_after_current();
        }
        true
    }

    /// Announces the next record. This comes before the sending, because the sink keeps a record that it takes.
    fn announce_next_record(&mut self, unsent: &UnsentRecord) {
        let (seq, record, at) = (self.window.next_seq(), unsent.outgoing.record(), self.intake.at());
        // A transaction settles as a whole, so only its first event can be the oldest waiting event.
        if let (Some(at), false) = (at, self.transaction.as_ref().is_some_and(SinkTransaction::has_records)) {
            let id = self.processing.chain.event_id(record);
            self.sent.push(seq, at.clone(), &record.topic, id);
        }
        let news = News::Sent(SentRecord {
            seq,
            outgoing: &unsent.outgoing,
            at,
            commit_time_us: unsent.commit_time_us,
        });
        self.gates.hear(&news);
        self.listeners.hear(&news);
    }

    /// Handles a record that the sink did not take. Returns false if the record must wait.
    fn take_back(&mut self, unsent: UnsentRecord, reason: NotTaken) -> bool {
        let seq = self.window.next_seq();
        self.sent.take_back(seq);
        self.tell(&News::GivenBack(seq));
        match reason {
            NotTaken::NoRoom => {
                self.unsent = Some(unsent);
                self.sink_busy = true;
                false
            }
            NotTaken::CommitFirst => {
                self.unsent = Some(unsent);
                // A commit needs a position, which exists once a record was sent. Without a position, wait for the
                // sink, which then reports what is wrong.
                self.sink_busy |= !self.commit();
                false
            }
            NotTaken::Rejected(error) => {
                self.reject_unsent(unsent, error);
                true
            }
        }
    }

    fn sent_in_search(&mut self, grouping: Grouping, fate: Fate, refusals: Vec<Refusal>) {
        self.search.sent(grouping, self.intake.at().cloned(), fate, refusals);
        // Mark a boundary after each record, so that records before the refused one are not sent again. A transactional
        // sink commits once per group instead.
        if self.transaction.is_none() || self.window.event_count() as u64 >= grouping.most() {
            self.boundary_after_current();
        }
    }

    /// Marks the end of the current batch as a position to resume from. Returns false if there is no current batch.
    pub(super) fn finish_batch(&mut self) -> bool {
        let Some(end) = self.intake.close() else {
            return false;
        };
        let next = self.window.next_seq();
        self.tell(&News::BatchHandled { next });
        self.boundary(end);
        self.processing.report_findings();
        self.processing.report_counts();
        true
    }

    /// Marks a position to resume from. A transactional sink gets it with its next commit.
    pub(super) fn boundary(&mut self, (position, skipped): ResumePoint) {
        match &mut self.transaction {
            None => self.window.boundary(position, skipped),
            Some(transaction) => transaction.boundary(position, skipped),
        }
    }

    /// Marks the position after the current event as a position to resume from. A transactional sink commits it now.
    pub(super) fn boundary_after_current(&mut self) {
        if self.transaction.is_some() {
            self.commit();
        } else if let Some(point) = self.intake.after_current() {
            self.boundary(point);
        }
    }

    /// The point after the last sent or skipped event of the current batch; `None` if no event was handled yet.
    pub(super) fn after_handled(&mut self) -> Option<ResumePoint> {
        match self.holds_event() {
            true => self.intake.before_current(),
            false => self.intake.after_current(),
        }
    }

    /// Whether the current event is blocked, either in the processors or as a record that waits to be sent.
    pub(super) fn holds_event(&self) -> bool {
        self.unsent.is_some() || self.processing.chain.waiting().is_some()
    }
}
