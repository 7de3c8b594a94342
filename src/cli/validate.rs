//! `tailpost validate`: reports every error in pipeline files, without connecting to any server.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use super::output::print_or_report_error;

#[derive(Debug, Args)]
pub(super) struct ValidateArguments {
    /// Pipeline files, or folders with pipeline files.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

pub(super) fn run(arguments: &ValidateArguments) -> ExitCode {
    match super::load_pipeline_files(&arguments.paths) {
        Ok(loaded) => {
            for file in loaded {
                let (path, name) = (file.path.display(), file.pipeline.name);
                print_or_report_error(format!("{path}: pipeline `{name}` is valid\n"));
            }
            super::SUCCESS
        }
        Err(code) => code,
    }
}
