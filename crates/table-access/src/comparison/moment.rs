//! The suspicious moments that a source reports to the comparison.

use std::sync::Arc;

use tailpost_core::position::{GapEvidence, LogCoordinates};

/// Something that may have kept rows out of the log. Each table is named as `schema.table`.
///
/// A source must report a moment before the first batch with a later event, and after the batches with the earlier events if it
/// knows the moment's `place` in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// Any outbox may lack rows, for this cause.
    Doubt(Arc<str>),
    /// The present checksum of the catalog's entries that decide which rows reach the log.
    Catalog(u32),
    /// This outbox probably lacks rows.
    Evidence {
        table: String,
        evidence: GapEvidence,
        place: Option<LogCoordinates>,
    },
    /// A table was created under an outbox's name. With an `id`, it is known to be younger than the pipeline's first start.
    Created {
        table: String,
        id: Option<u32>,
        /// The earlier outboxes that still exist under names that are not selected.
        renamed_ids: Vec<u32>,
        place: Option<LogCoordinates>,
    },
    /// The outbox has joined the publication, and had lost rows by then.
    DeletedBeforeJoining { table: String, place: LogCoordinates },
    /// The outbox is now another table, whose rows may have been read under another name.
    Replaced { table: String },
    /// The outbox has lost all its rows here, and its counter may begin anew.
    Emptied { table: String, place: LogCoordinates },
    /// A bulk load of the outbox begins or ends.
    Loading { table: String, is_loading: bool },
}
