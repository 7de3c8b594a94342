//! `tailpost replay`: sends events that a pipeline has published once more, while the pipeline goes on.

mod verdict;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use jiff::{RoundMode, Timestamp, TimestampRound, Unit};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::dlq::{DlqError, parse_time_argument, read_dead_lettered_events};
use super::pipeline_choice::OnePipeline;
use super::position::PositionError;
use crate::config::syntax::quantity::format_duration;
use crate::config::syntax::url::{PORT_AS_HOST, has_port_as_host};
use crate::config::{Pipeline, SinkConfig};
use crate::model::position::{FirstRun, KeptSpan, Position};
use crate::model::report::error_text::error_chain;
use crate::model::scope::Scope;
use crate::observe::logs::{self, LogFormat};
use crate::processors::RefusedEvents;
use crate::sources::cleanup::{CleanupContext, KeptRowSet};
use crate::sources::database::{self, ReplayableLog};
use crate::sources::replay::PublishHistory;
use crate::sources::{LogEnd, SourceError, TimeRange};
use crate::supervisor::PipelineError;
use crate::supervisor::replay::{ReplayOrigin, ReplayRequest, replay};
use verdict::ReplaySummary;

const CHECKPOINT_PATIENCE: Duration = Duration::from_secs(5);
const CHECKPOINT_POLL: Duration = Duration::from_millis(200);
const KEEP_THE_LOG: &str = "PostgreSQL keeps no log of published events for this pipeline: add `replay: {keep: 24h}` to \
                            `spec`, so that later events can be replayed";

#[derive(Debug, Args)]
pub(super) struct ReplayArguments {
    #[command(flatten)]
    pipeline: OnePipeline,
    /// Replay the events from this time on. Give a time such as 2026-11-28T05:17:01Z, or an age such as 2h.
    #[arg(long, value_name = "TIME", value_parser = parse_time_argument, required_unless_present = "kept")]
    since: Option<SystemTime>,
    /// Replay the events before this time. The default is now.
    #[arg(long, value_name = "TIME", value_parser = parse_time_argument, requires = "since")]
    until: Option<SystemTime>,
    /// Replay only the events whose field has this value, such as aggregate_id=42. Can be given more than once.
    #[arg(long = "where", value_name = "FIELD=VALUE", value_parser = parse_field_condition)]
    conditions: Vec<(String, String)>,
    /// Send to this topic instead of the original target. For a sink of type http, give a URL. For RabbitMQ, give a
    /// routing key or EXCHANGE/ROUTING_KEY.
    #[arg(long, value_name = "TARGET", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Send to the sink with this id. The default is the pipeline's leading sink.
    #[arg(long, value_name = "ID")]
    sink: Option<String>,
    /// Where to find the events. The default is the log, except on PostgreSQL without `replay.keep`.
    #[arg(long, value_enum, value_name = "PLACE")]
    from: Option<ReplayFrom>,
    /// For a replay from rows: the column with a row's time. The default is the outbox processor's `columns.timestamp`,
    /// or created_at.
    #[arg(long, value_name = "NAME")]
    time_column: Option<String>,
    /// For a replay from rows: the columns that give their order. The default is the order of a backfill.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    order_by: Vec<String>,
    /// Also send the events from before the pipeline's first start, or from before it selected their table or prefix.
    #[arg(long)]
    before_start: bool,
    /// Send only the rows that the clean-up keeps, because nothing shows their delivery. Implies --from rows and
    /// --before-start. Without --since, all of them are sent.
    #[arg(long)]
    kept: bool,
    /// Only count the events.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ReplayFrom {
    /// The binlog, or the log that PostgreSQL keeps for `replay.keep`.
    Log,
    /// The rows that the outbox tables still have.
    Rows,
}

fn parse_field_condition(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(field, _)| !field.is_empty());
    let (field, value) = pair.ok_or("expected a field and a value, such as aggregate_id=42")?;
    Ok((field.to_owned(), value.to_owned()))
}

/// The default of `--until`. MariaDB's binlog and many time columns have whole seconds, so the events before a time in
/// the middle of a second would still grow in number after that time.
fn end_of_this_second() -> Result<Timestamp, String> {
    let upwards = TimestampRound::new().smallest(Unit::Second).mode(RoundMode::Ceil);
    Timestamp::now().round(upwards).map_err(|error| error.to_string())
}

#[derive(Debug, thiserror::Error)]
enum ReplayError {
    #[error("{0}")]
    Usage(String),
    #[error("the pipeline has no checkpoint, so it has published nothing: check --state-dir")]
    NoCheckpoint,
    #[error("the pipeline is in its backfill: replay when the backfill is complete")]
    InBackfill,
    #[error("the replay was stopped after {0} events")]
    Stopped(u64),
    #[error("cannot listen for signals")]
    Signals(#[source] std::io::Error),
    #[error(transparent)]
    Checkpoint(#[from] PositionError),
    #[error("cannot read the dead letters, whose events a replay must leave out")]
    DeadLetters(#[from] Box<DlqError>),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("the replay failed; some events may have been sent")]
    Pipeline(#[source] PipelineError),
    #[error("the dry run failed; no event was sent")]
    DryRun(#[source] PipelineError),
    #[error("the dry run was stopped; no event was sent")]
    DryRunStopped,
}

pub(super) fn run(arguments: &ReplayArguments) -> ExitCode {
    logs::start(LogFormat::Text);
    arguments.pipeline.run(async |pipeline| {
        let ended = Box::pin(arguments.run_replay(pipeline)).await;
        ended.unwrap_or_else(|error| {
            complain!("error: {}", error_chain(&error));
            match error {
                ReplayError::Usage(_) => ExitCode::from(super::BAD_CONFIG),
                _ => ExitCode::from(super::FAILURE),
            }
        })
    })
}

impl ReplayArguments {
    async fn run_replay(&self, whole: Pipeline) -> Result<ExitCode, ReplayError> {
        let pipeline =
            super::tail::pipeline_for_sink(whole.clone(), self.sink.as_deref()).map_err(ReplayError::Usage)?;
        if self.kept && self.sink.is_none() && !whole.further_sinks.is_empty() {
            let sinks = [&whole.sink]
                .into_iter()
                .chain(whole.further_sinks.iter().map(|further| &further.sink));
            let options: Vec<String> = sinks.map(|sink| format!("--sink {}", sink.id())).collect();
            return Err(ReplayError::Usage(format!(
                "each sink may lack the kept rows, so run this command once for each before you delete them: {}",
                options.join(", ")
            )));
        }
        let times = self.time_range().map_err(ReplayError::Usage)?;
        let place = self.choose_origin(&pipeline).map_err(ReplayError::Usage)?;
        if self.until.is_none() {
            let rest = Duration::try_from(times.until.duration_since(Timestamp::now()));
            sleep(rest.unwrap_or_default()).await;
        }
        let published = self.wait_for_checkpoint(&whole).await?;
        let refused = match self.kept {
            // No dead letter is known to restore a kept row, and `tailpost cleanup` is about to delete it.
            true => RefusedEvents::default(),
            false => read_dead_lettered_events(&whole, pipeline.sink.id(), self.pipeline.state_dir())
                .await
                .map_err(Box::new)?,
        };
        let mut verdict = ReplaySummary::new(times, self.dry_run, refused);
        let past = PublishHistory::from_checkpoint(&published, self.before_start || self.kept);
        let request = ReplayRequest {
            origin: match place {
                ReplayFrom::Rows => self.prepare_row_replay(&whole, &published, &past, &mut verdict).await?,
                ReplayFrom::Log => self.prepare_log_replay(&whole, &published, &past, &mut verdict).await?,
            },
            past,
            refused: Arc::clone(&verdict.refused),
            tally: verdict.tally.clone(),
            times,
            conditions: self.conditions.clone(),
            to: self.to.clone(),
            published,
            is_dry_run: self.dry_run,
        };
        let stop = CancellationToken::new();
        let signals = super::run::stop_on_signals(stop.clone()).map_err(ReplayError::Signals)?;
        let totals = replay(pipeline, request, stop.clone()).await;
        signals.abort();
        let failed = if self.dry_run {
            ReplayError::DryRun
        } else {
            ReplayError::Pipeline
        };
        match totals.map_err(failed)? {
            _ if stop.is_cancelled() && self.dry_run => Err(ReplayError::DryRunStopped),
            totals if stop.is_cancelled() || totals.in_flight() > 0 => Err(ReplayError::Stopped(totals.published)),
            totals => Ok(verdict.print_summary(&totals)),
        }
    }

    /// Reports the patterns that the pipeline had within the range, and that the file lacks.
    fn report_events_no_longer_selected(&self, dropped: &Scope, verdict: &mut ReplaySummary) {
        let text = format!(
            "the pipeline has also published {dropped} after --since, and this file does not select those events: replay \
             with a copy of the file that selects them too"
        );
        match self.from {
            _ if dropped.is_empty() => {}
            Some(_) => complain!("note: {text}"),
            None => verdict.add_failure(format!("{text}. Give --from log if the other events are enough")),
        }
    }

    /// Reads the checkpoint. It follows the delivery by a moment, so this waits a little for it to reach the present.
    async fn wait_for_checkpoint(&self, pipeline: &Pipeline) -> Result<Position, ReplayError> {
        let (end, deadline) = (
            LogEnd::query_current(&pipeline.source).await?,
            Instant::now() + CHECKPOINT_PATIENCE,
        );
        loop {
            let saved = super::position::peek_checkpoint(pipeline, self.pipeline.state_dir()).await?;
            let saved = saved.ok_or(ReplayError::NoCheckpoint)?;
            if end.is_reached_at(&saved) == Some(true) || Instant::now() >= deadline {
                return match saved.backfill() {
                    Some(_) => Err(ReplayError::InBackfill),
                    None => Ok(saved),
                };
            }
            sleep(CHECKPOINT_POLL).await;
        }
    }

    fn time_range(&self) -> Result<TimeRange, String> {
        let time = |time: SystemTime| Timestamp::try_from(time).map_err(|error| error.to_string());
        let (since, until) = (
            time(self.since.unwrap_or(UNIX_EPOCH))?,
            self.until.map_or_else(end_of_this_second, time)?,
        );
        if since >= until {
            return Err(format!(
                "--since is {since:.0}, expected a time before --until, which is {until:.0}"
            ));
        }
        let since = self.since.map(|_| since.max(Timestamp::UNIX_EPOCH));
        Ok(TimeRange { since, until })
    }

    /// Chooses where to find the events, and refuses options that do not fit the pipeline.
    fn choose_origin(&self, pipeline: &Pipeline) -> Result<ReplayFrom, String> {
        let has_log = database::keeps_log_before_checkpoint(&pipeline.source);
        let is_url = |to: &String| to.starts_with("http://") || to.starts_with("https://");
        let place = self.from.unwrap_or(if has_log && !self.kept {
            ReplayFrom::Log
        } else {
            ReplayFrom::Rows
        });
        let text = match place {
            ReplayFrom::Log if !has_log => KEEP_THE_LOG,
            ReplayFrom::Rows if !pipeline.source.selects_outbox_tables() && !has_log => KEEP_THE_LOG,
            ReplayFrom::Rows if !pipeline.source.selects_outbox_tables() => {
                "--from rows needs an outbox table, and the source has none: replay from the log"
            }
            ReplayFrom::Log if self.time_column.is_some() || !self.order_by.is_empty() || self.kept => {
                "--time-column, --order-by and --kept have no effect on the log: give --from rows"
            }
            _ if self.kept && pipeline.cleanup.is_none() => {
                "--kept needs `cleanup` in the pipeline file: give --from rows instead"
            }
            _ if matches!(pipeline.sink, SinkConfig::Http(_)) && !self.to.iter().all(is_url) => {
                "--to must be a URL, because the sink has the type `http`"
            }
            _ if self.to.as_deref().is_some_and(has_port_as_host) => PORT_AS_HOST,
            place => return Ok(place),
        };
        Err(text.to_owned())
    }

    /// Prepares a replay from rows, and notes which of the wanted events it cannot reach.
    async fn prepare_row_replay(
        &self,
        pipeline: &Pipeline,
        published: &Position,
        past: &PublishHistory,
        verdict: &mut ReplaySummary,
    ) -> Result<ReplayOrigin, ReplayError> {
        let (source, mut kept) = (&pipeline.source, None);
        let context = CleanupContext::new(
            pipeline,
            self.pipeline.state_dir(),
            &crate::supervisor::new_pipeline_status(pipeline),
        );
        if let Some((context, keeping)) = context.filter(|_| self.kept) {
            let _keeping = AbortOnDropHandle::new(tokio::spawn(keeping));
            kept = Some(Arc::new(KeptRowSet::read(context).await?));
            if self.since.is_some() {
                complain!("note: kept rows from before --since are not sent, but `tailpost cleanup` deletes those too");
            }
        } else if let Some(cleanup) = &pipeline.cleanup {
            let (now_us, earlier) = (
                Timestamp::now().as_microsecond(),
                published.read_by().and_then(|read_by| read_by.uncleaned),
            );
            let begins_us = KeptSpan::with_retention(earlier, cleanup.after, now_us).kept_since_us(now_us);
            let cause = format!(
                "the clean-up deletes older rows (`cleanup.after` is {}). Give --kept for the rows that were never delivered",
                format_duration(cleanup.after)
            );
            verdict.check_range_start(
                begins_us,
                past.first_run_as_lower_bound().map(FirstRun::row_time_lower_bound_us),
                &cause,
            );
        } else if past.run.started_us == 0 || past.run.is_at_outbox_limit() {
            complain!("note: only the rows that the tables still have are replayed");
        }
        if database::selects_log_messages(source) || source.selects_tables() {
            let text = "only the rows of outbox tables are replayed, and no messages or other changes";
            match self.from.is_some() || self.kept {
                true => complain!("note: {text}"),
                false => verdict.add_failure(format!(
                    "{text}: {KEEP_THE_LOG}. Give --from rows if the rows are enough"
                )),
            }
        }
        let order_by = match (&pipeline.backfill, self.order_by.is_empty()) {
            (Some(backfill), true) if backfill.tables.is_empty() => backfill.order_by.clone(),
            _ => self.order_by.clone(),
        };
        Ok(ReplayOrigin::Rows {
            time_column: self.time_column.clone(),
            order_by,
            kept,
        })
    }

    /// Finds the start in the log, and notes which of the wanted events lie before it.
    async fn prepare_log_replay(
        &self,
        pipeline: &Pipeline,
        published: &Position,
        past: &PublishHistory,
        verdict: &mut ReplaySummary,
    ) -> Result<ReplayOrigin, ReplayError> {
        let since = self.since.unwrap_or(UNIX_EPOCH);
        let ReplayableLog {
            start,
            begins_us,
            cause,
        } = database::find_replayable_log(&pipeline.source, since, published, &past.run).await?;
        let remedy = if pipeline.source.selects_outbox_tables() {
            ". Give --from rows for the rows that the tables still have"
        } else {
            ""
        };
        verdict.check_range_start(
            begins_us,
            past.first_run_as_lower_bound()
                .map(FirstRun::commit_time_lower_bound_us),
            &(cause + remedy),
        );
        let dropped = past.selections.patterns_dropped_after(verdict.since_us());
        self.report_events_no_longer_selected(&dropped.difference(&pipeline.source.selection_patterns()), verdict);
        let run = Some(&past.run).filter(|run| run.started_us > 0 || run.backfilled_us.is_some());
        let has_backfilled = run
            .map(|run| verdict.overlaps_requested_range(run.row_time_lower_bound_us(), run.backfilled_us.unwrap_or(0)));
        if has_backfilled.unwrap_or(pipeline.backfill.is_some()) {
            let text = "the log does not have the rows of a backfill; --from rows replays those too";
            match self.from.is_none() && has_backfilled.is_some() {
                true => verdict.add_failure(format!("{text}. Give --from log if the log is enough")),
                false => complain!("note: {text}"),
            }
        }
        Ok(ReplayOrigin::Log(start))
    }
}
