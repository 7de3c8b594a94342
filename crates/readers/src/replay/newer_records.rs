//! Holds back a replayed record that would erase a newer record in the target, and warns where one may.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tailpost_config::Pipeline;
use tailpost_core::record::Record;
use tailpost_core::report::{Diagnosis, diagnosis, log_failure};
use tokio::sync::mpsc;

use crate::comparison::fingerprint::Fingerprinter;
use crate::read_back::{NewerIf, NewestRecordsByKey, ReadPurpose, TargetReader};

const MAX_CHECKED_TOPICS: usize = 1000;

pub fn may_erase_newer_record() -> Diagnosis {
    diagnosis!("the topic is compacted, and the key's last record is another event that may be newer").with_remedy(
        "list the key's events with `tailpost verify --where`. If this event is the newest, send it with --overwrite, \
         which erases that record",
    )
}

/// All sessions of a replay's sink share one guard.
pub struct NewerRecordGuard {
    newest: Mutex<NewestRecordsByKey>,
    held_back: AtomicU64,
}

impl NewerRecordGuard {
    pub fn for_kafka_sink(pipeline: &Pipeline, newer_if: NewerIf) -> Option<Arc<Self>> {
        let fingerprinter = Fingerprinter::new(pipeline, false);
        let identify_event = Box::new(move |record: &Record| fingerprinter.id_or_value_checksum(record));
        Some(Arc::new(Self {
            newest: Mutex::new(NewestRecordsByKey::for_kafka_sink(pipeline, newer_if, identify_event)?),
            held_back: AtomicU64::new(0),
        }))
    }

    pub fn must_hold_back(&self, record: &Record) -> bool {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let may_erase = newest.may_erase_newer_record(record);
        self.held_back.fetch_add(may_erase.into(), Ordering::Relaxed);
        may_erase
    }

    pub fn held_back_count(&self) -> u64 {
        self.held_back.load(Ordering::Relaxed)
    }
}

/// Passes each topic of a replay on once. Only the records tell the topics.
#[derive(Debug, Clone)]
pub struct ReplayedTopics {
    seen: HashSet<Arc<str>>,
    sender: mpsc::Sender<Arc<str>>,
}

impl ReplayedTopics {
    pub fn channel() -> (Self, mpsc::Receiver<Arc<str>>) {
        let (sender, receiver) = mpsc::channel(MAX_CHECKED_TOPICS);
        (
            Self {
                seen: HashSet::new(),
                sender,
            },
            receiver,
        )
    }

    pub fn add(&mut self, topic: &Arc<str>) {
        if self.seen.len() < MAX_CHECKED_TOPICS && self.seen.insert(Arc::clone(topic)) {
            // The receiver is gone after its warning.
            let _ = self.sender.try_send(Arc::clone(topic));
        }
    }
}

/// Ends after the first warning, or when all senders are dropped.
pub async fn warn_if_newer_records_may_be_erased(pipeline: Pipeline, mut topics: mpsc::Receiver<Arc<str>>) {
    let Some(mut topic) = topics.recv().await else { return };
    // The kinds of target that cannot be read replace no records. The sink itself reports a failed connection.
    let Ok(mut target) = TargetReader::connect(&pipeline, ReadPurpose::Following).await else {
        return;
    };
    while !target.may_keep_only_newest_per_key(&topic).await {
        let Some(next) = topics.recv().await else { return };
        topic = next;
    }
    log_failure!(
        warn,
        diagnosis!(
            "a replayed event can erase a newer record of its key: `{topic}` is compacted, has \
             `max_msgs_per_subject`, or does not show its settings"
        )
        .with_remedy(
            "if it has newer records, replay with --to another topic. After a replay, let the application write the \
             present state again, or replay the later events from the log if it still has them"
        )
    );
}
