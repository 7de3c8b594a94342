//! Reads and marks the dead letters of a pipeline, in the store that holds them.

use std::path::Path;
use std::time::SystemTime;

use crate::config::{DeadLetterPlace, Kafka, Pipeline};
use crate::stores::dead_letters::{
    DeadLetterId, DeadLetterStore, FieldNames, ListedDeadLetter, SharedDeadLetters, StoredDeadLetter, TopicContents,
    read_topic,
};

use super::error::DlqError;
use super::filter::FilterArguments;

/// The file, Kafka topic or shared store that holds a pipeline's dead letters.
pub(super) enum OpenedDeadLetters<'p> {
    File {
        store: DeadLetterStore,
        path: String,
    },
    Shared(SharedDeadLetters),
    Topic {
        cluster: &'p Kafka,
        name: &'p str,
        pipeline: &'p Pipeline,
    },
}

impl<'p> OpenedDeadLetters<'p> {
    pub(super) fn open(pipeline: &'p Pipeline, state_dir: &Path) -> Result<Self, DlqError> {
        let place = pipeline.dead_letter.as_ref().map(|dead_letter| &dead_letter.place);
        match (place, pipeline.sink.kafka()) {
            (Some(DeadLetterPlace::File(file)), _) => {
                let path = file.in_folder(state_dir).path;
                Ok(Self::File {
                    store: DeadLetterStore::open_existing(&path)?,
                    path: path.display().to_string(),
                })
            }
            (Some(DeadLetterPlace::Shared(place)), _) => {
                Ok(Self::Shared(SharedDeadLetters::new(place, &pipeline.name)))
            }
            (Some(DeadLetterPlace::Topic(name)), Some(cluster)) => Ok(Self::Topic {
                cluster,
                name,
                pipeline,
            }),
            (Some(DeadLetterPlace::Topic(_)), None) | (None, _) => Err(DlqError::NoDeadLetterStore {
                pipeline: pipeline.name.clone(),
            }),
        }
    }

    /// Names the store for messages.
    pub(super) fn place(&self) -> String {
        match self {
            Self::File { path, .. } => format!("file `{path}`"),
            Self::Shared(store) => store.place(),
            Self::Topic { name, .. } => format!("Kafka topic `{name}`"),
        }
    }

    /// The dead letters that match the filter, in the order in which they were stored.
    pub(super) async fn matching(&mut self, filter: &FilterArguments) -> Result<Vec<ListedDeadLetter>, DlqError> {
        let filter_too = filter.clone();
        let mut letters = self.read(move |_, letter| filter_too.takes(letter)).await?.letters;
        filter.choose(&mut letters);
        Ok(letters)
    }

    pub(super) async fn one(&mut self, id: DeadLetterId) -> Result<ListedDeadLetter, DlqError> {
        let found = self.read(move |found, _| found == id).await?.letters.pop();
        found.ok_or_else(|| DlqError::Unknown {
            id,
            place: self.place(),
        })
    }

    pub(super) async fn read(
        &mut self,
        wanted: impl Fn(DeadLetterId, &StoredDeadLetter) -> bool + Send + 'static,
    ) -> Result<TopicContents, DlqError> {
        match self {
            Self::File { store, .. } => {
                let mut held = TopicContents::default();
                store.each(|kept| {
                    if wanted(DeadLetterId::Row(kept.id), &kept.letter) {
                        held.letters.push(kept.into());
                    }
                })?;
                Ok(held)
            }
            Self::Shared(store) => Ok(TopicContents {
                letters: store.list(wanted).await.map_err(DlqError::Shared)?,
                ..TopicContents::default()
            }),
            Self::Topic {
                cluster,
                name,
                pipeline,
            } => {
                let (cluster, name) = (cluster.clone(), (*name).to_owned());
                let fields = FieldNames::of(pipeline);
                let read = tokio::task::spawn_blocking(move || read_topic(&cluster, &name, &fields, wanted));
                match read.await {
                    Ok(read) => Ok(read?),
                    Err(panic) => Err(DlqError::Task {
                        reason: panic.to_string(),
                    }),
                }
            }
        }
    }

    /// Records the outcome of a replay for a dead letter that is not kept in a topic.
    pub(super) async fn mark(&mut self, id: DeadLetterId, now: SystemTime, outcome: &str) -> Result<(), DlqError> {
        match (self, id) {
            (Self::File { store, .. }, DeadLetterId::Row(id)) => Ok(store.mark(id, now, outcome)?),
            (Self::Shared(store), DeadLetterId::Row(id)) => {
                store.mark(id, now, outcome).await.map_err(DlqError::Shared)
            }
            // Dead letters in a topic are marked by a record that is sent through the sink.
            _ => Ok(()),
        }
    }

    /// Deletes dead letters that are not kept in a topic.
    pub(super) async fn remove(&mut self, letters: &[ListedDeadLetter]) -> Result<(), DlqError> {
        let number = |listed: &ListedDeadLetter| match listed.id {
            DeadLetterId::Row(id) => Some(id),
            DeadLetterId::Record { .. } => None,
        };
        let ids: Vec<i64> = letters.iter().filter_map(number).collect();
        match self {
            Self::File { store, .. } => Ok(store.remove(&ids)?),
            Self::Shared(store) => store.remove(&ids).await.map_err(DlqError::Shared),
            Self::Topic { .. } => Ok(()),
        }
    }
}
