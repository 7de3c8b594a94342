//! A file with the furthest position up to which a sink's events were ever settled. It identifies the events that are
//! duplicates after a crash or a rewind.
//!
//! The file is rewritten with each batch of audit entries, but not synced. It survives a killed process. After a power
//! loss it may be outdated or missing.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tailpost_core::position::{Checkpoint, Position};
use tailpost_state::atomic_file::{self, Survives};
use tailpost_state::state_files::settled_file_path;

/// The file that holds the furthest position up to which one sink's events were settled.
#[derive(Debug)]
pub(super) struct FurthestPositionFile {
    path: PathBuf,
}

impl FurthestPositionFile {
    pub(super) fn new(state_dir: &Path, pipeline: &str, sink: &str) -> Self {
        Self {
            path: settled_file_path(state_dir, pipeline, sink),
        }
    }

    /// Reads the position. Returns `None` if the file is missing or unreadable, and logs a warning if it is unreadable.
    pub(super) fn read(&self) -> Option<Position> {
        let read = fs::read(&self.path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        match read {
            Ok(position) => Some(position),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(error = %error, file = %self.path.display(), "cannot read the file with the furthest delivered position; events that are delivered again will \
                     not be marked as duplicates");
                None
            }
        }
    }

    pub(super) fn write(&self, position: &Position) -> io::Result<()> {
        atomic_file::write(
            &self.path,
            &serde_json::to_vec(&Checkpoint::without_history(position.clone()))?,
            Survives::Kill,
        )
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::{Lsn, PostgresPosition};

    use super::*;

    #[test]
    fn the_furthest_position_round_trips_through_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = FurthestPositionFile::new(folder.path(), "orders", "k/1");
        assert_eq!(file.read(), None);
        let position = Position::Postgres(PostgresPosition {
            system_identifier: 1,
            timeline: 1,
            base: Lsn(5),
            partial: None,
            last_event_end: Lsn(5),
            landmark: None,
        });
        file.write(&position).unwrap();
        assert_eq!(file.read(), Some(position));
        assert!(folder.path().join("orders.k%2f1.settled").exists());
    }
}
