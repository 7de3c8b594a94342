//! `tailpost dlq`: lists, replays and deletes the dead letters of a pipeline.
//!
//! Several pipelines can share a store, and each command works on the dead letters of one of them.
//!
//! All commands work while the pipeline runs. They use neither its lock nor its transactional id.

mod encoder;
mod error;
mod filter;
mod formatting;
mod letter_store;
mod overview;
mod purge;
mod rebuild;
mod replay;
mod replayer;
mod sender;
mod stats;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use error::DlqError;
use filter::DlqFilterArguments;
use letter_store::{LetterContent, OpenedDeadLetters};
use purge::PurgeArguments;
use replay::DlqReplayArguments;
use tailpost_config::Pipeline;
use tailpost_core::report::Failure;
use tailpost_factories::checkpoint_choice::find_checkpoint_store;
use tailpost_observe::logs::LogFormat;
use tailpost_state::StateFileKind;
use tailpost_stores::dead_letters::DeadLetterCounter;
use tailpost_stores::dead_letters::{DeadLetterId, given_up};
use tokio::task::block_in_place;

use super::shared::pipeline_choice::OnePipelineArguments;
use crate::cli::shared::output;

#[derive(Debug, Args)]
pub(super) struct DlqArguments {
    #[command(subcommand)]
    command: DlqCommand,
}

#[derive(Debug, Subcommand)]
enum DlqCommand {
    /// List the dead letters of a pipeline or a directory, in the order in which they were stored.
    #[command(after_help = "Example:\n  tailpost dlq list pipelines/orders.yaml --since 2h --replayed no")]
    List(ListArguments),
    /// Show one dead letter, with its headers and up to 8 KiB of its value.
    #[command(
        after_help = "Example:\n  tailpost dlq show pipelines/orders.yaml 17\n\nIn a Kafka topic, the ID of a dead letter is \
             partition:offset."
    )]
    Show(DlqShowArguments),
    /// Send dead letters to their original target, in the order in which they were stored.
    ///
    /// An event that never became a record goes through the processors of the pipeline file again.
    #[command(
        after_help = "Example:\n  tailpost dlq replay pipelines/orders.yaml --reason max_retries_exceeded --since 2h --rate \
             50\n\nDead letters that were already replayed are skipped, unless you pass --again. The exit code is 1 \
             if at least one dead letter failed."
    )]
    Replay(DlqReplayArguments),
    /// Delete dead letters permanently.
    #[command(
        after_help = "Example:\n  tailpost dlq purge pipelines/orders.yaml --replayed yes --until 7d\n\nIn a Kafka topic, you \
             can delete only all dead letters (--all), or all that were stored before a given time (--until). The \
             purge stops at the first dead letter of another pipeline in each partition."
    )]
    Purge(PurgeArguments),
    /// Count the dead letters of a pipeline or a directory by reason, event type and target.
    #[command(after_help = "Example:\n  tailpost dlq stats pipelines/orders.yaml --json")]
    Stats(ListArguments),
    /// Print dead letters in full, each as one line of JSON.
    #[command(after_help = "Example:\n  tailpost dlq export pipelines/orders.yaml > dead-letters.ndjson")]
    Export(DlqExportArguments),
}

/// The arguments that locate a pipeline's dead letters.
#[derive(Debug, Args)]
struct DlqStoreArguments {
    #[command(flatten)]
    chosen: OnePipelineArguments,
    /// Work on the dead letters that were stored under this name, such as the pipeline's name before a renaming. The
    /// default is the name in the pipeline file.
    #[arg(long, value_name = "NAME", hide_short_help = true)]
    pipeline: Option<String>,
    /// Work on the events that `give-up` has dead-lettered while the pipeline file had no `spec.dead_letter`.
    /// This is the default until the file has that key.
    #[arg(long, hide_short_help = true)]
    given_up: bool,
}

impl DlqStoreArguments {
    fn with_chosen_dead_letter_store(&self, pipeline: Pipeline) -> Pipeline {
        let owner = self.pipeline.as_ref().unwrap_or(&pipeline.name).clone();
        let has_file = StateFileKind::GivenUpEvents
            .path(self.chosen.state_dir(), &owner)
            .exists();
        let is_beside_checkpoint = self.given_up || (pipeline.holds.any() && pipeline.dead_letter.is_none());
        let has_letters = |storing: &Pipeline| {
            let counts = DeadLetterCounter::new(storing, self.chosen.state_dir())
                .and_then(|mut counter| block_in_place(|| counter.count()).ok());
            counts.is_some_and(|counts| counts.open > 0)
        };
        let on_server = given_up::with_store_on_checkpoint_server(&pipeline)
            .filter(|storing| is_beside_checkpoint && (!has_file || (!self.given_up && has_letters(storing))));
        let pipeline = on_server.unwrap_or(pipeline);
        let is_in_file = (self.given_up && (has_file || !pipeline.has_checkpoint_on_server()))
            || (has_file && pipeline.dead_letter.is_none());
        if is_in_file {
            return given_up::with_given_up_events_store_of(&owner, pipeline);
        }
        if has_file {
            complain!("note: the state directory also has a file of given-up events; --given-up works on that file");
        }
        pipeline
    }
}

#[derive(Debug, Args)]
struct ListArguments {
    #[command(flatten)]
    target: DlqStoreArguments,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    filter: DlqFilterArguments,
}

#[derive(Debug, Args)]
struct DlqExportArguments {
    #[command(flatten)]
    target: DlqStoreArguments,
    #[command(flatten)]
    filter: DlqFilterArguments,
}

#[derive(Debug, Args)]
struct DlqShowArguments {
    #[command(flatten)]
    target: DlqStoreArguments,
    /// The ID of the dead letter, as `tailpost dlq list` shows it.
    #[arg(value_name = "ID")]
    id: DeadLetterId,
    /// Print one JSON object with the whole value, instead of text.
    #[arg(long)]
    json: bool,
}

impl DlqCommand {
    fn store_arguments(&self) -> &DlqStoreArguments {
        match self {
            Self::List(arguments) | Self::Stats(arguments) => &arguments.target,
            Self::Show(arguments) => &arguments.target,
            Self::Replay(arguments) => &arguments.target,
            Self::Purge(arguments) => &arguments.target,
            Self::Export(arguments) => &arguments.target,
        }
    }
}

pub(super) fn run(arguments: DlqArguments) -> ExitCode {
    output::start_log(LogFormat::Text);
    let target = arguments.command.store_arguments();
    target.chosen.load_directory_and_run_command(async |mut files| {
        // Only a replay depends on the checkpoint's store, and it reports a Kafka that is away itself.
        for file in files
            .iter_mut()
            .filter(|_| matches!(arguments.command, DlqCommand::Replay(_)))
        {
            let _ = find_checkpoint_store(&mut file.pipeline, target.chosen.state_dir()).await;
        }
        let pipelines = Vec::from_iter(
            files
                .into_iter()
                .map(|file| target.with_chosen_dead_letter_store(file.pipeline)),
        );
        match Box::pin(run_subcommand(&pipelines, &arguments.command)).await {
            Ok(code) => code,
            // A closed pipe is no error: the reader, such as `head`, has read enough.
            Err(DlqError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => super::SUCCESS,
            Err(error) => {
                complain!("{}", error.diagnosis().line());
                ExitCode::from(if error.is_usage_error() {
                    super::BAD_CONFIG
                } else {
                    super::FAILURE
                })
            }
        }
    })
}

async fn run_subcommand(pipelines: &[Pipeline], command: &DlqCommand) -> Result<ExitCode, DlqError> {
    let pipeline = match (pipelines, command) {
        ([pipeline], _) => pipeline,
        ([first, ..], DlqCommand::List(_) | DlqCommand::Stats(_)) if command.store_arguments().pipeline.is_none() => {
            first
        }
        _ => return Err(DlqError::SeveralPipelines),
    };
    let open = || OpenedDeadLetters::open(pipeline, command.store_arguments());
    match command {
        DlqCommand::List(arguments) => return overview::list(pipelines, arguments).await,
        DlqCommand::Stats(arguments) => return overview::count(pipelines, arguments).await,
        DlqCommand::Show(arguments) => {
            let listed = open()?.read_by_id(arguments.id).await?;
            if arguments.json {
                print(&[formatting::to_pretty_json(&listed)?, b"\n".to_vec()].concat())?;
            } else {
                print(formatting::format_details(&listed).as_bytes())?;
            }
        }
        DlqCommand::Replay(arguments) => return replay::run(pipeline, &mut open()?, arguments).await,
        DlqCommand::Purge(arguments) => purge::run(&mut open()?, arguments).await?,
        DlqCommand::Export(arguments) => {
            for listed in open()?.select(&arguments.filter, LetterContent::Kept).await?.load() {
                print(&[formatting::to_json_line(&listed?)?, b"\n".to_vec()].concat())?;
            }
        }
    }
    Ok(super::SUCCESS)
}

fn print(text: &[u8]) -> Result<(), DlqError> {
    io::stdout().write_all(text).map_err(DlqError::Output)
}
