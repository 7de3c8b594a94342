//! Builds the SQL that creates or repairs a publication. tailpost runs it, or shows it to the operator.

use std::collections::BTreeSet;

use super::admin_setup::quote_roles;
use super::catalog::{GENERATED_COLUMNS, PublicationFacts, TableFacts};
use super::coverage::PublicationCoverage;
use crate::connection::control::quote_identifier;
use crate::error::PostgresError;

/// Without this option, the server refuses an UPDATE if a generated column is part of the primary key.
const PUBLISH_GENERATED_COLUMNS: &str = "publish_generated_columns = stored";

impl PublicationCoverage<'_> {
    /// # Errors
    /// The publication would make the application's UPDATE or DELETE fail.
    pub(super) fn create_publication_sql(&self) -> Result<String, PostgresError> {
        let tables = self.tables_to_publish();
        self.check_replica_identity(&tables)?;
        let create = format!("CREATE PUBLICATION {}", quote_identifier(&self.config.publication));
        if tables.is_empty() {
            return Ok(create);
        }
        let (tables, options) = (table_list_sql(&tables), self.publication_options_sql());
        Ok(format!("{create} FOR TABLE {tables} WITH ({options})"))
    }

    /// The SQL that adds one table to tailpost's own publication. For an empty publication, it sets the options first.
    pub(super) fn add_table_statement(&self, table: &TableFacts) -> String {
        let add = format!(
            "{} ADD TABLE ONLY {}",
            self.alter_statement_prefix(),
            table.name.quoted()
        );
        if self.published.is_empty() {
            format!(
                "{} SET ({}); {add}",
                self.alter_statement_prefix(),
                self.publication_options_sql()
            )
        } else {
            add
        }
    }

    fn publication_options_sql(&self) -> String {
        self.publication_options(self.version >= GENERATED_COLUMNS).join(", ")
    }

    pub(super) fn publication_options(&self, with_generated_columns: bool) -> Vec<String> {
        let publish = match (
            self.selector.selects_any_ordinary_table(),
            self.selector.needs_outbox_updates(),
        ) {
            (true, _) => "insert, update, delete, truncate",
            (false, true) => "insert, update",
            // Only INSERTs are outbox events. Publishing more would require the table to have a replica identity.
            (false, false) => "insert",
        };
        let mut options = vec![format!("publish = '{publish}', publish_via_partition_root = true")];
        options.extend(with_generated_columns.then(|| PUBLISH_GENERATED_COLUMNS.to_owned()));
        options
    }

    /// Instructions for the operator on how to bring the missing tables into the stream.
    pub(super) fn missing_tables_remedy(&self, publication: &PublicationFacts, missing: &[&TableFacts]) -> String {
        let mut steps = Vec::new();
        let mut added = Vec::new();
        let mut asks_root = false;
        for table in missing {
            if let Some(above) = self.published_ancestor(table) {
                steps.push(format!(
                    "rows of {} arrive under the name of {}: list that table in the pipeline file instead",
                    table.name.quoted(),
                    above.quoted()
                ));
                continue;
            }
            asks_root |= table.partitioned && !publication.via_root;
            if !publication.all_tables && (publication.via_root || !self.has_published_partitions(table)) {
                added.push(*table);
            }
        }
        let unidentified = self.catalog.tables_without_replica_identity(&added);
        if (publication.updates || publication.deletes) && !unidentified.is_empty() {
            steps.push(format!(
                "first give {} a primary key or another replica identity, or else the application's UPDATE and \
                 DELETE statements will fail",
                quoted_table_names(&unidentified)
            ));
        }
        if !added.is_empty() {
            let owners = added.iter().map(|table| &table.owner).chain([&publication.owner]);
            steps.push(format!(
                "with the privileges of {}, run {} ADD TABLE {}",
                quote_roles(BTreeSet::from_iter(owners)),
                self.alter_statement_prefix(),
                table_list_sql(&added)
            ));
        }
        if asks_root {
            steps.push(format!(
                "{} SET (publish_via_partition_root = true)",
                self.alter_statement_prefix()
            ));
        }
        let lost = if asks_root || !added.is_empty() {
            ". Rows written before this change are not in the replication stream"
        } else {
            ""
        };
        steps.join("; ") + lost
    }

    /// The statement that adds the operations in `more` to those that the publication publishes.
    pub(super) fn add_published_operations_statement(&self, publication: &PublicationFacts, more: &[&str]) -> String {
        let operations = publication.publish_flags();
        let wanted: Vec<&str> = operations
            .iter()
            .filter_map(|(operation, is_there)| (*is_there || more.contains(operation)).then_some(*operation))
            .collect();
        format!(
            "{} SET (publish = '{}')",
            self.alter_statement_prefix(),
            wanted.join(", ")
        )
    }

    /// `None` unless the application's updates fail without this statement.
    pub(super) fn generated_columns_statement(&self) -> Option<String> {
        self.publication.as_ref().filter(|found| found.lacks_generated)?;
        Some(format!(
            "{} SET ({PUBLISH_GENERATED_COLUMNS})",
            self.alter_statement_prefix()
        ))
    }

    pub(super) fn publish_only_inserts_statement(&self) -> String {
        format!("{} SET (publish = 'insert')", self.alter_statement_prefix())
    }

    pub(super) fn alter_statement_prefix(&self) -> String {
        format!("ALTER PUBLICATION {}", quote_identifier(&self.config.publication))
    }
}

pub(super) fn quote_each(tables: &[&TableFacts]) -> Vec<String> {
    tables.iter().map(|table| table.name.quoted()).collect()
}

pub(super) fn quoted_table_names(tables: &[&TableFacts]) -> String {
    quote_each(tables).join(", ")
}

pub(super) fn replica_identity_full_statements(tables: &[&TableFacts]) -> String {
    let statements = tables
        .iter()
        .map(|table| format!("ALTER TABLE {} REPLICA IDENTITY FULL", table.name.quoted()));
    Vec::from_iter(statements).join("; ")
}

/// The table list for `FOR TABLE`. A parent gets `ONLY`, because its children are listed separately.
fn table_list_sql(tables: &[&TableFacts]) -> String {
    let member = |table: &&TableFacts| {
        format!(
            "{}{}",
            if table.has_children { "ONLY " } else { "" },
            table.name.quoted()
        )
    };
    tables.iter().map(member).collect::<Vec<_>>().join(", ")
}
