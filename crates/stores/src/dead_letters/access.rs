//! Opens the store of a pipeline's dead letters for a command, and reads, marks or deletes them.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::BoxFuture;
use tailpost_config::{KafkaConfig, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::Failure;

use super::{
    DeadLetterId, DeadLetterLocation, DeadLetterStore, DeadLetterStoreError, DeadLetterTopicError, EventHeaderNames,
    ListedDeadLetter, SharedDeadLetters, StoredDeadLetter, TopicContents, read_topic,
};

#[derive(Debug, thiserror::Error, Failure)]
pub enum DeadLetterAccessError {
    #[error("pipeline `{pipeline}` stores no dead letters: its pipeline file has no `spec.dead_letter`")]
    NoDeadLetterStore { pipeline: String },
    #[error(
        "{path} does not exist, and the pipeline creates it at its start: run this command on the pipeline's machine, with its \
         --state-dir. If `dead_letter` is new, start the pipeline first. \
         If the file is lost, replay with a copy of the pipeline file that has no `dead_letter`"
    )]
    FileElsewhere { path: String },
    #[error(transparent)]
    Store(#[from] DeadLetterStoreError),
    #[error(transparent)]
    Shared(DeliveryError),
    #[error(transparent)]
    Topic(#[from] DeadLetterTopicError),
    #[error("cannot read the dead letters: {reason}")]
    Task { reason: String },
}

/// The file, Kafka topic or shared store that holds dead letters.
pub enum OpenedDeadLetterStore<'p> {
    File {
        store: DeadLetterStore,
        path: String,
    },
    Shared(SharedDeadLetters),
    Topic {
        cluster: Arc<KafkaConfig>,
        name: String,
        pipeline: &'p Pipeline,
    },
}

impl<'p> OpenedDeadLetterStore<'p> {
    /// A shared store keeps pipelines apart by itself, and is opened for `owner` only.
    pub fn open(pipeline: &'p Pipeline, owner: &str, state_dir: &Path) -> Result<Self, DeadLetterAccessError> {
        match DeadLetterLocation::from_pipeline(pipeline, state_dir) {
            Some(DeadLetterLocation::File(file)) => Ok(Self::File {
                store: DeadLetterStore::open_existing(&file.path)?,
                path: file.path.display().to_string(),
            }),
            Some(DeadLetterLocation::Shared(place)) => Ok(Self::Shared(SharedDeadLetters::new(&place, owner))),
            Some(DeadLetterLocation::Topic { cluster, name }) => Ok(Self::Topic {
                cluster,
                name,
                pipeline,
            }),
            None => Err(DeadLetterAccessError::NoDeadLetterStore {
                pipeline: pipeline.name.clone(),
            }),
        }
    }

    /// Names the store for messages.
    pub fn display_name(&self) -> String {
        match self {
            Self::File { path, .. } => format!("file `{path}`"),
            Self::Shared(store) => store.storage_name(),
            Self::Topic { name, .. } => format!("Kafka topic `{name}`"),
        }
    }

    /// The wanted dead letters, of whichever pipeline. All are kept in memory, so `wanted` should drop a content that is not
    /// needed.
    pub async fn read_dead_letters(
        &mut self,
        mut wanted: impl FnMut(DeadLetterId, &mut StoredDeadLetter) -> bool + Send + 'static,
    ) -> Result<TopicContents, DeadLetterAccessError> {
        match self {
            Self::File { store, .. } => {
                let mut held = TopicContents::default();
                store.for_each_dead_letter(|mut kept| {
                    if wanted(DeadLetterId::Row(kept.id), &mut kept.letter) {
                        held.letters.push(kept.into());
                    }
                })?;
                Ok(held)
            }
            Self::Shared(store) => Ok(TopicContents {
                letters: store.list(wanted).await.map_err(DeadLetterAccessError::Shared)?,
                ..TopicContents::default()
            }),
            Self::Topic {
                cluster,
                name,
                pipeline,
            } => {
                let cluster = Arc::clone(cluster);
                let name = name.clone();
                let fields = EventHeaderNames::from_pipeline(pipeline);
                let read = tokio::task::spawn_blocking(move || read_topic(&cluster, &name, &fields, wanted));
                match read.await {
                    Ok(read) => Ok(read?),
                    Err(panic) => Err(DeadLetterAccessError::Task {
                        reason: panic.to_string(),
                    }),
                }
            }
        }
    }

    /// Records the outcome of a replay for a dead letter that is not kept in a topic.
    pub fn record_replay_outcome<'a>(
        &'a mut self,
        id: DeadLetterId,
        now: SystemTime,
        outcome: &'a str,
    ) -> BoxFuture<'a, Result<(), DeadLetterAccessError>> {
        Box::pin(async move {
            match (self, id) {
                (Self::File { store, .. }, DeadLetterId::Row(id)) => Ok(store.record_replay(id, now, outcome)?),
                (Self::Shared(store), DeadLetterId::Row(id)) => store
                    .record_replay(id, now, outcome)
                    .await
                    .map_err(DeadLetterAccessError::Shared),
                // Dead letters in a topic are marked by a record that is sent through the sink.
                _ => Ok(()),
            }
        })
    }

    /// Deletes dead letters that are not kept in a topic.
    pub fn delete_dead_letters<'a>(
        &'a mut self,
        letters: &'a [ListedDeadLetter],
    ) -> BoxFuture<'a, Result<(), DeadLetterAccessError>> {
        Box::pin(async move {
            let number = |listed: &ListedDeadLetter| match listed.id {
                DeadLetterId::Row(id) => Some(id),
                DeadLetterId::Record { .. } => None,
            };
            let ids: Vec<i64> = letters.iter().filter_map(number).collect();
            match self {
                Self::File { store, .. } => Ok(store.remove(&ids)?),
                Self::Shared(store) => store.remove(&ids).await.map_err(DeadLetterAccessError::Shared),
                Self::Topic { .. } => Ok(()),
            }
        })
    }
}

pub fn read_unreplayed_from_store<'a>(
    pipeline: &'a Pipeline,
    sink: &'a str,
    state_dir: &'a Path,
) -> BoxFuture<'a, Result<Vec<ListedDeadLetter>, DeadLetterAccessError>> {
    Box::pin(async move {
        match DeadLetterLocation::from_pipeline(pipeline, state_dir) {
            None => return Ok(Vec::new()),
            Some(DeadLetterLocation::File(file)) if !file.path.exists() => {
                return Err(DeadLetterAccessError::FileElsewhere {
                    path: file.path.display().to_string(),
                });
            }
            Some(_) => {}
        }
        let (owner, sink) = (pipeline.name.clone(), sink.to_owned());
        let mut store = OpenedDeadLetterStore::open(pipeline, &owner, state_dir)?;
        let is_own = move |_, letter: &mut StoredDeadLetter| {
            letter.pipeline == owner && (letter.sink == sink || letter.sink.is_empty())
        };
        let letters = match store.read_dead_letters(is_own).await {
            Err(DeadLetterAccessError::Topic(DeadLetterTopicError::Missing { .. })) => Vec::new(),
            read => read?.letters,
        };
        Ok(letters.into_iter().filter(|listed| !listed.is_replayed()).collect())
    })
}

/// Deletes the pipeline's dead letters, unless they are in a topic.
pub fn delete_all_dead_letters<'a>(
    pipeline: &'a Pipeline,
    state_dir: &'a Path,
) -> BoxFuture<'a, Result<(), DeadLetterAccessError>> {
    Box::pin(async move {
        let owner = pipeline.name.clone();
        let mut store = OpenedDeadLetterStore::open(pipeline, &owner, state_dir)?;
        let own = store
            .read_dead_letters(move |_, letter| {
                letter.drop_content();
                letter.pipeline == owner
            })
            .await?;
        store.delete_dead_letters(&own.letters).await
    })
}
