//! The stores that take the given-up events of a pipeline without `spec.dead_letter`.
//!
//! A pipeline that holds events keeps them beside its checkpoint. Any other pipeline keeps them in a file.

use std::path::Path;

use tailpost_config::pipeline::UnmaskedDeadLetter;
use tailpost_config::{
    CheckpointConfig, DeadLetterConfig, DeadLetterFile, DeadLetterStorage, OversizedDeadLetter, Pipeline,
};
use tailpost_state::StateFileKind;

/// The pipeline with the file of given-up events as its store for dead letters. The error policies stay.
pub fn with_given_up_events_store(pipeline: Pipeline) -> Pipeline {
    let owner = pipeline.name.clone();
    with_given_up_events_store_of(&owner, pipeline)
}

/// `owner` is the pipeline's name, now or before a renaming.
pub fn with_given_up_events_store_of(owner: &str, mut pipeline: Pipeline) -> Pipeline {
    let path = StateFileKind::GivenUpEvents.file_name(owner).into();
    pipeline.dead_letter = Some(DeadLetterConfig {
        place: DeadLetterStorage::File(DeadLetterFile { path, retention: None }),
        oversized: OversizedDeadLetter::Halt,
        unmasked: UnmaskedDeadLetter::Store,
        notify: None,
    });
    pipeline
}

/// The pipeline with a store for dead letters on its checkpoint's server. `None` if the checkpoint is a file, or is in
/// the Kafka cluster of another sink.
pub fn with_store_on_checkpoint_server(pipeline: &Pipeline) -> Option<Pipeline> {
    let place = match &pipeline.checkpoint {
        CheckpointConfig::File => return None,
        CheckpointConfig::Kafka(_) if pipeline.is_copy_for_further_sink => return None,
        CheckpointConfig::Kafka(_) => DeadLetterStorage::Topic(format!(
            "tailpost-given-up.{}{}",
            pipeline.name, pipeline.checkpoint_suffix
        )),
        CheckpointConfig::Shared(place) => DeadLetterStorage::Shared(place.clone()),
    };
    let dead_letter = Some(DeadLetterConfig {
        place,
        oversized: OversizedDeadLetter::Halt,
        unmasked: UnmaskedDeadLetter::Halt,
        notify: None,
    });
    Some(Pipeline {
        dead_letter,
        ..pipeline.clone()
    })
}

/// The pipeline with the store that takes its held events when they are given up. `None` if it holds no events, or its file
/// names a store.
pub fn with_store_for_held_events(pipeline: &Pipeline) -> Option<Pipeline> {
    (pipeline.holds.any() && pipeline.dead_letter.is_none()).then(|| {
        with_store_on_checkpoint_server(pipeline).unwrap_or_else(|| with_given_up_events_store(pipeline.clone()))
    })
}

/// The pipeline once for each store that may have given-up events of it.
pub fn with_each_given_up_events_store(pipeline: &Pipeline, state_dir: &Path) -> Vec<Pipeline> {
    let has_file = StateFileKind::GivenUpEvents.path(state_dir, &pipeline.name).exists();
    let in_file = has_file.then(|| with_given_up_events_store(pipeline.clone()));
    let on_server = with_store_for_held_events(pipeline).filter(|storing| !uses_given_up_events_store(storing));
    Vec::from_iter(in_file.into_iter().chain(on_server))
}

pub fn uses_given_up_events_store(pipeline: &Pipeline) -> bool {
    let place = pipeline.dead_letter.as_ref().map(|config| &config.place);
    // The file may have the pipeline's earlier name.
    let ending = StateFileKind::GivenUpEvents.file_name("");
    matches!(place, Some(DeadLetterStorage::File(file)) if file.path.to_string_lossy().ends_with(&ending))
}
