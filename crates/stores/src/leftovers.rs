//! Finds and removes a pipeline's checkpoint, notes and state files. Tables, buckets and topics are shared, so they stay.

use std::path::{Path, PathBuf};
use std::{fs, io};

use futures_util::future::BoxFuture;
use tailpost_config::Pipeline;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::Failure;
use tailpost_core::report::leftover::{Leftover, LeftoverKind, ReasonToKeep};
use tailpost_state::state_files::{StateFileKind, pipeline_of_settled_file};

use super::checkpoints::kafka::{KafkaStore, WrittenBy};
use super::checkpoints::location::{CheckpointLocation, kafka_store};
use super::checkpoints::{CheckpointError, CheckpointOwner, Document};
use super::delivered::storage::NoteStorage;
use super::shared::SharedStoreClient;
use crate::earlier_runs::folder::try_read_checkpoint;

pub enum StoreRemoval {
    File(PathBuf),
    Notes(Box<NoteStorage>),
    KafkaCheckpoint(Box<KafkaStore>),
    SharedCheckpoint(SharedStoreClient),
}

#[derive(Debug, thiserror::Error, Failure)]
pub enum StoreRemovalError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Server(#[from] DeliveryError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

impl StoreRemoval {
    pub fn run(&mut self) -> BoxFuture<'_, Result<(), StoreRemovalError>> {
        Box::pin(async move {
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
        })
    }
}

pub fn find_delivered_row_stores<'a>(
    pipeline: &'a Pipeline,
    state_dir: &'a Path,
) -> BoxFuture<'a, Result<Vec<Leftover<StoreRemoval>>, DeliveryError>> {
    Box::pin(async move {
        let contents = if pipeline.marks.is_some() {
            "the delivery records, with any pending marks,"
        } else {
            "the cleanup's delivery records"
        };
        let mut found = Vec::new();
        for mut notes in NoteStorage::all_for_pipeline(pipeline, state_dir) {
            let has_notes = match notes.list_ids().await {
                // Only a pipeline that writes notes needs the privilege to read them.
                Err(_) if !pipeline.tracks_delivered_rows() => false,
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
                format!("{contents} in {place}"),
                Ok(StoreRemoval::Notes(Box::new(notes))),
            ));
        }
        Ok(found)
    })
}

/// `None` if the pipeline keeps its checkpoint in a file.
pub fn plan_remote_checkpoint_removal(pipeline: &Pipeline) -> Option<Leftover<StoreRemoval>> {
    let (place, step) = match CheckpointLocation::from_pipeline(pipeline) {
        CheckpointLocation::File => return None,
        CheckpointLocation::Shared(place) => (
            place.to_string(),
            StoreRemoval::SharedCheckpoint(SharedStoreClient::new(place, &pipeline.name)),
        ),
        CheckpointLocation::Topic(cluster, topic) => {
            let owner = CheckpointOwner::from_pipeline(pipeline);
            let store = kafka_store(cluster, &topic, owner, WrittenBy::Operator);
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
pub fn find_sqlite_files(kind: StateFileKind, pipeline: &str, state_dir: &Path) -> Vec<Leftover<StoreRemoval>> {
    let path = kind.path(state_dir, pipeline);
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

/// The pipeline's files in the state directory, with the checkpoint last. Names are compared whole, because `orders.*`
/// would also match the files of `orders.eu`.
pub fn find_state_files(pipeline: &str, state_dir: &Path) -> Vec<Leftover<StoreRemoval>> {
    let path_of = |kind: StateFileKind| kind.path(state_dir, pipeline);
    let mut paths = Vec::from(StateFileKind::ONE_LINE_FILES.map(path_of));
    for name in list_file_names(state_dir) {
        if pipeline_of_settled_file(&name) == Some(pipeline) {
            paths.push(state_dir.join(name));
        }
    }
    let lock = path_of(StateFileKind::CheckpointLock);
    paths.extend(fs::metadata(&lock).is_ok_and(|facts| facts.len() == 0).then_some(lock));
    let mut found = find_sqlite_files(StateFileKind::ReplayedRows, pipeline, state_dir);
    found.extend(find_sqlite_files(StateFileKind::Sequences, pipeline, state_dir));
    for path in paths.into_iter().filter(|path| path.is_file()) {
        found.push(plan_file_removal(LeftoverKind::File, path));
    }
    let checkpoints = StateFileKind::CHECKPOINTS.into_iter().rev().map(path_of);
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
pub fn read_checkpoint_copies(state_dir: &Path) -> impl Iterator<Item = Document> {
    list_file_names(state_dir).into_iter().filter_map(move |name| {
        let pipeline = StateFileKind::CheckpointCopy.pipeline_of(&name)?;
        try_read_checkpoint(&state_dir.join(&name)).filter(|document| document.pipeline == pipeline)
    })
}

/// Whether the pipeline has run with this state directory. A checkpoint on a server is found from any directory.
pub fn has_pipeline_used_state_folder(pipeline: &str, state_dir: &Path) -> bool {
    let exists = |kind: StateFileKind| kind.path(state_dir, pipeline).is_file();
    exists(StateFileKind::PipelineFile) || StateFileKind::CHECKPOINTS.into_iter().any(exists)
}
