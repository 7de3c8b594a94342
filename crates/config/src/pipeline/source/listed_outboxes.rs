//! Gives `outbox.tables` of a DeltaForge file its meaning there: it marks the outboxes among `tables`, and adds none.

use crate::reader::{ConfigReader, KeyLocation};
use crate::syntax::pattern::NamePattern;

/// Narrows each outbox pattern to the tables that `tables` lists. Returns the replaced patterns, as they were written.
/// A pattern that marks no listed table stays, because the file can only mean that its tables are read.
pub(super) fn narrow_to_listed_tables(outboxes: &mut Vec<NamePattern>, tables: &[NamePattern]) -> Vec<NamePattern> {
    let mut replaced = Vec::new();
    for outbox in std::mem::take(outboxes) {
        let mut listed: Vec<NamePattern> = tables
            .iter()
            .filter_map(|table| outbox.approximate_intersection(table))
            .collect();
        if listed.is_empty() || listed.iter().any(|table| table.covers(&outbox)) {
            outboxes.push(outbox);
        } else {
            outboxes.append(&mut listed);
            replaced.push(outbox);
        }
    }
    replaced
}

/// Adds a note for each outbox pattern that selects more than `tables` lists.
pub(super) fn warn_of_outboxes_not_in_tables(
    reader: &mut ConfigReader<'_>,
    at: &KeyLocation,
    outboxes: &[NamePattern],
    tables: &[NamePattern],
) {
    let is_wider = |outbox: &&NamePattern| !tables.is_empty() && !tables.iter().any(|table| table.covers(outbox));
    for outbox in outboxes.iter().filter(is_wider) {
        let note = format!("tailpost reads all tables that `{outbox}` matches, but DeltaForge reads only `tables`");
        reader.add_warning(at, note);
    }
}
