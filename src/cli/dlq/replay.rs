//! `tailpost dlq replay`: sends dead letters again.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tailpost_config::syntax::quantity::{DURATION, parse_duration};
use tailpost_config::{Pipeline, SinkConfig};
use tailpost_core::report::diagnosis;
use tailpost_stores::dead_letters::{DeadLetterId, ListedDeadLetter, SelectedLetters};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::DlqStoreArguments;
use super::error::DlqError;
use super::filter::{DlqFilterArguments, YesNo};
use super::letter_store::{LetterContent, OpenedDeadLetters};
use super::replayer::{DeadLetterReplayer, ReplayCounts};
use crate::cli;
use crate::cli::shared::output;
use crate::cli::shared::replay_marks::mark_replayed_rows;
use crate::cli::shared::signals::stop_on_signals;

#[derive(Debug, Args)]
pub(super) struct DlqReplayArguments {
    #[command(flatten)]
    pub(super) target: DlqStoreArguments,
    /// The ID of one dead letter, as `tailpost dlq list` shows it.
    #[arg(value_name = "ID", conflicts_with = "all")]
    pub(super) id: Option<DeadLetterId>,
    /// Replay all dead letters of the pipeline.
    #[arg(long)]
    all: bool,
    /// Send to this topic instead of the original target. For a sink of type http, give a URL. For
    /// RabbitMQ, give a routing key or EXCHANGE/ROUTING_KEY.
    #[arg(long, value_name = "TARGET")]
    pub(super) to: Option<String>,
    /// For an event that never became a record, send the whole stored message or row, without running the processors.
    /// The sink's encoding is not applied.
    #[arg(long, requires = "to", hide_short_help = true)]
    pub(super) as_is: bool,
    /// Whether the mask rules of the pipeline file were already applied. Only for dead letters from earlier versions of
    /// tailpost, which do not record this, and for records that are older than a rule.
    #[arg(
        long,
        value_name = "YES|NO",
        hide_possible_values = true,
        conflicts_with = "as_is",
        hide_short_help = true
    )]
    pub(super) masked: Option<YesNo>,
    /// Add a header, or replace the header with this name. Can be given more than once.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_header_argument, hide_short_help = true)]
    pub(super) set_header: Vec<(String, String)>,
    /// Send at most this many dead letters per second.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000), hide_short_help = true)]
    pub(super) rate: Option<u32>,
    /// How long the target may take for its next answer.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_timeout, hide_short_help = true)]
    pub(super) timeout: Duration,
    /// URL of the OpenTelemetry collector for dispatch records, if `spec.dispatches` has type otlp and no endpoint. The
    /// default is OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL", hide_short_help = true)]
    pub(super) otlp: Option<String>,
    /// Also send dead letters that an earlier replay has already published.
    #[arg(long, hide_short_help = true)]
    pub(super) again: bool,
    /// Send an event even if it erases a newer record of its key in a compacted topic.
    #[arg(long, hide_short_help = true)]
    pub(super) overwrite: bool,
    /// Only show which dead letters would be sent.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Print the counts as one JSON document, and the line for each dead letter on stderr.
    #[arg(long)]
    pub(super) json: bool,
    // Keep this field last: its help heading would also apply to any options after it.
    #[command(flatten)]
    filter: DlqFilterArguments,
}

/// The error for an invalid value of `--set-header` or `--timeout`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum ParseValueError {
    #[error("expected NAME=VALUE")]
    Header,
    #[error("expected {DURATION}, greater than 0")]
    Duration,
}

fn parse_header_argument(text: &str) -> Result<(String, String), ParseValueError> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    parts
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or(ParseValueError::Header)
}

fn parse_timeout(text: &str) -> Result<Duration, ParseValueError> {
    parse_duration(text)
        .filter(|duration| !duration.is_zero())
        .ok_or(ParseValueError::Duration)
}

pub(super) async fn run(
    pipeline: &Pipeline,
    stored: &mut OpenedDeadLetters<'_>,
    arguments: &DlqReplayArguments,
) -> Result<ExitCode, DlqError> {
    let is_http = |sink: &SinkConfig| matches!(sink, SinkConfig::Http(_));
    if let Some(to) = &arguments.to
        && pipeline.sinks().all(is_http)
        && !["http://", "https://"].iter().any(|scheme| to.starts_with(scheme))
    {
        return Err(DlqError::NoUrl { to: to.clone() });
    }
    let (named, mut selected) = match arguments.id {
        Some(id) => (Some(read_named_dead_letter(stored, id, arguments).await?), None),
        None => (None, Some(select_dead_letters(stored, arguments).await?)),
    };
    let sink_ids = selected.iter().flat_map(|selected| &selected.sinks);
    let sink_ids = BTreeSet::from_iter(sink_ids.chain(named.iter().map(|listed| &listed.letter.sink)).cloned());
    if !sink_ids.is_empty() && !pipeline.further_sinks.is_empty() && arguments.filter.sink.is_none() {
        let ids = Vec::from_iter(sink_ids.iter().map(String::as_str)).join(", ");
        complain!("warning: each dead letter goes to its own sink, also with --to; --sink chooses one of: {ids}");
    }
    if arguments.as_is
        && pipeline
            .sinks()
            .any(|sink| sink_ids.contains(sink.id()) && sink.encoding().is_set())
    {
        complain!(
            "warning: --as-is leaves out the sink's encoding, so a consumer that expects a schema id cannot read the records"
        );
    }
    let stop = CancellationToken::new();
    let mut replayer = DeadLetterReplayer::new(pipeline, stored, arguments, &stop)?;
    let _signals = AbortOnDropHandle::new(stop_on_signals(stop).map_err(DlqError::Signals)?);
    let count = selected.as_ref().map_or(1, SelectedLetters::count);
    let letters = named
        .map(Ok)
        .into_iter()
        .chain(selected.iter_mut().flat_map(SelectedLetters::load));
    let result = Box::pin(replayer.replay_all(letters, count)).await;
    replayer.close().await;
    if replayer.counts.published > 0 && !arguments.dry_run {
        mark_replayed_rows(pipeline, arguments.target.chosen.state_dir(), false).await;
    }
    if let Err(error @ (DlqError::NotToBeSent { .. } | DlqError::Output(_))) = result {
        return Err(error);
    }
    let ReplayCounts {
        published,
        failed,
        left_out,
    } = replayer.counts;
    if arguments.json {
        let dry_run = arguments.dry_run;
        output::print_json(
            &json!({"dry_run": dry_run, "published": published, "failed": failed, "left_out": left_out}),
        );
    }
    replayer.print_progress(match (arguments.dry_run, failed) {
        (true, 0) => format!("{published} would be sent, {left_out} left out\n"),
        (true, _) => format!("{published} would be sent, {failed} would fail, {left_out} left out\n"),
        (false, _) => format!("{published} published, {failed} failed, {left_out} left out\n"),
    })?;
    result?;
    Ok(if failed == 0 && left_out == 0 {
        cli::SUCCESS
    } else {
        ExitCode::from(cli::FAILURE)
    })
}

async fn read_named_dead_letter(
    stored: &mut OpenedDeadLetters<'_>,
    id: DeadLetterId,
    arguments: &DlqReplayArguments,
) -> Result<ListedDeadLetter, DlqError> {
    if !arguments.filter.is_empty() {
        return Err(DlqError::IdAndFilter);
    }
    let listed = stored.read_by_id(id).await?;
    if let (true, false, Some(replay)) = (listed.is_replayed(), arguments.again, &listed.replay) {
        let at = replay.at.clone();
        return Err(DlqError::Replayed { id, at });
    }
    Ok(listed)
}

async fn select_dead_letters(
    stored: &mut OpenedDeadLetters<'_>,
    arguments: &DlqReplayArguments,
) -> Result<SelectedLetters, DlqError> {
    if arguments.filter.is_empty() && arguments.target.pipeline.is_none() && !arguments.all {
        return Err(DlqError::NothingChosen);
    }
    let mut filter = arguments.filter.clone();
    if !arguments.again && filter.replayed.replace(YesNo::No) == Some(YesNo::Yes) {
        filter.limit = Some(0);
    }
    let letters = stored.select(&filter, LetterContent::Kept).await?;
    if letters.count() == 0 && !arguments.filter.is_empty() {
        complain!(
            "{}",
            diagnosis!("warning: the filters select no dead letter to send; a masked field is stored with its mask")
                .with_remedy("take the ID from `tailpost dlq list`")
                .line()
        );
    }
    Ok(letters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_argument_is_split_at_the_first_equals_sign_and_needs_a_name() {
        assert_eq!(parse_header_argument("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(parse_header_argument("a="), Ok(("a".to_owned(), String::new())));
        for text in ["", "a", "=b"] {
            assert_eq!(parse_header_argument(text), Err(ParseValueError::Header), "{text}");
        }
    }
}
