//! Runs the pipeline of a pipeline file: builds its parts, starts the tasks beside it, and hands it to the relay's supervisor.

mod clean_stop;
mod loss_note;
mod metric_tasks;
mod parts;
mod store_wait;
mod upkeep;

use std::path::PathBuf;
use std::sync::Arc;

use clean_stop::CleanStopMarker;
use parts::PipelineParts;
use tailpost_config::Pipeline;
use tailpost_core::report::Failure;
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_facts::{AccessHistory, PipelineHandles};
use tailpost_relay::supervisor::{PipelineError, Supervisor, report_end};
use tailpost_source::ownership::waiting_rows::FirstStartJudge;
use tailpost_source::{GivenFlag, ReadAhead, RecoveryOverride};
use tailpost_state::StateFileKind;
use tailpost_stores::audit::AuditHandle;
use tailpost_stores::dead_letters::notifier::WebhookNotifier;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use upkeep::MaintenanceTasks;

use crate::checkpoint_choice::StoreChoice;

const FOR_TEST_DATABASE: &str =
    "if a test has recreated the database, use `tailpost run --dev`, or set `checkpoint: {type: file}`";

/// Options for running a pipeline.
#[derive(Debug, Clone)]
pub struct RunOptions {
    pub state_dir: PathBuf,
    /// Stop at the position where the database's log ended when the pipeline started.
    pub once: bool,
    /// Keep no state, and follow the database through its resets.
    pub dev: bool,
    /// The recovery flag on the command line.
    pub flag: Option<GivenFlag>,
    /// The recovery flag that applies to this start. It is `Nothing` once an earlier start in this process has read the log.
    pub recovery: RecoveryOverride,
    /// The names of all pipelines that the process has files for.
    pub neighbours: Arc<[String]>,
    pub read_ahead: ReadAhead,
    pub judge_first_start: FirstStartJudge,
}

/// Runs one pipeline until it is stopped or cannot continue. Remedies name its `file`.
///
/// # Errors
/// A failure that needs an operator. It is already logged and reported.
pub async fn run_pipeline(
    mut pipeline: Pipeline,
    file: PathBuf,
    options: RunOptions,
    handles: Arc<PipelineHandles>,
    stop: CancellationToken,
) -> Result<(), PipelineError> {
    let span = tracing::info_span!("pipeline", name = pipeline.name, tenant = pipeline.tenant);
    if !options.once {
        handles.access_histories().for_each(AccessHistory::allow_waiting);
    }
    handles
        .access_histories()
        .for_each(|access| access.answers.begin_waiting());
    // A shared checkpoint cannot be read while its store refuses the login.
    if StateFileKind::CheckpointCopy
        .path(&options.state_dir, &pipeline.name)
        .exists()
    {
        handles.note_earlier_run();
    }
    let mut metric_tasks = span.in_scope(|| metric_tasks::start_metric_tasks(&pipeline, &handles));
    let mut choice = None;
    if pipeline.is_checkpoint_default {
        let waiting = Box::pin(store_wait::wait_for_store(&mut pipeline, &file, &options, &handles));
        match stop
            .run_until_cancelled(waiting.instrument(span.clone()))
            .await
            .transpose()
        {
            Ok(Some(chosen)) => choice = Some(chosen),
            ended => {
                span.in_scope(|| report_end(&handles, ended.as_ref().err().map(Failure::diagnosis)));
                return ended.map(drop);
            }
        }
    }
    let places = (file.as_path(), options.state_dir.as_path());
    span.in_scope(|| metric_tasks::start_counting_dead_letters(&mut metric_tasks, &pipeline, places, &handles));
    let audit = span.in_scope(|| AuditHandle::start(&pipeline, &options.state_dir, &handles));
    let mut maintenance = span.in_scope(|| MaintenanceTasks::start(&pipeline, &file, &options, &handles));
    let clean_stop = CleanStopMarker::record_run_start(&pipeline, &options.state_dir, &handles);
    let repair_alone = (options.neighbours.len() > 1).then(|| {
        format!(
            "to start only this pipeline with a flag, while the others go on, run `tailpost run {} FLAG --once --http off`, and then \
             `tailpost reload`",
            pipeline_arguments(&file, &options.state_dir)
        )
    });
    let parts = PipelineParts::new(
        &pipeline,
        &handles,
        file,
        options.clone(),
        &mut maintenance,
        stop.clone(),
    );
    let needs_store = pipeline.sink.is_exactly_once() && pipeline.dead_letter.is_none() && !pipeline.holds.any();
    let audit_ended = audit.wait_for_writer_exit();
    let mut supervisor = Supervisor::new(parts, pipeline, &handles, stop.clone());
    (supervisor.once, supervisor.recovery, supervisor.audit) = (options.once, options.recovery, audit);
    let notifier = span.in_scope(|| WebhookNotifier::start(&supervisor.pipeline, &handles));
    let checking = upkeep::refuse_unsafe_marks(&supervisor.pipeline, &options.state_dir);
    let result = match stop.run_until_cancelled(checking.instrument(span.clone())).await {
        Some(Err(error)) => {
            // The audit log's writer ends with its last handle.
            drop(supervisor);
            Err(error.into())
        }
        _ => supervisor.run().instrument(span.clone()).await,
    };
    metric_tasks.shutdown().await;
    if options.once && result.is_ok() {
        stop.run_until_cancelled(maintenance.finish_pending_work().instrument(span.clone()))
            .await;
    }
    maintenance.shutdown().instrument(span.clone()).await;
    audit_ended.instrument(span.clone()).await;
    if let Some(notifier) = notifier {
        notifier.close().instrument(span.clone()).await;
    }
    let _entered = span.enter();
    if let (Ok(()), Some(clean_stop)) = (&result, clean_stop) {
        clean_stop.record_clean_stop_if_drained(&handles);
    }
    let failure = result.as_ref().err();
    let may_need_flag = matches!(failure, Some(PipelineError::Source(error)) if !error.fault().is_setup);
    let reason = failure.map(|error| error.describe_for_operator(&handles.name, &options.state_dir, needs_store));
    // A test suite that recreates its database meets the checkpoint of the last one.
    let may_be_test = choice == Some(StoreChoice::ExistingTopic) && handles.stream_start_count() == 0;
    let remedies = repair_alone
        .into_iter()
        .chain(may_be_test.then(|| FOR_TEST_DATABASE.to_owned()));
    report_end(
        &handles,
        reason.map(|reason| reason.with_remedies(remedies.filter(|_| may_need_flag))),
    );
    result
}
