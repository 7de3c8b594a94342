//! Keeps a reader apart from the real pipeline: it gets its own name, and none of the pipeline's side effects.

use tailpost_config::{CheckpointConfig, CommitPolicy, DeadLetterConfig, Pipeline, SchemaRegistration};
use tailpost_factories::sources;
use tailpost_source::PipelineIdentity;
use tailpost_source::contract::TemporaryReaderStart;

/// An identity with a unique name, because the real pipeline may be running and holding its own lock.
pub(crate) fn unique_reader_identity(pipeline: &Pipeline, command: &str) -> PipelineIdentity {
    PipelineIdentity::for_temporary_reader(unique_reader_name(pipeline, command), pipeline)
}

pub(crate) fn unique_reader_name(pipeline: &Pipeline, command: &str) -> String {
    format!("{} {command} {:08x}", pipeline.name, rand::random::<u32>())
}

/// Builds a pipeline without side effects from the settings that shape the leading sink's records.
pub(crate) fn pipeline_without_side_effects(
    mut pipeline: Pipeline,
    command: &str,
    start: &TemporaryReaderStart,
) -> Pipeline {
    pipeline.sink.disable_exactly_once();
    pipeline.set_schema_registration(SchemaRegistration::Simulated);
    // Every field is named, so that the compiler asks whether a visit needs a new feature.
    Pipeline {
        is_deltaforge_file: pipeline.is_deltaforge_file,
        name: pipeline.name,
        tenant: pipeline.tenant,
        labels: pipeline.labels,
        annotations: pipeline.annotations,
        source: sources::of(&pipeline.source).to_temporary_reader(command, start),
        processors: pipeline.processors,
        sink: pipeline.sink,
        errors: pipeline.errors,
        holds: Default::default(),
        delivery: pipeline.delivery,
        restart: pipeline.restart,
        dead_letter: pipeline
            .dead_letter
            .map(|config| DeadLetterConfig { notify: None, ..config }),
        // A visit only reads these four settings, and starts no task for them.
        backfill: pipeline.backfill,
        existing_rows: pipeline.existing_rows,
        marks: pipeline.marks,
        cleanup: pipeline.cleanup,
        settings_checksum: pipeline.settings_checksum,
        further_sinks: Vec::new(),
        is_copy_for_further_sink: false,
        // A quorum needs the other sinks.
        commit_policy: CommitPolicy::Required,
        refill: Some(false),
        audit: None,
        dispatches: None,
        checkpoint: CheckpointConfig::File,
        is_checkpoint_default: false,
        checkpoint_suffix: String::new(),
        is_start_stated: pipeline.is_start_stated,
    }
}
