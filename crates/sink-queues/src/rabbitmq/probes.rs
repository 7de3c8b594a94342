//! Lets one event probe for all while a queue rejects messages.
//!
//! RabbitMQ answers `nack` if one queue rejects a message, although the exchange's other queues have taken it. So each
//! retry is a repeat for those queues.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tailpost_core::record::Record;
use tokio::time::Instant;

use crate::message::event_id;

/// Another event takes over from a probe that was not sent for this long. The probe may have been given up.
const PROBE_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_TOPICS: usize = 10_000;

/// The probe of each topic with a rejected message.
#[derive(Debug, Default)]
pub(super) struct RejectedTopicProbes(HashMap<Arc<str>, ProbeEvent>);

#[derive(Debug)]
struct ProbeEvent {
    id: String,
    bytes: usize,
    rejected_at: Instant,
}

fn value_len(record: &Record) -> usize {
    record.value.as_deref().unwrap_or_default().len()
}

impl RejectedTopicProbes {
    /// Whether the record's retry must wait for another event. A smaller record may fit where the probe never does.
    pub(super) fn must_delay_retry(&self, record: &Record) -> bool {
        self.0.get(&record.topic).is_some_and(|probe| {
            probe.id != event_id(record)
                && probe.bytes <= value_len(record)
                && probe.rejected_at.elapsed() < PROBE_IDLE_TIMEOUT
        })
    }

    pub(super) fn note_rejected_record(&mut self, record: &Record) {
        if self.0.len() >= MAX_TOPICS {
            self.0.clear();
        }
        if !self.must_delay_retry(record) {
            let probe = ProbeEvent {
                id: event_id(record).to_owned(),
                bytes: value_len(record),
                rejected_at: Instant::now(),
            };
            self.0.insert(Arc::clone(&record.topic), probe);
        }
    }

    pub(super) fn note_confirmed_record(&mut self, record: &Record) {
        if !self.0.is_empty() {
            self.0.remove(&record.topic);
        }
    }
}
