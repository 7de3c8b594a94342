//! The file `PATH.prepared.SINK`, which holds the audit lines of a sink's commit while that commit is in progress.
//!
//! A sink has one commit in progress at a time, so one file is enough. The file also names the position that is being
//! committed. After a crash, the lines are valid if the sink's last committed position equals that position.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tailpost_core::position::Checkpoint;
use tailpost_state::atomic_file::{self, Survives};
use tailpost_state::state_files::encode_for_file_name;

use super::files::path_with_suffix;

/// The position and the audit lines of a commit that a sink is about to make.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PreparedLines {
    pub(super) position: Checkpoint,
    /// The sequence number of the audit log's last line before the commit.
    pub(super) seq: u64,
    /// The audit lines of the commit, without their hash chain fields.
    pub(super) lines: Vec<String>,
}

/// The file that holds the audit lines of one sink's commit while that commit is in progress.
#[derive(Debug)]
pub(super) struct PreparedLinesFile {
    path: PathBuf,
}

impl PreparedLinesFile {
    pub(super) fn new(audit_log: &Path, sink: &str) -> Self {
        Self {
            path: path_with_suffix(audit_log, &format!("prepared.{}", encode_for_file_name(sink))),
        }
    }

    /// Replaces the file atomically. The new content is durable when this returns.
    pub(super) fn write(&self, prepared: &PreparedLines) -> io::Result<()> {
        atomic_file::write(&self.path, &serde_json::to_vec(prepared)?, Survives::PowerLoss)
    }

    pub(super) fn read(&self) -> io::Result<Option<PreparedLines>> {
        match fs::read(&self.path) {
            Ok(text) => Ok(Some(serde_json::from_slice(&text)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}
