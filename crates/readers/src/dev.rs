//! `tailpost run --dev`: sends to the file's real targets, but reads as a temporary reader does, and stores nothing.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tailpost_config::{BackoffConfig, Pipeline, ProcessorConfig, SchemaRegistration};
use tailpost_core::acks::Acks;
use tailpost_core::report::Failure;
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_factories::sinks::{AnySink, SinkFactory};
use tailpost_factories::sources::DevSource;
use tailpost_facts::{AccessHistory, DEV_WARNING, PipelineHandles, RequiredAccess, SinkHandles};
use tailpost_processors::ProcessorChain;
use tailpost_relay::supervisor::without_checkpoint::{NullCheckpointStore, run_without_checkpoint};
use tailpost_relay::supervisor::{PartsFactory, PipelineError, SinkIndex, report_end};
use tailpost_sink::SinkError;
use tailpost_source::contract::TemporaryReaderStart;
use tailpost_source::{LogChannel, SourceError, SourceOptions};
use tailpost_state::StateFileKind;
use tailpost_stores::checkpoints::{CheckpointError, peek_checkpoint};
use tailpost_stores::earlier_runs::PipelinePresence;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::isolation::{pipeline_without_side_effects, unique_reader_name};

/// Somebody waits for the first event, and the servers are near.
const QUICK_RESTART: BackoffConfig = BackoffConfig {
    base_delay: Duration::from_millis(100),
    max_delay: Duration::from_millis(500),
    multiplier: 2.0,
    jitter: (1.0, 1.0),
};
/// How long a start waits for the checkpoint's store, and an end for the database.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Says in the log and in the status that events can be lost, and where they really go.
pub fn announce_dev_mode(pipeline: &Pipeline, handles: &PipelineHandles) {
    handles.mark_as_dev();
    let (database, targets) = (pipeline.source.describe_database(), pipeline.describe_targets());
    tracing::warn!(
        name = pipeline.name,
        "{DEV_WARNING}. It reads the database {database}, and really sends to {targets}"
    );
}

/// Runs one pipeline until it is stopped, or an event halts it. `state_dir` is only read.
///
/// # Errors
/// The failure is already logged and reported.
pub async fn run_dev_pipeline(
    real: Pipeline,
    file: PathBuf,
    state_dir: PathBuf,
    handles: Arc<PipelineHandles>,
    stop: CancellationToken,
) -> Result<(), PipelineError> {
    let span = tracing::info_span!("pipeline", name = real.name, tenant = real.tenant);
    let running = async move {
        let result = Box::pin(relay_unless_real_pipeline_exists(
            &real,
            &state_dir,
            &handles,
            stop.child_token(),
        ))
        .await;
        let failure = result.as_ref().err().map(|error| {
            let remedy = matches!(error, PipelineError::Source(SourceError::RealPipeline(_))).then(|| {
                format!(
                    "give --dev a development server, and another --state-dir or `metadata.name`. If that pipeline was \
                     only your own trial, stop it, and run `tailpost remove {} --yes`",
                    pipeline_arguments(&file, &state_dir)
                )
            });
            error.diagnosis().with_remedies(remedy)
        });
        report_end(&handles, failure);
        result
    };
    Box::pin(running.instrument(span)).await
}

/// The checkpoint's store may be a server that is still starting, or a database that does not exist yet. The pipeline then
/// begins, and the search goes on beside it.
async fn relay_unless_real_pipeline_exists(
    real: &Pipeline,
    state_dir: &Path,
    handles: &Arc<PipelineHandles>,
    stop: CancellationToken,
) -> Result<(), PipelineError> {
    let first_look = timeout(SERVER_TIMEOUT, find_real_pipeline(real, state_dir)).await;
    let mut found = first_look.ok().and_then(Result::ok);
    if let Some(Some(refusal)) = found {
        return Err(refusal.into());
    }
    let searching = async {
        while found.is_none() {
            sleep(QUICK_RESTART.max_delay).await;
            found = find_real_pipeline(real, state_dir).await.ok();
        }
        found.flatten()
    };
    let mut relaying = Box::pin(relay(real, handles, stop.clone()));
    tokio::select! {
        biased; // the refusal says more than any other end
        Some(refusal) = searching => {
            stop.cancel();
            relaying.await.and(Err(refusal.into()))
        }
        ended = &mut relaying => ended,
    }
}

/// Returns the refusal if the real pipeline has a checkpoint, or runs on this machine. The source looks for its slot or lock.
async fn find_real_pipeline(real: &Pipeline, state_dir: &Path) -> Result<Option<SourceError>, CheckpointError> {
    let file = StateFileKind::Checkpoint.path(state_dir, &real.name);
    let sign = if file.exists() {
        Some(format!("its checkpoint `{}` exists", file.display()))
    } else if PipelinePresence::is_registered_as_running(state_dir, &real.name) {
        Some("a process holds its lock in the state directory".to_owned())
    } else if real.is_checkpoint_default {
        // The topic can have the checkpoint of a database that is gone, and its user may lack the ACLs to read it.
        None
    } else {
        let saved = peek_checkpoint(real, state_dir).await?;
        saved.map(|_| "its checkpoint exists in the file's store".to_owned())
    };
    Ok(sign.map(SourceError::RealPipeline))
}

async fn relay(real: &Pipeline, handles: &Arc<PipelineHandles>, stop: CancellationToken) -> Result<(), PipelineError> {
    let pipeline = pipeline_for_dev(real);
    // A target that is still being set up may refuse the login.
    handles.access_histories().for_each(AccessHistory::allow_waiting);
    handles
        .access_histories()
        .for_each(|access| access.answers.begin_waiting());
    for sink in &handles.sinks {
        sink.access.record_success(RequiredAccess::SinkWrite);
    }
    let source = DevSource::new(real, pipeline.clone(), unique_reader_name(real, "dev"));
    let source = Arc::new(Mutex::new(Some(source)));
    let sinks = pipeline
        .single_sink_pipelines()
        .map(|one| SinkFactory::new(&one, Path::new("")));
    let parts = DevParts {
        source: Arc::clone(&source),
        sinks: sinks.zip(handles.sinks.clone()).collect(),
    };
    let ended = Box::pin(run_without_checkpoint(parts, pipeline, handles, false, stop)).await;
    let closing = lock(&source).take().map(DevSource::close);
    if let Some(closing) = closing {
        let _ = timeout(SERVER_TIMEOUT, closing).await;
    }
    ended
}

fn pipeline_for_dev(real: &Pipeline) -> Pipeline {
    let mut pipeline = Pipeline {
        further_sinks: real.further_sinks.clone(),
        commit_policy: real.commit_policy,
        restart: QUICK_RESTART,
        existing_rows: None,
        marks: None,
        cleanup: None,
        ..pipeline_without_side_effects(real.clone(), "dev", &TemporaryReaderStart::LogEnd)
    };
    pipeline.set_schema_registration(SchemaRegistration::On);
    // These rules would compare an event with those from before a reset.
    for processor in &mut pipeline.processors {
        if let ProcessorConfig::Validate(validate) = processor {
            (validate.sequence, validate.unique) = (None, None);
        }
    }
    pipeline
}

struct DevParts {
    /// `None` while a connection runs.
    source: Arc<Mutex<Option<DevSource>>>,
    /// For each sink, its settings and its handles.
    sinks: Vec<(SinkFactory, Arc<SinkHandles>)>,
}

fn lock(source: &Mutex<Option<DevSource>>) -> MutexGuard<'_, Option<DevSource>> {
    source.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PartsFactory for DevParts {
    type Store = NullCheckpointStore;
    type Sink = AnySink;

    fn open_checkpoint_store(&self) -> Result<NullCheckpointStore, CheckpointError> {
        Ok(NullCheckpointStore(None))
    }

    fn create_processor_chain(&self, pipeline: &Pipeline) -> ProcessorChain {
        let mut chain = ProcessorChain::new(pipeline);
        chain.allow_reused_ids();
        chain
    }

    fn create_sink(&self, sink_index: SinkIndex, acks: Acks) -> Result<AnySink, SinkError> {
        let (sink, handles) = &self.sinks[sink_index];
        sink.create_dev_sink(acks, handles)
    }

    async fn run_source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        let mut source = lock(&self.source).take().ok_or(SourceError::Ended)?;
        let result = source.run(options, log).await;
        *lock(&self.source) = Some(source);
        result
    }
}
