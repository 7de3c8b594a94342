//! `tailpost check`: checks, before a pipeline runs, everything that it needs on the servers and on the local disk.

mod distinct;
mod present_records;
mod report;
mod row_dry_run;
mod schemas;
mod shared_ids;
mod together;
mod waiting_events;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tailpost_config as config;
use tailpost_config::environment::{OnlySourceSecrets, ProcessEnvironment};
use tailpost_core::event::UnreadableReason;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::finding::{Finding, FindingLevel};
use tailpost_core::report::{Failure, diagnosis};
use tailpost_factories::checkpoint_choice::{StoreChoice, find_checkpoint_store};
use tailpost_factories::sources::{self, ServerCapacity};
use tailpost_observe::logs::LogFormat;
use tailpost_processors::ProcessorChain;
use tailpost_source::contract::FirstStart;
use tailpost_source::{PipelineIdentity, PositionOrTraces};
use tailpost_state::earlier_runs::EarlierRunSearch;
use tailpost_stores::earlier_runs::StoredTraces;
use tailpost_stores::{audit, checkpoints, dead_letters, delivered, sequences, shared};
use tokio::time::timeout;

use self::report::CheckReport;
use self::row_dry_run::{ExampleRecord, SampleRowDryRun};
use self::shared_ids::{CountedOutbox, find_shared_ids};
use self::together::{DatabaseTurns, check_together, query_capacities};
use super::shared::first_start::judge_first_start;
use super::shared::group_options::{self, GroupArguments};
use super::shared::local_state::describe_need_for_disk;
use super::shared::new_file::DRAFT_LINE;
use super::shared::pipeline_choice::PipelineListArguments;
use crate::cli::shared::output;

/// How long `check` waits for a checkpoint on a server.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct CheckArguments {
    #[command(flatten)]
    pipelines: PipelineListArguments,
    /// Print one JSON document instead of lines.
    #[arg(long)]
    json: bool,
    /// For several pipelines, print every finding of each. The default is each problem once.
    #[arg(long)]
    long: bool,
    /// Check only the database, for example in CI after the migrations. This needs no target, no state, and no other
    /// secrets than those of the source.
    #[arg(long, conflicts_with_all = ["group", "show_values"])]
    source_only: bool,
    /// Also show the value of the example record, and the whole URL for an HTTP sink. Both can be confidential.
    #[arg(long)]
    show_values: bool,
    #[command(flatten)]
    group: GroupArguments,
}

struct CheckedFile {
    findings: Vec<Finding>,
    examples: Vec<ExampleRecord>,
    counted_outboxes: Vec<CountedOutbox>,
}

pub(super) fn run(arguments: &CheckArguments) -> ExitCode {
    output::start_log(LogFormat::Text);
    let loaded = match load_files(arguments) {
        Ok(loaded) => loaded,
        Err(code) => return code,
    };
    let runtime = match super::create_runtime() {
        Ok(runtime) => runtime,
        Err(code) => return code,
    };
    let place = match arguments.group.find_kafka_cluster(&loaded) {
        Ok(place) => place,
        Err(code) => return code,
    };
    let mut report = CheckReport::new(
        arguments.json,
        arguments.long || arguments.show_values || loaded.len() == 1,
        arguments.show_values,
    );
    let neighbours: Arc<[String]> = loaded.iter().map(|file| file.pipeline.name.clone()).collect();
    let capacities = runtime.block_on(query_capacities(&loaded));
    let turns = DatabaseTurns::new(&capacities);
    let check_file = |file: &config::LoadedPipeline| {
        let mut file = file.clone();
        // The machines of a group need a store that they share, so they never fall back to a file.
        file.pipeline.is_checkpoint_default &= place.is_none();
        let of_store = (!arguments.source_only)
            .then(|| runtime.block_on(check_store_choice(&mut file.pipeline, arguments.pipelines.state_dir())));
        let traces = EarlierRunSearch {
            pipeline: file.pipeline.clone(),
            state_dir: arguments.pipelines.state_dir().to_owned(),
            neighbours: Arc::clone(&neighbours),
            reader: &StoredTraces::Everywhere,
        };
        let identity = PipelineIdentity::for_check(traces, file.path.clone()).with_first_start_judge(judge_first_start);
        let mut checked = runtime.block_on(async {
            if arguments.source_only {
                Box::pin(check_source_only(
                    &file.pipeline,
                    &identity,
                    arguments.pipelines.state_dir(),
                    &turns,
                ))
                .await
            } else {
                Box::pin(check_whole_pipeline(
                    &file.pipeline,
                    &identity,
                    arguments.pipelines.state_dir(),
                    &turns,
                    true,
                ))
                .await
            }
        });
        let findings = &mut checked.findings;
        findings.extend(of_store.into_iter().flatten());
        findings.extend(group_options::warnings_about_local_state(&file.pipeline).filter(|_| place.is_some()));
        let lints = file.notes.iter().filter(|note| note.is_lint);
        findings.extend(lints.map(|lint| Finding::warning("file", diagnosis!("{}: {}", lint.path, lint.message))));
        if file.has_line(DRAFT_LINE) {
            let text = diagnosis!(
                "`tailpost init` wrote this file before it could read the rows, so the file can miss waiting rows or \
                 choose wrong columns"
            )
            .with_remedy("run the SQL of `init`, and then `init` again");
            findings.push(Finding::warning("file", text));
        }
        checked
    };
    let mut results = check_together(&loaded, check_file);
    let of_topics = find_shared_ids(&Vec::from_iter(
        results.iter().map(|result| &result.counted_outboxes[..]),
    ));
    let of_servers = ServerCapacity::judge_together(&capacities);
    for ((result, of_server), of_topics) in results.iter_mut().zip(of_servers).zip(of_topics) {
        // The first finding names the server.
        let at = result.findings.len().min(1);
        result.findings.splice(at..at, of_server);
        result.findings.extend(of_topics);
    }
    report.add_pipelines(&loaded, &results);
    if let Some(place) = &place {
        let findings = tailpost_group::check_group_setup(place, &group_options::file_summaries_by_pipeline(&loaded));
        report.add_group_findings(place.name.as_str(), &findings);
    }
    super::end_runtime(runtime);
    report.print_summary_or_json();
    if report.has_failures() {
        ExitCode::from(super::FAILURE)
    } else {
        super::SUCCESS
    }
}

fn load_files(arguments: &CheckArguments) -> Result<Vec<config::LoadedPipeline>, ExitCode> {
    if !arguments.source_only {
        return arguments.pipelines.load();
    }
    let paths = arguments.pipelines.find_paths()?;
    let mut loaded =
        super::print_load_warnings_or_errors(config::load_all(&paths, &OnlySourceSecrets(ProcessEnvironment)))?;
    for file in &mut loaded {
        file.pipeline.remove_schema_registries();
        // A mask that forbids the default topic gets the pipeline a file.
        if std::mem::take(&mut file.pipeline.is_checkpoint_default) {
            file.pipeline.checkpoint = config::CheckpointConfig::File;
        }
    }
    Ok(loaded)
}

/// Finds the store of a default checkpoint, and says what needs a lasting disk.
async fn check_store_choice(pipeline: &mut config::Pipeline, state_dir: &Path) -> Vec<Finding> {
    let of_choice = match find_checkpoint_store(pipeline, state_dir).await {
        Ok(Some(choice @ StoreChoice::NewFile(_))) => Some(Finding::warning("checkpoint", choice.describe(pipeline))),
        Ok(choice) => choice.map(|choice| Finding::good("checkpoint", choice.describe(pipeline))),
        // The server's own finding says whether that is a failure.
        Err(reason) => return vec![Finding::warning("checkpoint", reason)],
    };
    Vec::from_iter(of_choice.into_iter().chain(describe_need_for_disk(pipeline)))
}

/// Reads the checkpoint, or else the marks of earlier runs. Returns no beginning if the checkpoint cannot be read.
async fn read_checkpoint_or_earlier_run_signs(
    pipeline: &config::Pipeline,
    identity: &PipelineIdentity,
    state_dir: &Path,
) -> (Option<PositionOrTraces>, Vec<Finding>) {
    const SUBJECT: &str = "checkpoint";
    let unread = |reason| Finding::warning(SUBJECT, diagnosis!("not compared with the database: {reason}"));
    let finding = match timeout(CHECKPOINT_TIMEOUT, checkpoints::peek_checkpoint(pipeline, state_dir)).await {
        Ok(Ok(document)) => {
            let beginning = identity
                .position_or_earlier_run_traces(document.map(|document| document.position))
                .await;
            let unread = beginning.traces.unread.iter();
            let unread = unread
                .map(|place| diagnosis!("none, and a place that could show an earlier start cannot be read: {place}"));
            let findings = unread.map(|text| Finding::warning(SUBJECT, text)).collect();
            return (Some(beginning), findings);
        }
        // The store's own finding says whether that is a failure.
        Ok(Err(error)) if error.is_store_inaccessible() => unread(error.diagnosis()),
        Ok(Err(error)) => Finding::bad(SUBJECT, error.diagnosis()),
        Err(_) => unread(diagnosis!("its store did not answer within {CHECKPOINT_TIMEOUT:?}")),
    };
    (None, vec![finding])
}

async fn has_checkpoint_moved(pipeline: &config::Pipeline, state_dir: &Path, from: &Checkpoint) -> bool {
    let read = timeout(CHECKPOINT_TIMEOUT, checkpoints::peek_checkpoint(pipeline, state_dir)).await;
    matches!(read, Ok(Ok(Some(document))) if document.position != *from)
}

/// Checks the server's log. `beginning` is `None` if the checkpoint was not read.
async fn check_log(
    pipeline: &config::Pipeline,
    identity: &PipelineIdentity,
    beginning: Option<&PositionOrTraces>,
    turns: &DatabaseTurns,
) -> Vec<Finding> {
    let is_first_start = beginning.map(|beginning| beginning.from.is_none());
    let halts = is_first_start == Some(true) && pipeline.errors.invalid == config::ErrorPolicy::Halt;
    let judge = |reason: &UnreadableReason, selection| {
        let mut singles = pipeline.single_sink_pipelines();
        match singles.any(|pipeline| ProcessorChain::new(&pipeline).is_event_invalidated_by(reason, selection)) {
            true if halts => FindingLevel::Bad,
            true => FindingLevel::Warning,
            false => FindingLevel::Good,
        }
    };
    let first_start = (is_first_start != Some(false)).then_some(FirstStart { judge: &judge });
    let _turn = turns.log.acquire().await;
    sources::of(&pipeline.source)
        .check_log(identity, first_start, beginning)
        .await
}

/// Adds the findings about the tables and their rows to those about the log.
async fn check_tables(
    pipeline: &config::Pipeline,
    state_dir: &Path,
    beginning: Option<&PositionOrTraces>,
    findings: &mut Vec<Finding>,
) -> SampleRowDryRun {
    let has_failed = has_failure(findings);
    let mismatch = pipeline.source.describe_outbox_processor_mismatch(&pipeline.processors);
    findings.extend(mismatch.map(|text| Finding::bad("processors", text)));
    let mut dry_run = Box::pin(SampleRowDryRun::run(pipeline, has_failed)).await;
    // The source has already reported the faults of whole tables that also stop their rows.
    dry_run.findings.retain(|later| {
        let mut failures = findings.iter().filter(|finding| finding.verdict == FindingLevel::Bad);
        !failures.any(|earlier| later.diagnosis.line().ends_with(&earlier.diagnosis.line()))
    });
    findings.append(&mut dry_run.findings);
    sources::check_rows(pipeline, state_dir, beginning, findings).await;
    sources::insert_db_user_into_advice(&pipeline.source, findings).await;
    dry_run
}

fn has_failure(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.verdict == FindingLevel::Bad)
}

/// Connects to nothing but the source, because all other addresses may be made up.
async fn check_source_only(
    pipeline: &config::Pipeline,
    identity: &PipelineIdentity,
    state_dir: &Path,
    turns: &DatabaseTurns,
) -> CheckedFile {
    let _turn = turns.rows.acquire().await;
    let mut findings = check_log(pipeline, identity, None, turns).await;
    let dry_run = check_tables(pipeline, state_dir, None, &mut findings).await;
    CheckedFile {
        findings,
        examples: Vec::new(),
        counted_outboxes: dry_run.counted_outboxes,
    }
}

async fn check_whole_pipeline(
    pipeline: &config::Pipeline,
    identity: &PipelineIdentity,
    state_dir: &Path,
    turns: &DatabaseTurns,
    may_begin_again: bool,
) -> CheckedFile {
    let turn_for_rows = turns.rows.acquire().await;
    let (beginning, of_checkpoint) =
        Box::pin(read_checkpoint_or_earlier_run_signs(pipeline, identity, state_dir)).await;
    let beginning = beginning.as_ref();
    let saved = beginning.and_then(|beginning| beginning.from.as_ref());
    let mut findings = check_log(pipeline, identity, beginning, turns).await;
    let has_failed = has_failure(&findings);
    // A pipeline that has run meanwhile has moved its slot past the checkpoint that was read, which looks like a gap.
    if let Some(saved) = saved.filter(|_| has_failed && may_begin_again)
        && Box::pin(has_checkpoint_moved(pipeline, state_dir, saved)).await
    {
        drop(turn_for_rows);
        return Box::pin(check_whole_pipeline(pipeline, identity, state_dir, turns, false)).await;
    }
    let dry_run = check_tables(pipeline, state_dir, beginning, &mut findings).await;
    findings.extend(delivered::check_delivered_row_store(pipeline).await);
    if beginning.is_some() && saved.is_none() && !has_failed && pipeline.source.has_start_position() {
        let _turn = turns.log.acquire().await;
        findings.extend(Box::pin(present_records::count_events_of_first_start(pipeline)).await);
    }
    drop(turn_for_rows);
    let of_sinks = tailpost_factories::sinks::check_sink_setup(pipeline, &dry_run.records).await;
    let has_sink_failed = has_failure(&of_sinks);
    findings.extend(of_sinks);
    if !has_sink_failed {
        findings.extend(Box::pin(present_records::compare_with_topics(pipeline, &dry_run.records, saved)).await);
    }
    findings.extend(Box::pin(schemas::check_registries_and_subjects(pipeline)).await);
    findings.extend(checkpoints::check_checkpoint_store(pipeline, state_dir));
    findings.extend(of_checkpoint);
    findings.extend(saved.into_iter().flat_map(waiting_events::describe_holds));
    findings.extend(sequences::check_sequence_store(pipeline, state_dir));
    findings.extend(dead_letters::check_dead_letter_store(pipeline, state_dir));
    findings.extend(shared::check_shared_stores(pipeline).await);
    findings.extend(audit::check_audit_files(pipeline, state_dir));
    CheckedFile {
        findings,
        examples: dry_run.examples,
        counted_outboxes: dry_run.counted_outboxes,
    }
}
