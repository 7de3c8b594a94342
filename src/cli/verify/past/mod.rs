//! Verifies a range of past events.
//!
//! The checkpoint is read first, and the target last. So the target had acknowledged each event before that checkpoint
//! when its topics were read.

mod report;

use jiff::Timestamp;
use report::{PastEventsReport, choose_verdict};
use tailpost_base::config::{ErrorPolicy, LoadedPipeline, Pipeline};
use tailpost_base::model::position::Position;
use tailpost_base::model::row::NameCase;
use tailpost_engine::readers::comparison::MOST_TOPICS;
use tailpost_engine::readers::comparison::dead_letters::DeadLetterIndex;
use tailpost_engine::readers::comparison::fate::EventFate;
use tailpost_engine::readers::comparison::past::PastEventsComparison;
use tailpost_engine::readers::comparison::tally::FateTally;
use tailpost_engine::readers::past_events::{PastEventSelection, ReplayOrigin};
use tailpost_engine::readers::scan::{EventScan, ScanOutcome};
use tailpost_io::stores::checkpoints::read_saved_position;
use tailpost_sources::TimeRange;
use tailpost_sources::database::{self, TemporaryReaderStart};
use tailpost_sources::replay::PublishHistory;

use super::{VerifyArguments, VerifyError, VerifyVerdict, print_json, print_lines};
use crate::cli::shared::coverage_gaps::{CommandVerbForms, RangeCoverageGaps};
use crate::cli::shared::event_selection::{KEEP_THE_LOG, ReplayFrom, format_shell_option};
use crate::cli::shared::output::escape_control_chars;
use crate::cli::shared::progress::{ProgressBar, start_progress};

const WORDS: CommandVerbForms = CommandVerbForms {
    verb: "verify",
    done: "verified",
    takes: "takes",
};
/// The named replay gets more ids than this through a pipe.
const MOST_IDS_IN_COMMAND: usize = 50;
const SKIPPED_ROWS_MAY_HAVE_CHANGED: &str =
    "rows were skipped by their present values, so verify cannot know whether an UPDATE hides a missing event";

/// `pipeline` is the file's pipeline with only the chosen sink in the lead.
pub(super) async fn verify_past_time_range(
    arguments: &VerifyArguments,
    file: &LoadedPipeline,
    pipeline: &Pipeline,
) -> Result<VerifyVerdict, VerifyError> {
    let (events, mut gaps) = select_events_to_verify(arguments, &file.pipeline).await?;
    let times = events.times;
    let checkpoint = events.published.clone();
    let is_from_rows = matches!(events.origin, ReplayOrigin::Rows { .. });
    let letters = DeadLetterIndex::read(&file.pipeline, pipeline.sink.id(), arguments.pipeline.state_dir()).await;
    let letters = letters.map_err(Box::new)?;
    let tally = FateTally::new(arguments.limit, arguments.show_values);
    let mut comparison = PastEventsComparison::connect(tally, pipeline, letters, is_from_rows, start_progress)
        .await
        .map_err(VerifyError::TemporaryFile)?;
    let capture_faults =
        scan_events_into_comparison(EventScan::open_past_events(pipeline, events.clone()), &mut comparison).await?;
    let mut notes = describe_comparison_caveats(&comparison, is_from_rows);
    if !arguments.selection.before_start {
        notes.extend(note_if_range_precedes_first_start(&checkpoint, times));
    }
    notes.extend(
        comparison
            .dead_letters
            .describe_letters_with_ids(&gaps.ids_not_found())
            .take(arguments.limit),
    );

    let mut missing = Vec::new();
    let mut printed = Ok(());
    let take_missing = |id| {
        if arguments.missing_ids && printed.is_ok() {
            printed = print_lines(&[id]);
        } else if missing.len() <= MOST_IDS_IN_COMMAND {
            missing.push(id);
        }
    };
    let (mut tally, mut labels) = comparison
        .match_and_tally_events(take_missing)
        .await
        .map_err(VerifyError::TemporaryFile)?;
    printed?;
    // Many applications delete a row in the transaction that inserts it. Then only the log shows a halted pipeline.
    if is_from_rows
        && tally.counts[&EventFate::Waiting] == 0
        && let count @ 1.. = Box::pin(EventScan::count_waiting_events(pipeline, events)).await?
    {
        tally.counts.insert(EventFate::Waiting, count);
        notes.push("the waiting events have no rows in the range; `tailpost tail --pending` shows them".to_owned());
    }
    if is_from_rows && tally.counts[&EventFate::Skipped] > 0 {
        match arguments.selection.from {
            Some(_) => notes.push(SKIPPED_ROWS_MAY_HAVE_CHANGED.to_owned()),
            None => gaps.add_failure(format!(
                "{SKIPPED_ROWS_MAY_HAVE_CHANGED}. Give --from rows if the rows never change"
            )),
        }
    }
    notes.extend(describe_tally_caveats(&tally, file, &checkpoint, times));
    let coverage = gaps.into_report();
    if arguments.json {
        notes.extend(coverage.notes);
    }
    let mut doubts = [coverage.failures, capture_faults].concat();
    doubts.extend(super::describe_unverified_sinks(pipeline));
    if !arguments.selection.conditions.is_empty() && tally.counts.values().all(|count| *count == 0) {
        doubts.push(
            "--where matches no event in the range: check its field and value, or give an earlier --since".to_owned(),
        );
    }
    let report = PastEventsReport {
        verdict: choose_verdict(&tally.counts, !doubts.is_empty(), pipeline.sink.is_exactly_once()),
        since: format!("{:.3}", times.since.unwrap_or_default()),
        until: format!("{:.3}", times.until),
        events: tally.list_events(&mut labels).map_err(VerifyError::TemporaryFile)?,
        waiting_behind: match tally.counts[&EventFate::Waiting] {
            0 => None,
            _ => describe_first_unpublished_event(pipeline, checkpoint).await,
        },
        counts: tally.counts,
        doubts,
        notes,
        replay: (!missing.is_empty()).then(|| replay_command_for_missing(arguments, times, missing)),
    };
    print_report(arguments, &report)?;
    Ok(report.verdict)
}

fn print_report(arguments: &VerifyArguments, report: &PastEventsReport) -> Result<(), VerifyError> {
    if arguments.missing_ids {
        for line in report.summary_lines() {
            complain!("{}", escape_control_chars(&line));
        }
        Ok(())
    } else if arguments.json {
        print_json(report)
    } else {
        print_lines(&report.to_text_lines())
    }
}

async fn select_events_to_verify(
    arguments: &VerifyArguments,
    pipeline: &Pipeline,
) -> Result<(PastEventSelection, RangeCoverageGaps), VerifyError> {
    let selection = &arguments.selection;
    let source = &pipeline.source;
    let needs_log = selection
        .from
        .map_or(!source.selects_outbox_tables(), |from| from == ReplayFrom::Log);
    let has_past = !needs_log || database::of(source).keeps_log_before_checkpoint();
    let place = has_past
        .then(|| selection.choose_replay_from_log_or_rows(pipeline, false))
        .transpose()
        .map_err(VerifyError::Usage)?;
    let ids = selection.read_ids().map_err(VerifyError::Usage)?;
    let times = selection
        .resolve_range_and_await_its_end()
        .await
        .map_err(VerifyError::Usage)?;
    let checkpoint = read_saved_position(pipeline, arguments.pipeline.state_dir())
        .await?
        .ok_or(VerifyError::NoCheckpoint)?;
    if checkpoint.backfill_position().is_some() {
        return Err(VerifyError::InBackfill);
    }
    let has_ids = ids.is_some();
    let mut gaps = RangeCoverageGaps::new(WORDS, times, ids);
    if has_ids && gaps.ids_not_found().is_empty() {
        gaps.add_failure("the list of --ids is empty, so no event was verified".to_owned());
    }
    let past = PublishHistory {
        wants_unpublished: true,
        ..PublishHistory::from_checkpoint(&checkpoint, selection.before_start)
    };
    let place = place.map(|place| selection.prefer_rows_after_refill(place, &checkpoint, &gaps));
    let origin = match place {
        Some(ReplayFrom::Rows) => selection.prepare_replay_from_rows(pipeline, &checkpoint, &past, None, &mut gaps),
        Some(ReplayFrom::Log) => {
            selection
                .prepare_replay_from_log(pipeline, &checkpoint, &past, &mut gaps)
                .await?
        }
        None => {
            gaps.add_failure(format!("only the events after the checkpoint were read. {KEEP_THE_LOG}. --follow verifies new events without that key"));
            ReplayOrigin::Log(TemporaryReaderStart::Checkpoint)
        }
    };
    report_skipped_renamed_outboxes(&checkpoint, times, &mut gaps);
    let former = match database::slot_of(source).zip(checkpoint.reader_identity()) {
        Some((slot, saved)) => slot.list_former_outboxes(saved).await?,
        None => Vec::new(),
    };
    for table in former {
        gaps.add_failure(format!(
            "the former outbox `{table}` has left the publication, so its rows were not verified: select it again. \
             `tailpost check` names the other ways"
        ));
    }
    if let Some(left_out) = checkpoint
        .reader_identity()
        .map(|read_by| read_by.file.selected.difference(&source.selection_patterns()))
        && !left_out.is_empty()
    {
        gaps.add_failure(format!(
            "the checkpoint names {left_out}, and this file does not, so those events were not verified: \
             select them too"
        ));
    }
    if (place, selection.from) == (Some(ReplayFrom::Log), None)
        && let Some(time) = find_latest_publication_change(pipeline, &checkpoint).await?
        && Some(time) > times.since
    {
        gaps.add_failure(format!(
            "the publication was changed before {time:.0}, so the log may lack rows: verify with --from rows. Give --from log \
             if the log is enough"
        ));
    }
    Ok((selection.build_past_events_query(origin, checkpoint, past, &gaps), gaps))
}

/// The time at which the change was noticed. That is now, if the pipeline has not seen it yet.
async fn find_latest_publication_change(
    pipeline: &Pipeline,
    checkpoint: &Position,
) -> Result<Option<Timestamp>, VerifyError> {
    if let Some((slot, saved)) = database::slot_of(&pipeline.source).zip(checkpoint.reader_identity())
        && slot.has_publication_changed(saved).await?
    {
        return Ok(Some(Timestamp::now()));
    }
    Ok(checkpoint
        .reader_identity()
        .and_then(|read_by| Timestamp::from_microsecond(read_by.history.publication_changed_us?).ok()))
}

/// Reports the renamed outboxes whose rows the pipeline has skipped, and that it still does not select.
fn report_skipped_renamed_outboxes(checkpoint: &Position, times: TimeRange, gaps: &mut RangeCoverageGaps) {
    let Some(read_by) = checkpoint.reader_identity() else {
        return;
    };
    for (table, until_us) in &read_by.history.skipped_until_us {
        let until = Timestamp::from_microsecond(*until_us).unwrap_or_default();
        let (schema, name) = table.split_once('.').unwrap_or_default();
        if Some(until) > times.since && !read_by.file.selected.selects_table(NameCase::Insensitive, schema, name) {
            gaps.add_failure(format!(
                "the pipeline skipped rows of the renamed outbox `{table}` before {until:.0}: run it with that name in \
                 `outbox.tables`, and verify with --before-start"
            ));
        }
    }
}

/// Returns the reasons why the source may have left out events.
async fn scan_events_into_comparison(
    mut scan: EventScan,
    comparison: &mut PastEventsComparison,
) -> Result<Vec<String>, VerifyError> {
    let mut bar = ProgressBar::new("events read from the database");
    while let Some(events) = scan.next_events().await? {
        events
            .into_iter()
            .try_for_each(|event| comparison.add_event(event))
            .map_err(VerifyError::TemporaryFile)?;
        if comparison.topics.len() > MOST_TOPICS {
            return Err(VerifyError::TooManyTopics);
        }
        bar.update(scan.read_count, scan.fraction);
    }
    Ok(scan.reasons_events_may_be_missing())
}

fn describe_comparison_caveats(comparison: &PastEventsComparison, is_from_rows: bool) -> Vec<String> {
    let limits = [
        (
            !is_from_rows,
            "the events came from the log; only --from rows sees rows that the log leaves out",
        ),
        (
            is_from_rows,
            "the events came from today's rows, so deleted rows and the order of commits were not checked",
        ),
        (
            !comparison.fingerprinter.compares_values,
            "values were not compared, because an envelope has facts that only the log tells. So a row with a reused id counts as found",
        ),
        (
            comparison.count_without_id > 0,
            "records without an id header were matched by key and value, so doubles among them were not counted",
        ),
    ];
    limits
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, text)| text.to_owned())
        .collect()
}

fn describe_tally_caveats(
    tally: &FateTally,
    file: &LoadedPipeline,
    checkpoint: &Position,
    times: TimeRange,
) -> Vec<String> {
    let mut notes = Vec::new();
    if [EventFate::Missing, EventFate::Different, EventFate::Skipped]
        .iter()
        .any(|fate| tally.counts[fate] > 0)
    {
        notes.extend(warning_if_pipeline_file_changed(file, checkpoint, times));
    }
    if let count @ 1.. = tally.with_earlier_encoding {
        notes.push(format!(
            "records with another schema than today's, or without one: {count}"
        ));
    }
    if let count @ 1.. = tally.unsafe_to_replay {
        notes.push(format!(
            "no replay is named for {count} missing events: their topic keeps only a key's last records, or hides its \
             settings. Let the application write the present state again, or replay them with --to another topic"
        ));
    }
    notes
}

/// A pipeline that has lost its state makes a second first start, and may skip events by that.
fn note_if_range_precedes_first_start(checkpoint: &Position, times: TimeRange) -> Option<String> {
    let started =
        Timestamp::from_microsecond(PublishHistory::from_checkpoint(checkpoint, false).run.started_us).ok()?;
    (started > times.since?).then(|| format!(
        "the checkpoint's history begins at {started:.0}. If the pipeline ran earlier and lost its state, verify with --before-start"
    ))
}

/// A changed file makes events look missing, different or skipped.
fn warning_if_pipeline_file_changed(file: &LoadedPipeline, checkpoint: &Position, times: TimeRange) -> Option<String> {
    let started_us = PublishHistory::from_checkpoint(checkpoint, false).run.started_us;
    let changed = file.path.metadata().and_then(|metadata| metadata.modified()).ok();
    let changed = changed.and_then(|time| Timestamp::try_from(time).ok());
    changed.filter(|time| Some(*time) > times.since && time.as_microsecond() > started_us).map(|time| {
        format!("the pipeline file was written at {time:.0}. If its topics, ids, columns, filters or encodings changed, verify older events with the older file")
    })
}

/// `None` if the pipeline has caught up meanwhile, or its log cannot be read.
async fn describe_first_unpublished_event(pipeline: &Pipeline, checkpoint: Position) -> Option<String> {
    let mut scan = EventScan::open_unpublished_events(pipeline, checkpoint.clone());
    loop {
        for event in scan.next_events().await.ok()?? {
            let cause = match event.outcome {
                _ if checkpoint.is_at_or_past_event(&event.position) => continue,
                ScanOutcome::Record(_) => {
                    "`tailpost status` shows whether the pipeline runs, and what the target answers".to_owned()
                }
                ScanOutcome::Refused(error, ErrorPolicy::Halt) => format!("It halts the pipeline: {}", error.problem),
                ScanOutcome::Refused(..) | ScanOutcome::Filtered(_) => continue,
            };
            let time = Timestamp::from_microsecond(event.time_us).unwrap_or_default();
            return Some(format!(
                "the first event after the checkpoint is `{}` of {time:.0}. {cause}",
                event.id
            ));
        }
    }
}

fn replay_command_for_missing(arguments: &VerifyArguments, times: TimeRange, mut missing: Vec<String>) -> String {
    let [verify, replay] = ["verify", "replay"].map(|command| {
        arguments.pipeline.format_tailpost_command(command) + &arguments.selection.format_range_options(times)
    });
    if missing.len() > MOST_IDS_IN_COMMAND {
        return format!(
            "{verify}{} --missing-ids | {replay} --ids -",
            arguments.selection.format_id_options()
        );
    }
    missing.sort_unstable();
    replay + &String::from_iter(missing.iter().map(|id| format_shell_option("id", id)))
}
