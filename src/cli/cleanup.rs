//! `tailpost cleanup`: counts or deletes the old outbox rows that the pipeline's cleanup keeps.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;
use tailpost_config::{LoadedPipeline, Pipeline};
use tailpost_core::position::Checkpoint;
use tailpost_core::report::plural::{agree, count_of};
use tailpost_core::report::{Failure, diagnosis};
use tailpost_delivered_rows::{CleanupContext, ManualCleanup, ReplayedRowsError, ReplayedSink, UnsentRowCounts};
use tailpost_factories::sources;
use tailpost_facts::PipelineHandles;
use tailpost_observe::logs::LogFormat;
use tailpost_readers::unpublished;
use tailpost_source::SourceError;
use tailpost_stores::checkpoints::{CheckpointError, read_saved_position};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::shared::output::{print_and_report_write_error, print_json};
use super::shared::pipeline_choice::OnePipelineArguments;
use super::shared::progress::ProgressBar;
use super::shared::signals::stop_on_signals;
use crate::cli::shared::output;

#[derive(Debug, Args)]
pub(super) struct CleanupArguments {
    #[command(flatten)]
    pipeline: OnePipelineArguments,
    /// Only this outbox table. Can be given more than once.
    #[arg(long = "table", value_name = "SCHEMA.TABLE")]
    tables: Vec<String>,
    /// Only count the rows. This is the default.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Delete the rows that a replay has sent, or has found in the target.
    #[arg(long)]
    yes: bool,
    /// Also take all other old rows, even those that a filter has dropped. Their events are lost unless the sinks have
    /// them.
    #[arg(long)]
    also_unsent: bool,
    /// Print one JSON document instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error, Failure)]
enum CleanupError {
    #[error(
        "the pipeline file has no `cleanup`, which says how long rows are kept: add `cleanup: {{after: 1h}}` to `spec`"
    )]
    NoCleanup,
    #[error("`{0}` is no outbox table of the pipeline: give --table a name such as public.outbox")]
    NoTable(String),
    #[error("the pipeline has no checkpoint, so it may still publish the rows: check --state-dir")]
    NoCheckpoint,
    #[error("the pipeline is in its backfill, which needs the rows: try again when the backfill is complete")]
    InBackfill,
    #[error(
        "`{0}` is new to the pipeline, which may still publish its rows: let the pipeline run with this file first"
    )]
    NewTable(String),
    #[error(
        "the pipeline last ran with other brokers or topics than this file has, so the file's topics may lack the \
         events of the rows to delete"
    )]
    #[remedy("give the pipeline's own file, or let it run with this file first")]
    OtherDestinations,
    #[error(
        "cannot find the rows that the pipeline has still to publish, so nothing is deleted; start the pipeline first"
    )]
    Log(#[source] SourceError),
    #[error("cannot listen for signals")]
    Signals(#[source] std::io::Error),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    ReplayedRows(#[from] ReplayedRowsError),
}

pub(super) fn run(arguments: &CleanupArguments) -> ExitCode {
    output::start_log(LogFormat::Text);
    arguments.pipeline.load_file_and_run_command(async |file| {
        let ended = Box::pin(arguments.run_cleanup(&file)).await;
        ended.unwrap_or_else(|error| {
            complain!("error: {}", error.diagnosis().line());
            ExitCode::from(match error {
                CleanupError::NoCleanup | CleanupError::NoTable(_) => super::BAD_CONFIG,
                _ => super::FAILURE,
            })
        })
    })
}

impl CleanupArguments {
    async fn run_cleanup(&self, file: &LoadedPipeline) -> Result<ExitCode, CleanupError> {
        let pipeline = &file.pipeline;
        let (context, keeping) = sources::cleanup_of(
            pipeline,
            self.pipeline.state_dir(),
            &PipelineHandles::unobserved(pipeline),
        )
        .ok_or(CleanupError::NoCleanup)?;
        let _keeping = AbortOnDropHandle::new(tokio::spawn(keeping));
        let checkpoint = self.read_checkpoint(pipeline).await?;
        let is_wanted = |name: &str| self.tables.is_empty() || self.tables.iter().any(|table| table == name);
        let mut bar = ProgressBar::new("old rows read");
        let mut manual_cleanup =
            ManualCleanup::scan_old_rows(context.clone(), is_wanted, move |rows| bar.update(rows, None)).await?;
        if let Some(unknown) = self.tables.iter().find(|table| !manual_cleanup.has_table(table)) {
            return Err(CleanupError::NoTable(unknown.clone()));
        }
        if let Some(table) = manual_cleanup.find_table_that_may_need_backfill(&checkpoint) {
            return Err(CleanupError::NewTable(table.to_owned()));
        }
        if !self.also_unsent && !pipeline.has_same_targets_as_last_run(&checkpoint) {
            return Err(CleanupError::OtherDestinations);
        }
        unpublished::read_batches_to_log_end(pipeline, checkpoint, |batch| {
            manual_cleanup.exclude_batch_rows_from_deletion(&batch)
        })
        .await
        .map_err(CleanupError::Log)?;
        let counts = manual_cleanup.count_unnoted_rows().await?;
        for (table, rows) in &counts {
            self.print_unless_json(format!(
                "{table}: {rows} {have} no record of {their} delivery\n",
                rows = count_of(rows, "old rows"),
                have = agree(rows, "has", "have"),
                their = agree(rows, "its", "their")
            ));
        }
        let unsent = self.count_and_warn_of_unsent_rows(&mut manual_cleanup, context).await?;
        let filtered = unsent.filtered;
        let unsent = unsent.for_any_sink;
        let kept = if self.also_unsent { 0 } else { unsent };
        if kept > 0 && filtered > 0 {
            self.print_unless_json(format!(
                "{rows} {stay}, because a filter has dropped {them}\n",
                rows = count_of(filtered, "rows"),
                stay = agree(filtered, "stays", "stay"),
                them = agree(filtered, "it", "them")
            ));
        }
        let rows = counts.iter().map(|(_, rows)| rows).sum::<u64>() - kept;
        let mut code = if self.yes && kept > filtered {
            ExitCode::from(super::FAILURE)
        } else {
            super::SUCCESS
        };
        let mut deleted = 0;
        if self.dry_run || !self.yes {
            let advice = if rows > 0 {
                ": add --yes to do so. Their events are lost unless the target has them in a readable form"
            } else {
                ""
            };
            self.print_unless_json(format!("would delete {rows}{advice}\n", rows = count_of(rows, "rows")));
        } else {
            let mut bar = ProgressBar::new("rows deleted");
            let show_progress = move |count| bar.update(count, Some(count as f64 / rows as f64));
            let stop = CancellationToken::new();
            let _signals = AbortOnDropHandle::new(stop_on_signals(stop.clone()).map_err(CleanupError::Signals)?);
            deleted = manual_cleanup.delete_scanned_old_rows(&stop, show_progress).await?;
            self.print_unless_json(format!("deleted {rows}\n", rows = count_of(deleted, "rows")));
            if deleted < rows {
                let cause = if stop.is_cancelled() {
                    "not reached before the stop"
                } else {
                    "locked, changed or already gone"
                };
                complain!(
                    "error: {rows} {were} {cause}: run the command again",
                    rows = count_of(rows - deleted, "rows"),
                    were = agree(rows - deleted, "was", "were")
                );
                code = ExitCode::from(super::FAILURE);
            }
        }
        manual_cleanup.close().await;
        if self.json {
            let tables = Vec::from_iter(counts.iter().map(|(table, rows)| json!({"table": table, "rows": rows})));
            print_json(
                &json!({"dry_run": !self.yes, "tables": tables, "rows": rows, "unsent": unsent, "deleted": deleted}),
            );
        }
        Ok(code)
    }

    async fn count_and_warn_of_unsent_rows(
        &self,
        cleanup: &mut ManualCleanup,
        mut context: CleanupContext,
    ) -> Result<UnsentRowCounts, CleanupError> {
        let mut sinks = context.replayed.read_sinks()?;
        context.confirm_schemas_of_replays(&mut sinks).await?;
        let replay = self.pipeline.format_tailpost_command("replay");
        let unsent = cleanup.count_rows_not_replayed(&context.replayed, &sinks, !self.also_unsent)?;
        for (ReplayedSink { id, .. }, count) in sinks.iter().zip(&unsent.by_sink).filter(|(_, count)| **count > 0) {
            complain!(
                "{}",
                diagnosis!(
                    "warning: nothing shows that sink `{id}` has {rows}",
                    rows = count_of(count, "rows")
                )
                .with_remedy(format!(
                    "run `{replay} --kept --sink {id}`, which sends those that it does not find there. Only \
                     --also-unsent deletes them without that, and loses those that the sink lacks"
                ))
                .line()
            );
        }
        Ok(unsent)
    }

    fn print_unless_json(&self, text: String) {
        if !self.json {
            print_and_report_write_error(text);
        }
    }

    async fn read_checkpoint(&self, pipeline: &Pipeline) -> Result<Checkpoint, CleanupError> {
        match read_saved_position(pipeline, self.pipeline.state_dir()).await? {
            None => Err(CleanupError::NoCheckpoint),
            Some(saved) if saved.backfill_position().is_some() => Err(CleanupError::InBackfill),
            Some(saved) => Ok(saved),
        }
    }
}
