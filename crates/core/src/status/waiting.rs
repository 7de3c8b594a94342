//! The status of individual waiting events: the oldest event, and operators' requests to give events up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{PipelineStatus, StatusFields};
use crate::acks::Seq;
use crate::position::{EventPosition, Position};
use crate::report::{Diagnosis, Failure};

/// An event that the relay has taken and that is not settled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingEvent {
    /// The record's sequence number; `None` if the sink has not taken the record yet.
    pub seq: Option<Seq>,
    /// The event's id; `None` if the processors have not made its record yet.
    pub id: Option<String>,
    pub position: String,
    /// The topic, or the server of an HTTP sink. `None` if it is not known yet.
    pub target: Option<String>,
}

/// The failed attempts of one record, from a sink that retries records by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedAttempts {
    pub seq: Seq,
    pub count: u32,
    /// The key of the retried record. A long key is cut for the status.
    pub key: Option<String>,
    pub last_error: Diagnosis,
    pub event_id: Option<String>,
    /// The beginning of the target's last answer, which can contain event data.
    pub answer: String,
}

/// The oldest event that a sink has not published, as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldestEvent {
    pub id: Option<String>,
    pub position: String,
    pub sink: String,
    pub target: Option<String>,
    pub attempts: u32,
    /// The key of an event that is being retried. Older versions omit this field.
    #[serde(default)]
    pub key: Option<String>,
    pub last_error: Option<Diagnosis>,
}

/// One of the oldest events that a sink is retrying, as `/status` shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetriedEvent {
    pub id: Option<String>,
    pub key: Option<String>,
    pub attempts: u32,
    pub last_error: Diagnosis,
}

impl From<&FailedAttempts> for RetriedEvent {
    fn from(failed: &FailedAttempts) -> Self {
        Self {
            id: failed.event_id.clone(),
            key: failed.key.clone(),
            attempts: failed.count,
            last_error: failed.last_error.clone(),
        }
    }
}

/// An ordering key whose events come faster than the sink can send them one after the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusyKey {
    /// The record key of its next event, cut if it is long. `None` without such a key, and with `ordering: source`.
    pub key: Option<String>,
    pub waiting_events: u64,
}

/// An operator's request to turn an event into a dead letter.
#[derive(Debug)]
pub struct GiveUpRequest {
    /// The event's id or position.
    pub event: String,
    pub answer: oneshot::Sender<Result<WaitingEvent, GiveUpRefusal>>,
}

/// The event for which `tailpost give-up --stopped` runs a pipeline.
#[derive(Debug)]
pub struct PlannedGiveUp {
    /// The event's position, as messages print it.
    pub event: String,
    /// `None` means all sinks.
    pub sink: Option<String>,
    position_after_event: Mutex<Option<Position>>,
}

impl PlannedGiveUp {
    pub fn new(event: String, sink: Option<String>) -> Self {
        Self {
            event,
            sink,
            position_after_event: Mutex::default(),
        }
    }

    /// `None` until the source has read the event.
    pub fn lock_position_after_event(&self) -> MutexGuard<'_, Option<Position>> {
        self.position_after_event.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_for_event(&self, at: &EventPosition) -> bool {
        at.to_string() == self.event
    }

    /// Whether this position directly follows the event.
    pub fn is_position_right_after_event(&self, position: Option<&Position>) -> bool {
        position.is_some() && position == self.lock_position_after_event().as_ref()
    }
}

/// Why a relay does not give an event up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Failure)]
pub enum GiveUpRefusal {
    #[error("no event with this id or position waits for the sink: `tailpost status` shows the oldest waiting event")]
    NotWaiting,
    #[error("the next event waits for the schema registry, so neither it nor a later event can be given up")]
    #[remedy("make the registry answer; `tailpost status` shows its error")]
    WaitsForSchema,
    #[error("the pipeline stores no dead letters, so the event would be lost")]
    #[remedy("set `spec.dead_letter`, reload, and wait until the pipeline is no longer draining")]
    NoDeadLetters,
    #[error(
        "cannot give up the event: this sink must restart to drop one record, and because the sink is not required, \
         its other records would be lost"
    )]
    NotRequired,
}

/// Operators' requests to give up events, queued for the relay.
#[derive(Debug, Default)]
pub(super) struct GiveUpRequests {
    /// Whether any request is queued. Lets the relay's loop check without taking the lock.
    any: AtomicBool,
    requests: Mutex<Vec<GiveUpRequest>>,
    planned: OnceLock<Arc<PlannedGiveUp>>,
}

impl GiveUpRequests {
    const MAX: usize = 100;

    fn lock(&self) -> MutexGuard<'_, Vec<GiveUpRequest>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PipelineStatus {
    pub fn set_oldest_waiting_event(&self, event: Option<WaitingEvent>) {
        self.lock_fields().oldest = event;
    }

    pub fn set_busy_key(&self, key: Option<BusyKey>) {
        self.lock_fields().busy_key = key;
    }

    /// Records the failed attempts of the earliest records that the sink is retrying, in their order.
    pub fn set_earliest_failed_attempts(&self, attempts: Vec<Arc<FailedAttempts>>) {
        self.lock_fields().retried_events = attempts;
    }

    /// Describes the sink's oldest waiting event. The sink's current problem, `trouble`, is shown if the event has no
    /// error of its own.
    pub(super) fn oldest_waiting_event(
        &self,
        inner: &StatusFields,
        trouble: Option<&Diagnosis>,
    ) -> Option<OldestEvent> {
        let event = inner.oldest.as_ref().filter(|_| !inner.state.is_stopped_or_failed())?;
        let failed = inner.retried_events.first();
        let failed = failed.filter(|failed| Some(failed.seq) == event.seq);
        Some(OldestEvent {
            id: event.id.clone(),
            position: event.position.clone(),
            sink: self.sink.clone(),
            target: event.target.clone(),
            key: failed.and_then(|failed| failed.key.clone()),
            attempts: failed.map_or(u32::from(event.seq.is_some()), |failed| failed.count),
            last_error: failed.map(|failed| &failed.last_error).or(trouble).cloned(),
        })
    }

    /// Asks the relay of this sink to give an event up. Dropping the receiver withdraws the request.
    pub fn request_giving_up_event(&self, event: &str) -> oneshot::Receiver<Result<WaitingEvent, GiveUpRefusal>> {
        let (answer, answered) = oneshot::channel();
        let mut requests = self.give_ups.lock();
        requests.retain(|request| !request.answer.is_closed());
        if requests.len() < GiveUpRequests::MAX {
            let event = event.to_owned();
            requests.push(GiveUpRequest { event, answer });
        }
        self.give_ups.any.store(true, Ordering::Release);
        answered
    }

    /// Call this before the pipeline starts.
    pub fn set_planned_give_up(&self, plan: &Arc<PlannedGiveUp>) {
        for status in self.sink_statuses() {
            status.give_ups.planned.get_or_init(|| Arc::clone(plan));
        }
    }

    pub fn planned_give_up(&self) -> Option<&Arc<PlannedGiveUp>> {
        self.give_ups.planned.get()
    }

    /// Whether this sink must make a dead letter of the event.
    pub fn is_give_up_planned_for(&self, at: &EventPosition) -> bool {
        self.planned_give_up()
            .is_some_and(|plan| plan.sink.as_ref().is_none_or(|id| *id == self.sink) && plan.is_for_event(at))
    }

    /// Takes the next request whose sender still waits for the answer.
    pub fn take_give_up_request(&self) -> Option<GiveUpRequest> {
        if !self.give_ups.any.load(Ordering::Acquire) {
            return None;
        }
        let mut requests = self.give_ups.lock();
        requests.retain(|request| !request.answer.is_closed());
        let next = (!requests.is_empty()).then(|| requests.remove(0));
        self.give_ups.any.store(!requests.is_empty(), Ordering::Release);
        next
    }
}
