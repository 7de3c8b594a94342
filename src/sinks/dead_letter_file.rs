//! Writes dead letters to an SQLite file.

use crate::config::DeadLetterFile;
use crate::model::dead_letter::DeadLetter;
use crate::model::error_text::error_chain;
use crate::stores::dead_letters::{DeadLetterStore, DeadLetterStoreError, StoredDeadLetter};

use super::worker::Medium;
use crate::model::delivery::{DeliveryError, DeliveryErrorKind};

/// The SQLite file that stores a pipeline's dead letters.
pub(super) struct DeadLetterMedium(DeadLetterStore);

impl DeadLetterMedium {
    pub(super) fn open(file: &DeadLetterFile) -> Result<Self, DeadLetterStoreError> {
        Ok(Self(DeadLetterStore::open(file)?))
    }
}

impl Medium<DeadLetter> for DeadLetterMedium {
    fn write(&mut self, dead_letters: &[DeadLetter]) -> Result<(), DeliveryError> {
        let letters: Vec<StoredDeadLetter> = dead_letters.iter().map(StoredDeadLetter::from).collect();
        self.0.insert(&letters).map_err(|error| DeliveryError {
            kind: match error.can_heal() {
                true => DeliveryErrorKind::Unavailable,
                false => DeliveryErrorKind::Refused,
            },
            text: error_chain(&error),
        })
    }
}
