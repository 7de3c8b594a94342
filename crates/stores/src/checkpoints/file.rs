//! Stores a checkpoint in the file `<state-dir>/<pipeline>.json`, guarded by the lock file `<pipeline>.lock`.
//!
//! A save writes a temporary file, syncs it, renames it over the old one and syncs the directory: a crash at any moment
//! leaves the old checkpoint or the new one, whole.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::{fs, io};

use tailpost_core::position::Checkpoint;
use tailpost_core::report::Failure;
use tailpost_core::report::shell::{pipeline_arguments, quote_for_shell};
use tailpost_state::StateFileKind;
use tailpost_state::atomic_file::{self, Survives};

use super::document::{Document, DocumentError, VERSION};
use super::{AcceptedGapTracker, CheckpointError, CheckpointOwner, CheckpointStore};

/// Why the checkpoint file cannot be locked, read, saved or renamed.
#[derive(Debug, thiserror::Error, Failure)]
pub enum FileStoreError {
    #[error("cannot create the state directory `{}`", path.display())]
    Folder { path: PathBuf, source: io::Error },
    #[error("cannot lock `{}`", path.display())]
    Lock { path: PathBuf, source: io::Error },
    #[error("pipeline `{pipeline}` already runs with the state directory `{}`", path.display())]
    #[remedy("stop the other process, or give this process its own --state-dir")]
    Locked { pipeline: String, path: PathBuf },
    #[error("cannot read the checkpoint file `{}`", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("checkpoint `{}` is damaged ({reason})", path.display())]
    #[remedy(
        "restore it, or replace it with its copy: `{} --replace`. On PostgreSQL, the copy can be behind the slot; if \
         you remove the checkpoint instead, the pipeline continues from the slot's position",
        import_command(path, StateFileKind::CheckpointCopy)
    )]
    Damaged { path: PathBuf, reason: String },
    #[error("checkpoint `{}` has version {found}, expected {VERSION}: it was written by a later tailpost", path.display())]
    Version { path: PathBuf, found: u32 },
    #[error("checkpoint `{}` belongs to {found}, expected {expected}", path.display())]
    #[remedy(
        "restore the source's `id`, or give this pipeline its own --state-dir. To change the `id`, run `{} --as-this \
         --replace`",
        import_command(path, StateFileKind::Checkpoint)
    )]
    Foreign {
        path: PathBuf,
        found: String,
        expected: String,
    },
    #[error("this pipeline keeps its checkpoint on a server, but it has a checkpoint file at `{}`", path.display())]
    #[remedy(
        "move the checkpoint to the server with `{}`. If the server already has a later one, stop all instances, save \
         it with `tailpost position export --output FILE`, and import it with `--from FILE --replace`",
        import_command(path, StateFileKind::Checkpoint)
    )]
    Leftover { path: PathBuf },
    #[error("cannot save checkpoint `{}`, expected a writable directory", path.display())]
    #[remedy("make room on its disk, or grant write permission")]
    #[retry]
    Save { path: PathBuf, source: io::Error },
    #[error("cannot rename checkpoint `{}` to `{}`", path.display(), to.display())]
    SetAside {
        path: PathBuf,
        to: PathBuf,
        source: io::Error,
    },
}

/// The command that imports a state file of the pipeline that has this checkpoint file.
fn import_command(checkpoint: &Path, from: StateFileKind) -> String {
    let folder = atomic_file::parent_folder(checkpoint);
    let pipeline = checkpoint.file_stem().unwrap_or_default();
    format!(
        "tailpost position import {} --from {}",
        pipeline_arguments(Path::new(pipeline), folder),
        quote_for_shell(&from.path(folder, &pipeline.to_string_lossy()).to_string_lossy())
    )
}

impl FileStoreError {
    pub(super) fn is_content_error(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Version { .. } | Self::Foreign { .. })
    }
}

/// The checkpoint file of one pipeline. It stays locked against other processes until this value is dropped.
#[derive(Debug)]
pub struct FileStore {
    folder: PathBuf,
    path: PathBuf,
    checkpoint_owner: CheckpointOwner,
    gap: AcceptedGapTracker,
    /// The lock file. It is only held open: closing it releases the lock.
    _lock: File,
}

impl FileStore {
    /// Creates the state directory if it is missing, and locks the pipeline's checkpoint file.
    ///
    /// # Errors
    /// [`FileStoreError::Locked`] if another process holds the lock.
    pub fn open(folder: &Path, checkpoint_owner: CheckpointOwner) -> Result<Self, FileStoreError> {
        let pipeline = checkpoint_owner.pipeline.as_str();
        let failed = |source| FileStoreError::Folder {
            path: folder.to_owned(),
            source,
        };
        tailpost_state::private_file::create_folder(folder).map_err(failed)?;
        let path = StateFileKind::CheckpointLock.path(folder, pipeline);
        let failed = |source| FileStoreError::Lock {
            path: path.clone(),
            source,
        };
        let lock = tailpost_state::private_file::open(&path, File::options().write(true)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(FileStoreError::Locked {
                    pipeline: pipeline.to_owned(),
                    path: folder.to_owned(),
                });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        Ok(Self {
            folder: folder.to_owned(),
            path: StateFileKind::Checkpoint.path(folder, pipeline),
            checkpoint_owner,
            gap: AcceptedGapTracker::default(),
            _lock: lock,
        })
    }

    /// Checks that a pipeline with its checkpoint on a server has no checkpoint file left from earlier runs. The pipeline
    /// would ignore the position in that file, and start from scratch.
    ///
    /// # Errors
    /// [`FileStoreError::Leftover`] if the file exists.
    pub(crate) fn check_no_leftover_file(folder: &Path, pipeline: &str) -> Result<(), FileStoreError> {
        let path = StateFileKind::Checkpoint.path(folder, pipeline);
        if path.exists() {
            Err(FileStoreError::Leftover { path })
        } else {
            Ok(())
        }
    }

    /// Renames the checkpoint file to `<pipeline>.json.moved`, replacing any file of that name. Returns the new path.
    ///
    /// # Errors
    /// [`FileStoreError::SetAside`] if the rename fails.
    pub fn rename_with_moved_suffix(&self) -> Result<PathBuf, FileStoreError> {
        let to = StateFileKind::MovedCheckpoint.path(&self.folder, &self.checkpoint_owner.pipeline);
        match atomic_file::rename_durably(&self.path, &to) {
            Ok(()) => Ok(to),
            Err(source) => Err(FileStoreError::SetAside {
                path: self.path.clone(),
                to,
                source,
            }),
        }
    }

    /// Saves a position that an operator set by hand. See [`super::AnyCheckpointStore::save_manual_position`].
    ///
    /// # Errors
    /// The checkpoint file cannot be written.
    pub async fn save_manual_position(&mut self, position: &Checkpoint) -> Result<(), FileStoreError> {
        self.save_document(self.checkpoint_owner.build_document_for_manual_position(position))
            .await
    }

    async fn save_document(&self, document: Document) -> Result<(), FileStoreError> {
        let path = self.path.clone();
        let written = tokio::task::spawn_blocking(move || {
            atomic_file::write(&path, &document.to_pretty_json()?, Survives::PowerLoss)
        });
        let written = written.await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        written.map_err(|source| FileStoreError::Save {
            path: self.path.clone(),
            source,
        })
    }

    /// Reads the saved position without taking the lock, so the pipeline may be running.
    ///
    /// # Errors
    /// The checkpoint file is unreadable, damaged, of another version, or belongs to another pipeline or source.
    pub fn peek_position(folder: &Path, pipeline: &str, source: &str) -> Result<Option<Checkpoint>, FileStoreError> {
        Ok(
            read_checkpoint_file(&StateFileKind::Checkpoint.path(folder, pipeline), pipeline, source)?
                .map(|document| document.position),
        )
    }
}

pub(super) fn read_checkpoint_file(
    path: &Path,
    pipeline: &str,
    source: &str,
) -> Result<Option<Document>, FileStoreError> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(FileStoreError::Read {
                path: path.to_owned(),
                source,
            });
        }
    };
    let document = Document::parse(&text).map_err(|error| match error {
        DocumentError::Damaged(reason) => FileStoreError::Damaged {
            path: path.to_owned(),
            reason,
        },
        DocumentError::Version(found) => FileStoreError::Version {
            path: path.to_owned(),
            found,
        },
    })?;
    if document.pipeline != pipeline || document.source != source {
        return Err(FileStoreError::Foreign {
            path: path.to_owned(),
            found: format!("pipeline `{}` with source `{}`", document.pipeline, document.source),
            expected: format!("pipeline `{pipeline}` with source `{source}`"),
        });
    }
    Ok(Some(document))
}

impl CheckpointStore for FileStore {
    async fn load(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        let document = read_checkpoint_file(
            &self.path,
            &self.checkpoint_owner.pipeline,
            &self.checkpoint_owner.source,
        )?;
        Ok(self.gap.record_gap_and_return_position(document))
    }

    async fn save(&mut self, position: &Checkpoint) -> Result<(), CheckpointError> {
        Ok(self
            .save_document(self.checkpoint_owner.build_document(position))
            .await?)
    }

    fn take_gap_accepted_flag(&mut self) -> bool {
        self.gap.take_has_unreported_gap()
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::{Lsn, Partial, Position, PostgresPosition};

    use super::*;

    fn position() -> Checkpoint {
        Checkpoint::without_history(Position::Postgres(PostgresPosition {
            system_identifier: 7_400_000_000_000_000_000,
            timeline: 1,
            base: Lsn(0x1_0000_0002),
            partial: Some(Partial {
                commit: Lsn(0x1_0000_0100),
                change: Lsn(0x1_0000_0050),
                index: 3,
            }),
            last_event_end: Lsn(5),
            landmark: None,
        }))
    }

    #[tokio::test]
    async fn a_saved_position_is_loaded_again() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        assert_eq!(FileStore::peek_position(&state, "orders", "pg1").unwrap(), None);
        let mut store = FileStore::open(&state, CheckpointOwner::new("orders", "pg1")).unwrap();
        assert_eq!(store.load().await.unwrap(), None);
        store.save(&position()).await.unwrap();
        assert_eq!(
            FileStore::peek_position(&state, "orders", "pg1").unwrap(),
            Some(position())
        );
        drop(store);
        let mut store = FileStore::open(&state, CheckpointOwner::new("orders", "pg1")).unwrap();
        assert_eq!(store.load().await.unwrap(), Some(position()));
    }

    #[tokio::test]
    async fn a_truncated_checkpoint_file_is_reported_as_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = FileStore::open(folder.path(), CheckpointOwner::new("orders", "pg1")).unwrap();
        store.save(&position()).await.unwrap();
        let whole = fs::read(folder.path().join("orders.json")).unwrap();
        for length in 0..whole.len() - 2 {
            fs::write(folder.path().join("orders.json"), &whole[..length]).unwrap();
            let text = store.load().await.unwrap_err().diagnosis().line();
            assert!(
                text.contains("orders.json") && text.contains("damaged"),
                "{length}: {text}"
            );
        }
    }

    #[tokio::test]
    async fn a_checkpoint_file_of_another_source_or_a_newer_version_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        FileStore::open(folder.path(), CheckpointOwner::new("orders", "pg1"))
            .unwrap()
            .save(&position())
            .await
            .unwrap();
        let text = FileStore::open(folder.path(), CheckpointOwner::new("orders", "pg2"))
            .unwrap()
            .load()
            .await
            .unwrap_err()
            .diagnosis()
            .line();
        assert!(text.contains("source `pg1`") && text.contains("source `pg2`"), "{text}");
        fs::write(
            folder.path().join("orders.json"),
            r#"{"version": 2, "place": "elsewhere"}"#,
        )
        .unwrap();
        let text = FileStore::open(folder.path(), CheckpointOwner::new("orders", "pg1"))
            .unwrap()
            .load()
            .await
            .unwrap_err()
            .diagnosis()
            .line();
        assert!(text.contains("version 2"), "{text}");
    }

    #[test]
    fn a_locked_checkpoint_file_cannot_be_opened_a_second_time() {
        let folder = tempfile::tempdir().unwrap();
        let first = FileStore::open(folder.path(), CheckpointOwner::new("orders", "pg1")).unwrap();
        assert!(matches!(
            FileStore::open(folder.path(), CheckpointOwner::new("orders", "pg1")),
            Err(FileStoreError::Locked { .. })
        ));
        FileStore::open(folder.path(), CheckpointOwner::new("payments", "pg1")).unwrap();
        drop(first);
        FileStore::open(folder.path(), CheckpointOwner::new("orders", "pg1")).unwrap();
    }
}
