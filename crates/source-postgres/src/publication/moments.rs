//! Tells the comparison of rows and log what has changed in the catalog between two looks at it.

use std::collections::BTreeSet;

use tailpost_core::position::{GapEvidence, PublicationRevision, SlotIdentity};
use tailpost_core::row::NameCase;
use tailpost_core::scope::Scope;
use tailpost_source::start::WantedStart;
use tailpost_table_access::comparison::Moment;

use super::catalog::TableFacts;
use super::coverage::PublicationCoverage;

/// An earlier look at the catalog.
#[derive(Debug, Clone, Default)]
pub(crate) struct SeenCatalog {
    pub(crate) revision: Option<PublicationRevision>,
    /// Whether the pipeline file named another publication. Each table has then joined the present one anew.
    is_other_publication: bool,
    /// The OIDs of all outboxes so far; `None` if they are not known.
    pub(crate) outbox_ids: Option<BTreeSet<u32>>,
    /// The OIDs of the outboxes whose rows reached the log. A checkpoint does not keep them.
    pub(crate) logged_ids: BTreeSet<u32>,
}

impl SeenCatalog {
    /// Compares the slot `own` with that of the pipeline's earlier run.
    pub(crate) fn of_earlier_run(wanted: &WantedStart, own: &SlotIdentity) -> Self {
        let earlier = wanted.earlier_reader().and_then(|earlier| earlier.file.slot.as_ref());
        let earlier = earlier.filter(|earlier| earlier.database_id == own.database_id);
        let outbox_ids = wanted
            .checkpoint
            .as_ref()
            .filter(|_| earlier.is_some())
            .and_then(|checkpoint| {
                let reader = checkpoint.reader_identity()?;
                let is_complete = !reader.outboxes.outbox_ids.is_empty() || checkpoint.compared_outboxes().is_some();
                (is_complete && !reader.gaps.is_set_by_hand).then(|| reader.outboxes.outbox_ids.clone())
            });
        Self {
            revision: earlier.and_then(|earlier| earlier.revision),
            is_other_publication: earlier.is_some_and(|earlier| earlier.publication != own.publication),
            outbox_ids,
            logged_ids: BTreeSet::new(),
        }
    }
}

impl PublicationCoverage<'_> {
    /// The outboxes that a pattern matches by their own names, also the unlogged ones.
    fn named_outboxes(&self) -> impl Iterator<Item = &TableFacts> {
        (self.catalog.tables.iter()).filter(move |table| self.is_outbox(&table.name) && !self.is_child_of_outbox(table))
    }

    fn is_child_of_outbox(&self, table: &TableFacts) -> bool {
        table.ancestors.iter().any(|name| self.is_outbox(name))
    }

    /// The selected tables of which new rows do not reach the log, or only with a copy that is still due.
    pub(crate) fn tables_outside_log(&self) -> BTreeSet<String> {
        let mut outside = self.names_outside_log(|_| true);
        outside.extend(self.tables_awaiting_copy());
        outside
    }

    /// A table that the publication lacks is listed only if `counts` accepts it.
    fn names_outside_log(&self, counts: impl Fn(&&TableFacts) -> bool) -> BTreeSet<String> {
        let has_inserts = self.publication.as_ref().is_some_and(|found| found.inserts);
        let outside = (self.catalog.tables.iter()).filter(|table| !has_inserts || table.unlogged.is_some());
        let outside = outside.chain(self.missing_tables().into_iter().filter(counts));
        let names = outside.flat_map(|table| table.ancestors.iter().chain([&table.name]));
        names.map(ToString::to_string).collect()
    }

    /// This look, after the earlier looks that `earlier` sums up.
    pub(crate) fn to_seen_catalog(&self, earlier: &SeenCatalog) -> SeenCatalog {
        let outside = self.tables_outside_log();
        let logged = self
            .named_outboxes()
            .filter(|table| !outside.contains(&table.name.to_string()));
        let mut outbox_ids = self.outbox_table_oids();
        outbox_ids.extend(earlier.outbox_ids.iter().flatten());
        SeenCatalog {
            revision: self.revision().or(earlier.revision),
            is_other_publication: false,
            outbox_ids: Some(outbox_ids),
            logged_ids: logged.map(|table| table.oid).collect(),
        }
    }

    pub(crate) fn has_outbox_outside_log(&self, seen: &SeenCatalog) -> bool {
        self.named_outboxes().any(|table| !seen.logged_ids.contains(&table.oid))
    }

    /// `selected` is the selection at the time of `before`; `None` if it is the present one.
    pub(crate) fn moments_since(&self, before: &SeenCatalog, selected: Option<&Scope>) -> Vec<Moment> {
        let (outside, publication) = (self.tables_outside_log(), &self.config.publication);
        // tailpost adds a new child table with its rows.
        let is_adopted = |table: &TableFacts| self.may_alter_publication() && self.is_child_of_outbox(table);
        let lacking = self.names_outside_log(|table| !is_adopted(table));
        let mut moments = Vec::new();
        let selected_ids = self.outbox_table_oids();
        let former_ids = before
            .outbox_ids
            .iter()
            .flat_map(|ids| ids.difference(&selected_ids))
            .copied();
        let renamed_ids =
            Vec::from_iter(former_ids.filter(|id| self.rows.as_ref().is_some_and(|rows| rows.has_member(*id))));
        let was_selected = |table: &&TableFacts| {
            selected.is_none_or(|selected| {
                selected.selects_table(NameCase::Sensitive, &table.name.schema, &table.name.name)
            })
        };
        for table in self.named_outboxes().filter(was_selected) {
            let name = table.name.to_string();
            let is_new_table = before.outbox_ids.as_ref().is_some_and(|ids| !ids.contains(&table.oid));
            if table.unlogged.is_none() && is_new_table {
                moments.push(Moment::Created {
                    table: name.clone(),
                    id: Some(table.oid),
                    renamed_ids: renamed_ids.clone(),
                    place: None,
                });
            }
            let is_lacking = lacking.contains(&name) && (self.publication.is_some() || table.unlogged.is_some());
            let cause = if before.logged_ids.contains(&table.oid) && is_lacking {
                format!("publication `{publication}` lacked it or its INSERTs for a while, or it was unlogged")
            } else if !before.is_other_publication
                && before
                    .revision
                    .is_some_and(|revision| self.may_have_lacked(revision, table, is_new_table))
            {
                format!("it has joined publication `{publication}` anew")
            } else {
                continue;
            };
            moments.push(Moment::Evidence {
                table: name,
                evidence: GapEvidence {
                    cause: cause.into(),
                    is_certain: false,
                },
                place: None,
            });
        }
        let versions = self.catalog.tables.iter().map(|table| (table.oid, table.version));
        let entries = self.rows.as_ref().map(|rows| rows.versions());
        let catalog = format!("{:?}", (Vec::from_iter(versions), entries, outside));
        moments.push(Moment::Catalog(crc32fast::hash(catalog.as_bytes())));
        moments
    }
}
