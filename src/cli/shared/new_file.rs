//! Writes the file for `--output`.

use std::fs::{self, File};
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

/// The first line of a file that `tailpost init` wrote without the rights that it needs. Later versions must recognise it.
pub(in crate::cli) const DRAFT_LINE: &str =
    "# Draft: run the SQL, and then `tailpost init` again, which replaces this file.";

/// Overwrites only a draft, because another file may contain manual edits.
pub(in crate::cli) fn write_new_file(path: &Path, text: &str) -> Result<(), NewFileError> {
    let is_draft = path.is_file() && fs::read_to_string(path).is_ok_and(|text| text.starts_with(DRAFT_LINE));
    let file = if is_draft {
        File::create(path)
    } else {
        File::create_new(path)
    };
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => NewFileError::Occupied(path.to_owned()),
        _ => NewFileError::Write(path.to_owned(), error),
    })
}
