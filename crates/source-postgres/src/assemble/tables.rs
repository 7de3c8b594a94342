//! Decides which tables in the replication stream the pipeline selects.
//!
//! The log names a relation and its columns. It does not say which table the relation inherits from, nor the primary key of a
//! table with REPLICA IDENTITY FULL: those are looked up in the catalog.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tailpost_core::event::{SelectedAs, UnreadableReason};
use tailpost_core::report::diagnosis;
use tailpost_core::row::Table;
use tailpost_source::select::ChangeSelector;

use crate::monitor::lookup::{CatalogEntry, CatalogLookup};
use crate::pgoutput::relation::{RelationName, Relations, UnknownRelation};
use crate::pgoutput::{RelationMessage, ReplicaIdentity};

/// Facts about selected tables that the catalog forgets when a table is renamed or dropped.
#[derive(Debug, Default)]
pub(crate) struct KnownTables {
    /// The selected ancestor of each child table, by the child's id.
    pub parents: HashMap<u32, RelationName>,
    /// The name under which each outbox was selected, by its id.
    pub outboxes: HashMap<u32, RelationName>,
    /// The selected tables that have children, with their columns.
    pub inherited: Vec<(RelationName, Vec<String>)>,
}

#[derive(Debug)]
pub(super) enum TableChoice {
    Unselected,
    /// A pattern matches the relation's own name.
    Named(SelectedAs),
    /// The relation inherits from a selected table, and its rows arrive under that table's name.
    Child(SelectedAs),
    /// The table was dropped, and its columns suggest that it was a child of a selected table.
    Uncertain(SelectedAs, UnreadableReason),
}

#[derive(Debug)]
pub(super) struct StreamTables {
    selector: ChangeSelector,
    pub(super) relations: Relations,
    pub(super) known: KnownTables,
    choices: BTreeMap<u32, TableChoice>,
    /// The replica identity of the table that the server described last.
    last_identity: ReplicaIdentity,
    /// The tables for which the warning about rows without a key was already logged.
    reported_keyless: HashSet<u32>,
}

impl StreamTables {
    pub(super) fn new(database: &str, selector: ChangeSelector) -> Self {
        Self {
            selector,
            relations: Relations::new(database.to_owned()),
            known: KnownTables::default(),
            choices: BTreeMap::new(),
            last_identity: ReplicaIdentity::Default,
            reported_keyless: HashSet::new(),
        }
    }

    /// Processes a table description from the stream. Pass the answer to the returned lookup to [`Self::set_parent_and_key_from_catalog`].
    /// `is_reread` says that its transaction was processed before. An operator may have given that table up since.
    /// With `checks_catalog`, an outbox always needs a lookup.
    pub(super) fn register_relation(
        &mut self,
        relation: &RelationMessage<'_>,
        is_reread: bool,
        checks_catalog: bool,
    ) -> Option<CatalogLookup> {
        let name = RelationName::from_table(self.relations.register_relation(relation));
        let selection = self.table_role(&name);
        self.choices.insert(
            relation.id,
            selection.map_or(TableChoice::Unselected, TableChoice::Named),
        );
        self.last_identity = relation.identity;
        let needs_catalog = match selection {
            // An outbox event has its own key, so only the cleanup needs the table's primary key.
            Some(SelectedAs::Outbox) => {
                if !is_reread {
                    self.known.outboxes.insert(relation.id, name);
                }
                checks_catalog || self.lacks_outbox_key(relation.id)
            }
            Some(SelectedAs::Table) => relation.identity == ReplicaIdentity::Full,
            None => self.selector.selects_any_table(),
        };
        needs_catalog.then_some(CatalogLookup::Table(relation.id))
    }

    /// Takes the catalog's entry for the relation that was described last; `None` if it was dropped.
    pub(super) fn set_parent_and_key_from_catalog(&mut self, id: u32, entry: Option<&CatalogEntry>) {
        if let Some(TableChoice::Unselected) = self.choices.get(&id)
            && let Some((parent, choice)) = self.find_selected_ancestor(id, entry)
        {
            self.relations.rename_to_parent(id, &parent);
            self.choices.insert(id, choice);
        }
        let is_ordinary = matches!(
            self.choices.get(&id),
            Some(TableChoice::Named(SelectedAs::Table) | TableChoice::Child(SelectedAs::Table))
        );
        if is_ordinary && self.last_identity == ReplicaIdentity::Full {
            self.set_primary_key_or_warn(id, entry);
        } else if let Some(entry) = entry.filter(|entry| !entry.primary_key.is_empty())
            && !is_ordinary
            && self.lacks_outbox_key(id)
        {
            self.relations.try_set_key_columns(id, &entry.primary_key);
        }
    }

    fn lacks_outbox_key(&self, id: u32) -> bool {
        self.selector.needs_outbox_keys() && self.relations.table(id).is_ok_and(|table| !table.keyed)
    }

    fn find_selected_ancestor(&self, id: u32, entry: Option<&CatalogEntry>) -> Option<(RelationName, TableChoice)> {
        let mut ancestors = entry
            .iter()
            .flat_map(|entry| &entry.ancestors)
            .chain(self.known.parents.get(&id));
        if let Some((parent, selection)) = ancestors.find_map(|name| Some((name, self.table_role(name)?))) {
            return Some((parent.clone(), TableChoice::Child(selection)));
        }
        let table = self.relations.table(id).ok().filter(|_| entry.is_none())?;
        let has_all = |columns: &[String]| columns.iter().all(|name| table.column_index(name).is_some());
        let mut alike = self.known.inherited.iter().filter(|(_, columns)| has_all(columns));
        let (parent, selection) = alike.find_map(|(name, _)| Some((name, self.table_role(name)?)))?;
        let name = RelationName::from_table(table);
        let reason = diagnosis!(
            "the row is from table `{name}`, which was dropped since the row was written. Its columns suggest that it \
             was a child table of `{parent}`"
        )
        .with_remedy(format!(
            "if so, select `{name}` in the pipeline file until tailpost has read its rows"
        ));
        Some((
            parent.clone(),
            TableChoice::Uncertain(
                selection,
                UnreadableReason {
                    columns: None,
                    reason,
                    is_layout_mismatch: false,
                },
            ),
        ))
    }

    fn set_primary_key_or_warn(&mut self, id: u32, entry: Option<&CatalogEntry>) {
        let reason = match entry.map(|entry| entry.primary_key.as_slice()) {
            Some([]) => "the table has no primary key",
            Some(columns) if self.relations.try_set_key_columns(id, columns) => return,
            Some(_) => {
                "the row lacks a column of the table's primary key: the table was altered after the row was written, \
                 or the publication omits the column"
            }
            None => "the table no longer exists",
        };
        if self.reported_keyless.insert(id)
            && let Ok(table) = self.relations.table(id)
        {
            tracing::warn!(
                table = format!("{}.{}", table.schema, table.name),
                reason,
                "rows of a table with REPLICA IDENTITY FULL have no key, so their order is not guaranteed unless the \
                 sink sets `key`"
            );
        }
    }

    pub(super) fn table_and_role(&self, id: u32) -> Result<(&Arc<Table>, &TableChoice), UnknownRelation> {
        Ok((
            self.relations.table(id)?,
            self.choices.get(&id).unwrap_or(&TableChoice::Unselected),
        ))
    }

    pub(super) fn table_role(&self, table: &RelationName) -> Option<SelectedAs> {
        self.selector.table_role(&table.schema, &table.name)
    }
}
