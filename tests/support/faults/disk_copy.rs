//! A copy of a server's disk, and the way back to it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::support::server::OwnServer;

/// The data directory of a server at one moment.
pub struct DiskCopy {
    data: PathBuf,
    copy: TempDir,
}

impl DiskCopy {
    /// Takes a snapshot of the running server, as a volume's snapshot does.
    pub fn snapshot(server: &OwnServer) -> Self {
        let data = data_folder(server);
        let _frozen = server.freeze();
        Self::of(data)
    }

    /// Stops the server for the copy, and starts it again.
    pub fn cold(server: &OwnServer) -> Self {
        let data = data_folder(server);
        server.down();
        let copy = Self::of(data);
        server.up();
        copy
    }

    fn of(data: PathBuf) -> Self {
        let copy = tempfile::tempdir().expect("a directory");
        copy_folder(&data, &copy.path().join("data"));
        Self { data, copy }
    }

    /// Kills the server, and starts it on this copy.
    pub fn restore(&self, server: &OwnServer) {
        server.kill();
        fs::remove_dir_all(&self.data).expect("remove the data");
        copy_folder(&self.copy.path().join("data"), &self.data);
        server.up();
    }
}

/// Each server works in its data directory.
fn data_folder(server: &OwnServer) -> PathBuf {
    let pid = server.pids().expect("the server runs")[0];
    fs::read_link(format!("/proc/{pid}/cwd")).expect("the server's directory")
}

/// Copies a directory with its owners and modes.
pub fn copy_folder(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.expect("cp can be run").success(), "cannot copy {from:?}");
}
