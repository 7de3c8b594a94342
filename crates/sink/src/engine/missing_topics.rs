//! Remembers the topics that stayed missing through all attempts of an event.
//!
//! Otherwise each further event for such a topic would hold its key for the whole schedule of retries.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::DeliveryJob;

const MAX_ENTRY_AGE: Duration = Duration::from_secs(600);
const MAX: usize = 10_000;

/// For each topic, the time of its last rejected event.
#[derive(Debug, Default)]
pub(super) struct MissingTopics(HashMap<Arc<str>, Instant>);

impl MissingTopics {
    pub(super) fn remember_topics_of(&mut self, job: &DeliveryJob) {
        if self.0.len() >= MAX {
            self.0.clear();
        }
        self.0
            .extend(job.records().map(|record| (Arc::clone(&record.topic), Instant::now())));
    }

    pub(super) fn forget_topics_of(&mut self, job: &DeliveryJob) {
        if !self.0.is_empty() {
            job.records().for_each(|record| _ = self.0.remove(&record.topic));
        }
    }

    pub(super) fn has_all_topics_of(&self, job: &DeliveryJob) -> bool {
        job.records()
            .all(|record| self.0.get(&record.topic).is_some_and(|at| at.elapsed() < MAX_ENTRY_AGE))
    }
}
