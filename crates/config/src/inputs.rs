//! Notes which files a pipeline was read from, to find out later whether one of them has changed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use tailpost_core::client_cache::ClientCache;

use super::environment::Environment;

/// More than any file that a pipeline may refer to.
const MAX_BYTES: u64 = 8 << 20;
/// The depth of a directory with schemas.
const FOLDER_LEVELS: u8 = 2;

/// Some files and directories, each with a hash of its content. The content counts and not the time, because editors
/// and Kubernetes replace files in many ways.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InputFiles(BTreeMap<PathBuf, [u8; 32]>);

impl InputFiles {
    pub(crate) fn add_and_hash(&mut self, path: &Path) {
        self.0.entry(path.to_owned()).or_insert_with(|| {
            let mut hash = Sha256::new();
            hash_file_or_folder(&mut hash, path, FOLDER_LEVELS);
            hash.finalize().into()
        });
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (path, hash) in &other.0 {
            self.0.entry(path.clone()).or_insert(*hash);
        }
    }

    /// Only this path, with its known hash.
    pub(crate) fn subset_for_path(&self, path: &Path) -> Self {
        Self(
            self.0
                .get(path)
                .map(|hash| (path.to_owned(), *hash))
                .into_iter()
                .collect(),
        )
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys().map(PathBuf::as_path)
    }
}

/// The start of the text's hash. Other machines see it, and it is too short to tell much about a password in the text.
pub(crate) fn truncated_sha256(text: &str) -> u32 {
    let [a, b, c, d, ..]: [u8; 32] = Sha256::digest(text).into();
    u32::from_be_bytes([a, b, c, d])
}

/// Like [`truncated_sha256`], but it also changes with each variable and file that a placeholder in the text may name.
pub(crate) fn digest_with_placeholder_values(text: &str, environment: &dyn Environment) -> u32 {
    let mut hash = Sha256::new_with_prefix(text);
    for (placeholder, _) in text.split("${").skip(1).filter_map(|rest| rest.split_once('}')) {
        let name = placeholder
            .split_once(":-")
            .map_or(placeholder, |(name, _default)| name);
        match name.strip_prefix("file:") {
            Some(path) => hash_file_or_folder(&mut hash, Path::new(path), 0),
            None => hash.update(
                environment
                    .variable(name.trim_start_matches("env:"))
                    .unwrap_or_default(),
            ),
        }
        hash.update([0]);
    }
    let [a, b, c, d, ..]: [u8; 32] = hash.finalize().into();
    u32::from_be_bytes([a, b, c, d])
}

/// Adds nothing for a path that cannot be read. A pipe is not read, because that would consume it.
fn hash_file_or_folder(hash: &mut Sha256, path: &Path, levels: u8) {
    let mut content = Vec::new();
    if path.is_file() {
        let read = fs::File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut content));
        if let Ok(length) = read {
            hash.update(length.to_be_bytes());
            hash.update(&content);
        }
    } else if levels > 0 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        names.retain(|name| !name.as_encoded_bytes().starts_with(b"."));
        names.sort();
        for name in names {
            hash.update(name.as_encoded_bytes());
            hash_file_or_folder(hash, &path.join(name), levels - 1);
        }
    }
}

/// An environment that notes each file before it is read. A change after that moment is therefore never missed.
pub(crate) struct FileTrackingEnvironment<'a> {
    pub(crate) variables: &'a dyn Environment,
    pub(crate) inputs: RefCell<InputFiles>,
    pub(crate) memory: &'a ClientCache,
}

impl Environment for FileTrackingEnvironment<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        self.variables.variable(name)
    }

    fn libpq_variable(&self, name: &str) -> Option<String> {
        self.variables.libpq_variable(name)
    }

    fn file_content_override(&self, path: &str) -> Option<String> {
        self.variables.file_content_override(path)
    }

    fn allows_dummy_value(&self, key_path: &str) -> bool {
        self.variables.allows_dummy_value(key_path)
    }

    fn new_client_cache(&self) -> ClientCache {
        self.memory.clone_with_empty_private_cache()
    }

    fn track_input_path(&self, path: &Path) {
        self.inputs.borrow_mut().add_and_hash(path);
    }
}
