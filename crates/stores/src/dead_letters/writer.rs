//! Writes dead letters to an SQLite file or a shared store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tailpost_config::SharedStorage;
use tailpost_core::dead_letter::{DeadLetter, StoredDeadLetter};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::Failure;

use super::{DeadLetterLocation, DeadLetterStore, DeadLetterStoreError, SharedDeadLetters};
use crate::shared::DedicatedRuntime;

/// An older connection is replaced, because a firewall may have dropped it in silence.
const MAX_IDLE: Duration = Duration::from_secs(30);

pub enum DeadLetterWriter {
    File(Box<DeadLetterStore>),
    Shared {
        place: Arc<SharedStorage>,
        pipeline: String,
        /// `None` unless the last write has succeeded.
        connection: Option<Box<StoreConnection>>,
    },
}

pub struct StoreConnection {
    store: SharedDeadLetters,
    runtime: DedicatedRuntime,
    used_at: Instant,
}

impl DeadLetterWriter {
    /// Returns `None` for a topic, which the Kafka sink writes itself.
    pub fn open(location: &DeadLetterLocation, pipeline: &str) -> Result<Option<Self>, DeadLetterStoreError> {
        Ok(match location {
            DeadLetterLocation::File(file) => Some(Self::File(Box::new(DeadLetterStore::open(file, pipeline)?))),
            DeadLetterLocation::Shared(place) => Some(Self::Shared {
                place: Arc::clone(place),
                pipeline: pipeline.to_owned(),
                connection: None,
            }),
            DeadLetterLocation::Topic { .. } => None,
        })
    }

    /// Blocks until the store has all dead letters. After an error, none of them counts as written.
    pub fn write(&mut self, dead_letters: &[DeadLetter]) -> Result<(), DeliveryError> {
        let letters: Vec<StoredDeadLetter> = dead_letters.iter().map(StoredDeadLetter::from).collect();
        match self {
            Self::File(store) => store.insert(&letters).map_err(|error| {
                if error.is_transient() {
                    DeliveryError::unavailable(error.diagnosis())
                } else {
                    DeliveryError::fatal(error.diagnosis())
                }
            }),
            Self::Shared {
                place,
                pipeline,
                connection,
            } => {
                let (mut store, mut runtime) = match connection.take().filter(|kept| kept.used_at.elapsed() < MAX_IDLE)
                {
                    Some(kept) => (kept.store, kept.runtime),
                    None => (SharedDeadLetters::new(place, pipeline), DedicatedRuntime::default()),
                };
                runtime.block_on(store.insert(letters))?;
                *connection = Some(Box::new(StoreConnection {
                    store,
                    runtime,
                    used_at: Instant::now(),
                }));
                Ok(())
            }
        }
    }
}
