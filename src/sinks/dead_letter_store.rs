//! Writes dead letters to an SQLite file or a shared store.

use std::path::Path;
use std::sync::Arc;

use super::worker::Medium;
use crate::config::{DeadLetterFile, DeadLetterStorage, Pipeline, SharedStorage};
use crate::model::dead_letter::DeadLetter;
use crate::model::delivery::DeliveryError;
use crate::model::report::error_text::error_chain;
use crate::stores::dead_letters::{DeadLetterStore, DeadLetterStoreError, SharedDeadLetters, StoredDeadLetter};
use crate::stores::shared;

/// The settings of a store for dead letters that is not the sink's own target.
#[derive(Debug, Clone)]
pub(super) enum DeadLetterParts {
    File {
        file: DeadLetterFile,
        pipeline: String,
    },
    Shared {
        place: Arc<SharedStorage>,
        pipeline: String,
    },
}

impl DeadLetterParts {
    pub(super) fn new(pipeline: &Pipeline, state_dir: &Path) -> Option<Self> {
        match &pipeline.dead_letter.as_ref()?.place {
            DeadLetterStorage::File(file) => Some(Self::File {
                file: file.resolve_against_folder(state_dir),
                pipeline: pipeline.name.clone(),
            }),
            DeadLetterStorage::Shared(place) => Some(Self::Shared {
                place: Arc::clone(place),
                pipeline: pipeline.name.clone(),
            }),
            DeadLetterStorage::Topic(_) => None,
        }
    }

    pub(super) fn open(&self) -> Result<DeadLetterMedium, DeadLetterStoreError> {
        Ok(match self.clone() {
            Self::File { file, pipeline } => DeadLetterMedium::File(Box::new(DeadLetterStore::open(&file, &pipeline)?)),
            Self::Shared { place, pipeline } => DeadLetterMedium::Shared { place, pipeline },
        })
    }
}

pub(super) enum DeadLetterMedium {
    File(Box<DeadLetterStore>),
    /// Dead letters are rare, so each write has a connection of its own.
    Shared {
        place: Arc<SharedStorage>,
        pipeline: String,
    },
}

impl Medium<DeadLetter> for DeadLetterMedium {
    fn write(&mut self, dead_letters: &[DeadLetter]) -> Result<(), DeliveryError> {
        let letters: Vec<StoredDeadLetter> = dead_letters.iter().map(StoredDeadLetter::from).collect();
        match self {
            Self::File(store) => store.insert(&letters).map_err(|error| match error.is_transient() {
                true => DeliveryError::unavailable(error_chain(&error)),
                false => DeliveryError::fatal(error_chain(&error)),
            }),
            Self::Shared { place, pipeline } => {
                shared::block_on_own_runtime(async { SharedDeadLetters::new(place, pipeline).insert(letters).await })
            }
        }
    }
}
