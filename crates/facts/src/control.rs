//! An operator's requests to a running pipeline: pause it, give up an event, or refresh the counts in the metrics.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use tailpost_core::position::{EventPosition, Position};
use tailpost_core::report::Failure;
use tokio::sync::{oneshot, watch};

use crate::{Fact, Reporter, SinkHandles, WaitingEvent, lock};

#[derive(Debug)]
pub struct Control {
    paused: watch::Sender<bool>,
    scrapes: watch::Sender<()>,
    /// Set before the start, by `tailpost give-up --stopped`.
    pub planned_give_up: OnceLock<Arc<PlannedGiveUp>>,
    reporter: Reporter,
}

impl Control {
    pub(crate) fn new(reporter: Reporter) -> Self {
        Self {
            paused: watch::Sender::new(false),
            scrapes: watch::Sender::new(()),
            planned_give_up: OnceLock::new(),
            reporter,
        }
    }

    /// A pause lasts across sessions, but not across process restarts. Returns false if nothing changed.
    pub fn set_paused(&self, paused: bool) -> bool {
        let changes = self.paused.send_if_modified(|now| mem::replace(now, paused) != paused);
        if changes {
            self.reporter.report(Fact::Paused(paused));
        }
        changes
    }

    pub fn is_paused(&self) -> bool {
        *self.paused.borrow()
    }

    pub fn subscribe_to_pause(&self) -> watch::Receiver<bool> {
        self.paused.subscribe()
    }

    /// Asks for a new count of dead letters and outbox rows.
    pub fn record_metrics_scrape(&self) {
        self.scrapes.send_replace(());
    }

    pub fn subscribe_to_scrapes(&self) -> watch::Receiver<()> {
        self.scrapes.subscribe()
    }
}

/// An operator's request to turn an event into a dead letter.
#[derive(Debug)]
pub struct GiveUpRequest {
    /// The event's id or position.
    pub event: String,
    /// Whether the operator agrees to a dead letter in a file that the pipeline file does not name.
    pub allows_local_file: bool,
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
        lock(&self.position_after_event)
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
        "only a file in the pipeline's state directory can take the dead letter, and it may be the event's only copy"
    )]
    #[remedy("if that directory lasts, repeat the command with --yes. Otherwise set `spec.dead_letter`")]
    OnlyLocalFile,
    #[error(
        "cannot give up the event: this sink must restart to drop one record, and because the sink is not required, \
         its other records would be lost"
    )]
    NotRequired,
    #[error("the sink has stopped before the dead letter was stored, so the event may still be held")]
    #[remedy("remove the cause that the pipeline's log names, and repeat the command")]
    NotStored,
}

/// Operators' requests to give up events, queued for one sink's relay.
#[derive(Debug, Default)]
pub struct GiveUpRequests {
    /// Whether any request is queued. Lets the relay's loop check without taking the lock.
    any: AtomicBool,
    requests: Mutex<Vec<GiveUpRequest>>,
}

impl GiveUpRequests {
    const MAX: usize = 100;

    /// Dropping the receiver withdraws the request.
    pub fn request(
        &self,
        event: &str,
        allows_local_file: bool,
    ) -> oneshot::Receiver<Result<WaitingEvent, GiveUpRefusal>> {
        let (answer, answered) = oneshot::channel();
        let mut requests = lock(&self.requests);
        requests.retain(|request| !request.answer.is_closed());
        if requests.len() < Self::MAX {
            let event = event.to_owned();
            requests.push(GiveUpRequest {
                event,
                allows_local_file,
                answer,
            });
        }
        self.any.store(true, Ordering::Release);
        answered
    }

    /// Takes the next request whose sender still waits for the answer.
    pub fn take_next(&self) -> Option<GiveUpRequest> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        let mut requests = lock(&self.requests);
        requests.retain(|request| !request.answer.is_closed());
        let next = (!requests.is_empty()).then(|| requests.remove(0));
        self.any.store(!requests.is_empty(), Ordering::Release);
        next
    }
}

impl SinkHandles {
    /// Whether this sink must make a dead letter of the event.
    pub fn is_give_up_planned_for(&self, at: &EventPosition) -> bool {
        let plan = self.control.planned_give_up.get();
        plan.is_some_and(|plan| plan.sink.as_ref().is_none_or(|id| *id == self.id) && plan.is_for_event(at))
    }
}
