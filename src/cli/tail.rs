//! `tailpost tail`: prints the records that a pipeline would publish, without sending them to its sinks.

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use tailpost_config::Pipeline;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_factories::checkpoint_choice::find_checkpoint_store;
use tailpost_observe::logs::LogFormat;
use tailpost_readers::tail;
use tailpost_stores::checkpoints::read_saved_position;
use tokio_util::sync::CancellationToken;

use super::shared::pipeline_choice::{OnePipelineArguments, narrow_pipeline_to_sink};
use super::shared::signals::stop_on_signals;
use crate::cli::shared::output;

#[derive(Debug, Args)]
pub(super) struct TailArguments {
    #[command(flatten)]
    pipeline: OnePipelineArguments,
    /// Show the records for the sink with this id. The default is the pipeline's leading sink.
    #[arg(long, value_name = "ID")]
    sink: Option<String>,
    /// Print the events from the checkpoint to the end of the log, and exit. An event that a processor refuses is printed
    /// as a dead letter, with its content and its error. The target is not asked. Nothing is stored.
    #[arg(long)]
    pending: bool,
}

pub(super) fn run(arguments: &TailArguments) -> ExitCode {
    output::start_log(LogFormat::Text);
    let mut whole = match arguments.pipeline.load() {
        Ok(file) => file.pipeline,
        Err(code) => return code,
    };
    let pipeline = match narrow_pipeline_to_sink(whole.clone(), arguments.sink.as_deref()) {
        Ok(pipeline) => pipeline,
        Err(text) => {
            complain!("error: {text}");
            return ExitCode::from(super::BAD_CONFIG);
        }
    };
    let runtime = match super::create_runtime() {
        Ok(runtime) => runtime,
        Err(code) => return code,
    };
    let closed = CancellationToken::new();
    let ended = runtime.block_on(async {
        let checkpoint = if arguments.pending {
            find_checkpoint_store(&mut whole, arguments.pipeline.state_dir()).await?;
            if !whole.uses_default_checkpoint_topic() {
                arguments.pipeline.report_missing_state_folder();
            }
            Some(read_log_checkpoint(&whole, arguments.pipeline.state_dir()).await?)
        } else {
            None
        };
        let stop = CancellationToken::new();
        let signals =
            stop_on_signals(stop.clone()).map_err(|error| diagnosis!("cannot listen for signals: {error}"))?;
        let tailed = match checkpoint {
            Some(checkpoint) => {
                Box::pin(tail::print_pending_events(
                    pipeline,
                    checkpoint,
                    stop.clone(),
                    closed.clone(),
                ))
                .await
            }
            None => Box::pin(tail::print_new_events(pipeline, stop.clone(), closed.clone())).await,
        };
        if arguments.pending && tailed.is_ok() {
            if stop.is_cancelled() {
                return Err("the command was stopped, so more events may be pending".into());
            }
            complain!("note: the events were only printed: no record was sent, and no dead letter was stored");
            complain!("note: an event that only the target refuses, such as for its size, looks like any other");
        }
        signals.abort();
        tailed.map_err(|error| error.diagnosis())
    });
    super::end_runtime(runtime);
    match ended {
        Ok(()) => super::SUCCESS,
        Err(_) if closed.is_cancelled() => super::SUCCESS,
        Err(error) => {
            complain!("error: {}", error.line());
            ExitCode::from(super::FAILURE)
        }
    }
}

async fn read_log_checkpoint(pipeline: &Pipeline, state_dir: &Path) -> Result<Checkpoint, Diagnosis> {
    let saved = read_saved_position(pipeline, state_dir).await;
    match saved.map_err(|error| error.diagnosis())? {
        None => Err("the pipeline has no checkpoint: check --state-dir".into()),
        Some(saved) if saved.backfill_position().is_some() => Err(diagnosis!(
            "the pipeline is in its backfill, so its next events are rows of a table: {saved}"
        )),
        Some(saved) => Ok(saved),
    }
}
