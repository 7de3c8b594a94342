//! `tailpost manual` and `tailpost completions`: write man pages and shell completions from the command line's own
//! description.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory};
use clap_complete::Shell;

use super::Arguments;

#[derive(Debug, Args)]
pub(super) struct ManualArguments {
    /// The directory for the pages, such as /usr/local/share/man/man1. It is created if it is missing.
    folder: PathBuf,
}

#[derive(Debug, Args)]
pub(super) struct CompletionsArguments {
    /// The shell that reads the script.
    shell: Shell,
}

pub(super) fn write_man_pages(ManualArguments { folder }: &ManualArguments) -> ExitCode {
    let written = std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Arguments::command(), folder));
    match written {
        Ok(()) => super::SUCCESS,
        Err(error) => {
            complain!("error: cannot write the man pages to `{}`: {error}", folder.display());
            ExitCode::from(super::FAILURE)
        }
    }
}

pub(super) fn print_completions(arguments: &CompletionsArguments) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut Arguments::command(), "tailpost", &mut script);
    super::shared::output::print_and_return_exit_code(script)
}
