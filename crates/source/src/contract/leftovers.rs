//! The things that a pipeline has left in its source's database.

use async_trait::async_trait;
use tailpost_config::Pipeline;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::leftover::Leftover;
use tailpost_state::earlier_runs::EarlierRunTrace;

use crate::SourceError;
use crate::start::ReaderProfile;

/// The facts from outside the database that show whose a slot or a publication is.
#[derive(Clone, Copy)]
pub struct OwnershipEvidence<'a> {
    pub reader: &'a ReaderProfile,
    /// The checkpoint, or else its copy.
    pub saved: Option<&'a Checkpoint>,
    pub traces: &'a [EarlierRunTrace],
    pub neighbours: &'a [NeighbourPipeline],
}

impl OwnershipEvidence<'_> {
    /// A search with a narrower file would miss the waiting events of the other tables and prefixes.
    pub fn describe_deselected_patterns(&self) -> Option<String> {
        let left_out = self
            .saved?
            .reader_identity()?
            .file
            .selected
            .difference(&self.reader.patterns);
        (!left_out.is_empty()).then(|| format!("the file no longer selects {left_out}, which the checkpoint names"))
    }
}

/// Another pipeline whose file is in the same directory.
pub struct NeighbourPipeline {
    pub pipeline: Pipeline,
    /// False if a variable is missing, so that the DSN may be made up.
    pub has_all_values: bool,
}

#[derive(Default)]
pub struct DatabaseLeftovers {
    pub found: Vec<Leftover<Box<dyn DatabaseRemovalStep>>>,
    /// Describes the connection that reads for this pipeline now.
    pub reader: Option<String>,
    /// False if the pipeline's slot is gone, or has passed to another reader.
    pub may_hold_events: bool,
    /// The reason why an empty log after the checkpoint would not prove that all events were sent.
    pub risk: Option<String>,
    /// The places where events could be, and that the server does not show.
    pub unchecked: Vec<String>,
}

#[async_trait]
pub trait DatabaseRemovalStep: Send + Sync {
    async fn run(&self) -> Result<(), SourceError>;
}
