//! Compares the tables that the pipeline selects with the publication, at one moment.

use std::collections::{BTreeSet, HashMap};

use tailpost_config as config;
use tailpost_config::{ColumnProblem, NamePattern, OutboxTable, Severity, SlotKind, UniqueIndex, UnsuitableColumn};
use tailpost_core::event::SelectedAs;
use tailpost_core::position::Lsn;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_core::row::NameCase;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::TableCoverageResult;

use super::catalog::{MatchedRelations, PublicationFacts, PublishedTable, PublishedTables, TableFacts, UNLOGGED};
use super::revision::PublicationCatalogRows;
use super::statements::{quoted_table_names, replica_identity_full_statements};
use crate::assemble::KnownTables;
use crate::connection::control::ControlConnection;
use crate::error::{PostgresError, USE_ADMINISTRATOR};
use crate::moving_rows::UpdatedPartitionKey;
use crate::pgoutput::relation::RelationName;
use crate::unique_indexes::query_unique_indexes;

#[derive(Debug)]
pub(crate) struct PublicationCoverage<'a> {
    pub(super) config: &'a config::PostgresSourceConfig,
    pub(super) selector: &'a ChangeSelector,
    /// The server's version, as `server_version_num`.
    pub(super) version: u32,
    pub(super) publication: Option<PublicationFacts>,
    pub(super) catalog: MatchedRelations,
    pub(super) published: PublishedTables,
    /// `None` if the publication is missing, or the pipeline selects no table.
    pub(super) rows: Option<PublicationCatalogRows>,
    updated_partition_keys: Vec<UpdatedPartitionKey>,
    unique_indexes: HashMap<u32, Vec<UniqueIndex>>,
}

/// A table pattern for which no rows can arrive at present.
pub(super) enum CaptureGap<'a> {
    /// The pattern names a table that does not exist, or a relation whose rows are never in the log.
    Fault(PostgresError),
    /// The pattern is a wildcard for future tables, or the publication will include the table as soon as it is created.
    Awaited(&'a NamePattern),
}

impl<'a> PublicationCoverage<'a> {
    pub(crate) async fn read(
        control: &ControlConnection,
        config: &'a config::PostgresSourceConfig,
        selector: &'a ChangeSelector,
    ) -> Result<Self, PostgresError> {
        let mut coverage = Self::read_without_retry(control, config, selector).await?;
        // Read again if a table seems missing. The queries share no snapshot, so a table renamed or dropped between
        // them looks unpublished.
        if coverage.publication.is_some() && !coverage.missing_tables().is_empty() {
            coverage = Self::read_without_retry(control, config, selector).await?;
        }
        Ok(coverage)
    }

    async fn read_without_retry(
        control: &ControlConnection,
        config: &'a config::PostgresSourceConfig,
        selector: &'a ChangeSelector,
    ) -> Result<Self, PostgresError> {
        // The entries come before the tables. Otherwise the entry of a table that is created in between would count as
        // seen, and the next look would not notice that this table has joined late.
        let publication = PublicationFacts::read(control, &config.publication).await?;
        let rows = if selector.selects_any_table() {
            PublicationCatalogRows::read(control, &config.publication).await?
        } else {
            None
        };
        let catalog = MatchedRelations::read(control, selector).await?;
        let has_partitions = catalog.tables.iter().any(|table| table.partitioned);
        let is_outbox = |name: &RelationName| selector.table_role(&name.schema, &name.name) == Some(SelectedAs::Outbox);
        let outboxes = (catalog.tables.iter())
            .filter(|table| table.selected_own_or_ancestor_name(selector).is_some_and(is_outbox));
        let ids = Vec::from_iter(outboxes.map(|table| table.oid));
        Ok(Self {
            unique_indexes: query_unique_indexes(control, &ids).await?,
            config,
            selector,
            version: control.version(),
            catalog,
            published: if selector.selects_any_table() {
                PublishedTable::read(control, &config.publication).await?
            } else {
                PublishedTables::new()
            },
            publication,
            rows,
            updated_partition_keys: if has_partitions {
                UpdatedPartitionKey::read_all(control).await?
            } else {
                Vec::new()
            },
        })
    }

    /// All findings about the tables and the publication, for a running pipeline to report.
    pub(crate) fn table_and_publication_findings(&self) -> TableCoverageResult {
        let mut comparison = self.selected_table_findings();
        comparison
            .faults
            .extend(self.publication_error().map(|error| error.diagnosis()));
        comparison
    }

    /// Whether a table must be added to our publication, or was added and its rows are not read yet.
    pub(crate) fn has_tables_to_add(&self) -> bool {
        let is_unfinished = |found: &PublicationFacts| found.is_ours && !found.journal.pending.is_empty();
        matches!(self.config.slot_kind, SlotKind::Lasting | SlotKind::CopyOfDev(_))
            && (self.publication.as_ref().is_some_and(is_unfinished) || !self.addable_tables().is_empty())
    }

    /// The tables whose rows an adoption has still to copy, as `schema.table`.
    pub(crate) fn tables_awaiting_copy(&self) -> Vec<String> {
        let pending = self
            .publication
            .iter()
            .flat_map(|found| &found.journal.pending)
            .map(|table| &table.selected_as);
        pending
            .chain(self.addable_tables().into_iter().map(|table| &table.name))
            .map(ToString::to_string)
            .collect()
    }

    /// Whether the log after the slot's confirmed position contains a step of adding a table to the publication.
    pub(crate) fn has_table_addition_after(&self, confirmed: Lsn) -> bool {
        let journal = self.publication.as_ref().map(|found| &found.journal);
        journal.is_some_and(|journal| !journal.are_table_additions_done_at(confirmed))
    }

    /// The facts that the stream needs about tables which may be renamed or dropped before their rows are read.
    pub(crate) fn known_tables(&self) -> KnownTables {
        let mut known = KnownTables::default();
        for table in self.tables_to_publish() {
            match table.selected_own_or_ancestor_name(self.selector) {
                Some(parent) if *parent != table.name => known.parents.insert(table.oid, parent.clone()),
                _ if self.is_outbox(&table.name) => known.outboxes.insert(table.oid, table.name.clone()),
                _ => None,
            };
            if table.has_children {
                let logged = table.columns.iter().filter(|column| !table.generated.contains(column));
                known.inherited.push((table.name.clone(), logged.cloned().collect()));
            }
        }
        known
    }

    pub(crate) fn selected_table_ids(&self) -> Vec<u32> {
        self.tables_to_publish().iter().map(|table| table.oid).collect()
    }

    /// The OIDs of the tables whose rows are outbox events.
    pub(crate) fn outbox_table_oids(&self) -> BTreeSet<u32> {
        let mut tables = self.tables_to_publish();
        tables.retain(|table| {
            table
                .selected_own_or_ancestor_name(self.selector)
                .is_some_and(|name| self.is_outbox(name))
        });
        tables.iter().map(|table| table.oid).collect()
    }

    /// Only tables of the publication, as `schema.table`. Empty before PostgreSQL 15, which does not list their columns.
    pub(crate) fn unselected_tables_with_outbox_columns(&self) -> BTreeSet<String> {
        let outboxes = self.published.iter().filter(|(name, _)| self.is_outbox(name));
        let layouts = BTreeSet::from_iter(outboxes.filter_map(|(_, table)| table.columns.as_ref()));
        let is_selected = |name: &RelationName| self.catalog.tables.iter().any(|table| table.name == *name);
        let alike = self.published.iter().filter(|(name, table)| {
            table.columns.as_ref().is_some_and(|columns| layouts.contains(columns)) && !is_selected(name)
        });
        alike.map(|(name, _)| name.to_string()).collect()
    }

    pub(super) fn tables_to_publish(&self) -> Vec<&TableFacts> {
        self.catalog.tables_to_publish(self.selector)
    }

    pub(super) fn missing_tables(&self) -> Vec<&TableFacts> {
        let mut tables = self.tables_to_publish();
        tables.retain(|table| {
            !self.published.contains_key(&table.name)
                && !self
                    .catalog
                    .is_published_via_partitions(table, &self.published, self.selector)
        });
        tables
    }

    /// The missing tables that tailpost adds by itself.
    pub(super) fn addable_tables(&self) -> Vec<&TableFacts> {
        self.missing_tables()
            .into_iter()
            .filter(|table| self.can_add_to_publication(table))
            .collect()
    }

    fn can_add_to_publication(&self, table: &TableFacts) -> bool {
        self.may_alter_publication() && self.is_eligible_for_publication(table)
    }

    fn is_eligible_for_publication(&self, table: &TableFacts) -> bool {
        table.owned
            && self.published_ancestor(table).is_none()
            && !self.has_published_partitions(table)
            && self.check_replica_identity(&[table]).is_ok()
    }

    /// Whether tailpost may alter the publication and its comment.
    pub(crate) fn may_alter_publication(&self) -> bool {
        self.config.create && self.publication.as_ref().is_some_and(|found| found.is_ours)
    }

    /// Whether the publication's comment can name the slot's reader, now or once tailpost has created the publication.
    pub(crate) fn can_record_slot_reader(&self) -> bool {
        self.may_alter_publication() || self.publication.is_none()
    }

    pub(super) fn is_outbox(&self, table: &RelationName) -> bool {
        self.selector.table_role(&table.schema, &table.name) == Some(SelectedAs::Outbox)
    }

    /// The published ancestor under whose name this partition's rows arrive, if there is one.
    pub(super) fn published_ancestor<'t>(&self, table: &'t TableFacts) -> Option<&'t RelationName> {
        table
            .ancestors
            .iter()
            .find(|name| table.is_partition && self.published.contains_key(name))
    }

    pub(super) fn has_published_partitions(&self, table: &TableFacts) -> bool {
        self.catalog
            .partitions(table)
            .any(|part| self.published.contains_key(&part.name))
    }

    /// Checks that the application can still update and delete in these tables once the publication has them.
    pub(super) fn check_replica_identity(&self, tables: &[&TableFacts]) -> Result<(), PostgresError> {
        let publishes_changes = match &self.publication {
            Some(found) if !self.published.is_empty() => found.updates || found.deletes,
            _ => self.selector.selects_any_ordinary_table() || self.selector.needs_outbox_updates(),
        };
        let unidentified = self.catalog.tables_without_replica_identity(tables);
        if !publishes_changes || unidentified.is_empty() {
            return Ok(());
        }
        Err(PostgresError::NoReplicaIdentity {
            publication: self.config.publication.clone(),
            tables: quoted_table_names(&unidentified),
            statements: replica_identity_full_statements(&unidentified),
            alternative: if self.selector.selects_any_ordinary_table() || self.publication.is_some() {
                ""
            } else {
                ", or set `on_update` of the outbox processors to skip"
            },
        })
    }

    pub(super) fn find_uncaptured_tables(&self) -> Vec<CaptureGap<'_>> {
        let selects_nothing = !self.selector.selects_any_message_prefix() && self.tables_to_publish().is_empty();
        let unmatched = self.catalog.unmatched_patterns(self.selector).into_iter();
        let gaps = unmatched.map(|(pattern, unlogged)| {
            if let Some(error) = unlogged
                .filter(|_| pattern.is_literal())
                .and_then(unlogged_relation_error)
            {
                return CaptureGap::Fault(error);
            }
            if self.config.slot_kind.is_of_dev()
                || self
                    .publication
                    .as_ref()
                    .is_some_and(|found| found.includes_future_tables(pattern))
            {
                CaptureGap::Awaited(pattern)
            } else if pattern.is_literal() || selects_nothing {
                CaptureGap::Fault(PostgresError::ListedTableMissing {
                    pattern: pattern.to_string(),
                    hint: pattern.hint_at_similar_table(&self.catalog.all_names),
                    publication: self.config.publication.clone(),
                })
            } else {
                CaptureGap::Awaited(pattern)
            }
        });
        gaps.collect()
    }

    /// A problem with the publication itself that an operator must fix, if there is one.
    pub(crate) fn publication_error(&self) -> Option<PostgresError> {
        let publication = self.config.publication.clone();
        let Some(found) = &self.publication else {
            let remedy = "CREATE PUBLICATION with the pipeline's tables".to_owned();
            return Some(PostgresError::PublicationLost { publication, remedy });
        };
        if self.selector.selects_any_table() && !found.inserts {
            let remedy = self.add_published_operations_statement(found, &["insert"]);
            return Some(PostgresError::PublicationLacksInserts { publication, remedy });
        }
        let mut missing = self.missing_tables();
        missing.retain(|table| !self.can_add_to_publication(table));
        // A visit alters nothing. The pipeline adds such a table with its rows, which a statement by hand would prevent.
        let is_left_to_pipeline = self.config.slot_kind.is_temporary()
            && found.is_ours
            && missing.iter().any(|table| self.is_eligible_for_publication(table));
        (!missing.is_empty()).then(|| PostgresError::PublicationLacksTables {
            publication,
            tables: quoted_table_names(&missing),
            remedy: if self.config.slot_kind.is_of_dev() && missing.iter().any(|table| !table.owned) {
                USE_ADMINISTRATOR.to_owned()
            } else if is_left_to_pipeline {
                "run the pipeline, which adds new tables with their rows, or says why it cannot".to_owned()
            } else {
                self.missing_tables_remedy(found, &missing)
            },
        })
    }

    /// All findings about the selected tables, except [`Self::publication_error`].
    pub(super) fn selected_table_findings(&self) -> TableCoverageResult {
        let mut comparison = TableCoverageResult::default();
        for gap in self.find_uncaptured_tables() {
            match gap {
                CaptureGap::Fault(error) => comparison.faults.push(error.diagnosis()),
                CaptureGap::Awaited(pattern) => {
                    let text = diagnosis!(
                        "no table matches `{pattern}`, which the pipeline lists{}",
                        pattern.hint_at_similar_table(&self.catalog.all_names)
                    )
                    .with_remedy("create the table, or remove the pattern from the list");
                    comparison.unmatched.push((pattern.clone(), text));
                }
            }
        }
        self.report_unlogged_tables(&mut comparison);
        self.report_unique_indexes(&mut comparison);
        comparison.add_column_problems(self.moving_row_problems());
        let mut listed = self.tables_to_publish();
        let with_unlogged = Vec::from_iter(
            listed
                .iter()
                .map(|table| (*table, self.report_omitted_data(table, &mut comparison))),
        );
        self.report_column_problems(&with_unlogged, &mut comparison);
        listed.retain(|table| self.published.contains_key(&table.name));
        match self.check_replica_identity(&listed) {
            Ok(()) => {}
            Err(error) if self.may_alter_publication() => comparison.faults.push(error.diagnosis()),
            Err(error) => comparison.warnings.push(error.diagnosis()),
        }
        comparison
            .warnings
            .extend(self.generated_columns_statement().map(|statement| {
                diagnosis!("the server refuses the application's UPDATE of a table with a generated column")
                    .with_remedy(format!("run {statement}"))
            }));
        self.report_omitted_operations(&mut comparison);
        comparison
    }

    fn report_unique_indexes(&self, comparison: &mut TableCoverageResult) {
        for table in &self.catalog.tables {
            let selected = table.selected_own_or_ancestor_name(self.selector);
            if let Some(name) = selected.filter(|name| self.is_outbox(name))
                && let Some(indexes) = self.unique_indexes.get(&table.oid)
            {
                let outbox = OutboxTable::with_columns(NameCase::Sensitive, &name.schema, &name.name, &table.columns);
                comparison.add_column_problems(self.config.outbox_fields.unique_index_problems(outbox, indexes));
            }
        }
    }

    fn moving_row_problems(&self) -> Vec<ColumnProblem> {
        let problems = self.updated_partition_keys.iter().filter_map(|key| {
            let table = self.catalog.tables.iter().find(|table| table.oid == key.table_id)?;
            let selected = table
                .selected_own_or_ancestor_name(self.selector)
                .filter(|name| self.is_outbox(name))?;
            let is_permitted =
                self.config
                    .outbox_fields
                    .permits_updates(NameCase::Sensitive, &selected.schema, &selected.name);
            Some((
                key.describe(is_permitted),
                if is_permitted {
                    Severity::Warning
                } else {
                    Severity::RefusesStart
                },
            ))
        });
        let distinct = BTreeSet::from_iter(problems).into_iter();
        distinct
            .map(|(text, severity)| ColumnProblem { text, severity })
            .collect()
    }

    /// Reports unlogged partitions and child tables, and unlogged tables that a wildcard matches.
    fn report_unlogged_tables(&self, comparison: &mut TableCoverageResult) {
        for table in &self.catalog.tables {
            let Some(text) = unlogged_relation_error(table).map(|error| error.diagnosis()) else {
                continue;
            };
            let is_part = !table.ancestors.is_empty();
            if comparison.faults.contains(&text) || !(is_part || table.unlogged.as_deref() == Some(UNLOGGED)) {
                continue;
            }
            if is_part || self.is_outbox(&table.name) {
                comparison.faults.push(text);
            } else {
                comparison.warnings.push(text);
            }
        }
    }

    fn report_omitted_data(&self, table: &TableFacts, comparison: &mut TableCoverageResult) -> Vec<String> {
        let name = table.name.quoted();
        let mut unlogged = Vec::new();
        if let Some(found) = self.published.get(&table.name) {
            if let Some(condition) = &found.row_filter {
                comparison.warnings.push(self.omitted_data_message(&diagnosis!(
                    "rows of {name} that do not match the row filter {condition} never arrive"
                )));
                comparison
                    .warnings
                    .extend(self.updates_as_inserts_warning(table, condition));
            }
            let left_out = table
                .columns
                .iter()
                .filter(|column| found.omits_column(column) && !table.generated.contains(column));
            unlogged.extend(left_out.cloned());
            if !unlogged.is_empty() {
                comparison.warnings.push(self.omitted_data_message(&diagnosis!(
                    "rows of {name} arrive without the columns {}",
                    unlogged.join(", ")
                )));
            }
        }
        unlogged.extend_from_slice(&table.generated);
        if table.selected_own_or_ancestor_name(self.selector) == Some(&table.name) {
            comparison.tables.insert(table.name.to_string());
        }
        unlogged
    }

    /// Each table comes with the columns that its rows lack in the log.
    fn report_column_problems(&self, tables: &[(&TableFacts, Vec<String>)], comparison: &mut TableCoverageResult) {
        let fields = &self.config.outbox_fields;
        let selected = tables.iter().filter_map(|(table, unlogged)| {
            let RelationName { schema, name } = &table.name;
            let described = OutboxTable {
                unlogged,
                ..OutboxTable::with_columns(NameCase::Sensitive, schema, name, &table.columns)
            };
            Some((described, self.selector.table_role(schema, name)?, &table.large_objects))
        });
        fields.note_selected_tables(selected.clone().map(|(table, selection, _)| (table, selection)));
        for (table, selection, large_objects) in selected {
            let unsuitable = large_objects
                .iter()
                .map(|name| UnsuitableColumn::large_object(table.schema, table.name, name));
            comparison.add_column_problems(match selection {
                SelectedAs::Outbox => fields.column_problems(OutboxTable {
                    unsuitable: &Vec::from_iter(unsuitable),
                    ..table
                }),
                SelectedAs::Table => fields.captured_table_problems(table),
            });
        }
    }

    /// The server sends an UPDATE that moves a row into a row filter as an INSERT, and nothing in the stream tells them apart.
    fn updates_as_inserts_warning(&self, table: &TableFacts, condition: &str) -> Option<Diagnosis> {
        self.publication.as_ref().filter(|found| found.updates)?;
        let selected = table.selected_own_or_ancestor_name(self.selector)?;
        let effect = match (self.is_outbox(selected), self.selector.selects_any_ordinary_table()) {
            (true, true) => {
                diagnosis!("the row is then published as a new event, or is invalid if it lacks its payload")
                    .with_remedy("remove the row filter, or never update the columns that the filter uses")
            }
            (true, false) => {
                diagnosis!("the row is then published as a new event, or is invalid if it lacks its payload")
                    .with_remedy(format!(
                        "remove the row filter, or run {}",
                        self.publish_only_inserts_statement()
                    ))
            }
            (false, _) => diagnosis!("likewise, an UPDATE arrives as a DELETE if the row no longer matches")
                .with_remedy("remove the row filter if you do not want this"),
        };
        Some(diagnosis!(
            "publication `{}` turns an UPDATE into an INSERT if the UPDATE makes a row of {} match the row filter \
             {condition}: {effect}",
            self.config.publication,
            table.name.quoted()
        ))
    }

    fn report_omitted_operations(&self, comparison: &mut TableCoverageResult) {
        const ONCE: &str = "make sure that each table in the publication has a primary key or another replica identity";
        let Some(found) = &self.publication else { return };
        let operations = found.publish_flags().into_iter();
        let left_out: Vec<&str> = operations
            .filter_map(|(operation, is_there)| (!is_there).then_some(operation))
            .collect();
        if self.selector.selects_any_ordinary_table() && !left_out.is_empty() {
            let operations = left_out.join(", ");
            let statement = self.add_published_operations_statement(found, &left_out);
            comparison.warnings.push(
                self.omitted_data_message(
                    &diagnosis!("the operations {operations} of captured tables never arrive")
                        .with_remedy(format!("{ONCE}, then run {statement}")),
                ),
            );
        }
        if self.selector.needs_outbox_updates() && !found.updates {
            let name = &self.config.publication;
            let statement = self.add_published_operations_statement(found, &["update"]);
            comparison.warnings.push(
                diagnosis!("`on_update` has no effect, because publication `{name}` does not publish UPDATE")
                    .with_remedy(format!("{ONCE}, then run {statement}")),
            );
        }
    }

    fn omitted_data_message(&self, part: &Diagnosis) -> Diagnosis {
        diagnosis!("publication `{}` omits some data: {part}", self.config.publication)
    }
}

/// The error for a relation whose rows never appear in the log; `None` for a normal table.
fn unlogged_relation_error(relation: &TableFacts) -> Option<PostgresError> {
    let table = relation.name.quoted();
    let what = relation.unlogged.clone()?;
    let remedy = if what == UNLOGGED {
        format!("ALTER TABLE {table} SET LOGGED")
    } else {
        "list the underlying tables in the pipeline file instead".to_owned()
    };
    Some(PostgresError::NotLogged { table, what, remedy })
}
