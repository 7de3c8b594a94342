//! Reads the files of this repository.

use std::fs;
use std::path::{Path, PathBuf};

pub(super) const ROOT: &str = env!("REPOSITORY_ROOT");

pub(super) fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_below(&entry.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

pub(super) struct SourceFile {
    /// The path from the repository's root.
    pub(super) path: String,
    pub(super) code: String,
}

pub(super) fn rust_files(folders: &[&str]) -> Vec<SourceFile> {
    folders
        .iter()
        .flat_map(|folder| files_below(&Path::new(ROOT).join(folder)))
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .map(|path| SourceFile {
            path: path.strip_prefix(ROOT).unwrap().display().to_string(),
            code: fs::read_to_string(path).unwrap(),
        })
        .collect()
}

/// The code of all crates, without tests and benchmarks.
pub(super) fn product_files() -> Vec<SourceFile> {
    let mut files = rust_files(&["src", "crates"]);
    files.retain(|file| {
        !file
            .path
            .split(['/', '.'])
            .any(|part| ["tests", "testing", "bench"].contains(&part))
    });
    for file in &mut files {
        if let Some(tests) = file.code.find("mod tests {\n") {
            file.code.truncate(tests);
        }
    }
    files
}
