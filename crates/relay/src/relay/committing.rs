//! Decides when a transactional sink commits, and which position the commit includes.

use tailpost_core::failpoint;
use tailpost_core::position::Checkpoint;
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_sink::Sink;
use tokio::time::Instant;

use super::Relay;
use super::intake::ResumePoint;

impl<S: Sink> Relay<S> {
    /// When a transactional sink should commit next. The commit comes early if no more events are waiting, or if no
    /// more records can be sent before it.
    pub(super) fn next_commit_time(&self, ending: bool, paused: bool, nothing_waits: bool) -> Option<Instant> {
        let transaction = self.transaction.as_ref()?;
        if self.sink_busy || transaction.prepared.is_some() || self.failures.has_any_failure() {
            return None;
        }
        let due = transaction.commit_due_at()?;
        let quiet = !self.intake.has_batch() && nothing_waits;
        let is_urgent = if transaction.has_records() {
            ending || paused || (self.unsent.is_some() && self.window.needs_commit())
        } else {
            ending && quiet
        };
        Some(if is_urgent {
            due.min(Instant::now())
        } else if quiet && transaction.has_records() {
            due.min(transaction.commit_deadline_when_idle())
        } else {
            due
        })
    }

    /// Starts a commit of the records sent so far and the position after them. Returns false if there is no position to
    /// commit.
    pub(super) fn try_start_commit(&mut self) -> bool {
        if self.transaction.is_none() {
            return false;
        }
        if self.is_commit_awaiting_writes() {
            return true;
        }
        let handled = self.take_resume_point_after_last_handled();
        let Some(transaction) = &mut self.transaction else {
            return false;
        };
        let Some(point) = transaction.take_resume_point_to_commit(handled) else {
            return false;
        };
        // A transactional sink is the only required one, so its report always gives a checkpoint.
        let checkpoint = self.holds.checkpoint_at(point.position.clone(), point.intake);
        let Some(checkpoint) = checkpoint else { return false };
        if self.gates.prepare_commit(&checkpoint) {
            transaction.prepared = Some((point, checkpoint));
        } else {
            self.begin_commit(point, checkpoint);
        }
        true
    }

    /// Whether a commit waits for the gates. Nothing is sent meanwhile.
    pub(super) fn is_commit_awaiting_writes(&self) -> bool {
        self.transaction
            .as_ref()
            .is_some_and(|transaction| transaction.prepared.is_some())
    }

    /// Begins the commit that waited for the gates, once they have written.
    pub(super) fn begin_commit_if_writes_done(&mut self) {
        if let Some(transaction) = &mut self.transaction
            && let Some((point, checkpoint)) = transaction.prepared.take_if(|_| self.gates.is_commit_prepared())
        {
            self.begin_commit(point, checkpoint);
        }
    }

    fn begin_commit(&mut self, point: ResumePoint, checkpoint: Checkpoint) {
        failpoint::hit("before_commit");
        if let Some(sink) = self.sink.as_exactly_once() {
            sink.commit(self.window.next_seq(), &checkpoint);
        }
        self.window
            .add_sent_record(0, i64::MAX, std::time::Instant::now(), RecordOutcome::Position);
        self.window
            .add_resume_point(point.position, point.skipped, point.intake);
        if let Some(transaction) = &mut self.transaction {
            transaction.commits.push_back((self.window.next_seq(), checkpoint));
        }
        self.sink_busy = true;
    }
}
