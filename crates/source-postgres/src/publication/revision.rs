//! Notices that a publication was changed between two looks at it.
//!
//! The server decodes each row with the publication as it was at that time, and says nothing about the rows that it leaves
//! out. So a table that is taken out and put back leaves no trace in the stream. Only its entry in the catalog is new.

use std::collections::BTreeSet;

use tailpost_core::position::PublicationRevision;
use tailpost_core::row::NameCase;
use tailpost_core::scope::Scope;

use super::catalog::{PARTS_OF_TABLES, TableFacts};
use super::coverage::PublicationCoverage;
use super::statements::quoted_table_names;
use crate::connection::control::{ControlConnection, column_value};
use crate::error::PostgresError;
use crate::pgoutput::relation::RelationName;

/// A publication's row in the catalog, and its entries.
#[derive(Debug)]
pub(super) struct PublicationCatalogRows {
    id: u32,
    set_by: u32,
    entries: Vec<PublicationEntry>,
}

#[derive(Debug)]
struct PublicationEntry {
    id: u32,
    /// The OID of the table or schema.
    member: u32,
    /// `None` for a table.
    schema: Option<String>,
    /// The transaction that made the entry.
    added_by: u32,
    /// Whether that transaction also created the table or schema.
    is_from_creation: bool,
    /// Whether that transaction also gave the table its name, which rewrites the catalog's row of the table's type.
    is_from_naming: bool,
}

impl PublicationEntry {
    fn covers(&self, table: &TableFacts) -> bool {
        self.member == table.oid || self.schema.as_ref() == Some(&table.name.schema)
    }
}

impl PublicationCatalogRows {
    /// `None` if the publication does not exist.
    pub(super) async fn read(control: &ControlConnection, publication: &str) -> Result<Option<Self>, PostgresError> {
        const ACTION: &str = "read the publication's entries";
        let schemas = if control.version() >= PARTS_OF_TABLES {
            "UNION ALL SELECT pnpubid, s.oid, pnnspid, nspname::text, s.xmin, n.xmin, n.xmin FROM pg_publication_namespace s \
                 JOIN pg_namespace n ON n.oid = pnnspid"
        } else {
            ""
        };
        let sql = format!(
            "SELECT p.oid, p.xmin::text::oid, e.oid, e.prrelid, e.schema, e.added::text::oid, e.added = e.created, \
             e.added = e.named \
             FROM pg_publication p LEFT JOIN (SELECT prpubid, r.oid, prrelid, NULL::text AS schema, r.xmin AS added, \
             d.xmin AS created, t.xmin AS named FROM pg_publication_rel r \
             JOIN pg_depend d ON d.refclassid = 'pg_class'::regclass \
             AND d.refobjid = prrelid AND d.classid = 'pg_type'::regclass AND d.deptype = 'i' \
             JOIN pg_type t ON t.oid = d.objid {schemas}) e ON e.prpubid = p.oid WHERE pubname = $1"
        );
        let rows = control.query_rows(ACTION, &sql, &[&publication]).await?;
        let Some(first) = rows.first() else { return Ok(None) };
        let mut entries = Vec::new();
        for row in &rows {
            if let Some(id) = column_value(row, 2, ACTION)? {
                let member = column_value(row, 3, ACTION)?;
                let schema = column_value(row, 4, ACTION)?;
                entries.push(PublicationEntry {
                    id,
                    member,
                    schema,
                    added_by: column_value(row, 5, ACTION)?,
                    is_from_creation: column_value(row, 6, ACTION)?,
                    is_from_naming: column_value(row, 7, ACTION)?,
                });
            }
        }
        let id = column_value(first, 0, ACTION)?;
        let set_by = column_value(first, 1, ACTION)?;
        Ok(Some(Self { id, set_by, entries }))
    }

    pub(super) fn has_member(&self, id: u32) -> bool {
        self.entries.iter().any(|entry| entry.member == id)
    }

    /// The numbers that change with each change of the publication.
    pub(super) fn versions(&self) -> BTreeSet<u32> {
        let entries = self.entries.iter().map(|entry| entry.id);
        entries.chain([self.id, self.set_by]).collect()
    }
}

impl PublicationCoverage<'_> {
    /// `None` if the publication is missing, or the pipeline selects no table.
    pub(crate) fn revision(&self) -> Option<PublicationRevision> {
        let rows = self.rows.as_ref()?;
        Some(PublicationRevision {
            id: rows.id,
            set_by: (!self.has_tables_to_add()).then_some(rows.set_by),
            newest_entry: rows.entries.iter().map(|entry| entry.id).max().unwrap_or(0),
        })
    }

    /// The entries that are newer than `before`, and whether tailpost made each to add a table with its rows.
    fn entries_since(&self, before: PublicationRevision) -> impl Iterator<Item = (&PublicationEntry, bool)> {
        let adoptions = self
            .publication
            .as_ref()
            .map_or(&[][..], |found| &found.journal.transactions);
        let entries = self.rows.iter().flat_map(|rows| &rows.entries);
        let new = entries.filter(move |entry| entry.id > before.newest_entry);
        new.map(move |entry| (entry, adoptions.contains(&entry.added_by)))
    }

    /// The new entries that may have come later than the table.
    fn late_entries(&self, before: PublicationRevision, table: &TableFacts) -> impl Iterator<Item = &PublicationEntry> {
        self.entries_since(before)
            .filter(|(entry, is_adopted)| !is_adopted && !entry.is_from_creation && entry.covers(table))
            .map(|(entry, _)| entry)
    }

    /// Whether the publication may have existed without this outbox since it was as `before`. The stream itself shows whether
    /// anything was written while there was no publication. `is_new_table` says that the pipeline has not seen the table yet.
    pub(super) fn may_have_lacked(&self, before: PublicationRevision, table: &TableFacts, is_new_table: bool) -> bool {
        let Some(rows) = self.rows.as_ref().filter(|rows| rows.id != before.id) else {
            return self
                .late_entries(before, table)
                .any(|entry| !(is_new_table && entry.is_from_naming));
        };
        let is_from_start = |entry: &PublicationEntry| entry.added_by == rows.set_by && entry.covers(table);
        !self.publication.as_ref().is_some_and(|found| found.all_tables) && !rows.entries.iter().any(is_from_start)
    }

    /// A warning if the publication may have left out rows since it was as `before`. It is about the captured tables and the child
    /// tables, which are not compared with the log. `selected` is the selection of that time; `None` if it is the present one.
    pub(crate) fn missed_rows_warning(
        &self,
        before: Option<PublicationRevision>,
        selected: Option<&Scope>,
    ) -> Option<String> {
        self.describe_risk(before, selected, false)
    }

    pub(crate) fn describe_risk(
        &self,
        before: Option<PublicationRevision>,
        selected: Option<&Scope>,
        includes_outboxes: bool,
    ) -> Option<String> {
        let (before, rows) = before.zip(self.rows.as_ref())?;
        let mut tables = self.tables_to_publish();
        tables.retain(|table| {
            let RelationName { schema, name } = table
                .selected_own_or_ancestor_name(self.selector)
                .unwrap_or(&table.name);
            (includes_outboxes || !self.is_outbox(&table.name))
                && selected.is_none_or(|selected| selected.selects_table(NameCase::Sensitive, schema, name))
        });
        // tailpost sets an option itself after it has added a table.
        let is_altered = !tables.is_empty()
            && before.set_by.is_some_and(|set_by| set_by != rows.set_by)
            && !self.entries_since(before).any(|(_, is_adopted)| is_adopted);
        tables.retain(|table| rows.id != before.id || self.late_entries(before, table).next().is_some());
        let change = match &tables[..] {
            [] => is_altered.then(|| "has been altered".to_owned())?,
            _ if rows.id != before.id => "has replaced the publication that was read before".to_owned(),
            _ => format!("has been given {} anew", quoted_table_names(&tables)),
        };
        Some(format!(
            "publication `{}` {change}, so events may be missing: the server sends no row that was written while the \
             publication lacked its table or its operation",
            self.config.publication
        ))
    }
}
