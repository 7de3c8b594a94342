//! Tells an event's fault from an outage of the whole target, if the answer fits both: a status such as 500 or 404, a
//! hang-up, or a missing topic that has taken events.
//!
//! Only an accepted event shows that the target works. A probe does not, because a service answers probes while its
//! database is down.

use std::collections::HashSet;
use std::sync::Arc;

use tokio::time::Instant;

use super::{AttemptFailure, DeliveryJob};

const MAX_TOPICS: usize = 10_000;

/// What the engine knows about a job's attempts.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AttemptHistory {
    began: Option<Instant>,
    last_failure: Option<Instant>,
    /// Whether the target was known to work when the last attempt began.
    has_target_worked: bool,
}

#[derive(Debug, Default)]
pub(super) struct OutageEvidence {
    /// The latest start of an accepted attempt.
    accepted_began: Option<Instant>,
    /// The latest start of an attempt in which a job failed for the first time.
    first_failure_began: Option<Instant>,
    accepted_topics: HashSet<Arc<str>>,
}

impl OutageEvidence {
    pub(super) fn begin_attempt(&self, job: &mut DeliveryJob) {
        job.history.began = Some(Instant::now());
        // Without further traffic, an event that was sent after the last new failure must do.
        let since = job.history.last_failure.min(self.first_failure_began);
        job.history.has_target_worked = since.is_some() && self.accepted_began > since;
    }

    pub(super) fn note_accepted(&mut self, job: &DeliveryJob) {
        self.accepted_began = self.accepted_began.max(job.history.began);
        if let Some(record) = job.records().next().filter(|_| self.accepted_topics.len() < MAX_TOPICS) {
            self.accepted_topics.insert(Arc::clone(&record.topic));
        }
    }

    /// Notes a failure. Returns whether the whole target may be its cause.
    pub(super) fn note_failure(&mut self, job: &mut DeliveryJob, how: AttemptFailure) -> bool {
        if job.history.last_failure.replace(Instant::now()).is_none() {
            self.first_failure_began = self.first_failure_began.max(job.history.began);
        }
        let has_taken_events = || job.records().any(|record| self.accepted_topics.contains(&record.topic));
        !job.history.has_target_worked && (how != AttemptFailure::Missing || has_taken_events())
    }
}
