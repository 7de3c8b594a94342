//! The events that a sink's relay holds.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use tailpost_core::report::plural::{agree, count_of};
use tailpost_core::report::{Diagnosis, diagnosis};

use crate::{PipelineHandles, SinkHandles, lock};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The number of held events, with those that only wait behind another.
    pub events: u64,
    /// The latest time at which the hold ends with a halt, in seconds since 1970.
    pub until: u64,
    /// The oldest few of the events that cannot be sent.
    pub blocking: Vec<BlockingEvent>,
}

/// An event that cannot be sent, and so holds its key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockingEvent {
    pub id: String,
    pub event_type: Option<String>,
    /// The sink that holds the event; `None` if the pipeline has only one.
    pub sink: Option<String>,
    /// `None` if the event has no key, or the reader may not see it.
    pub key: Option<String>,
    pub position: String,
    pub events_behind: u64,
    pub cause: Diagnosis,
}

impl Hold {
    /// Names the oldest event, without its key.
    pub fn describe(&self) -> Diagnosis {
        let (events, are) = (count_of(self.events, "events"), agree(self.events, "is", "are"));
        match self.blocking.first() {
            Some(first) => diagnosis!("{events} {are} held, because {}", first.describe()),
            None => diagnosis!("{events} {are} held"),
        }
    }
}

impl BlockingEvent {
    /// Leaves the key out.
    pub fn describe(&self) -> Diagnosis {
        let of_type = self.event_type.as_ref().map(|name| format!(" of type `{name}`"));
        let (id, of_type) = (&self.id, of_type.unwrap_or_default());
        let to_sink = self.sink.as_ref().map(|id| format!(" to sink `{id}`"));
        let to_sink = to_sink.unwrap_or_default();
        diagnosis!("event `{id}`{of_type} cannot be sent{to_sink}: {}", self.cause)
    }
}

impl PipelineHandles {
    /// The holds of all sinks together.
    pub fn hold(&self) -> Option<Hold> {
        combine_holds(self.sinks.iter().map(|sink| &**sink))
    }

    /// Like [`Self::hold`], without the sinks that have `required: false`.
    pub fn hold_of_counting_sinks(&self) -> Option<Hold> {
        let counting = self.sinks.iter().filter(|sink| sink.required || self.quorum.is_some());
        combine_holds(counting.map(|sink| &**sink))
    }
}

/// Several sinks often hold the same events, so the largest count stands for all.
fn combine_holds<'s>(sinks: impl Iterator<Item = &'s SinkHandles>) -> Option<Hold> {
    sinks.filter_map(|sink| sink.hold.current()).reduce(|one, other| Hold {
        events: one.events.max(other.events),
        until: one.until.min(other.until),
        blocking: [one.blocking, other.blocking].concat(),
    })
}

/// The present hold of one sink. It outlasts a session, until the next one has read the held events again.
#[derive(Debug, Default)]
pub struct HoldState {
    hold: Mutex<Option<Hold>>,
    is_log_half_used: AtomicBool,
    events_behind: AtomicU64,
}

impl HoldState {
    fn current(&self) -> Option<Hold> {
        lock(&self.hold).clone()
    }

    pub fn is_holding(&self) -> bool {
        lock(&self.hold).is_some()
    }

    pub fn event_count(&self) -> u64 {
        lock(&self.hold).as_ref().map_or(0, |hold| hold.events)
    }

    /// Returns the hold that it replaces.
    pub fn replace(&self, hold: Option<Hold>) -> Option<Hold> {
        std::mem::replace(&mut lock(&self.hold), hold)
    }

    /// The number of events that wait in the log for this sink, while another sink has them.
    pub fn events_behind(&self) -> u64 {
        self.events_behind.load(Ordering::Relaxed)
    }

    pub fn set_events_behind(&self, events: u64) {
        self.events_behind.store(events, Ordering::Relaxed);
    }

    /// Whether the checkpoint has used up half of the time or the room for which the database keeps its log.
    pub fn is_log_half_used(&self) -> bool {
        self.is_log_half_used.load(Ordering::Relaxed)
    }

    pub(crate) fn set_log_half_used(&self, is_half_used: bool) {
        self.is_log_half_used.store(is_half_used, Ordering::Relaxed);
    }
}
