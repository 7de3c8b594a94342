//! Counts a pipeline's stored dead letters, for the metrics.

use std::collections::BTreeMap;
use std::path::Path;

use tailpost_config::{DeadLetterFile, KafkaConfig, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::Failure;
use tailpost_facts::DeadLetterCounts;
use tailpost_state::StateFileKind;

use super::shared::RememberedCounts;
use super::store::FileCounter;
use super::topic::TopicRecordKind;
use super::{
    DeadLetterId, DeadLetterLocation, DeadLetterStoreError, DeadLetterTopicError, EventHeaderNames, SharedDeadLetters,
    topic,
};
use crate::shared;

/// The maximum number of dead letters that are counted in a Kafka topic. This limit bounds the memory.
const MAX_IN_TOPIC: usize = 1_000_000;

#[derive(Debug, thiserror::Error, Failure)]
pub enum DeadLetterCountError {
    #[error(transparent)]
    File(#[from] DeadLetterStoreError),
    #[error(transparent)]
    Topic(#[from] DeadLetterTopicError),
    #[error(transparent)]
    Shared(#[from] DeliveryError),
}

/// Counts a pipeline's stored dead letters. It remembers what it has seen, so a count is cheap unless the store has changed.
#[derive(Debug)]
pub struct DeadLetterCounter {
    pipeline: String,
    location: DeadLetterLocation,
    file: FileCounter,
    shared: RememberedCounts,
    topic: DeadLetterTopicCounter,
}

#[derive(Debug, Default)]
struct DeadLetterTopicCounter {
    /// The next offset to read in each partition.
    next: BTreeMap<i32, i64>,
    /// For each dead letter, whether it was replayed with success.
    letters: BTreeMap<DeadLetterId, bool>,
}

impl DeadLetterCounter {
    /// Returns `None` if the pipeline has no file of given-up events.
    pub fn for_given_up_events_file(pipeline: &str, state_dir: &Path) -> Option<Self> {
        let path = StateFileKind::GivenUpEvents.path(state_dir, pipeline);
        let location = path
            .exists()
            .then_some(DeadLetterLocation::File(DeadLetterFile { path, retention: None }))?;
        Some(Self::at(location, pipeline))
    }

    /// Returns `None` if the pipeline has no store for dead letters.
    pub fn new(pipeline: &Pipeline, state_dir: &Path) -> Option<Self> {
        DeadLetterLocation::from_pipeline(pipeline, state_dir).map(|location| Self::at(location, &pipeline.name))
    }

    fn at(location: DeadLetterLocation, pipeline: &str) -> Self {
        Self {
            pipeline: pipeline.to_owned(),
            location,
            file: FileCounter::default(),
            shared: None,
            topic: DeadLetterTopicCounter::default(),
        }
    }

    pub fn location(&self) -> &DeadLetterLocation {
        &self.location
    }

    /// Whether the dead letters are on a server, so that each count opens connections.
    pub fn is_remote(&self) -> bool {
        !matches!(self.location, DeadLetterLocation::File(_))
    }

    /// Counts the stored dead letters, with blocking I/O. A file or topic that does not exist yet counts as empty.
    pub fn count(&mut self) -> Result<DeadLetterCounts, DeadLetterCountError> {
        match &self.location {
            DeadLetterLocation::File(file) => Ok(self.file.count(&file.path, &self.pipeline)?),
            DeadLetterLocation::Shared(place) => Ok(shared::DedicatedRuntime::default().block_on(async {
                SharedDeadLetters::new(place, &self.pipeline)
                    .count(&mut self.shared)
                    .await
            })?),
            DeadLetterLocation::Topic { cluster, name } => Ok(self.topic.count(cluster, name, &self.pipeline)?),
        }
    }
}

impl DeadLetterTopicCounter {
    fn count(
        &mut self,
        cluster: &KafkaConfig,
        name: &str,
        pipeline: &str,
    ) -> Result<DeadLetterCounts, DeadLetterTopicError> {
        let letters = &mut self.letters;
        let take = |id, meaning| match meaning {
            TopicRecordKind::DeadLetter(letter) if letter.pipeline == pipeline && letters.len() < MAX_IN_TOPIC => {
                letters.insert(id, false);
            }
            TopicRecordKind::Marker { of, replay } => {
                letters
                    .entry(of)
                    .and_modify(|is_replayed| *is_replayed = replay.is_published());
            }
            TopicRecordKind::DeadLetter(_) | TopicRecordKind::Foreign => {}
        };
        let kept = match topic::scan_records(cluster, name, &EventHeaderNames::default(), &self.next, take) {
            Err(DeadLetterTopicError::Missing { .. }) => BTreeMap::new(),
            kept => kept?,
        };
        // Forget the dead letters that a purge or the topic's retention has deleted from the start of a partition.
        self.letters.retain(|id, _| match id {
            DeadLetterId::Record { partition, offset } => kept.get(partition).is_some_and(|kept| kept.contains(offset)),
            DeadLetterId::Row(_) => false,
        });
        self.next = kept
            .into_iter()
            .map(|(partition, kept)| (partition, kept.end))
            .collect();
        let replayed = self.letters.values().filter(|is_replayed| **is_replayed).count() as u64;
        Ok(DeadLetterCounts {
            open: self.letters.len() as u64 - replayed,
            replayed,
        })
    }
}
