//! Prints the records that a pipeline would publish to standard output. Only the source and the processors run; there
//! is no real sink and no checkpoint.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::parts::PartsFactory;
use super::pipeline_sink::PipelineSink;
use super::several_sinks::sink_progress::SinkIndex;
use super::{PipelineError, Supervisor};
use crate::config::{
    CheckpointConfig, CommitPolicy, DeadLetterConfig, DeadLetterStorage, ErrorPolicy, OversizedDeadLetter, Pipeline,
    SchemaRegistration,
};
use crate::model::acks::Acks;
use crate::model::position::Position;
use crate::sinks::{AnySink, SinkError, SinkFactory};
use crate::sources::backfill::BackfillPurpose;
use crate::sources::database::{self, SourceFactory, TemporaryReaderStart};
use crate::sources::{LogChannel, PipelineIdentity, RecoveryOverride, SourceError, SourceOptions};
use crate::status::PipelineStatus;
use crate::stores::audit::AuditHandle;
use crate::stores::checkpoints::{CheckpointError, CheckpointStore};

/// Prints new events until stopped. `closed` is cancelled when the reader of standard output goes away, which is not a
/// failure.
///
/// # Errors
/// Any error that would also end the pipeline. A lost connection is an error too, because events would be missed.
pub(crate) async fn print_new_events(
    pipeline: Pipeline,
    stop: CancellationToken,
    closed: CancellationToken,
) -> Result<(), PipelineError> {
    let span = tracing::info_span!("tail", name = pipeline.name);
    let configured = pipeline.source.clone();
    let mut pipeline = pipeline_without_side_effects(pipeline, "tail", &TemporaryReaderStart::LogEnd);
    let creating = database::create_temporary_publication(&configured, &mut pipeline.source);
    let Some(created) = stop.run_until_cancelled(creating.instrument(span.clone())).await else {
        return Ok(());
    };
    let publication = created?;
    let status = crate::supervisor::new_pipeline_status(&pipeline);
    let parts = TailParts {
        from: None,
        source: SourceFactory::new(
            unique_reader_identity(&pipeline, "tail"),
            &pipeline.source,
            BackfillPurpose::None,
        ),
        sink: SinkFactory::for_tail_command(closed),
        status: Arc::clone(&status),
    };
    let ended = run_without_checkpoint(parts, pipeline, &status, false, stop)
        .instrument(span)
        .await;
    if let Some(publication) = publication {
        publication.remove().await;
    }
    ended
}

/// An identity with a unique name, because the real pipeline may be running and holding its own lock.
pub(super) fn unique_reader_identity(pipeline: &Pipeline, command: &str) -> PipelineIdentity {
    let name = format!("{} {command} {:08x}", pipeline.name, rand::random::<u32>());
    PipelineIdentity::for_temporary_reader(name, pipeline)
}

/// Runs a pipeline that has no audit log, and whose parts store no position. With `once`, it ends at the end of the log.
pub(super) async fn run_without_checkpoint(
    parts: impl PartsFactory<Store = NullCheckpointStore>,
    pipeline: Pipeline,
    status: &Arc<PipelineStatus>,
    once: bool,
    stop: CancellationToken,
) -> Result<(), PipelineError> {
    let supervisor = Supervisor {
        parts: Arc::new(parts),
        sinks: PipelineSink::all_from_pipeline(&pipeline, status),
        pipeline,
        once,
        recovery: RecoveryOverride::Nothing,
        audit: AuditHandle::default(),
        status: Arc::clone(status),
        stop,
    };
    supervisor.run().await
}

/// Builds a pipeline without side effects from the settings that shape the leading sink's records.
pub(super) fn pipeline_without_side_effects(
    mut pipeline: Pipeline,
    command: &str,
    start: &TemporaryReaderStart,
) -> Pipeline {
    pipeline.sink.disable_exactly_once();
    pipeline.set_schema_registration(SchemaRegistration::Simulated);
    // Every field is named, so that the compiler asks whether a visit needs a new feature.
    Pipeline {
        name: pipeline.name,
        tenant: pipeline.tenant,
        labels: pipeline.labels,
        annotations: pipeline.annotations,
        source: database::config_for_temporary_reader(pipeline.source, command, start),
        processors: pipeline.processors,
        sink: pipeline.sink,
        errors: pipeline.errors,
        delivery: pipeline.delivery,
        restart: pipeline.restart,
        dead_letter: pipeline
            .dead_letter
            .map(|config| DeadLetterConfig { notify: None, ..config }),
        // A visit only reads these three settings, and starts no task for them.
        backfill: pipeline.backfill,
        existing_rows: pipeline.existing_rows,
        cleanup: pipeline.cleanup,
        settings_checksum: pipeline.settings_checksum,
        further_sinks: Vec::new(),
        // A quorum needs the other sinks.
        commit_policy: CommitPolicy::Required,
        audit: None,
        dispatches: None,
        checkpoint: CheckpointConfig::File,
    }
}

/// Prints the events from the checkpoint to the present end of the log. An event that an error policy halts at is printed
/// as a dead letter.
///
/// # Errors
/// As [`tail`].
pub(crate) async fn print_pending_events(
    pipeline: Pipeline,
    mut checkpoint: Position,
    stop: CancellationToken,
    closed: CancellationToken,
) -> Result<(), PipelineError> {
    let span = tracing::info_span!("tail", name = pipeline.name);
    let mut pipeline = pipeline_without_side_effects(pipeline, "tail", &TemporaryReaderStart::Checkpoint);
    let errors = &mut pipeline.errors;
    let policies = [&mut errors.invalid, &mut errors.unroutable, &mut errors.rejected];
    for policy in policies.into_iter().filter(|policy| **policy == ErrorPolicy::Halt) {
        *policy = ErrorPolicy::DeadLetter;
    }
    pipeline.dead_letter = Some(DeadLetterConfig {
        place: pipeline
            .dead_letter
            .map_or(DeadLetterStorage::Topic(String::new()), |config| config.place),
        oversized: OversizedDeadLetter::Stub,
        notify: None,
    });
    let (status, identity) = (
        super::new_pipeline_status(&pipeline),
        unique_reader_identity(&pipeline, "tail"),
    );
    if pipeline.source.server_keeps_position() {
        // The visit reads a copy of the checkpoint's slot, under another name.
        *checkpoint.reader_identity_mut() = None;
    }
    let parts = TailParts {
        from: Some(checkpoint),
        source: SourceFactory::new(identity, &pipeline.source, BackfillPurpose::None),
        sink: SinkFactory::for_tail_command(closed),
        status: Arc::clone(&status),
    };
    run_without_checkpoint(parts, pipeline, &status, true, stop)
        .instrument(span)
        .await
}

struct TailParts {
    /// `None` if the source's settings say where to start.
    from: Option<Position>,
    source: SourceFactory,
    sink: SinkFactory,
    status: Arc<PipelineStatus>,
}

impl PartsFactory for TailParts {
    type Store = NullCheckpointStore;
    type Sink = AnySink;

    fn open_checkpoint_store(&self) -> Result<NullCheckpointStore, CheckpointError> {
        Ok(NullCheckpointStore(self.from.clone()))
    }

    fn create_sink(&self, _sink_index: SinkIndex, acks: Acks) -> Result<AnySink, SinkError> {
        self.sink.create_sink(acks, &self.status)
    }

    async fn run_source(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        self.source.run(options, log).await
    }
}

/// A checkpoint store that stores nothing. It holds the position to start from, if there is one.
pub(super) struct NullCheckpointStore(pub(super) Option<Position>);

impl CheckpointStore for NullCheckpointStore {
    const IS_DURABLE: bool = false;

    async fn load(&mut self) -> Result<Option<Position>, CheckpointError> {
        Ok(self.0.clone())
    }

    async fn save(&mut self, _position: &Position) -> Result<(), CheckpointError> {
        Ok(())
    }
}
