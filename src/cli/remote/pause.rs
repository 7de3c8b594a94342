//! `tailpost pause` and `tailpost resume`: pause and resume the pipelines of a running process.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;
use tailpost_core::report::Failure;

use super::client::{self, ClientError, ServerArguments, TailpostApiClient, TokenArgument};
use crate::cli::shared::output;
use crate::cli::shared::pipeline_choice::RunningPipelineArguments;

#[derive(Debug, Args)]
pub(crate) struct PauseArguments {
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    token: TokenArgument,
    #[command(flatten)]
    pipelines: RunningPipelineArguments,
    /// Print one JSON document instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PauseAction {
    Pause,
    Resume,
}

pub(crate) fn run(arguments: &PauseArguments, hold: PauseAction) -> ExitCode {
    let client = match TailpostApiClient::new(arguments.server.http.clone()) {
        Ok(client) => client,
        Err(error) => return report_failure(&error),
    };
    let names = match arguments.pipelines.names() {
        Ok(names) => names,
        Err(code) => return code,
    };
    let names: Vec<Option<&str>> = match names.as_slice() {
        [] => vec![None],
        names => names.iter().map(|name| Some(name.as_str())).collect(),
    };
    let mut code = crate::cli::SUCCESS;
    let mut changed = Vec::new();
    for name in names {
        let asked = client.set_paused(name, hold == PauseAction::Pause, arguments.token.http_token.as_ref());
        match client::block_on(asked) {
            Ok(Ok(done)) if arguments.json => changed.extend(done.pipelines),
            Ok(Ok(done)) => {
                let state = if done.paused { "paused" } else { "resumed" };
                let say = |name: &String| output::print_and_report_write_error(format!("{name}: {state}\n"));
                done.pipelines.iter().for_each(say);
            }
            // Report the error, and continue with the remaining pipelines.
            Ok(Err(error)) => code = report_failure(&error),
            Err(code) => return code,
        }
    }
    if arguments.json {
        output::print_json(&json!({"paused": hold == PauseAction::Pause, "pipelines": changed}));
    }
    code
}

fn report_failure(error: &ClientError) -> ExitCode {
    complain!("error: {}", error.diagnosis().line());
    ExitCode::from(crate::cli::FAILURE)
}
