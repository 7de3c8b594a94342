//! `tailpost verify`: builds the records of the database's events, and looks for them in the target.
//!
//! [`past`] compares checksums, so that it can take any number of events. [`rehearsal`] compares whole records as they
//! come, so that it can explain each difference.

mod directory;
mod past;
mod rehearsal;

use std::io;
use std::process::ExitCode;

use clap::Args;
use rehearsal::RehearsalArguments;
use tailpost_config::{LoadedPipeline, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::Failure;
use tailpost_factories::checkpoint_choice::find_checkpoint_store;
use tailpost_observe::logs::LogFormat;
use tailpost_readers::scan::ScanError;
use tailpost_source::SourceError;
use tailpost_stores::checkpoints::CheckpointError;
use tailpost_stores::dead_letters::access::DeadLetterAccessError;
use tailpost_verify::{MAX_TOPICS, TEMPORARY_FILE_REMEDY};

use super::shared::event_selection::EventSelection;
use super::shared::output::{escape_control_chars, print};
use super::shared::pipeline_choice::{OnePipelineArguments, narrow_pipeline_to_sink};
use crate::cli::shared::output;

pub(super) const EXAMPLE: &str = "Example:\n  tailpost verify orders.yaml --since 2h\n  tailpost verify orders.yaml --where aggregate_id=42 --consumer-group billing\n  tailpost \
    verify orders.yaml --follow --for 10m\n\nExit codes: 0 all events have arrived; 1 events are missing or wrong; 2 the \
    options or the file are invalid; 3 tailpost cannot know; 4 nothing is lost, but events wait, also for the consumer group, or are dead letters.";

#[derive(Debug, Args)]
#[command(mut_arg("since", |since| since.required_unless_present_any(["follow", "ids", "id_file", "conditions"])))]
#[command(mut_arg("file_or_name", |file| file.help("The pipeline's file or name, or a directory of pipeline files")))]
pub(super) struct VerifyArguments {
    #[command(flatten)]
    pipeline: OnePipelineArguments,
    #[command(flatten)]
    selection: EventSelection,
    /// List all events if there are at most this many. Otherwise list this many for each kind of problem.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 20,
        conflicts_with = "follow",
        hide_short_help = true
    )]
    limit: usize,
    /// Print only the ids of the missing events that `tailpost replay --ids` can safely send.
    #[arg(long, conflicts_with_all = ["json", "follow", "show_values"])]
    missing_ids: bool,
    /// Say for each event in Kafka whether this consumer group has committed past it. tailpost neither joins the group nor
    /// changes its offsets.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["follow", "missing_ids"], value_parser = clap::builder::NonEmptyStringValueParser::new())]
    consumer_group: Option<String>,
    /// Also print keys, header values and payloads, after the masks.
    #[arg(long)]
    show_values: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    rehearsal: RehearsalArguments,
}

/// The answer of the command. Its number is the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
enum VerifyVerdict {
    Complete = 0,
    Faulty = 1,
    CannotKnow = 3,
    Pending = 4,
}

#[derive(Debug, thiserror::Error, Failure)]
enum VerifyError {
    #[error("{0}")]
    Usage(String),
    #[error("the pipeline has no checkpoint, so nothing shows what it has published")]
    #[remedy("check --state-dir, or give --follow to compare with a running Debezium")]
    NoCheckpoint,
    #[error("the pipeline is in its backfill")]
    #[remedy("verify when the backfill is complete")]
    InBackfill,
    #[error("the events go to more than {MAX_TOPICS} topics")]
    #[remedy("verify a shorter time")]
    TooManyTopics,
    #[error("cannot use a temporary file: {0}")]
    #[remedy("{TEMPORARY_FILE_REMEDY}")]
    TemporaryFile(io::Error),
    #[error("cannot listen for signals")]
    Signals(#[source] io::Error),
    #[error("cannot write to stdout")]
    Output(#[source] io::Error),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("cannot read the dead letters, whose events would look missing")]
    DeadLetters(#[from] Box<DeadLetterAccessError>),
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Target(#[from] DeliveryError),
}

pub(super) fn run(arguments: &VerifyArguments) -> ExitCode {
    output::start_log(LogFormat::Text);
    arguments.pipeline.load_directory_and_run_command(async |mut files| {
        for file in files.iter_mut().filter(|_| !arguments.rehearsal.follow) {
            if let Err(reason) = find_checkpoint_store(&mut file.pipeline, arguments.pipeline.state_dir()).await {
                complain!("error: {}", reason.line());
                return ExitCode::from(VerifyVerdict::CannotKnow as u8);
            }
        }
        match verify(arguments, &files).await {
            Ok(verdict) => ExitCode::from(verdict as u8),
            Err(error) => {
                complain!("error: {}", error.diagnosis().line());
                match error {
                    VerifyError::Usage(_) => ExitCode::from(super::BAD_CONFIG),
                    _ => ExitCode::from(VerifyVerdict::CannotKnow as u8),
                }
            }
        }
    })
}

async fn verify(arguments: &VerifyArguments, files: &[LoadedPipeline]) -> Result<VerifyVerdict, VerifyError> {
    match files {
        [file] if arguments.rehearsal.follow => {
            Box::pin(rehearsal::compare_live_with_other_relay(
                arguments,
                &choose_sink(arguments, file)?,
            ))
            .await
        }
        [file] => Box::pin(past::verify_past_time_range(arguments, file)).await,
        _ if arguments.rehearsal.follow || arguments.missing_ids => Err(VerifyError::Usage(
            "--follow and --missing-ids take one pipeline, but the directory has several".to_owned(),
        )),
        _ => Box::pin(directory::verify_each_pipeline(arguments, files)).await,
    }
}

/// The file's pipeline with only the chosen sink.
fn choose_sink(arguments: &VerifyArguments, file: &LoadedPipeline) -> Result<Pipeline, VerifyError> {
    narrow_pipeline_to_sink(file.pipeline.clone(), arguments.selection.sink.as_deref()).map_err(VerifyError::Usage)
}

/// `None` if the file has one sink, or `--sink` has chosen one.
fn describe_unverified_sinks(pipeline: &Pipeline) -> Option<String> {
    let options = Vec::from_iter(pipeline.sinks().map(|sink| format!("--sink {}", sink.id())));
    (options.len() > 1).then(|| {
        format!(
            "only sink `{}` was read: run this command once for each of {}",
            pipeline.sink.id(),
            options.join(", ")
        )
    })
}

/// Prints lines that may have an application's text.
fn print_lines(lines: &[String]) -> Result<(), VerifyError> {
    print(String::from_iter(
        lines.iter().map(|line| escape_control_chars(line) + "\n"),
    ))
    .map_err(VerifyError::Output)
}

fn print_json(report: &impl serde::Serialize) -> Result<(), VerifyError> {
    print(format!("{:#}\n", serde_json::json!(report))).map_err(VerifyError::Output)
}
