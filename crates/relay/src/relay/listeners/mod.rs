//! Listeners follow the relay's loop without changing it: status and metrics, traces, and webhook notices.
//!
//! A feature that only needs to know what happens to events is a new [`RelayListener`] here. The loop stays as it is.

mod notices;
mod progress;
mod recent;
mod spans;

use std::fmt;
use std::sync::Arc;

use notices::DeadLetterNoticeListener;
use progress::ProgressReporter;
use recent::RecentEventsListener;
use spans::SpanListener;
use tailpost_facts::SinkHandles;

use super::standings::SinkReporter;
use super::update::RelayUpdate;

pub(super) trait RelayListener: fmt::Debug + Send {
    /// Runs on the relay's task, for some kinds of updates once per event. It must be quick and must not block.
    fn on_relay_update(&mut self, update: &RelayUpdate<'_>);
}

/// The listeners of one relay. A feature that is off has no listener.
#[derive(Debug)]
pub(super) struct RelayListeners(Vec<Box<dyn RelayListener>>);

/// The facts about a relay that its listeners need.
#[derive(Debug)]
pub(super) struct ListenerSettings {
    /// Number of events that an earlier session already counted as received and that the source will deliver again.
    pub(super) counted: u64,
    pub(super) reporter: SinkReporter,
    /// Whether later records can be acknowledged long before earlier ones.
    pub(super) acks_in_any_order: bool,
}

impl RelayListeners {
    pub(super) fn new(handles: &Arc<SinkHandles>, settings: ListenerSettings) -> Self {
        let mut all: Vec<Box<dyn RelayListener>> = Vec::new();
        if let Some(tracer) = handles.outputs.tracer.clone() {
            all.push(Box::new(SpanListener::new(tracer, settings.acks_in_any_order)));
        }
        all.push(Box::new(ProgressReporter::new(handles, settings)));
        all.push(Box::new(RecentEventsListener::new(handles)));
        // After the counts, so that a dead letter is already counted when the webhook is notified.
        if let Some(notices) = &handles.outputs.notices {
            all.push(Box::new(DeadLetterNoticeListener::new(notices)));
        }
        Self(all)
    }

    pub(super) fn notify_listeners(&mut self, update: &RelayUpdate<'_>) {
        for listener in &mut self.0 {
            listener.on_relay_update(update);
        }
    }
}
