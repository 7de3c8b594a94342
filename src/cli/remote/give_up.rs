//! `tailpost give-up`: turns one waiting event of a pipeline into a dead letter.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;
use tailpost_core::report::Failure;
use tailpost_observe::give_up::{GiveUp, GivenUp};
use tailpost_observe::logs::LogFormat;

use super::client::{self, ClientError, ServerArguments, TailpostApiClient, TokenArgument};
use super::give_up_stopped::run_pipeline_to_give_up_event;
use crate::cli::shared::output;
use crate::cli::shared::pipeline_choice::{OnePipelineArguments, narrow_pipeline_to_sink};

#[derive(Debug, Args)]
pub(crate) struct GiveUpArguments {
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    token: TokenArgument,
    /// Give up the event only for the sink with this id. The default is every sink that the event is waiting for.
    #[arg(long, value_name = "ID")]
    sink: Option<String>,
    #[command(flatten)]
    pipeline: OnePipelineArguments,
    /// The event's id or position, as `tailpost status` shows them.
    #[arg(value_name = "EVENT")]
    event: String,
    /// Ask no process: run the stopped pipeline up to the event, and store it as a dead letter. EVENT must be a position.
    /// Without `spec.dead_letter`, the event goes beside the checkpoint if the pipeline holds events, and otherwise into a
    /// file in the state directory.
    #[arg(long)]
    stopped: bool,
    /// Let a running pipeline keep the dead letter in its state directory, if it has no other store.
    #[arg(long)]
    yes: bool,
    /// Print one JSON document instead of text.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: GiveUpArguments) -> ExitCode {
    let request = GiveUp {
        event: arguments.event.clone(),
        sink: arguments.sink.clone(),
        yes: arguments.yes,
    };
    if arguments.stopped {
        arguments.give_up_event_in_this_process(request)
    } else {
        arguments.send_to_running_process(&request).unwrap_or_else(|code| code)
    }
}

impl GiveUpArguments {
    fn send_to_running_process(&self, request: &GiveUp) -> Result<ExitCode, ExitCode> {
        let name = self.pipeline.name()?;
        let token = self.token.http_token.as_ref();
        let answer = client::block_on(async {
            TailpostApiClient::new(self.server.http.clone())?
                .give_up_event(&name, request, token)
                .await
        })?;
        let code = self.print_give_up_result(&name, &answer);
        if matches!(
            answer,
            Err(ClientError::Unreachable { .. } | ClientError::Refused { code: 409, .. })
        ) {
            complain!("note: --stopped gives up an event of a pipeline that has halted or is stopped");
        }
        Ok(code)
    }

    fn give_up_event_in_this_process(&self, request: GiveUp) -> ExitCode {
        output::start_log(LogFormat::Text);
        self.pipeline.load_file_and_run_command(async |file| {
            if let Err(text) = narrow_pipeline_to_sink(file.pipeline.clone(), self.sink.as_deref()) {
                complain!("error: {text}");
                return ExitCode::from(crate::cli::BAD_CONFIG);
            }
            let name = file.pipeline.name.clone();
            let ended = Box::pin(run_pipeline_to_give_up_event(file, self.pipeline.state_dir(), request)).await;
            let code = self.print_give_up_result(&name, &ended);
            if ended.is_ok() {
                let list = self.pipeline.format_tailpost_command("dlq list");
                complain!("note: the pipeline can start again; `{list}` shows the dead letter");
            }
            code
        })
    }

    fn print_give_up_result(&self, pipeline: &str, result: &Result<Vec<GivenUp>, impl Failure>) -> ExitCode {
        match result {
            Err(error) => {
                complain!("error: {}", error.diagnosis().line());
                return ExitCode::from(crate::cli::FAILURE);
            }
            Ok(given_up) if self.json => output::print_json(&json!({"pipeline": pipeline, "given_up": given_up})),
            Ok(given_up) => {
                for event in given_up {
                    output::print_and_report_write_error(format!(
                        "{pipeline}: gave up the event at {} for sink {}; the event becomes a dead letter\n",
                        event.position, event.sink
                    ));
                }
            }
        }
        crate::cli::SUCCESS
    }
}
