//! Looks up the tables that a checkpoint remembers as outboxes, and decides which of them an operator has given up.

use std::collections::{BTreeMap, BTreeSet};

use tailpost_core::position::ReaderIdentity;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_core::scope::Scope;
use tailpost_facts::SourceHandle;
use tailpost_source::start::AcceptedGap;

use crate::connection::control::{ControlConnection, column_value};
use crate::error::PostgresError;
use crate::lock_free_sql::published_tables_sql;

const ACTION: &str = "list the former outboxes";
/// Gives one row for each table, followed by one row for each of its ancestors.
fn remembered_tables_sql(version: u32) -> String {
    format!(
        "WITH RECURSIVE family(id, member) AS (SELECT id, id FROM unnest($1::oid[]) id \
     UNION SELECT id, inhparent FROM family JOIN pg_inherits ON inhrelid = member) \
     SELECT id, nspname::text, relname::text, coalesce(pg_partition_root(id)::oid, id) IN \
     (SELECT coalesce(pg_partition_root(relid)::oid, relid) FROM {} published) \
     FROM family JOIN pg_class c ON c.oid = member JOIN pg_namespace n ON n.oid = relnamespace \
     WHERE relkind IN ('r', 'p') ORDER BY id, member <> id",
        published_tables_sql(version, "$2")
    )
}

/// A table that the pipeline has read as an outbox, as the catalog has it now.
pub(crate) struct RememberedOutbox {
    id: u32,
    /// As `schema.table`.
    pub(crate) name: String,
    /// The schema and the name of the table and of each ancestor. A pattern selects the table by any of them.
    selectable_as: Vec<(String, String)>,
    /// PostgreSQL sends no rows of a table that has left the publication.
    pub(crate) is_published: bool,
}

impl RememberedOutbox {
    /// Leaves dropped tables out.
    pub(crate) async fn query_by_ids(
        control: &ControlConnection,
        ids: &[u32],
        publication: &str,
    ) -> Result<Vec<Self>, PostgresError> {
        let mut tables: Vec<Self> = Vec::new();
        if ids.is_empty() {
            return Ok(tables);
        }
        for row in control
            .query_rows(ACTION, &remembered_tables_sql(control.version()), &[&ids, &publication])
            .await?
        {
            let id = column_value(&row, 0, ACTION)?;
            let schema = column_value(&row, 1, ACTION)?;
            let name = column_value(&row, 2, ACTION)?;
            match tables.last_mut().filter(|table| table.id == id) {
                Some(table) => table.selectable_as.push((schema, name)),
                None => tables.push(Self {
                    id,
                    name: format!("{schema}.{name}"),
                    selectable_as: vec![(schema, name)],
                    is_published: column_value(&row, 3, ACTION)?,
                }),
            }
        }
        Ok(tables)
    }

    fn is_selected_by(&self, patterns: &Scope) -> bool {
        self.selectable_as
            .iter()
            .any(|(schema, name)| patterns.selects_table(NameCase::Sensitive, schema, name))
    }
}

/// The outboxes of a checkpoint that a start goes on watching.
#[derive(Debug, Default)]
pub(crate) struct WatchedOutboxes {
    pub(crate) ids: BTreeSet<u32>,
    /// The names of the former outboxes that the operator was told of, by their OIDs.
    reported: BTreeMap<u32, String>,
    /// The checkpoint's `renamed_outboxes` that are still the names of these tables.
    pub(crate) renamed: BTreeMap<String, String>,
    /// The names of the former outboxes whose rows cannot be noticed.
    pub(crate) unpublished: Vec<String>,
}

impl WatchedOutboxes {
    /// `patterns` are those of the present pipeline file. A table is left out if the file has lost its pattern.
    pub(crate) async fn query(
        control: &ControlConnection,
        publication: &str,
        earlier: &ReaderIdentity,
        patterns: &Scope,
    ) -> Result<Self, PostgresError> {
        let removed = earlier.removed_outbox_patterns(patterns);
        let mut watched = Self::default();
        // A dropped table has no name, so any removed pattern may have been its own.
        if removed.is_empty() {
            watched.ids.clone_from(&earlier.outboxes.outbox_ids);
        }
        let ids = Vec::from_iter(earlier.outboxes.outbox_ids.iter().copied());
        for table in RememberedOutbox::query_by_ids(control, &ids, publication).await? {
            if let Some(old_name) = earlier.outboxes.renamed_outboxes.get(&table.name) {
                watched.renamed.insert(table.name.clone(), old_name.clone());
            }
            if table.is_selected_by(patterns) {
                watched.ids.insert(table.id);
            } else if !table.is_selected_by(&removed) {
                watched.ids.insert(table.id);
                if !table.is_published || earlier.outboxes.skipped_until_us.contains_key(&table.name) {
                    watched.reported.insert(table.id, table.name.clone());
                }
                if !table.is_published {
                    watched.unpublished.push(table.name);
                }
            }
        }
        Ok(watched)
    }

    /// Stops watching the tables that the operator was told of. Returns their OIDs.
    pub(crate) fn stop_watching_reported_tables(&mut self, source_handle: &SourceHandle) -> BTreeSet<u32> {
        self.unpublished.clear();
        self.ids.retain(|id| !self.reported.contains_key(id));
        self.reported
            .values()
            .for_each(|name| AcceptedGap::FormerOutbox(name.clone()).report(source_handle));
        std::mem::take(&mut self.reported).into_keys().collect()
    }

    pub(crate) fn warn_of_unpublished_tables(&self) {
        if !self.unpublished.is_empty() {
            log_failure!(
                warn,
                diagnosis!("former outboxes have left the publication, so their new rows are not published")
                    .with_remedy(
                        "if they still get events, add them to `outbox.tables` and to the publication; otherwise drop \
                         them, or start once with --accept-gap"
                    ),
                tables = self.unpublished.join(", ")
            );
        }
    }
}
