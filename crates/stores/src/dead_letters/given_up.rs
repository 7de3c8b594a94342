//! The file that takes the given-up events of a pipeline without `spec.dead_letter`.

use std::path::Path;

use tailpost_config::pipeline::UnmaskedDeadLetter;
use tailpost_config::{DeadLetterConfig, DeadLetterFile, DeadLetterStorage, OversizedDeadLetter, Pipeline};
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

pub fn uses_given_up_events_store(pipeline: &Pipeline) -> bool {
    let place = pipeline.dead_letter.as_ref().map(|config| &config.place);
    // The file may have the pipeline's earlier name.
    let ending = StateFileKind::GivenUpEvents.file_name("");
    matches!(place, Some(DeadLetterStorage::File(file)) if file.path.to_string_lossy().ends_with(&ending))
}

pub fn has_given_up_events_file(pipeline: &Pipeline, state_dir: &Path) -> bool {
    StateFileKind::GivenUpEvents.path(state_dir, &pipeline.name).exists()
}
