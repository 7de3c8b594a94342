//! Single events for the status page: the last events, the newest dead letters, and the events that block their keys.

use std::sync::Arc;

use super::{FailedAttempts, PipelineStatus};
use crate::progress::RecordOutcome;
use crate::scope::Scope;

/// The number of events in each list of a sink.
pub const LISTED_EVENTS: usize = 10;

/// Where a pipeline's events come from and where they go. It holds no secret.
#[derive(Debug, Clone, Default)]
pub struct PipelineOutline {
    pub database: String,
    pub selection: Scope,
    /// Each sink's id, with its topics, its server or its file.
    pub destinations: Vec<(String, Vec<String>)>,
    pub stores_dead_letters: bool,
}

/// Long texts are cut, and unknown texts are empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedEvent {
    pub time_ms: i64,
    /// The event's id, or else its position.
    pub id: String,
    pub event_type: String,
    /// The topic, or the server of an HTTP sink.
    pub target: String,
    pub outcome: RecordOutcome,
    /// False until the target has acknowledged the record or the dead letter.
    pub is_settled: bool,
    /// Confidential.
    pub key: String,
    /// The error of a dead letter. It is confidential, because it can quote the target's answer.
    pub error: String,
}

/// The newest event of each list comes first.
#[derive(Debug, Clone, Default)]
pub struct RecentEvents {
    pub last: Vec<ListedEvent>,
    pub dead_letters: Vec<ListedEvent>,
}

#[derive(Debug, Clone, Default)]
pub struct SinkEvents {
    pub sink: String,
    pub recent: Arc<RecentEvents>,
    /// The earliest events that the sink retries.
    pub retried: Vec<Arc<FailedAttempts>>,
}

/// The part of a pipeline's status that only the page shows.
#[derive(Debug, Clone, Default)]
pub struct PipelineEvents {
    pub outline: PipelineOutline,
    pub sinks: Vec<SinkEvents>,
}

impl PipelineStatus {
    pub fn recent_events(&self) -> Arc<RecentEvents> {
        Arc::clone(&self.lock_fields().recent_events)
    }

    pub fn set_recent_events(&self, events: RecentEvents) {
        self.lock_fields().recent_events = Arc::new(events);
    }

    pub fn recent_events_of_all_sinks(&self) -> PipelineEvents {
        let sinks = self.sink_statuses().map(|status| {
            let fields = status.lock_fields();
            SinkEvents {
                sink: status.sink.clone(),
                recent: Arc::clone(&fields.recent_events),
                retried: fields.retried_events.clone(),
            }
        });
        PipelineEvents {
            outline: self.outline.clone(),
            sinks: sinks.collect(),
        }
    }
}
