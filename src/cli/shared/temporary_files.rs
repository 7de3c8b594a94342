//! Chooses the directory for temporary files. In a container with a read-only root, only the state directory is
//! writable.

use std::path::PathBuf;
use std::{env, iter};

use clap::ArgMatches;
use rustix::fs::{Access, access};

/// Points `TMPDIR`, which SQLite also reads, to the command's state directory if the usual directory is not writable.
#[expect(unsafe_code, reason = "no safe function sets an environment variable")]
pub(in crate::cli) fn fall_back_on_state_folder(matches: &ArgMatches) {
    let mut commands = iter::successors(Some(matches), |command| Some(command.subcommand()?.1));
    if let Some(state_dir) = commands.find_map(|command| command.try_get_one::<PathBuf>("state_dir").ok()?)
        && access(env::temp_dir(), Access::WRITE_OK | Access::EXEC_OK).is_err()
    {
        // SAFETY: the command line is parsed before the process starts a second thread.
        unsafe { env::set_var("TMPDIR", state_dir) }
    }
}
