//! Finds and removes a pipeline's checkpoint, notes and state files. Tables, buckets and topics are shared, so they stay.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use super::checkpoints::file::FileStore;
use super::checkpoints::kafka::{KafkaStore, WrittenBy};
use super::checkpoints::{CheckpointError, CheckpointOwner, Document};
use super::delivered::storage::NoteStorage;
use super::marks::folder::{CHECKPOINT_ENDINGS, try_read_checkpoint};
use super::marks::{OneLineStateFile, StateFileKind};
use super::sequences::sequences_file_path;
use super::shared::SharedStoreClient;
use crate::config::{CheckpointConfig, Pipeline};
use crate::model::delivery::DeliveryError;
use crate::model::report::leftover::{Leftover, LeftoverKind, ReasonToKeep};

pub(crate) enum StoreRemoval {
    File(PathBuf),
    Notes(Box<NoteStorage>),
    KafkaCheckpoint(Box<KafkaStore>),
    SharedCheckpoint(SharedStoreClient),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreRemovalError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Server(#[from] DeliveryError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

impl StoreRemoval {
    pub(crate) async fn run(&mut self) -> Result<(), StoreRemovalError> {
        match self {
            // SQLite deletes its side files by itself.
            Self::File(path) if !path.try_exists()? => {}
            Self::File(path) => fs::remove_file(path)?,
            Self::KafkaCheckpoint(store) => store.delete_checkpoint().await?,
            Self::SharedCheckpoint(state) => state.delete_checkpoint().await?,
            Self::Notes(notes) => {
                for id in notes.list_ids().await? {
                    notes.remove(id).await?;
                }
                if let NoteStorage::Folder(folder) = &**notes
                    && fs::read_dir(folder)?.next().is_none()
                {
                    fs::remove_dir(folder)?;
                }
            }
        }
        Ok(())
    }
}

pub(crate) async fn find_delivered_row_stores(
    pipeline: &Pipeline,
    state_dir: &Path,
) -> Result<Vec<Leftover<StoreRemoval>>, DeliveryError> {
    let mut found = Vec::new();
    for mut notes in NoteStorage::all_for_pipeline(pipeline, state_dir) {
        let has_notes = match notes.list_ids().await {
            // A pipeline without a clean-up needs no right to read notes.
            Err(_) if pipeline.cleanup.is_none() => false,
            ids => !ids?.is_empty(),
        };
        let place = match &notes {
            NoteStorage::Folder(folder) if folder.is_dir() => format!("`{}`", folder.display()),
            NoteStorage::Shared(state) if has_notes => state.storage_config().to_string(),
            NoteStorage::Topic(topic) if has_notes => format!("Kafka topic `{}`", topic.name()),
            _ => continue,
        };
        found.push(Leftover::new(
            LeftoverKind::Notes,
            format!("the clean-up's notes in {place}"),
            Ok(StoreRemoval::Notes(Box::new(notes))),
        ));
    }
    Ok(found)
}

/// `None` if the pipeline keeps its checkpoint in a file.
pub(crate) fn plan_remote_checkpoint_removal(pipeline: &Pipeline) -> Option<Leftover<StoreRemoval>> {
    let (place, step) = match &pipeline.checkpoint {
        CheckpointConfig::File => return None,
        CheckpointConfig::Shared(place) => (
            place.to_string(),
            StoreRemoval::SharedCheckpoint(SharedStoreClient::new(place, &pipeline.name)),
        ),
        CheckpointConfig::Kafka(topic) => {
            let (cluster, owner) = (
                Arc::new(pipeline.sink.as_kafka()?.clone()),
                CheckpointOwner::from_pipeline(pipeline),
            );
            let store = KafkaStore::new(cluster, topic.clone(), owner, WrittenBy::Operator);
            (
                format!("Kafka topic `{}`", topic.name),
                StoreRemoval::KafkaCheckpoint(Box::new(store)),
            )
        }
    };
    Some(Leftover::new(
        LeftoverKind::Checkpoint,
        format!("the checkpoint in {place}"),
        Ok(step),
    ))
}

fn plan_file_removal(kind: LeftoverKind, path: PathBuf) -> Leftover<StoreRemoval> {
    Leftover::new(kind, format!("file `{}`", path.display()), Ok(StoreRemoval::File(path)))
}

/// An SQLite database and its side files, as far as they exist.
pub(crate) fn find_sqlite_files(path: &Path) -> Vec<Leftover<StoreRemoval>> {
    let paths = ["sqlite", "sqlite-wal", "sqlite-shm", "sqlite-journal"].map(|ending| path.with_extension(ending));
    paths
        .into_iter()
        .filter(|path| path.is_file())
        .map(|path| plan_file_removal(LeftoverKind::File, path))
        .collect()
}

fn list_file_names(state_dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(state_dir).into_iter().flatten().flatten();
    let mut names = Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
    names.sort();
    names
}

/// The pipeline's files in the state folder, with the checkpoint last. Names are compared whole, because `orders.*` would
/// also match the files of `orders.eu`.
pub(crate) fn find_state_files(pipeline: &str, state_dir: &Path) -> Vec<Leftover<StoreRemoval>> {
    let mut paths = Vec::from(StateFileKind::ALL.map(|kind| OneLineStateFile::new(state_dir, pipeline, kind).path));
    // The sink's id has no dot in this name.
    let is_settled_file = |name: &&String| {
        name.strip_suffix(".settled")
            .and_then(|name| name.rsplit_once('.'))
            .is_some_and(|(owner, _sink)| owner == pipeline)
    };
    paths.extend(
        list_file_names(state_dir)
            .iter()
            .filter(is_settled_file)
            .map(|name| state_dir.join(name)),
    );
    let lock = FileStore::lock_path(state_dir, pipeline);
    paths.extend(fs::metadata(&lock).is_ok_and(|facts| facts.len() == 0).then_some(lock));
    let mut found = find_sqlite_files(&sequences_file_path(state_dir, pipeline));
    found.extend(
        paths
            .into_iter()
            .filter(|path| path.is_file())
            .map(|path| plan_file_removal(LeftoverKind::File, path)),
    );
    let checkpoints = CHECKPOINT_ENDINGS
        .iter()
        .rev()
        .map(|ending| state_dir.join(format!("{pipeline}.{ending}")));
    for path in checkpoints.filter(|path| path.is_file()) {
        let is_own = try_read_checkpoint(&path).is_some_and(|document| document.pipeline == pipeline);
        let mut leftover = plan_file_removal(LeftoverKind::Checkpoint, path);
        if !is_own {
            leftover.removal = Err(ReasonToKeep::still_needed("it holds no checkpoint of this pipeline"));
        }
        found.push(leftover);
    }
    found
}

/// The copy that each pipeline keeps of its checkpoint, wherever the checkpoint itself is.
pub(crate) fn read_checkpoint_copies(state_dir: &Path) -> impl Iterator<Item = Document> {
    list_file_names(state_dir).into_iter().filter_map(move |name| {
        let pipeline = name.strip_suffix(".json.copy")?;
        try_read_checkpoint(&state_dir.join(&name)).filter(|document| document.pipeline == pipeline)
    })
}

/// Whether the pipeline has run with this state folder. A checkpoint on a server is found from any folder.
pub(crate) fn has_pipeline_used_state_folder(pipeline: &str, state_dir: &Path) -> bool {
    OneLineStateFile::new(state_dir, pipeline, StateFileKind::PipelineFile)
        .path
        .is_file()
        || CHECKPOINT_ENDINGS
            .iter()
            .any(|ending| state_dir.join(format!("{pipeline}.{ending}")).is_file())
}
