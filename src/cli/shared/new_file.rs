//! Writes the pipeline file for `--output`.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum NewFileError {
    #[error(
        "cannot write {}: the file already exists and is not overwritten: delete it first, or choose another name",
        .0.display()
    )]
    Occupied(PathBuf),
    #[error("cannot write {}", .0.display())]
    Write(PathBuf, #[source] io::Error),
}

/// Never overwrites an existing file, which may contain manual edits.
pub(in crate::cli) fn write_new_file(path: &Path, text: &str) -> Result<(), NewFileError> {
    let written = File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => NewFileError::Occupied(path.to_owned()),
        _ => NewFileError::Write(path.to_owned(), error),
    })
}
