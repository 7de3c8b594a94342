//! Waits at the start of a pipeline until it is clear where its default checkpoint is.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::Pipeline;
use tailpost_core::report::{Failure, RecoveryAction, log_failure};
use tailpost_facts::{Fact, PassingAnswers, PipelineHandles, SourceHandle, State};
use tailpost_relay::supervisor::PipelineError;
use tailpost_source::PipelineIdentity;
use tailpost_source::backfill_plan::BackfillPurpose;
use tailpost_state::StateFileKind;
use tailpost_state::earlier_runs::EarlierRunSearch;
use tailpost_stores::checkpoints::{CheckpointError, KafkaStoreError};
use tailpost_stores::earlier_runs::StoredTraces;
use tokio::time::sleep;

use super::RunOptions;
use crate::checkpoint_choice::{NoChoice, StoreChoice, choose_store};
use crate::sources::SourceFactory;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Each look makes new clients, and may log in to the database.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Sets the pipeline's store. A new PostgreSQL pipeline creates its slot during a wait, so that it loses no event.
///
/// # Errors
/// A refusal has lasted.
pub(super) async fn wait_for_store(
    pipeline: &mut Pipeline,
    file: &Path,
    options: &RunOptions,
    handles: &Arc<PipelineHandles>,
) -> Result<StoreChoice, PipelineError> {
    let (unchanged, answers) = (pipeline.clone(), PassingAnswers::default());
    answers.begin_waiting();
    if StateFileKind::CheckpointCopy
        .path(&options.state_dir, &pipeline.name)
        .exists()
    {
        answers.note_earlier_run();
    }
    let mut looked = Box::pin(choose_store(pipeline, &options.state_dir, &answers, false)).await;
    let choosing = async {
        let mut delay = RETRY_DELAY;
        loop {
            let reason = match looked {
                Ok(choice) => return Ok(announce(choice, pipeline, &options.state_dir, handles)),
                Err(NoChoice::Passing(reason)) => reason,
                Err(NoChoice::Denied(reason)) if !options.once => reason,
                Err(NoChoice::Denied(text) | NoChoice::Halt(text)) => {
                    return Err(CheckpointError::from(KafkaStoreError::Refused { text }).into());
                }
            };
            if handles.lifecycle.enter(State::Waiting { reason: reason.clone() }) {
                log_failure!(warn, error = reason, "waiting for the store of the checkpoint");
            }
            sleep(delay).await;
            delay = MAX_RETRY_DELAY.min(delay + RETRY_DELAY);
            looked = Box::pin(choose_store(pipeline, &options.state_dir, &answers, false)).await;
        }
    };
    tokio::select! {
        biased; // nothing is reserved if the first look has found the store
        chosen = choosing => chosen.inspect(|_| _ = handles.lifecycle.enter(State::Starting)),
        never = Box::pin(reserve_position(unchanged, file, options, handles)) => match never {},
    }
}

fn announce(choice: StoreChoice, pipeline: &Pipeline, state_dir: &Path, handles: &PipelineHandles) -> StoreChoice {
    match choice {
        StoreChoice::NewFile(_) => log_failure!(warn, choice.describe(pipeline)),
        _ => tracing::info!("{}", choice.describe(pipeline).cause()),
    }
    if let Some(risk) = choice.describe_risk_of_temporary_file(state_dir) {
        log_failure!(warn, risk);
        handles.reporter.report(Fact::TemporaryCheckpoint(risk));
    }
    choice
}

async fn reserve_position(
    pipeline: Pipeline,
    file: &Path,
    options: &RunOptions,
    handles: &Arc<PipelineHandles>,
) -> Infallible {
    // A flag says that the pipeline is not new.
    if pipeline.source.server_keeps_position() && options.flag.is_none() {
        let traces = EarlierRunSearch {
            pipeline: pipeline.clone(),
            state_dir: options.state_dir.clone(),
            neighbours: Arc::clone(&options.neighbours),
            reader: &StoredTraces::OnDisk,
        };
        let identity =
            PipelineIdentity::for_run(traces, file.to_owned(), None).with_first_start_judge(options.judge_first_start);
        let source = SourceFactory::new(
            identity,
            &pipeline.source.clone(),
            BackfillPurpose::Pipeline(Box::new(pipeline)),
        );
        // The start reports each fault later.
        while let Err(error) = source.reserve_position(SourceHandle::new(Arc::clone(handles))).await
            && error.recovery_action() != RecoveryAction::Halt
        {
            log_failure!(debug, error = error, "cannot create the slot yet");
            sleep(RETRY_DELAY).await;
        }
    }
    std::future::pending().await
}
