//! The note that names a pipeline's file. Its lock shows that a process on this machine has the pipeline.

use std::fs::{File, TryLockError};
use std::path::Path;

use tailpost_state::{OneLineStateFile, StateFileKind};

/// Lasts while a process has a pipeline, also a paused or failed one that holds no lock on a server.
#[derive(Debug)]
pub struct PipelinePresence {
    _lock: File,
}

impl PipelinePresence {
    /// `None` if the state directory cannot be written. A run that `ends_by_itself` leaves an earlier note alone, because a
    /// last run from a moved file must not end the alert for its slot.
    pub fn register_as_running(state_dir: &Path, pipeline: &str, file: &Path, ends_by_itself: bool) -> Option<Self> {
        let note = OneLineStateFile::new(state_dir, pipeline, StateFileKind::PipelineFile);
        if !ends_by_itself || note.read().is_none() {
            note.write_best_effort(&std::path::absolute(file).ok()?.to_string_lossy());
        }
        let lock = File::open(&note.path).ok()?;
        lock.try_lock_shared().ok().map(|()| Self { _lock: lock })
    }

    /// Whether a process has the pipeline with this state directory.
    pub fn is_registered_as_running(state_dir: &Path, pipeline: &str) -> bool {
        let note = OneLineStateFile::new(state_dir, pipeline, StateFileKind::PipelineFile);
        is_locked(&note.path)
    }

    pub fn is_checkpoint_file_locked(state_dir: &Path, pipeline: &str) -> bool {
        is_locked(&StateFileKind::CheckpointLock.path(state_dir, pipeline))
    }
}

fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}
