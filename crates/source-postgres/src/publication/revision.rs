//! Notices that a publication was changed between two looks at it.
//!
//! The server decodes each row with the publication as it was at that time, and says nothing about the rows that it leaves
//! out. So a table that is taken out and put back leaves no trace in the stream. Only its entry in the catalog is new.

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
}

impl PublicationCatalogRows {
    /// `None` if the publication does not exist.
    pub(super) async fn read(control: &ControlConnection, publication: &str) -> Result<Option<Self>, PostgresError> {
        const ACTION: &str = "read the publication's entries";
        let schemas = if control.version() >= PARTS_OF_TABLES {
            "UNION ALL SELECT pnpubid, s.oid, pnnspid, nspname::text, s.xmin, n.xmin FROM pg_publication_namespace s \
                 JOIN pg_namespace n ON n.oid = pnnspid"
        } else {
            ""
        };
        let sql = format!(
            "SELECT p.oid, p.xmin::text::oid, e.oid, e.prrelid, e.schema, e.added::text::oid, e.added = e.created \
             FROM pg_publication p LEFT JOIN (SELECT prpubid, r.oid, prrelid, NULL::text AS schema, r.xmin AS added, \
             d.xmin AS created FROM pg_publication_rel r JOIN pg_depend d ON d.refclassid = 'pg_class'::regclass \
             AND d.refobjid = prrelid AND d.classid = 'pg_type'::regclass AND d.deptype = 'i' {schemas}) e \
             ON e.prpubid = p.oid WHERE pubname = $1"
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
                });
            }
        }
        let id = column_value(first, 0, ACTION)?;
        let set_by = column_value(first, 1, ACTION)?;
        Ok(Some(Self { id, set_by, entries }))
    }

    /// Describes a change since `before` by which rows of `tables` may be missing. `adoptions` are the transactions in which
    /// tailpost has added tables itself.
    fn describe_change(
        &self,
        before: PublicationRevision,
        adoptions: &[u32],
        mut tables: Vec<&TableFacts>,
    ) -> Option<String> {
        let new = self.entries.iter().filter(|entry| entry.id > before.newest_entry);
        let (adopted, by_hand): (Vec<_>, Vec<_>) = new.partition(|entry| adoptions.contains(&entry.added_by));
        tables.retain(|table| {
            let mut late = by_hand.iter().filter(|entry| !entry.is_from_creation);
            late.any(|entry| entry.member == table.oid || entry.schema.as_ref() == Some(&table.name.schema))
        });
        // tailpost sets an option itself after it has added a table.
        let is_altered = before.set_by.is_some_and(|set_by| set_by != self.set_by) && adopted.is_empty();
        if self.id != before.id {
            Some("has replaced the publication that was read before".to_owned())
        } else if !tables.is_empty() {
            Some(format!("has been given {} anew", quoted_table_names(&tables)))
        } else {
            is_altered.then(|| "has been altered".to_owned())
        }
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

    /// A warning if the publication may have left out selected rows since it was as `before`.
    /// `selected` is the selection of that time; `None` if it is the present one.
    pub(crate) fn missed_rows_warning(
        &self,
        before: Option<PublicationRevision>,
        selected: Option<&Scope>,
    ) -> Option<String> {
        let (before, rows) = before.zip(self.rows.as_ref())?;
        let adoptions = &self.publication.as_ref()?.journal.transactions;
        let mut tables = self.tables_to_publish();
        tables.retain(|table| {
            let RelationName { schema, name } = table
                .selected_own_or_ancestor_name(self.selector)
                .unwrap_or(&table.name);
            selected.is_none_or(|selected| selected.selects_table(NameCase::Sensitive, schema, name))
        });
        let change = rows.describe_change(before, adoptions, tables)?;
        Some(format!(
            "publication `{}` {change}, so events may be missing: the server sends no row that was written while the \
             publication lacked its table or its operation. If there was such a time, send its rows with `tailpost \
             replay --from rows --since TIME`",
            self.config.publication
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: PublicationRevision = PublicationRevision {
        id: 1,
        set_by: Some(1),
        newest_entry: 10,
    };
    const OUTBOX: u32 = 50;
    const ADOPTION: u32 = 7;

    fn outbox() -> TableFacts {
        TableFacts {
            oid: OUTBOX,
            name: RelationName {
                schema: "public".into(),
                name: "outbox".into(),
            },
            partitioned: false,
            is_partition: false,
            has_children: false,
            ancestors: Vec::new(),
            identified: true,
            owned: true,
            owner: "app".to_owned(),
            has_generated_column: false,
            unlogged: None,
            columns: Vec::new(),
            generated: Vec::new(),
            large_objects: Vec::new(),
        }
    }

    #[test]
    fn a_changed_publication_causes_risk_unless_it_cannot_have_missed_a_row() {
        type Change = fn(&mut PublicationCatalogRows);
        let add_by_hand: Change = |rows| rows.entries[0].id = 11;
        let alter: Change = |rows| rows.set_by = 2;
        let adopt: Change = |rows| rows.entries[0].added_by = ADOPTION;
        let with_creation: Change = |rows| rows.entries[0].is_from_creation = true;
        let other_table: Change = |rows| rows.entries[0].member = OUTBOX + 1;
        let own_schema: Change = |rows| rows.entries[0].schema = Some("public".to_owned());
        let cases: &[(&[Change], Option<&str>)] = &[
            (&[], None),
            (&[|rows| rows.id = 2], Some("has replaced")),
            (&[alter], Some("has been altered")),
            (&[add_by_hand], Some("has been given")),
            (&[add_by_hand, with_creation], None),
            (&[add_by_hand, other_table], None),
            (&[add_by_hand, other_table, own_schema], Some("has been given")),
            (&[add_by_hand, adopt, alter], None),
        ];
        for (number, (changes, expected)) in cases.iter().enumerate() {
            let entry = PublicationEntry {
                id: 10,
                member: OUTBOX,
                schema: None,
                added_by: 1,
                is_from_creation: false,
            };
            let mut rows = PublicationCatalogRows {
                id: 1,
                set_by: 1,
                entries: vec![entry],
            };
            changes.iter().for_each(|change| change(&mut rows));
            let found = rows.describe_change(BEFORE, &[ADOPTION], vec![&outbox()]);
            let beginning = found.as_deref().map(|text| &text[..expected.map_or(0, str::len)]);
            assert_eq!(beginning, *expected, "case {number}: {found:?}");
        }
    }
}
