//! `tailpost position`: shows a pipeline's checkpoint, moves it to another store, or sets it by hand.
//!
//! `show` and `export` only read, so the pipeline may be running. `import` and `set` first shut out all other writers,
//! with the file's lock or with the Kafka transactional id.

mod checkpoint_store;
mod debezium;
mod error;
mod set;
mod show;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use checkpoint_store::{CheckpointChange, PipelineCheckpoint, SavedCheckpoint};
use clap::{Args, Subcommand, ValueEnum};
use error::PositionError;
use set::PositionSetArguments;
use tailpost_config::Pipeline;
use tailpost_core::position::{Checkpoint, Position};
use tailpost_core::report::Failure;
use tailpost_factories::sources;
use tailpost_observe::logs::LogFormat;
use tailpost_stores::checkpoints::{CheckpointError, CheckpointLocation, Document};

use super::shared::new_file::write_new_file;
use super::shared::output;
use super::shared::pipeline_choice::OnePipelineArguments;

/// The size limit for an imported checkpoint. A typical one has a few hundred bytes, or some kilobytes with a large
/// GTID set.
const MAX_DOCUMENT_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Debug, Args)]
pub(super) struct PositionArguments {
    #[command(subcommand)]
    command: PositionCommand,
}

#[derive(Debug, Subcommand)]
enum PositionCommand {
    /// Show the saved position. The pipeline may be running.
    #[command(
        after_help = "Example:\n  tailpost position show pipelines/orders-postgres.yaml --state-dir /var/lib/tailpost"
    )]
    Show(PositionShowArguments),
    /// Write the saved position as JSON for `import`.
    #[command(
        after_help = "Example:\n  tailpost position export pipelines/orders-postgres.yaml --output position.json"
    )]
    Export(PositionExportArguments),
    /// Save an exported position, or that of a checkpoint file, as the checkpoint. Stop the pipeline first.
    #[command(
        after_help = "Example:\n  tailpost position import pipelines/orders-postgres.yaml --from data/orders.json\n  \
             tailpost position import pipelines/shop-mysql.yaml --debezium --from offset.json\n\nAn import into Kafka \
             renames the pipeline's checkpoint file in the state directory (suffix .moved), because `tailpost run` \
             refuses to start with two checkpoints."
    )]
    Import(ImportArguments),
    /// Set the position by hand, which skips or duplicates the events between the old and the new position. Stop the
    /// pipeline first.
    #[command(
        after_help = "Example:\n  tailpost position set pipelines/orders-postgres.yaml --lsn 16/B374D848 --accept-gap\n  \
             tailpost position set pipelines/shop-mysql.yaml --gtid 3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5 \
             --accept-gap\n\nThe command connects to the database server, to check that its log contains the \
             position and to read the server's identity."
    )]
    Set(PositionSetArguments),
}

/// The arguments that select a pipeline and its checkpoint store.
#[derive(Debug, Args)]
struct CheckpointArguments {
    #[command(flatten)]
    pipeline: OnePipelineArguments,
    /// Use this checkpoint store instead of the store in the pipeline file.
    #[arg(long, value_enum)]
    store: Option<StoreKind>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum StoreKind {
    File,
    Kafka,
}

#[derive(Debug, Args)]
struct PositionShowArguments {
    #[command(flatten)]
    target: CheckpointArguments,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct PositionExportArguments {
    #[command(flatten)]
    target: CheckpointArguments,
    /// Write to this new file instead of stdout.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct ImportArguments {
    #[command(flatten)]
    target: CheckpointArguments,
    /// Read this file instead of stdin.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Import the position even if it belongs to another pipeline or source, for example after a rename.
    #[arg(long)]
    as_this: bool,
    /// Read the offset of a Debezium connector for MySQL or MariaDB. The server's binlog must contain it.
    #[arg(long)]
    debezium: bool,
    /// Discard a different saved position: in the store, or in the checkpoint file that an import into Kafka renames.
    #[arg(long)]
    replace: bool,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: PositionArguments) -> ExitCode {
    output::start_log(LogFormat::Text);
    let target = match &arguments.command {
        PositionCommand::Show(arguments) => &arguments.target,
        PositionCommand::Export(arguments) => &arguments.target,
        PositionCommand::Import(arguments) => &arguments.target,
        PositionCommand::Set(arguments) => &arguments.target,
    };
    target.pipeline.load_pipeline_and_run_command(async |pipeline| {
        match run_subcommand(&pipeline, target, &arguments.command).await {
            Ok(()) => super::SUCCESS,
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

async fn run_subcommand(
    pipeline: &Pipeline,
    target: &CheckpointArguments,
    command: &PositionCommand,
) -> Result<(), PositionError> {
    let stored = PipelineCheckpoint::new(pipeline, target)?;
    match command {
        PositionCommand::Show(arguments) => show::run(&stored, arguments.json).await,
        PositionCommand::Export(arguments) => export_checkpoint(&stored, arguments.output.as_deref()).await,
        PositionCommand::Import(arguments) => Box::pin(import_checkpoint(&stored, arguments)).await,
        PositionCommand::Set(arguments) => Box::pin(set::run(&stored, arguments)).await,
    }
}

async fn export_checkpoint(stored: &PipelineCheckpoint<'_>, file: Option<&Path>) -> Result<(), PositionError> {
    let Some(position) = stored.peek_position().await? else {
        return Err(stored.nothing_saved_error());
    };
    let text = stored
        .checkpoint_document(&position)
        .to_pretty_json()
        .map_err(PositionError::Json)?;
    match file {
        Some(file) => Ok(write_new_file(file, &String::from_utf8_lossy(&text))?),
        None => output::print(&text).map_err(PositionError::Output),
    }
}

impl ImportArguments {
    fn input_name(&self) -> String {
        self.from
            .as_ref()
            .map_or_else(|| "stdin".to_owned(), |file| format!("`{}`", file.display()))
    }

    fn read_input(&self) -> io::Result<Vec<u8>> {
        let input: Box<dyn Read> = match &self.from {
            Some(file) => Box::new(File::open(file)?),
            None => Box::new(io::stdin()),
        };
        let mut text = Vec::new();
        input.take(MAX_DOCUMENT_BYTES + 1).read_to_end(&mut text)?;
        if text.len() as u64 > MAX_DOCUMENT_BYTES {
            let limit = MAX_DOCUMENT_BYTES >> 20;
            return Err(io::Error::other(format!(
                "it is larger than {limit} MiB, expected one checkpoint"
            )));
        }
        Ok(text)
    }
}

async fn import_checkpoint(stored: &PipelineCheckpoint<'_>, arguments: &ImportArguments) -> Result<(), PositionError> {
    let text = arguments
        .read_input()
        .map_err(|error| PositionError::Input(arguments.input_name(), error))?;
    let position = if arguments.debezium {
        Checkpoint::without_history(resolve_debezium_offset(stored.pipeline, &text, arguments.as_this).await?)
    } else {
        parse_exported_position(stored.pipeline, &text, arguments)?
    };
    let free = |saved: &SavedCheckpoint, place: String| {
        if arguments.replace || saved.is_empty_or_equal(&position) {
            Ok(())
        } else {
            Err(PositionError::Occupied {
                place,
                saved: saved.to_string(),
            })
        }
    };
    // Keep the checkpoint file locked until the import ends, so that no running pipeline saves to it meanwhile.
    let mut leftover = match stored.location() {
        CheckpointLocation::File => None,
        CheckpointLocation::Topic(..) | CheckpointLocation::Shared(_) => stored.open_checkpoint_file_if_exists()?,
    };
    if let Some(file) = &mut leftover {
        // The checkpoint file may have advanced since the export.
        free(&SavedCheckpoint::load(file).await?, stored.describe_checkpoint_file())?;
    }
    // Look first, because opening a shared store shuts out a running pipeline.
    if !matches!(stored.location(), CheckpointLocation::File)
        && !arguments.replace
        && let Ok(Some(saved)) = stored.peek_position().await
    {
        free(&SavedCheckpoint::Position(Box::new(saved)), stored.describe_store())?;
    }
    let chosen = |saved: &SavedCheckpoint| {
        free(saved, stored.describe_store()).map(|()| saved.preserve_delete_unpublished_flag(position.clone()))
    };
    let (saved, position) = stored.replace_position(chosen, CheckpointChange::Import).await?;
    print_checkpoint_change(stored, &saved, &position, arguments.json)?;
    if matches!(&saved, SavedCheckpoint::Position(before) if **before == position) {
        complain!(
            "note: {} had this position already, so nothing has moved. To move it to another store, first name that \
             store in `spec.checkpoint` of the pipeline file",
            stored.describe_store()
        );
    }
    if let Some(path) = leftover
        .map(|file| file.rename_with_moved_suffix())
        .transpose()
        .map_err(CheckpointError::from)?
    {
        let said = format!("the old checkpoint file was renamed to {}", path.display());
        if arguments.json {
            complain!("note: {said}");
        } else {
            output::print(said + "\n").map_err(PositionError::Output)?;
        }
    }
    Ok(())
}

/// Converts a Debezium connector's offset to a position. This needs the database server, which supplies the missing
/// parts.
async fn resolve_debezium_offset(pipeline: &Pipeline, text: &[u8], as_this: bool) -> Result<Position, PositionError> {
    if pipeline.source.server_keeps_position() {
        return Err(debezium::OffsetError::Postgres.into());
    }
    let start = debezium::parse_start_position(text, pipeline.source.id(), as_this)?;
    Ok(sources::of(&pipeline.source).resolve_position(start).await?)
}

/// Reads the position from an exported checkpoint, and checks that it fits this pipeline.
fn parse_exported_position(
    pipeline: &Pipeline,
    text: &[u8],
    arguments: &ImportArguments,
) -> Result<Checkpoint, PositionError> {
    let document = Document::parse(text).map_err(|error| PositionError::Document(arguments.input_name(), error))?;
    let name = |pipeline: &str, source: &str| format!("pipeline `{pipeline}` with source `{source}`");
    let found = name(&document.pipeline, &document.source);
    let expected = name(&pipeline.name, pipeline.source.id());
    if found != expected && !arguments.as_this {
        return Err(PositionError::Foreign { found, expected });
    }
    sources::of(&pipeline.source).require_own_position(&document.position)?;
    Ok(document.position)
}

/// Prints the previous and the new position or selection.
fn print_checkpoint_change(
    stored: &PipelineCheckpoint<'_>,
    before: &impl Display,
    now: &impl Display,
    as_json: bool,
) -> Result<(), PositionError> {
    let name = &stored.pipeline.name;
    let place = stored.describe_store();
    if as_json {
        let before = before.to_string();
        let now = now.to_string();
        output::print_json(&serde_json::json!({"pipeline": name, "store": place, "before": before, "now": now}));
        return Ok(());
    }
    let said = format!("saved the checkpoint of pipeline `{name}` in {place}\nbefore: {before}\nnow: {now}\n");
    output::print(said).map_err(PositionError::Output)
}
