//! Decides when a failed pipeline starts again, in a process that no service manager restarts for it.

use std::time::Duration;

use tailpost_config::BackoffConfig;
use tailpost_config::backoff::retry_delay;
use tailpost_facts::{Fact, PipelineHandles};
use tokio::time::Instant;

const WAITS: BackoffConfig = BackoffConfig {
    base_delay: Duration::from_secs(1),
    max_delay: Duration::from_secs(60),
    multiplier: 2.0,
    jitter: (0.8, 1.0),
};
/// After a run of this length, the next wait is the shortest again.
const GOOD_RUN: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct RestartPlan {
    started: Instant,
    /// Failures in a row.
    failures: u32,
    /// `None` unless the pipeline has failed and will start again.
    pub(super) due: Option<Instant>,
}

impl RestartPlan {
    /// For a pipeline that starts now, perhaps after an `earlier` run of the same file.
    pub(super) fn new(earlier: Option<&Self>) -> Self {
        Self {
            started: Instant::now(),
            failures: earlier.map_or(0, |earlier| earlier.failures),
            due: None,
        }
    }

    pub(super) fn has_failed_before(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn schedule_restart(&mut self, handles: &PipelineHandles) {
        self.failures = if self.started.elapsed() < GOOD_RUN {
            self.failures.saturating_add(1)
        } else {
            1
        };
        let wait = retry_delay(&WAITS, self.failures);
        self.due = Some(Instant::now() + wait);
        handles.reporter.report(Fact::RestartPlanned {
            attempt: self.failures,
            wait,
        });
        let name = &handles.name;
        let wait_ms = wait.as_millis();
        tracing::warn!(name, wait_ms, "the failed pipeline will start again");
    }
}
