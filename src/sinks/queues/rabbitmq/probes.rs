//! Lets one event probe for all while a queue rejects messages.
//!
//! RabbitMQ answers `nack` if one queue rejects a message, although the exchange's other queues have taken it. So each
//! retry is a repeat for those queues.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::record::Record;
use crate::sinks::queues::message::event_id;

/// Another event takes over from a probe that was not sent for this long. The probe may have been given up.
const SILENCE: Duration = Duration::from_secs(120);
const MOST_TOPICS: usize = 10_000;

/// For each topic with a rejected message, the id of its probe and the time when that was last rejected.
#[derive(Debug, Default)]
pub(super) struct Probes(HashMap<Arc<str>, (String, Instant)>);

impl Probes {
    /// Whether the record's retry must wait for another event.
    pub(super) fn holds_back(&self, record: &Record) -> bool {
        self.0
            .get(&record.topic)
            .is_some_and(|(probe, at)| probe != event_id(record) && at.elapsed() < SILENCE)
    }

    pub(super) fn rejected(&mut self, record: &Record) {
        if self.0.len() >= MOST_TOPICS {
            self.0.clear();
        }
        if !self.holds_back(record) {
            self.0
                .insert(Arc::clone(&record.topic), (event_id(record).to_owned(), Instant::now()));
        }
    }

    pub(super) fn confirmed(&mut self, record: &Record) {
        if !self.0.is_empty() {
            self.0.remove(&record.topic);
        }
    }
}
