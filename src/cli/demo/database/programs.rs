//! Finds the installed executables of a database server for the demo.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use crate::cli::demo::error::DemoError;

/// Describes which database server executables the demo needs, and how to find them.
#[derive(Debug)]
pub(in crate::cli::demo) struct RequiredServerPrograms {
    /// The name of the database product, such as `PostgreSQL`.
    pub(in crate::cli::demo) name: &'static str,
    /// The names of the required executables, for error messages.
    pub(in crate::cli::demo) programs: &'static str,
    /// The environment variable with which a user can name the directory of the executables.
    pub(in crate::cli::demo) variable: &'static str,
    /// Instructions for installing the database server, for error messages.
    pub(in crate::cli::demo) install: &'static str,
    /// The oldest supported server version, as major and minor number.
    pub(in crate::cli::demo) oldest: (u32, u32),
    /// Lists the directories to search for the executables if the environment variable is not set, best first.
    pub(super) candidates: fn() -> Vec<PathBuf>,
    /// Looks for the database server's executables in one directory.
    pub(super) at: fn(&Path) -> Option<ServerInstallation>,
}

/// An installation of a database server that was found on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServerInstallation {
    /// The directory that contains the server's executable.
    pub(super) folder: PathBuf,
    /// The version that the database server reports, such as `17.5`.
    pub(super) version: String,
}

impl RequiredServerPrograms {
    /// Finds the server's executables. If the environment variable is set, only its directory is searched. Otherwise
    /// the first installation that is new enough wins.
    pub(super) fn find(&'static self) -> Result<ServerInstallation, DemoError> {
        if let Some(folder) = env::var_os(self.variable).filter(|folder| !folder.is_empty()) {
            let path = PathBuf::from(folder);
            let found = (self.at)(&path).ok_or(DemoError::NotItsPrograms { wanted: self, path })?;
            return self.require_minimum_version(found);
        }
        let mut old = None;
        for folder in (self.candidates)() {
            match (self.at)(&folder).map(|found| self.require_minimum_version(found)) {
                Some(Ok(programs)) => return Ok(programs),
                Some(Err(error)) => old = old.or(Some(error)),
                None => {}
            }
        }
        Err(old.unwrap_or(DemoError::NoPrograms { wanted: self }))
    }

    fn require_minimum_version(&'static self, found: ServerInstallation) -> Result<ServerInstallation, DemoError> {
        if parse_major_minor(&found.version) >= self.oldest {
            Ok(found)
        } else {
            Err(DemoError::OldPrograms {
                wanted: self,
                path: found.folder,
                found: found.version,
            })
        }
    }
}

/// The directories listed in the `PATH` environment variable.
pub(super) fn folders_in_path_variable() -> Vec<PathBuf> {
    env::var_os("PATH").iter().flat_map(env::split_paths).collect()
}

/// Lists the `bin` directories of installations that have a version in their name, newest first. For each `(parent,
/// prefix)`, it looks for `<parent>/<prefix><version>/bin`.
pub(super) fn find_versioned_bin_folders(places: &[(&str, &str)]) -> Vec<PathBuf> {
    let mut found: Vec<((u32, u32), PathBuf)> = Vec::new();
    for (parent, prefix) in places {
        let version =
            |name: &OsStr| Some(parse_major_minor(name.to_str()?.strip_prefix(prefix)?)).filter(|it| it.0 > 0);
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        found.extend(entries.filter_map(|entry| Some((version(&entry.file_name())?, entry.path().join("bin")))));
    }
    found.sort_by_key(|(version, _)| std::cmp::Reverse(*version));
    found.into_iter().map(|(_, folder)| folder).collect()
}

/// Runs a program and returns its trimmed standard output, or `None` if it fails.
pub(super) fn capture_stdout(command: &mut Command) -> Option<String> {
    let output = command.stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// Parses the major and minor number from a version such as `17.5`, `18beta1`, `19devel` or `9.7.4-2`. A missing number
/// is 0.
pub(super) fn parse_major_minor(version: &str) -> (u32, u32) {
    let mut numbers = version
        .split(|c: char| !c.is_ascii_digit())
        .map(|digits| digits.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::demo::database::{mysql, postgres};

    #[test]
    fn a_version_is_parsed_into_major_and_minor() {
        for (version, numbers) in [
            ("17.5", (17, 5)),
            ("18beta1", (18, 0)),
            ("19devel", (19, 0)),
            ("9.7.4-2", (9, 7)),
            ("10.11.18", (10, 11)),
            ("", (0, 0)),
        ] {
            assert_eq!(parse_major_minor(version), numbers, "{version}");
        }
    }

    #[test]
    fn an_old_server_is_refused_with_its_version_and_the_remedy() {
        for (wanted, version) in [
            (&postgres::WANTED, "13.22"),
            (&mysql::WANTED, "5.7.44"),
            (&mysql::WANTED_MARIADB, "10.5.9"),
        ] {
            let old = ServerInstallation {
                folder: PathBuf::from("/opt/old/bin"),
                version: version.to_owned(),
            };
            let error = wanted.require_minimum_version(old).expect_err("too old").to_string();
            for part in [wanted.name, version, "/opt/old/bin", wanted.variable] {
                assert!(error.contains(part), "{part}: {error}");
            }
        }
    }
}
