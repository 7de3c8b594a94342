//! Checks the local files and directories that a pipeline writes to, for write permission and free space. The checks
//! create nothing.

use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access, statvfs};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, diagnosis};

/// A disk with fewer free bytes than this is reported as almost full.
const LITTLE_ROOM: u64 = 64 << 20;

/// A file or directory that a running pipeline writes to.
#[derive(Debug)]
pub struct RequiredWritablePath {
    /// The purpose of the file or directory, as shown in the report.
    pub what: &'static str,
    pub path: PathBuf,
    /// The configuration key or command-line option that sets the path.
    pub key: &'static str,
    pub needs: PathRequirement,
    /// Other files that the pipeline opens together with this file, if they exist.
    pub opened_with: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathRequirement {
    /// A file whose directory must already exist.
    File,
    /// A file whose directory is created if it is missing.
    FileAndFolder,
    /// A file whose directory is created if it is missing and also receives other files, as for SQLite or the audit
    /// log.
    FilesBeside,
    /// A directory that is created if it is missing.
    Folder,
}

impl RequiredWritablePath {
    pub fn check_access_and_space(&self) -> Finding {
        let subject = format!("{} {}", self.what, self.path.display());
        match self.check_access() {
            Ok(found) => check_free_space(subject, found, nearest_existing_path(&self.path)),
            Err(fault) => Finding::bad(subject, fault),
        }
    }

    fn check_access(&self) -> Result<&'static str, Diagnosis> {
        let key = self.key;
        if !self.path.exists() {
            self.check_can_create_in(self.folder())?;
            return Ok("does not exist; it is created at the start");
        }
        match (self.needs, self.path.is_dir()) {
            (PathRequirement::Folder, _) => {
                self.check_can_create_in(&self.path)?;
            }
            (_, true) => {
                return Err(diagnosis!("is a directory, expected a file that can be written")
                    .with_remedy(format!("correct {key}")));
            }
            (needs, false) => {
                OpenOptions::new().append(true).open(&self.path).map_err(|error| {
                    diagnosis!("{error}, expected a file that this user can write")
                        .with_remedy(format!("grant the user write permission, or correct {key}"))
                })?;
                if needs == PathRequirement::FilesBeside {
                    self.check_can_create_in(self.folder())?;
                }
            }
        }
        for path in self.opened_with.iter().filter(|path| path.exists()) {
            OpenOptions::new().append(true).open(path).map_err(|error| {
                diagnosis!(
                    "cannot open the related file `{}`: {error}, expected a file that this user can write",
                    path.display()
                )
                .with_remedy(format!("grant the user write permission, or correct {key}"))
            })?;
        }
        Ok("can be written")
    }

    /// Describes an SQLite database file, together with its `-wal` and `-shm` files.
    pub fn for_sqlite(what: &'static str, path: PathBuf, key: &'static str) -> Self {
        Self {
            what,
            opened_with: ["-wal", "-shm"].map(|end| with_suffix(&path, end)).into(),
            path,
            key,
            needs: PathRequirement::FilesBeside,
        }
    }

    fn folder(&self) -> &Path {
        current_dir_if_empty(self.path.parent().unwrap_or(Path::new("/")))
    }

    /// Checks that files can be created in this directory or, if it is missing, that the directory can be created.
    fn check_can_create_in(&self, folder: &Path) -> Result<(), Diagnosis> {
        let key = self.key;
        let there = nearest_existing_path(folder);
        let shown = there.display();
        if !there.is_dir() {
            return Err(
                diagnosis!("`{shown}` is not a directory, expected a directory").with_remedy(format!("correct {key}"))
            );
        }
        if there != folder && self.needs == PathRequirement::File {
            let missing = folder.display();
            return Err(
                diagnosis!("there is no directory `{missing}`, expected a directory that this user can write")
                    .with_remedy(format!("create it, or correct {key}")),
            );
        }
        access(there, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
            diagnosis!(
                "cannot create files in `{shown}` ({}), expected a directory that this user can write",
                io::Error::from(error)
            )
            .with_remedy(format!("grant the user write permission, or correct {key}"))
        })
    }
}

/// Appends `end` to the path's file name.
fn with_suffix(path: &Path, end: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(end);
    name.into()
}

/// The path itself if it exists, or else its nearest existing ancestor.
fn nearest_existing_path(path: &Path) -> &Path {
    let found = path.ancestors().map(current_dir_if_empty).find(|path| path.exists());
    found.unwrap_or(Path::new("."))
}

/// Replaces an empty path, which is the parent of a bare file name, with the current directory.
fn current_dir_if_empty(path: &Path) -> &Path {
    if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    }
}

/// Reports the result `found` for a file or directory, together with the free space on its disk.
fn check_free_space(subject: String, found: &str, at: &Path) -> Finding {
    // Count only the blocks that this process may use: part of a disk can be reserved for root.
    match statvfs(at).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) {
        Err(_) => Finding::good(subject, found),
        Ok(free) => free_space_finding(subject, found, free),
    }
}

fn free_space_finding(subject: String, found: &str, free: u64) -> Finding {
    let left = format!("{found}; free on its disk: {} MiB", free >> 20);
    if free < LITTLE_ROOM {
        Finding::warning(
            subject,
            diagnosis!("{left}, expected at least {}", LITTLE_ROOM >> 20).with_remedy("free up disk space"),
        )
    } else {
        Finding::good(subject, left)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::{fs, thread};

    use super::*;

    fn told(path: &Path, needs: PathRequirement) -> String {
        let place = RequiredWritablePath {
            what: "audit log",
            path: path.to_owned(),
            key: "`path`",
            needs,
            opened_with: Vec::new(),
        };
        place.check_access_and_space().to_string()
    }

    /// Runs the check as an unprivileged user. Only Linux lets one thread of root become another user.
    fn told_to_a_user(path: &Path, needs: PathRequirement) -> String {
        let path = path.to_owned();
        let looking = thread::spawn(move || {
            #[cfg(target_os = "linux")]
            if rustix::process::getuid().is_root() {
                rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(65_534)).unwrap();
            }
            told(&path, needs)
        });
        looking.join().unwrap()
    }

    #[test]
    fn checking_a_writable_path_succeeds_and_creates_or_changes_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        fs::write(at("old"), "{}\n").unwrap();
        for (path, needs, found) in [
            ("old", PathRequirement::File, "can be written"),
            ("old", PathRequirement::FilesBeside, "can be written"),
            (".", PathRequirement::Folder, "can be written"),
            (
                "new",
                PathRequirement::File,
                "does not exist; it is created at the start",
            ),
            (
                "a/b/new",
                PathRequirement::FileAndFolder,
                "does not exist; it is created at the start",
            ),
            (
                "a/b/new",
                PathRequirement::FilesBeside,
                "does not exist; it is created at the start",
            ),
            (
                "a/b",
                PathRequirement::Folder,
                "does not exist; it is created at the start",
            ),
        ] {
            let line = told(&at(path), needs);
            let expected = format!("audit log {}: {found}; free on its disk: ", at(path).display());
            // The test machine's disk can be nearly full, so ignore the finding's level.
            assert!(line[6..].starts_with(&expected), "{line}");
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(at("old")).unwrap(), "{}\n");
    }

    #[test]
    fn an_unusable_path_is_reported_with_cause_and_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        fs::write(at("file"), "").unwrap();
        let (root, file, missing) = (folder.path().display(), at("file"), at("a"));
        for (path, needs, expected) in [
            (
                ".",
                PathRequirement::FileAndFolder,
                "is a directory, expected a file that can be written. Remedy: correct `path`".to_owned(),
            ),
            (
                "file/x",
                PathRequirement::FilesBeside,
                format!(
                    "`{}` is not a directory, expected a directory. Remedy: correct `path`",
                    file.display()
                ),
            ),
            (
                "file",
                PathRequirement::Folder,
                format!(
                    "`{}` is not a directory, expected a directory. Remedy: correct `path`",
                    file.display()
                ),
            ),
            (
                "a/x",
                PathRequirement::File,
                format!(
                    "there is no directory `{}`, expected a directory that this user can write. Remedy: create it, or \
                     correct `path`",
                    missing.display()
                ),
            ),
        ] {
            let line = told(&at(path), needs);
            assert_eq!(line, format!("FAIL  audit log {root}/{path}: {expected}"));
        }
    }

    #[test]
    fn a_path_without_write_permission_fails_the_check_with_a_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "").unwrap();
        let right = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        right(&file, 0o444);
        right(folder.path(), 0o555);
        let root = folder.path().display();
        let denied = "Permission denied (os error 13)";
        let remedy = "expected a directory that this user can write. Remedy: grant the user write permission, or \
            correct `path`";
        assert_eq!(
            told_to_a_user(&file, PathRequirement::File),
            format!(
                "FAIL  audit log {root}/file: {denied}, expected a file that this user can write. Remedy: grant the user write permission, or \
                 correct `path`"
            )
        );
        for needs in [
            PathRequirement::File,
            PathRequirement::FileAndFolder,
            PathRequirement::FilesBeside,
            PathRequirement::Folder,
        ] {
            let line = told_to_a_user(&folder.path().join("new"), needs);
            let expected = format!("FAIL  audit log {root}/new: cannot create files in `{root}` ({denied}), {remedy}");
            assert_eq!(line, expected);
        }
        // A writable file is not enough if other files must be created in its directory.
        right(&file, 0o666);
        assert!(told_to_a_user(&file, PathRequirement::FileAndFolder)[6..].starts_with("audit log"));
        let line = told_to_a_user(&file, PathRequirement::FilesBeside);
        assert!(line.contains(&format!("cannot create files in `{root}`")), "{line}");
        right(folder.path(), 0o700);
    }

    #[test]
    fn a_relative_path_is_resolved_from_the_working_directory() {
        assert_eq!(nearest_existing_path(Path::new("no-such-folder/x")), Path::new("."));
        let line = told(Path::new("no-such-file"), PathRequirement::File);
        assert!(line.contains("it is created at the start"), "{line}");
    }

    #[test]
    fn a_nearly_full_disk_gives_a_warning() {
        let told = |free| free_space_finding("file f".to_owned(), "can be written", free).to_string();
        assert_eq!(
            told(5 << 30),
            "ok    file f: can be written; free on its disk: 5120 MiB"
        );
        assert_eq!(
            told(9 << 20),
            "warn  file f: can be written; free on its disk: 9 MiB, expected at least 64. Remedy: free up disk space"
        );
    }
}
