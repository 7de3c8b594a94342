//! Small facts that a run leaves in the state directory for the next start. A run that halts or waits saves no
//! checkpoint, so the checkpoint cannot keep them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::atomic_file;
use crate::atomic_file::Survives;
use crate::state_files::StateFileKind;

/// A file with one line. A failure to write it does not stop the pipeline.
#[derive(Debug)]
pub struct OneLineStateFile {
    pub path: PathBuf,
}

impl OneLineStateFile {
    pub fn new(state_dir: &Path, pipeline: &str, kind: StateFileKind) -> Self {
        let path = kind.path(state_dir, pipeline);
        Self { path }
    }

    pub fn read(&self) -> Option<String> {
        Some(fs::read_to_string(&self.path).ok()?.trim().to_owned())
    }

    /// Gives the default only if there is no such file. A damaged or unreadable file is an error.
    pub fn read_json_or_default<T: DeserializeOwned + Default>(&self) -> io::Result<T> {
        if !self.path.exists() {
            return Ok(T::default());
        }
        Ok(serde_json::from_str(&fs::read_to_string(&self.path)?)?)
    }

    pub fn write_json(&self, value: &impl Serialize) -> io::Result<()> {
        self.try_write(&serde_json::to_string(value)?)
    }

    pub fn write_best_effort(&self, line: &str) {
        if let Err(error) = self.try_write(line) {
            tracing::debug!(%error, file = %self.path.display(), "cannot leave a note for the next start");
        }
    }

    fn try_write(&self, line: &str) -> io::Result<()> {
        if self.read().as_deref() == Some(line) {
            return Ok(());
        }
        let draft = self.path.with_added_extension("tmp");
        atomic_file::write_through_draft(&draft, &self.path, format!("{line}\n").as_bytes(), Survives::Kill)
    }
}
