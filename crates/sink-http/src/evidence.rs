//! Tells an event that makes a healthy target hang up from an outage, which looks the same behind a TCP proxy.
//!
//! The event is at fault only if it fails on a new connection, and the target answers an OPTIONS request just before and just
//! after that. Until the target has answered any OPTIONS request, its answers to other events count instead. They prove
//! less, because their pooled connections all lead to the healthy backends of a load balancer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reqwest::RequestBuilder;
use tailpost_clients::http::read_status_and_capped_body;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// An answer is evidence for this long before and after an attempt.
const EVIDENCE_WINDOW: Duration = Duration::from_secs(5);

/// A gateway gives these statuses while the target behind it is unavailable.
fn is_answer_of_target(status: u16) -> bool {
    !(502..=504).contains(&status)
}

#[derive(Debug, Default)]
pub(crate) struct TargetEvidence {
    answers_probes: AtomicBool,
    /// When the newest answered request for an event began.
    last_answered: watch::Sender<Option<Instant>>,
}

impl TargetEvidence {
    pub(crate) fn note_answer(&self, begun: Instant, status: u16) {
        if is_answer_of_target(status) {
            self.last_answered.send_modify(|last| *last = (*last).max(Some(begun)));
        }
    }

    pub(crate) async fn is_healthy_before(&self, probe: RequestBuilder, limit: Duration) -> bool {
        let is_recent = (*self.last_answered.borrow()).is_some_and(|begun| begun.elapsed() < EVIDENCE_WINDOW);
        self.send_probe(probe, limit).await.unwrap_or(is_recent)
    }

    /// The target must answer all `probes`. An item is `None` if the probe could not be built.
    pub(crate) async fn is_healthy_after(
        &self,
        probes: impl Iterator<Item = Option<RequestBuilder>>,
        limit: Duration,
    ) -> bool {
        let (failed_at, mut answers) = (Instant::now(), self.last_answered.subscribe());
        for probe in probes {
            let Some(probe) = probe else { return false };
            match self.send_probe(probe, limit).await {
                Some(true) => {}
                Some(false) => return false,
                None => {
                    let later_answer = answers.wait_for(|begun| *begun > Some(failed_at));
                    return timeout(EVIDENCE_WINDOW, later_answer).await.is_ok();
                }
            }
        }
        true
    }

    /// Returns whether the target answers. `None` if it has never answered a probe.
    async fn send_probe(&self, probe: RequestBuilder, limit: Duration) -> Option<bool> {
        let exchange = async { read_status_and_capped_body(probe.send().await?).await };
        let answer = timeout(limit.min(EVIDENCE_WINDOW), exchange).await;
        let is_answered = matches!(answer, Ok(Ok((status, _))) if is_answer_of_target(status.as_u16()));
        let has_answered = self.answers_probes.fetch_or(is_answered, Ordering::Relaxed);
        (is_answered || has_answered).then_some(is_answered)
    }
}
