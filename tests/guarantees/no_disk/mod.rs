//! The shortest pipeline file in containers without a volume: each start has a new, empty state directory.

mod deploys;
mod first_start;
mod healing;
mod store_choice;

use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, EditText};

/// The README's file for this outbox. It names neither a store nor a start.
fn shortest(bed: &Bed, outbox: &str) -> String {
    let text = ANY_OUTBOX.edit("<outbox>", outbox);
    bed.fill(&match bed {
        Bed::Postgres(_) => text,
        _ => text.edit("<source>", "dsn: '<dsn>'"),
    })
}

/// A new container with this pipeline file, not started yet.
fn container(bed: &Bed, pipeline: &str) -> Relay {
    Relay::new(&bed.name, pipeline)
}

/// The outbox of `support::beds::kept_rows`.
const EVENTS: &str = "tables: [<schema>.events]";
