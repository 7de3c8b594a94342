//! Functions that name, find and read the files of an audit log.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use tailpost_state::atomic_file::parent_folder;

/// Reads one line of a file, from offset `begin` up to the line break at offset `end`.
pub(super) fn read_line(file: &mut File, begin: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    file.seek(SeekFrom::Start(begin))?;
    let length = end.saturating_sub(begin);
    io::Read::by_ref(file).take(length).read_to_end(&mut line)?;
    Ok(line)
}

/// Lists the rotated files of the audit log at `path` with their numbers, oldest first.
///
/// # Errors
/// The directory cannot be read.
pub fn list_rotated_files(path: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(parent_folder(path))? {
        let found = entry?.path();
        if let Some(number) = rotation_number(path, &found) {
            files.push((number, found));
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the number in the name of `file`, if that is a rotated file of the audit log at `path`.
pub fn rotation_number(path: &Path, file: &Path) -> Option<u64> {
    let name = file.file_name()?.as_encoded_bytes();
    let digits = name
        .strip_prefix(path.file_name()?.as_encoded_bytes())?
        .strip_prefix(b".")?;
    let is_number = digits.len() >= NUMBER_DIGITS && digits.iter().all(u8::is_ascii_digit);
    let is_number = is_number && (digits.len() == NUMBER_DIGITS || digits.first() != Some(&b'0'));
    is_number
        .then(|| std::str::from_utf8(digits).ok()?.parse().ok())
        .flatten()
}

const NUMBER_DIGITS: usize = 6;

/// The path of the rotated audit log file with this number, such as `PATH.000001`.
pub(super) fn rotated_file_path(path: &Path, number: u64) -> PathBuf {
    path_with_suffix(path, &format!("{number:06}"))
}

/// Appends a dot and a suffix to a path: `PATH.SUFFIX`.
pub(super) fn path_with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

/// Whether a process has the audit log open for writing.
pub fn is_audit_log_locked(path: &Path) -> bool {
    File::open(path_with_suffix(path, "lock"))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether `path` still refers to this open file, which means that the file was not moved or deleted.
pub(super) fn is_file_at_path(file: &File, path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let place = |metadata: io::Result<fs::Metadata>| metadata.map(|metadata| (metadata.dev(), metadata.ino())).ok();
    let here = place(file.metadata());
    here.is_some() && here == place(fs::metadata(path))
}
