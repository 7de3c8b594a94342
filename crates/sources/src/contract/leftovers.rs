//! Finds the things that a pipeline has left in its source's database.

pub use postgres::leftovers::DatabaseRemovalStep;
use tailpost_base::config::{Pipeline, SourceConfig};
use tailpost_base::model::position::Position;
use tailpost_base::model::report::leftover::Leftover;
use tailpost_io::stores::marks::EarlierRunMark;

use crate::{PipelineIdentity, SourceError, mongodb, mysql, postgres};

/// The facts from outside the database that show whose a slot or a publication is.
#[derive(Clone, Copy)]
pub struct OwnershipEvidence<'a> {
    pub identity: &'a PipelineIdentity,
    /// The checkpoint, or else its copy.
    pub saved: Option<&'a Position>,
    pub marks: &'a [EarlierRunMark],
    pub neighbours: &'a [NeighbourPipeline],
}

impl OwnershipEvidence<'_> {
    /// A search with a narrower file would miss the waiting events of the other tables and prefixes.
    pub(crate) fn describe_deselected_patterns(&self) -> Option<String> {
        let left_out = self
            .saved?
            .reader_identity()?
            .file
            .selected
            .difference(self.identity.selected_patterns());
        (!left_out.is_empty()).then(|| format!("the file no longer selects {left_out}, which the checkpoint names"))
    }
}

/// Another pipeline whose file is in the same folder.
pub struct NeighbourPipeline {
    pub pipeline: Pipeline,
    /// False if a variable is missing, so that the DSN may be made up.
    pub has_all_values: bool,
}

#[derive(Default)]
pub struct DatabaseLeftovers {
    pub found: Vec<Leftover<DatabaseRemovalStep>>,
    /// Describes the connection that reads for this pipeline now.
    pub reader: Option<String>,
    /// False if the pipeline's slot is gone, or has passed to another reader.
    pub may_hold_events: bool,
    /// The reason why an empty log after the checkpoint would not prove that all events were sent.
    pub doubt: Option<String>,
    /// The places where events could be, and that the server does not show.
    pub unchecked: Vec<String>,
}

/// Changes nothing.
///
/// # Errors
/// The database cannot be asked, or the checkpoint belongs to another pipeline with the same name.
pub async fn find_database_objects_to_remove(
    source: &SourceConfig,
    evidence: OwnershipEvidence<'_>,
) -> Result<DatabaseLeftovers, SourceError> {
    Ok(match source {
        SourceConfig::Postgres(config) => {
            Box::pin(postgres::leftovers::find_objects_to_remove(config, evidence)).await?
        }
        SourceConfig::Mysql(config) => Box::pin(mysql::leftovers::find_objects_to_remove(config, evidence)).await?,
        SourceConfig::Mongodb(config) => Box::pin(mongodb::find_objects_to_remove(config, evidence)).await?,
    })
}

/// Whether the slot of this checkpoint exists, and nobody reads it. `None` if the source's server cannot tell.
pub async fn is_slot_idle(source: &SourceConfig, saved: &Position) -> Option<bool> {
    match source {
        SourceConfig::Postgres(config) => Box::pin(postgres::leftovers::is_slot_idle(config, saved)).await,
        SourceConfig::Mysql(_) | SourceConfig::Mongodb(_) => None,
    }
}

/// The tables that the checkpoint knows as outboxes, and whose rows are no longer in the log.
pub async fn list_former_outboxes_not_in_publication(
    source: &SourceConfig,
    saved: &Position,
) -> Result<Vec<String>, SourceError> {
    Ok(match (source, saved.reader_identity()) {
        (SourceConfig::Postgres(config), Some(saved)) => {
            Box::pin(postgres::leftovers::list_former_outboxes_not_in_publication(
                config, saved,
            ))
            .await?
        }
        (SourceConfig::Postgres(_), None) | (SourceConfig::Mysql(_) | SourceConfig::Mongodb(_), _) => Vec::new(),
    })
}

/// `None` for a database without slots.
pub fn slot_name(source: &SourceConfig) -> Option<&str> {
    match source {
        SourceConfig::Postgres(config) => Some(&config.slot),
        SourceConfig::Mysql(_) | SourceConfig::Mongodb(_) => None,
    }
}

/// Whether the publication has changed since the checkpoint in a way that can leave rows out of the log.
pub async fn has_publication_changed(source: &SourceConfig, saved: &Position) -> Result<bool, SourceError> {
    Ok(match (source, saved.reader_identity()) {
        (SourceConfig::Postgres(config), Some(saved)) => {
            Box::pin(postgres::leftovers::has_publication_changed(config, saved)).await?
        }
        (SourceConfig::Postgres(_), None) | (SourceConfig::Mysql(_) | SourceConfig::Mongodb(_), _) => false,
    })
}
