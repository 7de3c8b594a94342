//! `tailpost validate`: reports every error in pipeline files, without connecting to any server.

use std::process::ExitCode;

use clap::Args;

use super::output::print_or_report_error;
use super::pipeline_choice::SeveralPipelines;
use crate::config::environment::OptionalSecrets;
use crate::config::{self, ProcessEnvironment};

#[derive(Debug, Args)]
pub(super) struct ValidateArguments {
    #[command(flatten)]
    pipelines: SeveralPipelines,
    /// Accept missing variables, secret files and certificates, as in CI. Each value that is not checked gets a note.
    #[arg(long)]
    no_secrets: bool,
}

pub(super) fn run(arguments: &ValidateArguments) -> ExitCode {
    let paths = match arguments.pipelines.find_paths() {
        Ok(paths) => paths,
        Err(code) => return code,
    };
    let result = match arguments.no_secrets {
        true => config::load_all(&paths, &OptionalSecrets(ProcessEnvironment)),
        false => config::load_all(&paths, &ProcessEnvironment),
    };
    let lacks_values = result
        .as_ref()
        .is_err_and(|errors| errors.violations().any(|found| found.problem.is_missing_value()));
    match super::report_loading(result) {
        Ok(loaded) => {
            for file in loaded {
                let (path, name) = (file.path.display(), file.pipeline.name);
                print_or_report_error(format!("{path}: pipeline `{name}` is valid\n"));
            }
            super::SUCCESS
        }
        Err(code) => {
            if lacks_values && !arguments.no_secrets {
                complain!("note: --no-secrets validates the files without these values");
            }
            code
        }
    }
}
