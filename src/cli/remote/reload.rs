//! `tailpost reload`: does what SIGHUP does, for an image without a shell.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;
use tailpost_core::report::Failure;

use super::client::{self, ServerArguments, TailpostApiClient, TokenArgument};
use crate::cli::shared::output;

#[derive(Debug, Args)]
pub(crate) struct ReloadArguments {
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    token: TokenArgument,
    /// Print one JSON document instead of text.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: ReloadArguments) -> ExitCode {
    let token = arguments.token.http_token.as_ref();
    let report = match client::block_on(async { TailpostApiClient::new(arguments.server.http)?.reload(token).await }) {
        Ok(Ok(report)) => report,
        Ok(Err(error)) => {
            complain!("error: {}", error.diagnosis().line());
            return ExitCode::from(crate::cli::FAILURE);
        }
        Err(code) => return code,
    };
    let pipelines = report.pipelines.len();
    let invalid = report.invalid_files.len();
    if arguments.json {
        output::print_json(&json!(report));
    } else {
        output::print_and_report_write_error(format!(
            "the files were read again; pipelines: {pipelines}, invalid files: {invalid}\n"
        ));
    }
    for error in report.invalid_files.iter().flat_map(|file| &file.errors) {
        complain!("{error}");
    }
    match invalid {
        0 => crate::cli::SUCCESS,
        _ => ExitCode::from(crate::cli::BAD_CONFIG),
    }
}
