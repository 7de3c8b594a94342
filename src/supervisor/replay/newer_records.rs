//! Warns if a replayed record can erase a newer record in the target.

use std::collections::HashSet;
use std::sync::Arc;

use tokio::sync::mpsc;

use crate::config::Pipeline;
use crate::sinks::read_back::{ReadPurpose, TargetReader};

const MOST_CHECKED_TOPICS: usize = 1000;

/// Passes each topic of a replay on once. Only the records tell the topics.
#[derive(Debug, Clone)]
pub(crate) struct ReplayedTopics {
    seen: HashSet<Arc<str>>,
    sender: mpsc::Sender<Arc<str>>,
}

impl ReplayedTopics {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Arc<str>>) {
        let (sender, receiver) = mpsc::channel(MOST_CHECKED_TOPICS);
        (
            Self {
                seen: HashSet::new(),
                sender,
            },
            receiver,
        )
    }

    pub(crate) fn add(&mut self, topic: &Arc<str>) {
        if self.seen.len() < MOST_CHECKED_TOPICS && self.seen.insert(Arc::clone(topic)) {
            // The receiver is gone after its warning.
            let _ = self.sender.try_send(Arc::clone(topic));
        }
    }
}

/// Ends after the first warning, or when all senders are dropped.
pub(crate) async fn warn_if_newer_records_may_be_erased(pipeline: Pipeline, mut topics: mpsc::Receiver<Arc<str>>) {
    let Some(mut topic) = topics.recv().await else { return };
    // The kinds of target that cannot be read replace no records. The sink itself reports a failed connection.
    let Ok(mut target) = TargetReader::connect(&pipeline, ReadPurpose::Following).await else {
        return;
    };
    while !target.may_keep_only_newest_per_key(&topic).await {
        let Some(next) = topics.recv().await else { return };
        topic = next;
    }
    tracing::warn!(
        "a replayed event can erase a newer record of its key: `{topic}` is compacted, has `max_msgs_per_subject`, or \
         does not show its settings. Remedy: replay with --to a topic without newer records. After a replay, let the \
         application write the present state again, or replay the later events if the database still has them"
    );
}
