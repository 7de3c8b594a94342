//! Replaces a file so that a crash leaves the old content or the new content, whole.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::private_file;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survives {
    /// Nothing is synced. After a power loss, the file may be outdated or empty.
    Kill,
    PowerLoss,
}

/// The temporary file of [`write()`]. A failed write leaves it behind.
pub fn draft_path(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

pub fn write(path: &Path, content: &[u8], survives: Survives) -> io::Result<()> {
    write_through_draft(&draft_path(path), path, content, survives)
}

pub(crate) fn write_through_draft(draft: &Path, path: &Path, content: &[u8], survives: Survives) -> io::Result<()> {
    let mut file = private_file::open(draft, File::options().write(true).truncate(true))?;
    file.write_all(content)?;
    if survives == Survives::Kill {
        return fs::rename(draft, path);
    }
    file.sync_all()?;
    rename_durably(draft, path)
}

/// A rename is durable only after its directory is synced.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_folder(parent_folder(to))
}

pub fn parent_folder(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if folder != Path::new("") => folder,
        _ => Path::new("."),
    }
}

pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
