//! Collects failed deliveries until the relay can decide how to react.

use std::time::Duration;

use tailpost_core::acks::DeliveryFailure;
use tailpost_core::delivery::DeliveryErrorKind;
use tailpost_core::report::Failure;
use tailpost_sink::SinkError;
use tokio::time::Instant;

/// How long to wait for the remaining failure reports of a batch. The broker identifies the refused record in only one
/// of them.
const FAILURE_GRACE: Duration = Duration::from_secs(1);

/// The delivery failures collected so far.
#[derive(Debug, Default)]
pub(super) struct CollectedFailures {
    /// Number of failed records. A failure of the whole sink is not counted.
    deliveries: usize,
    /// The most severe failure so far.
    worst: Option<DeliveryFailure>,
    /// When the relay stops waiting for further failure reports.
    decide_at: Option<Instant>,
}

impl CollectedFailures {
    /// Whether the sink has reported a failure. After the first failure the relay sends nothing more.
    pub(super) fn has_any_failure(&self) -> bool {
        self.decide_at.is_some()
    }

    pub(super) fn has_permanent_failure(&self) -> bool {
        self.worst.as_ref().is_some_and(is_permanent)
    }

    pub(super) fn decision_deadline(&self) -> Option<Instant> {
        self.decide_at
    }

    pub(super) fn add(&mut self, failures: Vec<DeliveryFailure>) {
        let severity = |failure: &DeliveryFailure| match failure.error.kind {
            DeliveryErrorKind::Unavailable => 0,
            DeliveryErrorKind::Record(_) => 1,
            DeliveryErrorKind::Fenced => 2,
            DeliveryErrorKind::Refused => 3,
            DeliveryErrorKind::Fatal | DeliveryErrorKind::PartlyWritten => 4,
        };
        self.deliveries += failures.iter().filter(|failure| failure.seq.is_some()).count();
        self.worst = failures.into_iter().chain(self.worst.take()).max_by_key(severity);
        self.decide_at.get_or_insert_with(|| Instant::now() + FAILURE_GRACE);
    }

    /// Takes the most severe failure, once all `unacked` records have failed or the wait for them is over. Any of the
    /// remaining reports may identify the refused record.
    pub(super) fn take_most_severe_if_due(&mut self, unacked: usize) -> Option<DeliveryFailure> {
        let waits = self.deliveries < unacked && Instant::now() < self.decide_at?;
        self.worst.take_if(|_| !waits)
    }
}

pub(super) fn is_permanent(failure: &DeliveryFailure) -> bool {
    !SinkError::from(failure.error.clone()).is_transient()
}
