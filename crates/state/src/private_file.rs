//! Creates the files and directories that only tailpost's user may read.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::Path;

use crate::atomic_file::parent_folder;

const FILE_MODE: u32 = 0o600;
const READ_BY_ALL: u32 = 0o004;

/// Creates the directory and its missing parents. One that exists stays as it is, because it may be a volume.
pub fn create_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if !parent_folder(path).exists() && parent_folder(path) != path {
        create_folder(parent_folder(path))?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    give_to_folder_owner(path);
    Ok(())
}

/// Opens the file, and creates it and its directory if they are missing. An older file that every user can read becomes private.
pub fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    create_folder(parent_folder(path))?;
    let was_missing = tighten(path).is_err();
    let file = options.create(true).mode(FILE_MODE).open(path)?;
    if was_missing {
        give_to_folder_owner(path);
    }
    Ok(file)
}

/// For a file of SQLite, whose journals get the file's mode. It must not be opened if it exists: closing it would end this
/// process's locks on it.
pub fn prepare_database(path: &Path) -> io::Result<()> {
    tighten(path).or_else(|_| open(path, OpenOptions::new().append(true)).map(drop))
}

/// Fails only if the file is missing. Some file systems have no modes, and another user may own the file.
fn tighten(path: &Path) -> io::Result<()> {
    let facts = fs::symlink_metadata(path)?;
    if facts.is_file() && facts.mode() & READ_BY_ALL != 0 {
        let _ = fs::set_permissions(path, Permissions::from_mode(FILE_MODE));
    }
    Ok(())
}

/// Lets the service read what root writes for it, as with `sudo tailpost position set`. Only root can succeed.
fn give_to_folder_owner(path: &Path) {
    if let Some(folder) = fs::metadata(parent_folder(path))
        .ok()
        .filter(|folder| folder.uid() != 0)
    {
        let _ = lchown(path, Some(folder.uid()), None);
    }
}

/// Gives the file the group and the mode of the one that it continues.
pub fn copy_access(earlier: &Path, path: &Path) {
    if let Ok(earlier) = fs::metadata(earlier)
        && lchown(path, None, Some(earlier.gid())).is_ok()
    {
        let _ = fs::set_permissions(path, earlier.permissions());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_and_world_readable_files_become_private_and_a_chosen_mode_stays() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/b/file");
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        prepare_database(&path).unwrap();
        assert_eq!(
            Vec::from_iter(path.ancestors().take(3).map(mode)),
            [0o600, 0o700, 0o700]
        );
        for (before, after) in [(0o644, 0o600), (0o640, 0o640)] {
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            open(&path, OpenOptions::new().append(true)).unwrap();
            assert_eq!(mode(&path), after);
        }
    }
}
