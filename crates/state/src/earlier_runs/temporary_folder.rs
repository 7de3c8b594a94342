//! Guesses from Linux's list of mounts whether a directory outlasts its container or a reboot.

use std::path::Path;

use rustix::fs::{Access, access};

/// Why the directory may not last; `None` if nothing suggests that. The directory need not exist yet.
pub fn why_folder_is_temporary(folder: &Path) -> Option<&'static str> {
    let folder = std::path::absolute(folder).ok()?;
    let existing = folder.ancestors().find_map(|path| path.canonicalize().ok())?;
    if !existing.is_dir() || access(&existing, Access::WRITE_OK).is_err() {
        return Some("cannot be written");
    }
    why_mount_is_temporary(&std::fs::read_to_string("/proc/self/mountinfo").ok()?, &existing)
}

/// Each line has a mount's root in its fourth field, its place in the fifth, and its type after ` - `.
fn why_mount_is_temporary(mounts: &str, folder: &Path) -> Option<&'static str> {
    let mounts = mounts.lines().filter_map(|line| {
        let (fields, rest) = line.split_once(" - ")?;
        let mut fields = fields.split(' ').skip(3);
        let (root, place) = (fields.next()?, fields.next()?.replace("\\040", " "));
        let kind = rest.split(' ').next()?;
        folder.starts_with(&place).then_some((place.len(), root, kind))
    });
    match mounts.max_by_key(|(depth, ..)| *depth)? {
        (_, _, "overlay") => Some("is in the container's own file system"),
        (_, _, "tmpfs" | "ramfs") => Some("is in memory"),
        (_, root, _) if root.contains("kubernetes.io~empty-dir") => Some("is an emptyDir volume"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_counts_as_temporary_if_its_nearest_mount_is_an_overlay_tmpfs_or_emptydir() {
        let mounts = "1 0 0:1 / / rw - overlay overlay rw\n\
                      2 1 8:1 / /my\\040data rw shared:1 - ext4 /dev/sda1 rw\n\
                      3 1 8:2 /pods/x/volumes/kubernetes.io~empty-dir/state /state rw - xfs /dev/sda2 rw\n\
                      4 2 0:2 / /my\\040data/run rw - tmpfs tmpfs rw\n\
                      not a mount";
        let why = |folder: &str| why_mount_is_temporary(mounts, Path::new(folder));
        assert_eq!(why("/my data/tailpost"), None);
        assert_eq!(why("/my data2"), Some("is in the container's own file system"));
        assert_eq!(why("/state"), Some("is an emptyDir volume"));
        assert_eq!(why("/my data/run/x"), Some("is in memory"));
    }
}
