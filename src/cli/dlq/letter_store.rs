//! Reads and marks the dead letters of a pipeline, in the store that holds them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

use super::DlqStoreArguments;
use super::error::DlqError;
use super::filter::DlqFilterArguments;
use super::given_up::{has_given_up_events_file, with_given_up_events_store};
use crate::config::{DeadLetterStorage, KafkaConfig, Pipeline};
use crate::processors::{DeadLetteredEvents, was_refused_after_masking};
use crate::stores::dead_letters::{
    DeadLetterId, DeadLetterStore, DeadLetterTopicError, EventHeaderNames, ListedDeadLetter, SharedDeadLetters,
    StoredDeadLetter, TopicContents, read_topic,
};

/// One pipeline's dead letters. A file or a topic can also hold those of other pipelines.
pub(super) struct OpenedDeadLetters<'p> {
    /// The name of the pipeline whose dead letters these are.
    pub(super) owner: String,
    pub(super) store: OpenedDeadLetterStore<'p>,
    /// The other pipelines whose dead letters [`Self::read_matching`] has passed over.
    others: BTreeSet<String>,
}

/// The file, Kafka topic or shared store that holds dead letters.
pub(super) enum OpenedDeadLetterStore<'p> {
    File {
        store: DeadLetterStore,
        path: String,
    },
    Shared(SharedDeadLetters),
    Topic {
        cluster: &'p KafkaConfig,
        name: &'p str,
        pipeline: &'p Pipeline,
    },
}

impl<'p> OpenedDeadLetters<'p> {
    pub(super) fn open(pipeline: &'p Pipeline, target: &DlqStoreArguments) -> Result<Self, DlqError> {
        let owner = target.pipeline.as_ref().unwrap_or(&pipeline.name).clone();
        Ok(Self {
            store: OpenedDeadLetterStore::open(pipeline, &owner, target.chosen.state_dir())?,
            owner,
            others: BTreeSet::new(),
        })
    }

    /// The owner's dead letters that match the filter, in the order in which they were stored.
    pub(super) async fn read_matching(
        &mut self,
        filter: &DlqFilterArguments,
    ) -> Result<Vec<ListedDeadLetter>, DlqError> {
        let (owner, wanted) = (self.owner.clone(), filter.clone());
        // One dead letter of each other pipeline is enough to name it.
        let mut others = BTreeSet::new();
        let is_wanted = move |_, letter: &StoredDeadLetter| match letter.pipeline == owner {
            true => wanted.matches_dead_letter(letter),
            false => others.insert(letter.pipeline.clone()),
        };
        let letters = self.store.read_dead_letters(is_wanted).await?.letters.into_iter();
        let (mut own, others): (Vec<_>, Vec<_>) = letters.partition(|listed| listed.letter.pipeline == self.owner);
        self.others = others.into_iter().map(|listed| listed.letter.pipeline).collect();
        filter.apply_replayed_filter_and_limit(&mut own);
        Ok(own)
    }

    pub(super) async fn read_by_id(&mut self, id: DeadLetterId) -> Result<ListedDeadLetter, DlqError> {
        let found = self
            .store
            .read_dead_letters(move |found, _| found == id)
            .await?
            .letters
            .pop();
        let (place, pipeline) = (self.store.display_name(), self.owner.clone());
        match found {
            Some(listed) if listed.letter.pipeline == pipeline => Ok(listed),
            Some(listed) => Err(DlqError::Foreign {
                id,
                found: listed.letter.pipeline.escape_debug().to_string(),
                pipeline,
            }),
            None => Err(DlqError::Unknown { id, place, pipeline }),
        }
    }

    /// Names the other pipelines that have dead letters here, so that those of a renamed pipeline are not forgotten.
    pub(super) fn report_dead_letters_of_other_pipelines(&self) {
        if !self.others.is_empty() {
            let names = self.others.iter().map(|name| format!("`{}`", name.escape_debug()));
            let (place, names) = (self.store.display_name(), names.collect::<Vec<_>>().join(", "));
            complain!("note: {place} also has dead letters of {names}; `--pipeline NAME` shows them");
        }
    }
}

impl<'p> OpenedDeadLetterStore<'p> {
    /// A shared store keeps pipelines apart by itself, and is opened for `owner` only.
    fn open(pipeline: &'p Pipeline, owner: &str, state_dir: &Path) -> Result<Self, DlqError> {
        let place = pipeline.dead_letter.as_ref().map(|dead_letter| &dead_letter.place);
        match (place, pipeline.sink.as_kafka()) {
            (Some(DeadLetterStorage::File(file)), _) => {
                let path = file.resolve_against_folder(state_dir).path;
                Ok(Self::File {
                    store: DeadLetterStore::open_existing(&path)?,
                    path: path.display().to_string(),
                })
            }
            (Some(DeadLetterStorage::Shared(place)), _) => Ok(Self::Shared(SharedDeadLetters::new(place, owner))),
            (Some(DeadLetterStorage::Topic(name)), Some(cluster)) => Ok(Self::Topic {
                cluster,
                name,
                pipeline,
            }),
            (Some(DeadLetterStorage::Topic(_)), None) | (None, _) => Err(DlqError::NoDeadLetterStore {
                pipeline: pipeline.name.clone(),
            }),
        }
    }

    /// Names the store for messages.
    pub(super) fn display_name(&self) -> String {
        match self {
            Self::File { path, .. } => format!("file `{path}`"),
            Self::Shared(store) => store.storage_name(),
            Self::Topic { name, .. } => format!("Kafka topic `{name}`"),
        }
    }

    /// The wanted dead letters, of whichever pipeline.
    pub(super) async fn read_dead_letters(
        &mut self,
        mut wanted: impl FnMut(DeadLetterId, &StoredDeadLetter) -> bool + Send + 'static,
    ) -> Result<TopicContents, DlqError> {
        match self {
            Self::File { store, .. } => {
                let mut held = TopicContents::default();
                store.for_each_dead_letter(|kept| {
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
                let fields = EventHeaderNames::from_pipeline(pipeline);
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
    pub(super) async fn record_replay_outcome(
        &mut self,
        id: DeadLetterId,
        now: SystemTime,
        outcome: &str,
    ) -> Result<(), DlqError> {
        match (self, id) {
            (Self::File { store, .. }, DeadLetterId::Row(id)) => Ok(store.record_replay(id, now, outcome)?),
            (Self::Shared(store), DeadLetterId::Row(id)) => {
                store.record_replay(id, now, outcome).await.map_err(DlqError::Shared)
            }
            // Dead letters in a topic are marked by a record that is sent through the sink.
            _ => Ok(()),
        }
    }

    /// Deletes dead letters that are not kept in a topic.
    pub(super) async fn delete_dead_letters(&mut self, letters: &[ListedDeadLetter]) -> Result<(), DlqError> {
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

/// The events that have an open dead letter for this sink of the pipeline, and that a replay must leave out.
pub(in crate::cli) async fn read_dead_lettered_events(
    pipeline: &Pipeline,
    sink: &str,
    state_dir: &Path,
    are_events_named_by_id: bool,
) -> Result<DeadLetteredEvents, DlqError> {
    let mut refused = DeadLetteredEvents::default();
    for ListedDeadLetter { letter, .. } in read_unreplayed_dead_letters(pipeline, sink, state_dir).await? {
        // `dlq replay` cannot send a stub's event, so only a replay can, once the file or the target takes it.
        // The same holds after a wrong mask, but only the operator knows whether the mask was wrong.
        let cannot_be_restored = || {
            letter
                .unprocessed_event()
                .is_some_and(|stored| stored.restore_for_replay(pipeline, None).is_err())
        };
        let needs_original = letter.is_payload_omitted()
            || are_events_named_by_id && (was_refused_after_masking(&letter.error) || cannot_be_restored());
        if !needs_original {
            refused.add(letter.position, letter.event_id, letter.key);
        }
    }
    Ok(refused)
}

/// The dead letters of this sink of the pipeline that were not replayed.
async fn read_unreplayed_dead_letters(
    pipeline: &Pipeline,
    sink: &str,
    state_dir: &Path,
) -> Result<Vec<ListedDeadLetter>, DlqError> {
    let mut letters = read_unreplayed_from_store(pipeline, sink, state_dir).await?;
    if has_given_up_events_file(pipeline, state_dir) {
        letters
            .extend(read_unreplayed_from_store(&with_given_up_events_store(pipeline.clone()), sink, state_dir).await?);
    }
    Ok(letters)
}

pub(in crate::cli) async fn read_unreplayed_from_store(
    pipeline: &Pipeline,
    sink: &str,
    state_dir: &Path,
) -> Result<Vec<ListedDeadLetter>, DlqError> {
    match pipeline.dead_letter.as_ref().map(|dead_letter| &dead_letter.place) {
        None => return Ok(Vec::new()),
        Some(DeadLetterStorage::File(file)) if !file.resolve_against_folder(state_dir).path.exists() => {
            return Err(DlqError::FileElsewhere {
                path: file.resolve_against_folder(state_dir).path.display().to_string(),
            });
        }
        Some(_) => {}
    }
    let (owner, sink) = (pipeline.name.clone(), sink.to_owned());
    let mut store = OpenedDeadLetterStore::open(pipeline, &owner, state_dir)?;
    let is_own =
        move |_, letter: &StoredDeadLetter| letter.pipeline == owner && (letter.sink == sink || letter.sink.is_empty());
    let letters = match store.read_dead_letters(is_own).await {
        Err(DlqError::Topic(DeadLetterTopicError::Missing { .. })) => Vec::new(),
        read => read?.letters,
    };
    Ok(letters.into_iter().filter(|listed| !listed.is_replayed()).collect())
}

/// Deletes the pipeline's dead letters, unless they are in a topic.
pub(in crate::cli) async fn delete_all_dead_letters(pipeline: &Pipeline, state_dir: &Path) -> Result<(), DlqError> {
    let owner = pipeline.name.clone();
    let mut store = OpenedDeadLetterStore::open(pipeline, &owner, state_dir)?;
    let own = store
        .read_dead_letters(move |_, letter| letter.pipeline == owner)
        .await?;
    store.delete_dead_letters(&own.letters).await
}
