//! The directories of the container images, in which a command has no shell and cannot change its working directory.

use std::path::{Path, PathBuf};
use std::{env, fs};

pub(super) const PIPELINES_FOLDER: &str = "/etc/tailpost";
/// The working directory, and the value of `TAILPOST_STATE_DIR`.
const VOLUME: &str = "/var/lib/tailpost";

fn is_in_image() -> bool {
    env::current_dir().is_ok_and(|folder| folder == Path::new(VOLUME))
}

/// Lets `orders.yaml` stand for the mounted pipeline file. Outside the image, a path stands for itself.
pub(super) fn with_mounted_file(given: &Path) -> PathBuf {
    let mounted = Path::new(PIPELINES_FOLDER).join(given);
    if !given.exists() && is_in_image() && mounted.is_file() {
        mounted
    } else {
        given.to_owned()
    }
}

/// Earlier images did not set `TAILPOST_STATE_DIR`, so a `run` without `--state-dir` has left its state in `./data`.
/// Returns the `data` directory if only that directory has state, so that the pipeline finds its checkpoint after an
/// upgrade.
pub(super) fn with_earlier_state(state_dir: PathBuf) -> PathBuf {
    let earlier = state_dir.join("data");
    if state_dir == Path::new(VOLUME) && is_in_image() && !has_state(&state_dir) && has_state(&earlier) {
        earlier
    } else {
        state_dir
    }
}

/// A file checkpoint is recognised by its lock, because a user may copy an exported `.json` into the volume.
fn has_state(folder: &Path) -> bool {
    fs::read_dir(folder).into_iter().flatten().flatten().any(|file| {
        let path = file.path();
        path.extension()
            .is_some_and(|ending| ending == "lock" || ending == "copy" || ending == "sqlite")
    })
}
