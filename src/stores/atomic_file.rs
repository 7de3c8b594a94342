//! Replaces a file so that a crash leaves the old content or the new content, whole.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

pub(in crate::stores) fn write_atomically(folder: &Path, path: &Path, text: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(text)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    // The rename is durable only after the folder is synced.
    File::open(folder)?.sync_all()
}

pub(super) fn parent_folder(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if folder != Path::new("") => folder,
        _ => Path::new("."),
    }
}

pub(super) fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
