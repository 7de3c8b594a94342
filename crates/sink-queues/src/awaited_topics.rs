//! Makes the events for a topic that was missing wait for its subscription too.
//!
//! SNS and Pub/Sub acknowledge and drop the messages of a topic without a subscription. A topic is created before its
//! subscription, so a retry between the two would lose all waiting events. Other topics may have no reader on purpose.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tailpost_core::report::diagnosis;
use tailpost_sink::engine::{AttemptFailure, DeliveryVerdict};

/// The most topics to remember.
const MAX_TOPICS: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct AwaitedTopics(Mutex<HashSet<String>>);

impl AwaitedTopics {
    pub(crate) fn note_missing(&self, topic: &str) {
        let mut topics = self.topics();
        if topics.len() < MAX_TOPICS {
            topics.insert(topic.to_owned());
        }
    }

    /// Runs `drops_messages` only for a topic that was missing.
    pub(crate) async fn must_wait<E>(
        &self,
        topic: &str,
        drops_messages: impl Future<Output = Result<bool, E>>,
    ) -> Result<bool, E> {
        if !self.topics().contains(topic) {
            return Ok(false);
        }
        let must_wait = drops_messages.await?;
        if !must_wait {
            self.topics().remove(topic);
        }
        Ok(must_wait)
    }

    fn topics(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Such a topic counts as still missing.
pub(crate) fn not_subscribed_yet(subject: &str) -> DeliveryVerdict {
    DeliveryVerdict::retry_later(
        AttemptFailure::Missing,
        diagnosis!("{subject} exists now, but has no subscription yet, and would drop the waiting events")
            .with_remedy("subscribe to it, or restart tailpost to send them anyway"),
    )
}
