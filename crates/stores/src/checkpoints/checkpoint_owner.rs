//! The part of a checkpoint document that comes from the pipeline file.

use tailpost_config::Pipeline;
use tailpost_core::position::Checkpoint;

use super::Document;
use super::kafka::checkpoint_key;

/// The pipeline and source that a checkpoint belongs to.
#[derive(Debug, Clone)]
pub struct CheckpointOwner {
    pub(super) pipeline: String,
    pub(super) source: String,
    /// See [`Pipeline::checkpoint_suffix`].
    pub(super) suffix: String,
}

impl CheckpointOwner {
    pub fn new(pipeline: &str, source: &str) -> Self {
        Self {
            pipeline: pipeline.to_owned(),
            source: source.to_owned(),
            suffix: String::new(),
        }
    }

    pub fn from_pipeline(pipeline: &Pipeline) -> Self {
        Self {
            suffix: pipeline.checkpoint_suffix.clone(),
            ..Self::new(&pipeline.name, pipeline.source.id())
        }
    }

    /// The key of the checkpoint's records in Kafka.
    pub(super) fn record_key(&self) -> String {
        checkpoint_key(&self.pipeline, &self.source) + &self.suffix
    }

    pub fn build_document(&self, position: &Checkpoint) -> Document {
        Document::new(&self.pipeline, &self.source, position)
    }

    /// The document for a position that an operator set by hand, accepting that earlier events may be missing.
    pub(super) fn build_document_for_manual_position(&self, position: &Checkpoint) -> Document {
        let mut document = self.build_document(position);
        document.gap_accepted = true;
        document
    }
}
