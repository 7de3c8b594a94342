//! Selects the changes that belong to a pipeline, using the patterns in the pipeline file.

use std::collections::BTreeSet;

use tailpost_config as config;
use tailpost_config::pipeline::EventIdField;
use tailpost_config::{NamePattern, OnUpdate, OutboxFields, PrefixPattern, StateTable};
use tailpost_core::event::{Operation, SelectedAs};
use tailpost_core::row::{ColumnKind, NameCase, Table};
use tailpost_core::scope::Scope;
use tailpost_core::skip::SkipReason;

#[derive(Debug, Clone)]
pub struct ChangeSelector {
    prefixes: Vec<PrefixPattern>,
    outbox_tables: Vec<NamePattern>,
    /// Outbox patterns of a DeltaForge file, before they were narrowed to its `tables`.
    narrowed_outbox: Vec<NamePattern>,
    tables: Vec<NamePattern>,
    outbox_fields: OutboxFields,
    on_update: OnUpdate,
    /// The pipeline's own tables, which no pattern selects.
    state_tables: Vec<StateTable>,
    name_case: NameCase,
    /// The earlier patterns that the pipeline file lacks; `None` if there are none.
    left_out: Option<Box<Self>>,
}

impl ChangeSelector {
    pub fn for_postgres(config: &config::PostgresSourceConfig) -> Self {
        let selector = Self {
            outbox_fields: config.outbox_fields.clone(),
            ..Self::from_patterns(
                config.outbox.prefixes.clone(),
                config.outbox.tables.clone(),
                config.tables.clone(),
            )
        };
        selector
            .with_on_update(config.on_update)
            .without_state_tables(&config.state_tables)
    }

    /// Whether the rows of an outbox must come with their keys, for the marks or the cleanup.
    pub fn needs_outbox_keys(&self) -> bool {
        self.outbox_fields.tracks_delivered_rows()
    }

    pub fn for_mysql(config: &config::MysqlSourceConfig) -> Self {
        let selector = Self {
            narrowed_outbox: config.narrowed_outbox.clone(),
            outbox_fields: config.outbox_fields.clone(),
            ..Self::from_patterns(Vec::new(), config.outbox.clone(), config.tables.clone())
        };
        selector
            .with_on_update(config.on_update)
            .without_state_tables(&config.state_tables)
    }

    pub fn for_mongodb(config: &config::MongodbSourceConfig) -> Self {
        Self::from_patterns(Vec::new(), config.outbox.clone(), Vec::new()).with_on_update(config.on_update)
    }

    pub fn from_patterns(
        prefixes: Vec<PrefixPattern>,
        outbox_tables: Vec<NamePattern>,
        tables: Vec<NamePattern>,
    ) -> Self {
        Self {
            prefixes,
            outbox_tables,
            narrowed_outbox: Vec::new(),
            tables,
            outbox_fields: OutboxFields::default(),
            on_update: OnUpdate::Skip,
            state_tables: Vec::new(),
            name_case: NameCase::Sensitive,
            left_out: None,
        }
    }

    fn without_state_tables(self, state_tables: &[StateTable]) -> Self {
        let state_tables = state_tables.to_vec();
        Self { state_tables, ..self }
    }

    /// Sets how UPDATEs of outbox rows are handled.
    pub fn with_on_update(self, on_update: OnUpdate) -> Self {
        Self { on_update, ..self }
    }

    pub fn with_name_case(self, name_case: NameCase) -> Self {
        Self { name_case, ..self }
    }

    /// Counts the skipped events of these earlier patterns as left out. Call it after [`Self::with_name_case`].
    pub fn with_earlier_patterns(self, earlier: &Scope) -> Self {
        let names = |patterns: &BTreeSet<String>| {
            patterns
                .iter()
                .flat_map(|text| NamePattern::parse_with_dots(text))
                .collect()
        };
        let prefixes = earlier.prefixes.iter().flat_map(|text| PrefixPattern::parse(text));
        let selector = Self::from_patterns(prefixes.collect(), names(&earlier.outboxes), names(&earlier.tables));
        let selector = selector
            .with_name_case(self.name_case)
            .without_state_tables(&self.state_tables);
        let left_out = (!earlier.is_empty()).then(|| Box::new(selector));
        Self { left_out, ..self }
    }

    /// The reason to skip a message whose prefix is not selected.
    pub fn skip_reason_for_unselected_prefix(&self, prefix: &str) -> SkipReason {
        match &self.left_out {
            Some(earlier) if earlier.selected_spelling(prefix).is_some() => SkipReason::LeftOut,
            _ => SkipReason::ForeignPrefix,
        }
    }

    /// The reason to skip a change of a table that is not selected. `name` gives the schema and the table.
    pub fn skip_reason_for_unselected_table<'n>(
        &self,
        name: impl FnOnce() -> (&'n str, &'n str),
        operation: Operation,
    ) -> SkipReason {
        let earlier = self.left_out.as_ref().and_then(|earlier| {
            let (schema, table) = name();
            earlier.table_role(schema, table)
        });
        match (earlier, operation) {
            (Some(SelectedAs::Table), _) | (Some(SelectedAs::Outbox), Operation::Insert) => SkipReason::LeftOut,
            _ => SkipReason::UnlistedTable,
        }
    }

    pub fn name_case(&self) -> NameCase {
        self.name_case
    }

    /// The reason to skip this change of an outbox row; `None` if it must be emitted. An UPDATE that `on_update`
    /// reports is emitted as an event without row data.
    pub fn outbox_operation_skip_reason(&self, operation: Operation) -> Option<SkipReason> {
        match (operation, self.on_update) {
            (Operation::Update, OnUpdate::Warn | OnUpdate::Halt) => None,
            _ => SkipReason::for_outbox_operation(operation),
        }
    }

    /// Whether the pipeline needs to see UPDATEs of outbox rows.
    pub fn needs_outbox_updates(&self) -> bool {
        self.on_update != OnUpdate::Skip && !self.outbox_tables.is_empty()
    }

    /// The prefix in the spelling that selects it, which the processors' patterns expect too; `None` if it is foreign. Its
    /// case does not count, as in Debezium, up to a pattern's first wildcard.
    pub fn selected_spelling(&self, prefix: &str) -> Option<String> {
        let respelt = self.prefixes.iter().filter_map(|pattern| {
            let head = pattern.as_str().split(['*', '%', '?']).next()?;
            let spelling = head.chars().chain(prefix.chars().skip(head.chars().count())).collect();
            pattern.matches_in_any_case(prefix).then_some(spelling)
        });
        let mut spellings = std::iter::once(prefix.to_owned()).chain(respelt);
        spellings.find(|spelling| self.prefixes.iter().any(|pattern| pattern.matches(spelling)))
    }

    /// The pattern that would select a foreign prefix if it ignored the case after its wildcards too.
    pub fn pattern_in_other_case(&self, prefix: &str) -> Option<&PrefixPattern> {
        let pattern = self.prefixes.iter().find(|pattern| pattern.matches_in_any_case(prefix));
        pattern.filter(|_| self.selected_spelling(prefix).is_none())
    }

    /// The pattern that a foreign prefix was probably meant to match.
    pub fn nearly_matching_pattern(&self, prefix: &str) -> Option<&PrefixPattern> {
        self.prefixes
            .iter()
            .find(|pattern| pattern.is_near_miss_for_prefix(prefix))
    }

    /// Whether the table is an outbox or a captured table; `None` if it is not selected. A table in both lists is an
    /// outbox.
    pub fn table_role(&self, schema: &str, table: &str) -> Option<SelectedAs> {
        let listed = |patterns: &[NamePattern]| {
            patterns
                .iter()
                .any(|pattern| pattern.matches_with_case(self.name_case, schema, table))
        };
        if self.state_tables.iter().any(|own| own.matches(schema, table)) {
            None
        } else if listed(&self.outbox_tables) {
            Some(SelectedAs::Outbox)
        } else {
            listed(&self.tables).then_some(SelectedAs::Table)
        }
    }

    /// Whether a DeltaForge file's `outbox.tables` matches this table, which is not selected.
    pub fn is_unselected_outbox(&self, schema: &str, table: &str) -> bool {
        let mut patterns = self.narrowed_outbox.iter();
        patterns.any(|pattern| pattern.matches_with_case(self.name_case, schema, table))
    }

    /// Whether the events of this outbox get their ids by default from a column that may be a counter.
    pub fn may_have_auto_increment_ids(&self, outbox: &Table) -> bool {
        let mut columns = outbox.columns.iter();
        columns.any(|column| column.name == Table::ID && column.kind == ColumnKind::Integer)
            && self.outbox_fields.fields_for_table(outbox).id == Some(&EventIdField::Default)
    }

    /// Whether a pattern can match tables of this schema.
    pub fn may_select_tables_in_schema(&self, schema: &str) -> bool {
        self.table_patterns()
            .any(|pattern| pattern.matches_schema(self.name_case, schema))
    }

    pub fn selects_any_message_prefix(&self) -> bool {
        !self.prefixes.is_empty()
    }

    pub fn selects_any_table(&self) -> bool {
        !self.outbox_tables.is_empty() || !self.tables.is_empty()
    }

    pub fn selects_any_ordinary_table(&self) -> bool {
        !self.tables.is_empty()
    }

    /// The table patterns from the pipeline file, for outboxes and captured tables.
    pub fn table_patterns(&self) -> impl Iterator<Item = &NamePattern> {
        self.outbox_tables.iter().chain(&self.tables)
    }
}
