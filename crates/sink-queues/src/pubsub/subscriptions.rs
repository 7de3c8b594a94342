//! Warns of the subscriptions of the topics in use. A start cannot know the topics that come from the events, and a
//! subscription can expire or be deleted later.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tailpost_config::OrderingConfig;
use tailpost_core::report::finding::FindingLevel;
use tailpost_core::report::{diagnosis, log_failure};
use tokio::time::Instant;

use super::api::PubsubApi;
use super::errors::PubsubErrorCause;
use super::preflight::find_readers;

/// Each look uses the project's quota for administrative calls.
const LOOK_EVERY: Duration = Duration::from_secs(300);
/// The most topics to look at in that time.
const MAX_TOPICS: usize = 10_000;

/// For each topic, the time of the last look.
#[derive(Debug, Default)]
pub(super) struct SubscriptionWatch(Mutex<HashMap<String, Instant>>);

impl SubscriptionWatch {
    pub(super) async fn warn_if_due(&self, api: &PubsubApi, topic: &str, ordering: &OrderingConfig) {
        if !self.take_turn(topic) {
            return;
        }
        match find_readers(api, topic, ordering).await {
            Ok(readers) => {
                let finding = readers.to_finding(topic);
                if finding.verdict == FindingLevel::Warning {
                    log_failure!(warn, diagnosis!("Pub/Sub topic `{topic}` {}", finding.diagnosis));
                }
            }
            // A look with each request would keep the quota used up.
            Err(error) if error.cause() == Some(PubsubErrorCause::Throttled) => {}
            // The publish reports what is wrong, and the next one looks again.
            Err(_) => _ = self.lock_looks().remove(topic),
        }
    }

    fn lock_looks(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True for one request to a topic in each interval.
    fn take_turn(&self, topic: &str) -> bool {
        let mut looks = self.lock_looks();
        let is_recent = |time: &Instant| time.elapsed() < LOOK_EVERY;
        if looks.get(topic).is_some_and(is_recent) {
            return false;
        }
        looks.retain(|_, time| is_recent(time));
        looks.len() < MAX_TOPICS && looks.insert(topic.to_owned(), Instant::now()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_topic_is_looked_at_once_in_each_interval() {
        let watch = SubscriptionWatch::default();
        for _ in 0..2 {
            let turns = ["orders", "orders", "users"].map(|topic| watch.take_turn(topic));
            assert_eq!(turns, [true, false, true]);
            tokio::time::advance(LOOK_EVERY).await;
        }
    }
}
