//! `tailpost give-up`: turns one waiting event of a running pipeline into a dead letter.

use std::process::ExitCode;

use clap::Args;

use super::client::{self, ProcessClient, ServerArguments, TokenArgument};
use crate::cli::output;
use crate::model::report::error_text::error_chain;
use crate::observe::give_up::GiveUp;

#[derive(Debug, Args)]
pub(crate) struct GiveUpArguments {
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    token: TokenArgument,
    /// Give up the event only for the sink with this id. The default is every sink that the event is waiting for.
    #[arg(long, value_name = "ID")]
    sink: Option<String>,
    /// The pipeline's name.
    #[arg(value_name = "PIPELINE")]
    pipeline: String,
    /// The event's id or position, as `tailpost status` shows them.
    #[arg(value_name = "EVENT")]
    event: String,
}

pub(crate) fn run(arguments: GiveUpArguments) -> ExitCode {
    let GiveUpArguments {
        server,
        token,
        sink,
        pipeline,
        event,
    } = arguments;
    let request = GiveUp { event, sink };
    let asked = client::block_on(async {
        ProcessClient::new(server.http)?
            .give_up_event(&pipeline, &request, token.http_token.as_ref())
            .await
    });
    match asked {
        Ok(Ok(given_up)) => {
            for event in given_up {
                output::print_or_report_error(format!(
                    "{pipeline}: gave up the event at {} for sink {}; the event becomes a dead letter\n",
                    event.position, event.sink
                ));
            }
            crate::cli::SUCCESS
        }
        Ok(Err(error)) => {
            complain!("error: {}", error_chain(&error));
            ExitCode::from(crate::cli::FAILURE)
        }
        Err(code) => code,
    }
}
