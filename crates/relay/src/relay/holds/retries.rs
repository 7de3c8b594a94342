//! Looks after the held keys between two batches: tries their first events again, gives one up on request, and ends the
//! session when events are released or a limit is reached.
//!
//! A retry takes the way of any event, as a batch of its own that ends where the last batch ended.

use std::time::Duration;

use tailpost_core::acks::Seq;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_facts::{BlockingEvent, GiveUpRefusal, GiveUpRequest, Hold, WaitingEvent};
use tailpost_sink::Sink;
use tokio::time::Instant;

use super::keys::{Blocker, KeptEvent};
use super::{HoldObstacle, Holds, limits, now_unix_seconds};
use crate::relay::halt::UNSENT;
use crate::relay::policy::RecordRefusal;
use crate::relay::sending::UnsentRecord;
use crate::relay::{Relay, RelayEnd};

const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// The checkpoint waits for a retry in flight, so the sink may not keep trying it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of blocking events that the status names.
const SHOWN_EVENTS: usize = 5;

impl Blocker {
    fn is_given_up(&self) -> bool {
        self.give_up.as_ref().is_some_and(|request| !request.answer.is_closed())
    }

    fn answer_give_up(&mut self, result: Result<(), GiveUpRefusal>) {
        if let Some(request) = self.give_up.take() {
            // The operator may have stopped waiting for the answer.
            let _ = request.answer.send(result.map(|()| WaitingEvent {
                seq: None,
                id: Some(self.shown.id.clone()),
                position: self.shown.position.clone(),
                target: None,
            }));
        }
    }
}

impl Holds {
    /// When the relay must next look after its holds; `None` if it has none.
    pub(in crate::relay) fn next_look(&self) -> Option<Instant> {
        (!self.keys.is_empty()).then_some(self.look_at)
    }

    /// Frees each key whose first event is settled and had no event behind it. Returns whether other such keys remain.
    fn free_keys_and_find_release(&mut self) -> bool {
        let (mut free, mut has_release) = (Vec::new(), false);
        for blocker in self.keys.blockers.values_mut() {
            if !self.ledger.contains(&blocker.mark) {
                blocker.answer_give_up(Ok(()));
                has_release |= blocker.shown.events_behind > 0;
                free.extend((blocker.shown.events_behind == 0).then_some(blocker.mark.ordinal));
            }
        }
        for ordinal in free {
            if let Some(blocker) = self.keys.remove(ordinal) {
                tracing::info!(at = %blocker.at, "a held event is settled");
            }
        }
        has_release
    }

    fn first_held_at(&self) -> Option<u32> {
        self.keys.blockers.values().map(|blocker| blocker.since).min()
    }

    fn find_exceeded_limit(&self, is_log_half_used: bool) -> Option<HoldObstacle> {
        let age = now_unix_seconds().saturating_sub(self.first_held_at()?);
        let kept = self.keys.blockers.values().filter_map(|blocker| blocker.kept.as_ref());
        [
            (u64::from(age) >= limits::MAX_AGE.as_secs(), HoldObstacle::TooOld),
            (
                self.ledger.held_log_bytes() >= limits::MAX_LOG_BYTES,
                HoldObstacle::TooMuchLog,
            ),
            (
                kept.map(KeptEvent::byte_len).sum::<usize>() >= limits::MAX_KEPT_BYTES,
                HoldObstacle::TooMuchMemory,
            ),
            (is_log_half_used, HoldObstacle::LogAtRisk),
        ]
        .into_iter()
        .find_map(|(is_exceeded, obstacle)| is_exceeded.then_some(obstacle))
    }
}

impl<S: Sink> Relay<S> {
    /// Returns true if there is more work to do at once. `may_retry` is false in a pause and during a stop.
    pub(in crate::relay) fn look_after_holds(&mut self, may_retry: bool) -> bool {
        let now = Instant::now();
        let is_due = now >= self.holds.look_at;
        if !is_due || self.policy.halted.is_some() {
            return false;
        }
        self.take_back_slow_retries(now);
        if self.intake.has_batch() {
            // Only a batch that waits for the sink can take long, and no event can pass it.
            return false;
        }
        self.holds.look_at = now + LOOK_INTERVAL;
        if self.holds.free_keys_and_find_release() && may_retry {
            tracing::info!("a held event is settled; the log is read again for the events behind it");
            self.halt_at(UNSENT, RelayEnd::ReadAgain);
            return true;
        }
        self.report_hold();
        if !may_retry || self.failures.has_any_failure() {
            return false;
        }
        let exceeded = self
            .holds
            .find_exceeded_limit(self.operator.handles.hold.is_log_half_used());
        if let Some(end) = exceeded.and_then(|obstacle| self.holds.end_at_limit(obstacle)) {
            self.halt_at(UNSENT, end);
            return true;
        }
        self.begin_next_retry(now)
    }

    fn take_back_slow_retries(&mut self, now: Instant) {
        for blocker in self.holds.keys.blockers.values_mut() {
            if let Some((seq, _)) = blocker.in_flight.take_if(|(_, deadline)| *deadline <= now)
                && !self.window.is_record_finished(seq)
            {
                self.sink.try_cancel_record(seq);
            }
        }
    }

    /// Returns false if no retry is due.
    fn begin_next_retry(&mut self, now: Instant) -> bool {
        let is_due = |blocker: &&mut Blocker| {
            blocker.kept.is_some() && (blocker.is_given_up() || blocker.retry_at.is_some_and(|at| at <= now))
        };
        let holds = &mut self.holds;
        let (Some(blocker), Some(end)) = (
            holds.keys.blockers.values_mut().find(is_due),
            holds.ledger.last_batch_end(),
        ) else {
            return false;
        };
        let end = end.clone();
        let Some(kept) = blocker.kept.take() else { return false };
        let (commit_time_us, is_given_up) = (blocker.commit_time_us, blocker.is_given_up());
        let mark = holds.ledger.begin_retry(&blocker.mark);
        self.intake.begin_retry(end, blocker.at.clone(), mark);
        self.gates.begin_event(blocker.receipt.take(), mark.ordinal, true);
        if blocker.has_ended_session && !is_given_up {
            self.sink.isolate_record(self.window.next_seq());
        }
        holds.look_at = now;
        match kept {
            KeptEvent::Refused(record) => {
                let unsent = UnsentRecord::new(OutgoingRecord::Record(record), commit_time_us);
                if is_given_up {
                    let error = DeliveryError::given_up();
                    self.apply_rejection_policy(unsent, RecordRefusal { error, attempts: 1 });
                } else {
                    self.unsent = Some(unsent);
                }
            }
            KeptEvent::Unprocessed(error) if is_given_up => self.dead_letter_unprocessed_event(error, commit_time_us),
            KeptEvent::Unprocessed(error) => {
                let processed = self.processing.chain.process_again(error);
                self.accept_processed_event(processed, commit_time_us);
            }
        }
        true
    }

    /// Notes that the sink has taken the current event's record, which may be that of a retry.
    pub(in crate::relay) fn note_sent_record_for_holds(&mut self, seq: Seq) {
        if let Some((_, mark)) = self.intake.current_event()
            && mark.is_retry
            && let Some(blocker) = self.holds.keys.blockers.get_mut(&mark.ordinal)
        {
            blocker.in_flight = Some((seq, Instant::now() + RETRY_TIMEOUT));
        }
    }

    /// Plans the dead letter of a blocking event, and answers once it is stored. Returns a request that names no such event.
    pub(in crate::relay) fn give_up_held_event(&mut self, request: GiveUpRequest) -> Option<GiveUpRequest> {
        let is_named = |blocker: &&mut Blocker| [&blocker.shown.id, &blocker.shown.position].contains(&&request.event);
        let refusal = self.find_obstacle_to_give_up(&request);
        let Some(blocker) = self.holds.keys.blockers.values_mut().find(is_named) else {
            return Some(request);
        };
        blocker.give_up = Some(request);
        if let Some(refusal) = refusal {
            blocker.answer_give_up(Err(refusal));
        }
        self.holds.look_at = Instant::now();
        None
    }

    /// Brings the status up to date at the relay's end.
    pub(in crate::relay) fn report_last_hold(&mut self) {
        self.holds.free_keys_and_find_release();
        for blocker in self.holds.keys.blockers.values_mut() {
            blocker.answer_give_up(Err(GiveUpRefusal::NotStored));
        }
        self.report_hold();
    }

    pub(super) fn report_hold(&self) {
        let (holds, shown) = (&self.holds, &self.operator.handles.hold);
        let Some(first_held_at) = holds.first_held_at() else {
            // The events of an inherited frontier may be held again.
            if !holds.ledger.has_inherited_frontier() && shown.replace(None).is_some() {
                tracing::info!("no event is held any more");
            }
            return;
        };
        let blocking = holds
            .keys
            .blockers
            .values()
            .take(SHOWN_EVENTS)
            .map(|blocker| BlockingEvent {
                cause: self.with_remedies_of_hold(blocker.shown.cause.clone(), &blocker.shown.position),
                ..blocker.shown.clone()
            });
        shown.replace(Some(Hold {
            events: holds.ledger.event_count() as u64,
            until: u64::from(first_held_at) + limits::MAX_AGE.as_secs(),
            blocking: blocking.collect(),
        }));
    }
}
