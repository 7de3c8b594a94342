//! Decides whether a table must have the column of a mask's rule, a filter's test, an additional header or a default.
//!
//! A rule may be meant for another table. So the decision needs the columns of all selected tables, which the source notes in
//! [`SeenTables`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tailpost_core::event::SelectedAs;
use tailpost_core::position::CoexistingColumns;
use tailpost_core::report::{Diagnosis, diagnosis};

use super::referenced::{FieldPurpose, ReferencedField};
use super::seen_tables::{SeenTables, hash_table_name};
use super::{OutboxFields, OutboxTable, ProcessorFields};
use crate::is_nearly_equal;
use crate::pipeline::{ProcessorConfig, SourceConfig, column_names_match_loosely};
use crate::syntax::pattern::OutboxPattern;

/// The columns that a pipeline's masks and filters expect.
#[derive(Debug, Clone, Default)]
pub(super) struct RuleColumns {
    processors: Vec<RuleProcessor>,
    /// Settings that list several names. One of them is enough.
    lists: Vec<Vec<String>>,
    selects_one_table: bool,
    selects_messages: bool,
    pub(super) seen: Arc<Mutex<SeenTables>>,
}

#[derive(Debug, Clone)]
struct RuleProcessor {
    id: String,
    is_mask: bool,
    tables: Vec<OutboxPattern>,
    sees_outboxes: bool,
    columns: Vec<String>,
}

/// Where a table's columns come from. The log lags behind the catalog.
#[derive(Debug, Clone, Copy)]
pub(super) enum ColumnsOrigin {
    Catalog,
    Event,
}

impl ProcessorFields {
    /// The fields that a table may lack, but not because of a rename.
    fn watched_fields(&self, selection: SelectedAs) -> impl Iterator<Item = &ReferencedField> {
        self.fields.iter().filter(move |field| match field.purpose {
            FieldPurpose::Header => true,
            FieldPurpose::Key | FieldPurpose::Optional => {
                field.is_default && self.watches_default_columns && selection == SelectedAs::Outbox
            }
            _ => false,
        })
    }
}

impl RuleProcessor {
    fn new(processor: &ProcessorConfig) -> Option<Self> {
        let (id, tables, sees_outboxes, columns) = match processor {
            ProcessorConfig::Mask(mask) => {
                let expected = mask.rules.iter().filter(|rule| !rule.is_optional);
                (
                    &mask.id,
                    &mask.tables,
                    true,
                    BTreeSet::from_iter(expected.filter_map(|rule| rule.first_name())),
                )
            }
            ProcessorConfig::Filter(filter) => (
                &filter.id,
                &filter.tables,
                filter.outboxes,
                filter.expected_fields().filter_map(<[String]>::first).collect(),
            ),
            ProcessorConfig::Outbox(_) | ProcessorConfig::Validate(_) => return None,
        };
        Some(Self {
            id: id.clone(),
            is_mask: processor.as_mask().is_some(),
            tables: tables.clone(),
            sees_outboxes,
            columns: columns.into_iter().cloned().collect(),
        })
    }

    fn finds(&self, name: &str, columns: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        let mut columns = columns.into_iter();
        columns
            .any(|column| column.as_ref() == name || self.is_mask && column_names_match_loosely(column.as_ref(), name))
    }

    fn describe_missing(&self, name: &str, suggestion: Option<&String>) -> Diagnosis {
        let (kind, key, owner, rename) = if self.is_mask {
            let rename = "write the rule once for each name, both with `optional: true`";
            ("mask", "rules", "the rule", rename)
        } else {
            let rename = "test the old name to send or replay the older rows, and then the new name";
            ("filter", "where", "the filter", rename)
        };
        let column = suggestion.map_or_else(|| "the right column".to_owned(), |suggestion| format!("`{suggestion}`"));
        diagnosis!("has no column `{name}`, which the {kind} `{}` expects", self.id)
            .with_remedy(format!("name {column} in its `{key}`"))
            .with_remedy(format!(
                "a row keeps the names that it was written with, so after a rename, {rename}"
            ))
            .with_remedy(format!(
                "only if no other column has those values, set `optional: true` in {owner}"
            ))
    }
}

impl RuleColumns {
    pub(super) fn new(source: &SourceConfig, processors: &[ProcessorConfig]) -> Self {
        let outboxes = processors.iter().filter_map(ProcessorConfig::as_outbox);
        let lists = outboxes.flat_map(|outbox| outbox.name_lists());
        let scope = source.selection_patterns();
        let patterns = Vec::from_iter(scope.outboxes.iter().chain(&scope.tables));
        let is_one_name =
            |text: &str| text.contains('.') && OutboxPattern::parse(text).is_ok_and(|pattern| pattern.is_literal());
        Self {
            processors: processors.iter().filter_map(RuleProcessor::new).collect(),
            lists: lists.map(|names| names.all().cloned().collect()).collect(),
            selects_one_table: matches!(patterns[..], [only] if is_one_name(only)),
            selects_messages: !scope.prefixes.is_empty(),
            seen: Arc::default(),
        }
    }

    pub(super) fn expected_columns(&self) -> impl Iterator<Item = &str> {
        let columns = self.processors.iter().flat_map(|rules| &rules.columns);
        columns.map(String::as_str)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SeenTables> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if the table has the column, or need not have it.
    fn judge(
        &self,
        rules: &RuleProcessor,
        name: &String,
        table: OutboxTable<'_>,
        outbox: Option<&ProcessorFields>,
    ) -> Option<Diagnosis> {
        let logged = || table.columns.iter().filter(|column| !table.unlogged.contains(column));
        let mut names = self
            .lists
            .iter()
            .filter(|list| list.contains(name))
            .flatten()
            .chain([name]);
        if names.any(|name| rules.finds(name, logged())) {
            return None;
        }
        let seen = self.lock();
        let own = seen.find_table(table);
        let other_column = seen.find_column_in_place_of(name, table);
        // A column that was only added or dropped, or that the log lacks, leaves no value under another name.
        let is_added_or_dropped = other_column.is_none() && seen.find_coexisting_columns(name, table).is_some();
        if rules.is_mask && (is_added_or_dropped || own.is_some_and(|own| rules.finds(name, &own.unlogged))) {
            return None;
        }
        let setting = format!("columns.{name}");
        let renamed = outbox.into_iter().flat_map(|outbox| &outbox.fields).find(|field| {
            field.setting == setting
                && table.is_field_in_replication_log(field)
                && !rules.columns.iter().any(|column| field.reads_column(column))
        });
        let is_elsewhere = seen
            .tables
            .values()
            .any(|other| other.coexisting_columns.contains_key(name));
        let similar = logged().find(|column| !is_elsewhere && is_nearly_equal(column, name));
        let suggestion = renamed.map(|field| &field.name).or(similar).or(other_column);
        let is_named = rules
            .tables
            .iter()
            .any(|pattern| pattern.is_literal() && table.matches(pattern));
        let has_no_other_use = !self.selects_messages && (self.selects_one_table || seen.is_complete && !is_elsewhere);
        (suggestion.is_some() || is_named || has_no_other_use).then(|| rules.describe_missing(name, suggestion))
    }

    /// A wildcard of the source hides a typo in `tables` until the tables are known.
    fn find_misspelt_table(&self, rules: &RuleProcessor, table: OutboxTable<'_>) -> Option<Diagnosis> {
        let seen = self.lock();
        let pattern = rules.tables.iter().find(|pattern| {
            let name = pattern.as_str().rsplit('.').next().unwrap_or_default();
            let exists = || {
                seen.tables
                    .keys()
                    .any(|(schema, name)| pattern.matches_table_with_case(table.name_case, schema, name))
            };
            seen.is_complete && name != table.name && is_nearly_equal(name, table.name) && !exists()
        })?;
        let text = diagnosis!(
            "has nearly the name `{}`, which processor `{}` has in `tables` and no table has",
            pattern.as_str(),
            rules.id
        );
        Some(text.with_remedy("correct or remove that name"))
    }
}

impl OutboxFields {
    /// Whether a mask, a filter or a sink's key expects any column of a table that is no outbox.
    pub fn needs_columns_of_captured_tables(&self) -> bool {
        !self.rules.processors.is_empty() || !self.keys_of_changes.is_empty()
    }

    /// Takes note of all tables that the source selects, before their problems are asked for.
    pub fn note_selected_tables<'t>(&self, tables: impl Iterator<Item = (OutboxTable<'t>, SelectedAs)>) {
        let (mut unlogged, mut renamed) = (BTreeMap::new(), CoexistingColumns::new());
        let masks = || self.rules.processors.iter().filter(|rules| rules.is_mask);
        let is_masked = |name: &String| masks().any(|mask| mask.columns.contains(name));
        let fields = || {
            self.processors
                .iter()
                .flat_map(|outbox| outbox.watched_fields(SelectedAs::Outbox))
        };
        let is_key = |name: &String| fields().any(|field| field.purpose == FieldPurpose::Key && field.name == *name);
        for (table, selection) in tables {
            self.note_columns(table, selection, ColumnsOrigin::Catalog);
            // Forget a dropped column. Otherwise a column that is added later would look like its new name. A mask's
            // column stays, because only the checkpoint shows that the rule has no typo. So does the key's column.
            let seen = self.rules.lock();
            let hash = hash_table_name(&table.full_name());
            if let Some(mut earlier) = seen.of_earlier_runs.get(&hash).cloned() {
                earlier.retain(|name, _| {
                    is_masked(name) || is_key(name) || seen.find_column_in_place_of(name, table).is_some()
                });
                renamed.insert(hash, earlier);
            }
            if !table.unlogged.is_empty() {
                unlogged.insert(
                    (table.schema.to_owned(), table.name.to_owned()),
                    table.unlogged.to_vec(),
                );
            }
        }
        let mut seen = self.rules.lock();
        (seen.unlogged, seen.is_complete) = (unlogged, true);
        (seen.of_earlier_runs, seen.for_checkpoint) = (renamed, None);
    }

    /// The columns of a table that its events in the log do not show.
    pub(super) fn unlogged_columns(&self, schema: &str, name: &str) -> Vec<String> {
        let seen = self.rules.lock();
        seen.unlogged
            .get(&(schema.to_owned(), name.to_owned()))
            .cloned()
            .unwrap_or_default()
    }

    /// Whether the table has had the missing field's column, and has another column in its place. The key's column also
    /// counts if it was dropped, which is the last step of a gradual rename.
    pub(super) fn has_lost_column(
        &self,
        outbox: &ProcessorFields,
        field: &ReferencedField,
        table: OutboxTable<'_>,
    ) -> bool {
        if !outbox
            .watched_fields(SelectedAs::Outbox)
            .any(|watched| std::ptr::eq(watched, field))
        {
            return false;
        }
        let seen = self.rules.lock();
        let is_added_later = seen
            .find_table(table)
            .is_some_and(|own| own.has_key_in_catalog && !own.had_event_with_key);
        seen.find_column_in_place_of(&field.name, table).is_some()
            || field.purpose == FieldPurpose::Key
                && !is_added_later
                && seen.find_coexisting_columns(&field.name, table).is_some()
    }

    pub(super) fn note_columns(&self, table: OutboxTable<'_>, selection: SelectedAs, origin: ColumnsOrigin) {
        let outbox = self.processor_for_table(table.name_case, table.schema, table.name);
        let watched = outbox.into_iter().flat_map(|outbox| outbox.watched_fields(selection));
        let (present, absent): (Vec<_>, Vec<_>) = watched.partition(|field| table.is_field_in_replication_log(field));
        if self.rules.processors.is_empty() && present.is_empty() && absent.is_empty() {
            return;
        }
        let unpacked = outbox.filter(|outbox| selection == SelectedAs::Outbox && outbox.layout.is_some());
        let logged: Vec<String> = unpacked.map_or_else(
            || {
                table
                    .columns
                    .iter()
                    .filter(|column| !table.unlogged.contains(column))
                    .cloned()
                    .collect()
            },
            ProcessorFields::unpacked_fields,
        );
        let mut seen = self.rules.lock();
        seen.for_checkpoint = None;
        let own = seen
            .tables
            .entry((table.schema.to_owned(), table.name.to_owned()))
            .or_default();
        own.unlogged.extend(table.unlogged.iter().cloned());
        let has_key = present.iter().any(|field| field.purpose == FieldPurpose::Key);
        match origin {
            ColumnsOrigin::Catalog => own.has_key_in_catalog = has_key,
            ColumnsOrigin::Event => own.had_event_with_key |= has_key,
        }
        // Forget a dropped column. Otherwise a column that is added later would look like its new name.
        for field in absent.iter().filter(|field| field.purpose != FieldPurpose::Key) {
            let is_dropped = |known: &BTreeSet<String>| logged.iter().all(|column| known.contains(column));
            if own.coexisting_columns.get(&field.name).is_some_and(is_dropped)
                && !self.rules.expected_columns().any(|name| name == field.name)
            {
                own.coexisting_columns.remove(&field.name);
            }
        }
        let of_rules = (self.rules.processors.iter())
            .flat_map(|rules| rules.columns.iter().filter(|name| rules.finds(name, &logged)));
        for name in of_rules.chain(present.iter().map(|field| &field.name)) {
            own.coexisting_columns
                .entry(name.clone())
                .or_default()
                .extend(logged.iter().cloned());
        }
    }

    /// The texts follow the table's name. `outbox` is `None` for a captured table.
    pub(super) fn rule_faults(&self, table: OutboxTable<'_>, outbox: Option<&ProcessorFields>) -> Vec<Diagnosis> {
        let mut faults = Vec::new();
        for rules in self
            .rules
            .processors
            .iter()
            .filter(|rules| rules.sees_outboxes || outbox.is_none())
        {
            if table.is_matched_by(&rules.tables) {
                faults.extend(
                    rules
                        .columns
                        .iter()
                        .filter_map(|name| self.rules.judge(rules, name, table, outbox)),
                );
            } else {
                faults.extend(self.rules.find_misspelt_table(rules, table));
            }
        }
        faults
    }
}
