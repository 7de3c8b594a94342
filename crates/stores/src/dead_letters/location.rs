//! Finds the place of a pipeline's dead letters. The writer, the counter and the commands all begin here.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use tailpost_config::{DeadLetterFile, DeadLetterStorage, KafkaConfig, Pipeline, SharedStorage};

#[derive(Debug, Clone)]
pub enum DeadLetterLocation {
    /// The path includes the state directory.
    File(DeadLetterFile),
    Shared(Arc<SharedStorage>),
    Topic {
        cluster: Arc<KafkaConfig>,
        name: String,
    },
}

impl DeadLetterLocation {
    /// `None` if the pipeline has no store for dead letters.
    pub fn from_pipeline(pipeline: &Pipeline, state_dir: &Path) -> Option<Self> {
        Some(match &pipeline.dead_letter.as_ref()?.place {
            DeadLetterStorage::File(file) => Self::File(DeadLetterFile {
                path: state_dir.join(&file.path),
                retention: file.retention,
            }),
            DeadLetterStorage::Shared(place) => Self::Shared(Arc::clone(place)),
            DeadLetterStorage::Topic(name) => Self::Topic {
                cluster: Arc::new(pipeline.sink.as_kafka()?.clone()),
                name: name.clone(),
            },
        })
    }
}

impl fmt::Display for DeadLetterLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => write!(f, "file `{}`", file.path.display()),
            Self::Shared(place) => place.fmt(f),
            Self::Topic { name, .. } => write!(f, "Kafka topic `{name}`"),
        }
    }
}
