//! The part of a checkpoint document that comes from the pipeline file.

use super::{CheckpointError, Document};
use crate::config::Pipeline;
use crate::model::position::Position;

/// The pipeline and source that a checkpoint belongs to, and the tables that the pipeline cleans up.
#[derive(Debug, Clone)]
pub struct Heading {
    pub(super) pipeline: String,
    pub(super) source: String,
    /// The patterns of the outbox tables; empty without `cleanup`.
    cleaned_tables: Vec<String>,
    deletes_unpublished: bool,
}

impl Heading {
    /// The heading for an operator's command. It names no cleaned table, because a position that the pipeline did not
    /// reach by itself may have passed unpublished rows.
    pub fn new(pipeline: &str, source: &str) -> Self {
        Self {
            pipeline: pipeline.to_owned(),
            source: source.to_owned(),
            cleaned_tables: Vec::new(),
            deletes_unpublished: false,
        }
    }

    /// The heading for a running pipeline.
    pub(crate) fn of(pipeline: &Pipeline) -> Self {
        let mut heading = Self::new(&pipeline.name, pipeline.source.id());
        if let Some(cleanup) = &pipeline.cleanup {
            let patterns = pipeline.source.outbox_tables().iter();
            heading.cleaned_tables = patterns.map(|pattern| pattern.as_str().to_owned()).collect();
            heading.deletes_unpublished = cleanup.delete_unpublished;
        }
        heading
    }

    pub(crate) fn document(&self, position: &Position) -> Document {
        let mut document = Document::new(&self.pipeline, &self.source, position);
        document.cleaned_tables.clone_from(&self.cleaned_tables);
        document
    }

    /// The document for a position that an operator set by hand, accepting that earlier events may be missing.
    pub(super) fn document_by_hand(&self, position: &Position) -> Document {
        let mut document = self.document(position);
        document.gap_accepted = true;
        document
    }

    /// Refuses a checkpoint that was saved without the clean-up of one of the tables. Only a first start proves that a
    /// table has no unpublished rows before the checkpoint.
    pub(crate) fn admit(&self, saved: Option<&Document>) -> Result<(), CheckpointError> {
        let Some(saved) = saved.filter(|_| !self.deletes_unpublished) else {
            return Ok(());
        };
        let mut tables = self.cleaned_tables.iter();
        match tables.find(|table| !saved.cleaned_tables.contains(table)) {
            Some(table) => Err(CheckpointError::NewCleanup { table: table.clone() }),
            None => Ok(()),
        }
    }
}
