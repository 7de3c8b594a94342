//! The places that can keep notes: beside a shared checkpoint, beside a checkpoint topic, and in the state directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tailpost_config::{CheckpointConfig, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_state::StateFileKind;
use tailpost_state::atomic_file::{self, Survives};

use super::note::NoteId;
use super::topic::DeliveryNoteTopic;
use crate::shared::{DocumentCollection, SharedStoreClient};

pub enum NoteStorage {
    /// A directory with one file for each note.
    Folder(PathBuf),
    Shared(SharedStoreClient),
    Topic(DeliveryNoteTopic),
}

impl NoteStorage {
    /// The pipeline's places, the best one first.
    pub(crate) fn all_for_pipeline(pipeline: &Pipeline, state_dir: &Path) -> Vec<Self> {
        let on_server = match &pipeline.checkpoint {
            CheckpointConfig::Shared(place) => Some(Self::Shared(SharedStoreClient::new(place, &pipeline.name))),
            CheckpointConfig::Kafka(_) | CheckpointConfig::File => {
                DeliveryNoteTopic::from_pipeline(pipeline).map(Self::Topic)
            }
        };
        let folder = Self::Folder(StateFileKind::CleanupNotes.path(state_dir, &pipeline.name));
        on_server.into_iter().chain([folder]).collect()
    }

    pub(crate) async fn list_ids(&mut self) -> Result<Vec<NoteId>, DeliveryError> {
        let ids = match self {
            Self::Folder(folder) => {
                let list = |folder: &Path| {
                    let entries = none_if_not_found(fs::read_dir(folder))?.into_iter().flatten().flatten();
                    Ok(entries
                        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
                        .collect())
                };
                run_in_folder(folder, list).await?
            }
            Self::Shared(state) => state.list_document_ids(DocumentCollection::DeliveredRows).await?,
            Self::Topic(topic) => topic.list_ids().await?,
        };
        Ok(ids.into_iter().map(NoteId).collect())
    }

    pub(super) async fn read(&mut self, NoteId(id): NoteId) -> Result<Option<String>, DeliveryError> {
        match self {
            Self::Folder(folder) => {
                let read = run_in_folder(folder, move |folder| {
                    none_if_not_found(fs::read(folder.join(id.to_string())))
                });
                Ok(read.await?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
            }
            Self::Shared(state) => state.read_document(DocumentCollection::DeliveredRows, id).await,
            Self::Topic(topic) => topic.read(id).await,
        }
    }

    /// The room that is left on a server that the events may need too; `None` if that is not known.
    pub(super) async fn query_free_bytes(&mut self) -> Option<u64> {
        match self {
            Self::Shared(state) => state.free_bytes(DocumentCollection::DeliveredRows).await.ok()?,
            Self::Folder(_) | Self::Topic(_) => None,
        }
    }

    /// Adds or replaces a note durably.
    pub(super) async fn put(&mut self, NoteId(id): NoteId, text: String) -> Result<(), DeliveryError> {
        match self {
            Self::Folder(folder) => {
                let write = move |folder: &Path| {
                    let path = folder.join(id.to_string());
                    // A full disk must not fill up further with the halves of notes.
                    atomic_file::write(&path, text.as_bytes(), Survives::PowerLoss)
                        .inspect_err(|_| drop(fs::remove_file(atomic_file::draft_path(&path))))
                };
                run_in_folder(folder, write).await
            }
            Self::Shared(state) => {
                state
                    .put_documents(DocumentCollection::DeliveredRows, &[(id, text)])
                    .await
            }
            Self::Topic(topic) => topic.write_or_remove(id, Some(text)).await,
        }
    }

    pub async fn remove(&mut self, NoteId(id): NoteId) -> Result<(), DeliveryError> {
        match self {
            Self::Folder(folder) => {
                let remove = move |folder: &Path| none_if_not_found(fs::remove_file(folder.join(id.to_string())));
                run_in_folder(folder, remove).await.map(drop)
            }
            Self::Shared(state) => state.remove_documents(DocumentCollection::DeliveredRows, &[id]).await,
            Self::Topic(topic) => topic.write_or_remove(id, None).await,
        }
    }
}

fn none_if_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

async fn run_in_folder<T: Send + 'static>(
    folder: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, DeliveryError> {
    let folder = folder.to_owned();
    run_blocking(move || work(&folder).map_err(|error| diagnosis!("cannot use `{}`: {error}", folder.display()))).await
}

pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Diagnosis> + Send + 'static,
) -> Result<T, DeliveryError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| Err(panic.to_string().into()))
        .map_err(DeliveryError::unavailable)
}
