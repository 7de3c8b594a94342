//! Serves the operator: pauses the relay, shows which event has waited longest, and gives up events on request.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tailpost_core::acks::Seq;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::position::EventPosition;
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_facts::{Fact, GiveUpRefusal, GiveUpRequest, SinkHandles, WaitingEvent};
use tailpost_sink::Sink;
use tokio::sync::watch;
use tokio::time::Instant;

use super::policy::{KnownRefusedEvent, RecordRefusal};
use super::sent_events::describe_waiting_event;
use super::{Relay, RelayEnd};

/// The status shows an event once it has been the oldest for this long. Showing every event would slow a busy pipeline
/// down.
const NAMED_AFTER: Duration = Duration::from_millis(250);

/// The relay's connection to the operator.
#[derive(Debug)]
pub(super) struct OperatorControls {
    pub(super) handles: Arc<SinkHandles>,
    /// Whether the operator has paused the pipeline.
    pub(super) pauses: watch::Receiver<bool>,
    /// Whether the relay has acted on a pause: it has stopped sending and marked a position to resume from.
    rests: bool,
    /// The first unsettled sequence number at the last check, and the time at which it became the first.
    oldest: Option<(Seq, Instant)>,
    /// Whether the status currently shows an oldest event. Starts as true, because the previous session may have left
    /// one there.
    shows_oldest: bool,
}

impl OperatorControls {
    pub(super) fn new(handles: Arc<SinkHandles>) -> Self {
        Self {
            pauses: handles.control.subscribe_to_pause(),
            handles,
            rests: false,
            oldest: None,
            shows_oldest: true,
        }
    }

    /// Ends a pause, if there was one.
    pub(super) fn resume(&mut self) {
        if mem::take(&mut self.rests) {
            self.handles.reporter.report(Fact::SendingStopped(false));
            tracing::info!("resumed");
        }
    }
}

impl<S: Sink> Relay<S> {
    /// Pauses sending, and marks a boundary after the last handled event so that the progress gets saved. A
    /// transactional sink gets that boundary with its commit. Returns true if there is more work to do at once.
    pub(super) fn pause_sending(&mut self) -> bool {
        if !mem::replace(&mut self.operator.rests, true) {
            self.operator.handles.reporter.report(Fact::SendingStopped(true));
            let in_flight = self.window.event_count();
            tracing::info!(
                in_flight,
                "paused; the events in flight are still delivered, and their position is saved"
            );
            if self.transaction.is_none()
                && let Some(point) = self.take_resume_point_after_last_handled()
            {
                self.add_resume_point(point);
            }
        }
        if self.failures.has_any_failure() || self.is_current_event_blocked() || self.intake.peek().is_some() {
            return false;
        }
        // Batches without events still advance the position: an idle outbox must not make the server retain its log
        // during a pause.
        self.finish_batch_if_open()
    }

    /// Updates the oldest waiting event in the status.
    pub(super) fn report_oldest_waiting_event(&mut self) {
        let low = self.window.first_unfinished_seq();
        let oldest = match self.operator.oldest {
            Some((first, since)) if first == low => (self.last_turn.duration_since(since) >= NAMED_AFTER)
                .then(|| self.first_waiting_event())
                .flatten(),
            _ => {
                self.operator.oldest = Some((low, self.last_turn));
                None
            }
        };
        if mem::replace(&mut self.operator.shows_oldest, oldest.is_some()) || oldest.is_some() {
            self.operator.handles.reporter.report(Fact::OldestEvent(oldest));
        }
    }

    fn first_waiting_event(&self) -> Option<WaitingEvent> {
        let in_flight = self.sent.iter_with_descriptions().next().map(|(_, event)| event);
        in_flight
            .or_else(|| self.unsent_event().map(|(_, event)| event))
            .or_else(|| {
                let event = self.processing.chain.event_awaiting_schema().or(self.intake.peek())?;
                Some(WaitingEvent {
                    seq: None,
                    id: None,
                    position: event.position.to_string(),
                    target: None,
                })
            })
    }

    /// The event whose record the sink has not taken yet.
    fn unsent_event(&self) -> Option<(EventPosition, WaitingEvent)> {
        let record = self.unsent.as_ref()?.outgoing.record();
        let at = self.intake.current_position()?.clone();
        let event = describe_waiting_event(None, &at, &record.topic, self.processing.chain.event_id(record));
        Some((at, event))
    }

    /// Answers an operator's requests to give up events. Returns `Some` if the session must end to get a record back
    /// from the sink.
    pub(super) fn answer_dead_letter_requests(&mut self) -> Option<RelayEnd> {
        while let Some(request) = self.operator.handles.give_ups.take_next() {
            let Some(request) = self.give_up_held_event(request) else {
                continue;
            };
            let done = self.find_waiting_event(&request.event).and_then(|(at, event)| {
                self.find_obstacle_to_give_up(&request).map_or(Ok(()), Err)?;
                Ok((self.dead_letter_waiting_event(at, event.seq)?, event))
            });
            let (end, answer) = match done {
                Ok((end, event)) => (end, Ok(event)),
                Err(reason) => (None, Err(reason)),
            };
            // The operator may have stopped waiting for the answer. The dead letter is logged in any case.
            let _ = request.answer.send(answer);
            if end.is_some() {
                return end;
            }
        }
        None
    }

    /// Makes a dead letter of the current event's record, if the operator has asked for that before the start.
    pub(super) fn dead_letter_event_if_requested(&mut self) {
        if self
            .intake
            .current_position()
            .is_some_and(|at| self.operator.handles.is_give_up_planned_for(at))
            && let Some(unsent) = self
                .unsent
                .take_if(|unsent| unsent.outgoing.outcome_when_acked() == RecordOutcome::Published)
        {
            let error = DeliveryError::given_up();
            self.apply_rejection_policy(unsent, RecordRefusal { error, attempts: 0 });
        }
    }

    /// Finds a waiting event by its id or position. An event that is already becoming a dead letter does not count.
    fn find_waiting_event(&self, name: &str) -> Result<(EventPosition, WaitingEvent), GiveUpRefusal> {
        let waits = |seq| {
            self.window.pending_outcome(seq) == Some(RecordOutcome::Published) && !self.window.is_record_finished(seq)
        };
        let in_flight = self.sent.iter_with_descriptions().filter(|(sent, _)| waits(sent.seq));
        let is_record = self
            .unsent
            .as_ref()
            .is_some_and(|unsent| unsent.outgoing.outcome_when_acked() == RecordOutcome::Published);
        in_flight
            .map(|(sent, event)| (sent.at.clone(), event))
            .chain(self.unsent_event().filter(|_| is_record))
            .find(|(_, event)| event.position == name || event.id.as_deref() == Some(name))
            .ok_or(match self.processing.chain.event_awaiting_schema() {
                Some(_) => GiveUpRefusal::WaitsForSchema,
                None => GiveUpRefusal::NotWaiting,
            })
    }

    pub(super) fn find_obstacle_to_give_up(&self, request: &GiveUpRequest) -> Option<GiveUpRefusal> {
        if self.policy.dead_letters.is_none() {
            Some(GiveUpRefusal::NoDeadLetters)
        } else {
            (self.holds.gives_up_into_local_file && !request.allows_local_file).then_some(GiveUpRefusal::OnlyLocalFile)
        }
    }

    fn dead_letter_waiting_event(
        &mut self,
        at: EventPosition,
        seq: Option<Seq>,
    ) -> Result<Option<RelayEnd>, GiveUpRefusal> {
        let refusal = RecordRefusal {
            error: DeliveryError::given_up(),
            attempts: u32::from(seq.is_some()),
        };
        if seq.is_some_and(|seq| self.sink.try_cancel_record(seq)) {
            return Ok(None);
        }
        // The record is only waiting for room in the in-flight window, so the sink has not seen it.
        if let Some(unsent) = self.unsent.take_if(|_| seq.is_none() && !self.sink_busy) {
            self.apply_rejection_policy(unsent, refusal);
            return Ok(None);
        }
        // Without its own frontier, a sink that is not required would not get its other events again.
        if !self.operator.handles.required && !self.settings.resumes_at_own_boundary {
            return Err(GiveUpRefusal::NotRequired);
        }
        let text = format!("an operator gave up the event at {at}; the sink restarts without it");
        let refusals = vec![refusal];
        self.remember_refused_event(KnownRefusedEvent { at, refusals });
        let kind = DeliveryErrorKind::Unavailable;
        Ok(Some(RelayEnd::SinkFailed(DeliveryError::new(kind, text).into())))
    }
}
