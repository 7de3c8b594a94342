//! Gives up an event of a stopped pipeline, and keeps it in the state directory if the pipeline stores no dead letters.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::{CommitPolicy, DeadLetterStorage, LoadedPipeline};
use tailpost_core::report::Failure;
use tailpost_factories::pipeline::{RunOptions, run_pipeline};
use tailpost_facts::{Outputs, PipelineHandles, PlannedGiveUp};
use tailpost_observe::give_up::{GiveUp, GivenUp};
use tailpost_source::{ReadAhead, RecoveryOverride};
use tailpost_stores::checkpoints::{CheckpointError, read_saved_position};
use tailpost_stores::dead_letters::given_up::{with_given_up_events_store, with_store_for_held_events};
use tailpost_stores::dead_letters::notifier::create_notices_for_webhook;
use tailpost_stores::earlier_runs::PipelinePresence;
use tailpost_stores::leftovers::has_pipeline_used_state_folder;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::cli::shared::first_start::judge_first_start;
use crate::cli::shared::signals::stop_on_signals;

const STATE_POLL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error, Failure)]
pub(super) enum StoppedGiveUpError {
    #[error("the pipeline has no checkpoint, so no event waits there")]
    #[remedy("check --state-dir")]
    NoCheckpoint,
    #[error("the pipeline has not run with this state directory, so it would not find the dead letter there")]
    #[remedy("check --state-dir, or set `spec.dead_letter` to a store on a server")]
    OtherStateFolder,
    #[error("another instance is running the pipeline")]
    #[remedy("stop it, or give the event up without --stopped")]
    Running,
    #[error("with `exactly_once`, the event cannot go into a file")]
    #[remedy("set `spec.dead_letter`")]
    NoTransactionalStore,
    #[error(
        "sink `{0}` has `required: false`, so the checkpoint could pass the event before its dead letter is stored"
    )]
    #[remedy("start the pipeline, which does not wait for that sink")]
    OptionalSink(String),
    #[error("the pipeline did not come to an event at `{0}`")]
    #[remedy(
        "fix any fault above, and give the position from the latest halt. `tailpost dlq list` shows the events that \
         are given up already"
    )]
    NotReached(String),
    #[error("the checkpoint is still before the event")]
    #[remedy("fix the fault above, and run the command again")]
    NotSaved,
    #[error("the event was passed without a dead letter, because the pipeline file skips it")]
    Skipped,
    #[error("cannot listen for signals")]
    Signals(#[source] std::io::Error),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// Runs the pipeline up to the event. So the lock, the audit log and the order of writes are those of any other run.
pub(super) async fn run_pipeline_to_give_up_event(
    file: LoadedPipeline,
    state_dir: &Path,
    GiveUp { event, sink, .. }: GiveUp,
) -> Result<Vec<GivenUp>, StoppedGiveUpError> {
    let is_optional = |id: &String| {
        let mut further = file.pipeline.further_sinks.iter();
        file.pipeline.commit_policy == CommitPolicy::Required
            && further.any(|further| further.sink.id() == id && !further.required)
    };
    if let Some(id) = sink.clone().filter(is_optional) {
        return Err(StoppedGiveUpError::OptionalSink(id));
    }
    let storing = with_store_for_held_events(&file.pipeline);
    let pipeline = match file.pipeline.dead_letter {
        Some(_) => file.pipeline,
        None if storing.is_some() => file.pipeline,
        // The sink could commit the position before a file has the event.
        None if file.pipeline.sink.is_exactly_once() => return Err(StoppedGiveUpError::NoTransactionalStore),
        None => with_given_up_events_store(file.pipeline),
    };
    if PipelinePresence::is_checkpoint_file_locked(state_dir, &pipeline.name) {
        return Err(StoppedGiveUpError::Running);
    }
    read_saved_position(&pipeline, state_dir)
        .await?
        .ok_or(StoppedGiveUpError::NoCheckpoint)?;
    let is_local = (storing.as_ref().unwrap_or(&pipeline).dead_letter)
        .as_ref()
        .is_some_and(|config| matches!(config.place, DeadLetterStorage::File(_)));
    if is_local && !has_pipeline_used_state_folder(&pipeline.name, state_dir) {
        return Err(StoppedGiveUpError::OtherStateFolder);
    }
    let plan = Arc::new(PlannedGiveUp::new(event, sink));
    let handles = PipelineHandles::new(
        &pipeline,
        Outputs {
            notices: create_notices_for_webhook(&pipeline).map(Arc::new),
            ..Outputs::default()
        },
    );
    let stop = CancellationToken::new();
    handles.control.planned_give_up.get_or_init(|| Arc::clone(&plan));
    let _signals = AbortOnDropHandle::new(stop_on_signals(stop.clone()).map_err(StoppedGiveUpError::Signals)?);
    let options = RunOptions {
        dev: false,
        state_dir: state_dir.to_owned(),
        once: true,
        flag: None,
        recovery: RecoveryOverride::Nothing,
        neighbours: [].into(),
        judge_first_start,
        read_ahead: ReadAhead::default(),
    };
    let ended = tokio::select! {
        biased; // a finished run has logged its own failure, and a standby instance has written nothing
        ended = Box::pin(run_pipeline(pipeline, file.path, options, Arc::clone(&handles), stop)) => ended,
        () = wait_until_pipeline_is_standby(&handles) => return Err(StoppedGiveUpError::Running),
    };
    if plan.lock_position_after_event().is_none() {
        return Err(StoppedGiveUpError::NotReached(plan.event.clone()));
    }
    let saved = handles.delivered.saved();
    // The position stays where it is while a sink holds or lacks an earlier event.
    let is_saved_in_frontier = ended.is_ok() && saved.as_ref().is_some_and(|saved| saved.history.frontiers.is_some());
    if !is_saved_in_frontier && !plan.is_position_right_after_event(saved.as_deref()) {
        return Err(StoppedGiveUpError::NotSaved);
    }
    let sinks = handles.sinks.iter().filter(|sink| {
        sink.counts.totals().dead_letter_count() > 0 && plan.sink.as_ref().is_none_or(|id| *id == sink.id)
    });
    let given_up = Vec::from_iter(sinks.map(|sink| GivenUp {
        sink: sink.id.clone(),
        position: plan.event.clone(),
    }));
    if given_up.is_empty() {
        Err(StoppedGiveUpError::Skipped)
    } else {
        Ok(given_up)
    }
}

async fn wait_until_pipeline_is_standby(handles: &PipelineHandles) {
    while !handles.lifecycle.is_standby() {
        tokio::time::sleep(STATE_POLL).await;
    }
}
