//! `tailpost status`: shows the state of the pipelines in a running process.

use std::process::ExitCode;

use clap::Args;

use crate::model::error_text::error_chain;
use crate::observe::text;

use super::client::{self, ProcessClient, ServerArguments};
use super::output;

#[derive(Debug, Args)]
pub(super) struct StatusArguments {
    #[command(flatten)]
    server: ServerArguments,
    /// Print the JSON of the /status endpoint instead of text.
    #[arg(long)]
    json: bool,
    /// Print nothing, and exit with 0 if the process is alive, even if a pipeline is not ready. For health checks.
    #[arg(long, conflicts_with = "json")]
    alive: bool,
}

pub(super) fn run(arguments: StatusArguments) -> ExitCode {
    let asked = client::block_on(async {
        let process = ProcessClient::new(arguments.server.http)?;
        match arguments.alive {
            true => process.health().await.map(|()| None),
            false => process.status().await.map(Some),
        }
    });
    let (json, report) = match asked {
        Ok(Ok(Some(answer))) => answer,
        Ok(Ok(None)) => return super::SUCCESS,
        Ok(Err(error)) => {
            complain!("error: {}", error_chain(&error));
            return ExitCode::from(super::FAILURE);
        }
        Err(code) => return code,
    };
    let text = match arguments.json {
        true => format!("{json:#}\n"),
        false => text::render(&report),
    };
    if let Err(error) = output::print(text) {
        complain!("error: cannot write to stdout: {error}");
        return ExitCode::from(super::FAILURE);
    }
    if report.is_ready() {
        super::SUCCESS
    } else {
        ExitCode::from(super::FAILURE)
    }
}
