//! Collects the columns that the outbox processors read, so that a source can check its tables before any row arrives.

mod comparison;
mod referenced;
mod rule_columns;
mod seen_tables;
mod unique_indexes;

use std::sync::Arc;

pub use comparison::{ColumnProblem, OutboxTable, Severity, UnsuitableColumn};
use tailpost_core::row::{Column, NameCase, Table};
use tailpost_time::time_format::TimeFormat;
pub use unique_indexes::UniqueIndex;

use self::referenced::{InspectedFields, ReferencedField};
use self::rule_columns::RuleColumns;
use super::column_names::is_due_time_name;
use super::lints::WrittenTemplate;
use super::pipeline::{
    AuditConfig, CleanupConfig, EventIdField, FieldNames, MarksConfig, OutboxColumns, Pipeline, ProcessorConfig,
    SinkConfig, SourceConfig, TableLayout, column_names_match_loosely, find_column,
};
use super::syntax::pattern::OutboxPattern;

/// The fields that each outbox processor reads, in the order of the pipeline file.
#[derive(Debug, Clone, Default)]
pub struct OutboxFields {
    processors: Vec<ProcessorFields>,
    inspected: Vec<InspectedFields>,
    rules: RuleColumns,
    keys_of_changes: Vec<ReferencedField>,
    marks: Option<MarksConfig>,
    cleanup: Option<CleanupConfig>,
    has_masks: bool,
    templates: Vec<WrittenTemplate>,
}

#[derive(Debug, Clone)]
struct ProcessorFields {
    tables: Vec<OutboxPattern>,
    fields: Vec<ReferencedField>,
    /// The fields of the topic rule, of the sinks and of the audit log.
    delivery_fields: Vec<ReferencedField>,
    ordering_key: Option<FieldNames>,
    aggregate: FieldNames,
    layout: Option<TableLayout>,
    layout_options: LayoutOptions,
    id: EventIdField,
    permits_unique_indexes: bool,
    follows_debezium: bool,
    /// Whether a default column that a table has had counts as named.
    watches_default_columns: bool,
    time_column: Option<FieldNames>,
    time_form: TimeFormat,
}

/// The keys of an outbox processor that change how its layout is read.
#[derive(Debug, Clone, Default)]
pub struct LayoutOptions {
    pub keep_envelope: bool,
    pub named_brokers: Vec<String>,
}

impl LayoutOptions {
    /// The names of the fields that only this layout's events have.
    pub fn layout_specific_fields(&self, layout: TableLayout) -> &'static [&'static str] {
        match layout {
            TableLayout::MassTransit if self.keep_envelope => &[TableLayout::ENVELOPE, "exchange"],
            TableLayout::Eventuate => &[TableLayout::ENVELOPE],
            TableLayout::Wolverine => &["group_id"],
            _ => &[],
        }
    }
}

/// The layout, the id column and the time column of one outbox table. They come from the table's outbox processor.
#[derive(Debug, Clone)]
pub struct TableFields<'a> {
    pub layout: Option<TableLayout>,
    pub layout_options: LayoutOptions,
    /// `None` if no processor takes the table, or if its layout gives the ids.
    pub id: Option<&'a EventIdField>,
    /// The column that tells a row's age. The table may not have it.
    pub time_column: &'a str,
    pub time_form: TimeFormat,
    /// The column with the event's time, which no UPDATE changes. The table may not have it.
    pub event_time_column: &'a str,
    /// The column that names an event's aggregate; `None` if that is inside a library's message.
    pub aggregate: Option<&'a str>,
    /// Rows that differ in this column need no order among each other; `None` if no single column says that.
    pub ordering_key: Option<&'a str>,
    pub marks: Option<&'a MarksConfig>,
}

impl TableFields<'_> {
    /// The format of the times in this column of the table.
    pub fn time_form_of(&self, table: &Table, column: Option<usize>) -> TimeFormat {
        match column.and_then(|at| table.columns.get(at)) {
            Some(column) if column.is_instant() => TimeFormat::UTC,
            _ => self.time_form.clone(),
        }
    }
}

impl OutboxFields {
    pub(crate) fn new<'s>(
        source: &SourceConfig,
        processors: &[ProcessorConfig],
        sinks: impl Iterator<Item = &'s SinkConfig>,
        (marks, cleanup): (Option<&MarksConfig>, Option<&CleanupConfig>),
        audit: Option<&AuditConfig>,
        templates: Vec<WrittenTemplate>,
        is_deltaforge_file: bool,
    ) -> Self {
        let sinks: Vec<&SinkConfig> = sinks.collect();
        let outboxes = processors.iter().filter_map(ProcessorConfig::as_outbox);
        let fields = outboxes.map(|outbox| ProcessorFields {
            tables: outbox.tables.clone(),
            fields: referenced::fields_needed_for_record(outbox, &sinks),
            delivery_fields: referenced::fields_needed_for_delivery(outbox, source, &sinks, audit, is_deltaforge_file),
            aggregate: outbox.columns.aggregate_id.clone(),
            ordering_key: referenced::field_that_separates_orders(outbox, &sinks),
            layout: outbox.layout,
            layout_options: LayoutOptions {
                keep_envelope: outbox.keep_envelope,
                named_brokers: outbox.named_brokers.clone(),
            },
            time_form: outbox.timestamp_unit_and_zone(),
            id: outbox.columns.event_id.clone(),
            permits_unique_indexes: outbox.permits_unique_indexes,
            follows_debezium: outbox.column_formats.is_some(),
            watches_default_columns: outbox.layout.is_none() && !outbox.permits_missing_fields,
            time_column: match outbox.layout {
                Some(layout) => layout.time_column().map(FieldNames::from),
                None => outbox.columns.timestamp.as_ref().map(|column| column.name.clone()),
            },
        });
        Self {
            processors: fields.collect(),
            inspected: processors
                .iter()
                .filter_map(|processor| referenced::fields_read_by_processor(processor, source))
                .collect(),
            rules: RuleColumns::new(source, processors),
            keys_of_changes: sinks
                .iter()
                .flat_map(|sink| referenced::keys_of_changes(sink))
                .collect(),
            marks: marks.cloned(),
            cleanup: cleanup.cloned(),
            templates,
            has_masks: processors
                .iter()
                .any(|processor| matches!(processor, ProcessorConfig::Mask(_))),
        }
    }

    /// The fields for the leading sink of a pipeline that a command may have changed. They share the source's notes about
    /// its tables.
    pub fn for_leading_sink(pipeline: &Pipeline) -> Self {
        let of_source = pipeline.source.outbox_fields();
        let mut fields = Self::new(
            &pipeline.source,
            &pipeline.processors,
            std::iter::once(&pipeline.sink),
            (None, None),
            pipeline.audit.as_ref(),
            of_source.templates.clone(),
            pipeline.is_deltaforge_file,
        );
        fields.rules.seen = Arc::clone(&of_source.rules.seen);
        fields
    }

    /// Whether the file says how an UPDATE of this outbox is meant.
    pub fn permits_updates(&self, case: NameCase, schema: &str, name: &str) -> bool {
        self.processor_for_table(case, schema, name)
            .is_some_and(|processor| processor.permits_unique_indexes)
    }

    /// Whether an UPDATE in the transaction that has inserted a row changes its event. Debezium sends the inserted values.
    pub fn updates_change_events(&self, table: &Table) -> bool {
        self.processor_for_table(table.name_case, &table.schema, &table.name)
            .is_some_and(|processor| !processor.follows_debezium)
    }

    /// The fields that the pipeline file names. A name with a colon is left out, because it may be a misspelt prefix.
    pub(crate) fn field_names(&self) -> Vec<&str> {
        let of_outboxes = self
            .processors
            .iter()
            .flat_map(|processor| processor.fields.iter().chain(&processor.delivery_fields));
        let fields = of_outboxes.chain(self.inspected.iter().flat_map(|inspected| &inspected.fields));
        fields
            .map(|field| field.name.as_str())
            .filter(|name| !name.contains(':'))
            .collect()
    }

    /// The first outbox processor that handles the table.
    fn processor_for_table(&self, case: NameCase, schema: &str, name: &str) -> Option<&ProcessorFields> {
        let matches = |pattern: &OutboxPattern| pattern.matches_table_with_case(case, schema, name);
        let mut processors = self.processors.iter();
        processors.find(|processor| processor.tables.is_empty() || processor.tables.iter().any(matches))
    }

    pub fn has_mask_processors(&self) -> bool {
        self.has_masks
    }

    pub fn uses_library_table_layout(&self) -> bool {
        self.processors.iter().any(|processor| processor.layout.is_some())
    }

    /// The field with the id of the table's events; `None` if no processor takes the table, or if its layout gives the
    /// ids.
    pub fn event_id_field(&self, case: NameCase, schema: &str, name: &str) -> Option<&EventIdField> {
        let processor = self.processor_for_table(case, schema, name)?;
        processor.layout.is_none().then_some(&processor.id)
    }

    pub fn fields_for_table(&self, table: &Table) -> TableFields<'_> {
        let processor = self.processor_for_table(table.name_case, &table.schema, &table.name);
        let own_time = processor
            .and_then(|processor| processor.time_column.as_ref())
            .map(|names| name_in_table(names, table))
            .unwrap_or(Table::CREATED_AT);
        let mut time_form = processor
            .map(|processor| processor.time_form.clone())
            .unwrap_or_default();
        let cleanup = self.cleanup.as_ref();
        let time_column = cleanup
            .and_then(|cleanup| cleanup.column.as_deref())
            .unwrap_or(own_time);
        time_form.unit = cleanup
            .and_then(|cleanup| cleanup.unit)
            .or(time_form.unit.filter(|_| time_column == own_time));
        TableFields {
            layout: processor.and_then(|processor| processor.layout),
            layout_options: processor
                .map(|processor| processor.layout_options.clone())
                .unwrap_or_default(),
            id: self.event_id_field(table.name_case, &table.schema, &table.name),
            marks: self.marks.as_ref(),
            time_column,
            time_form,
            event_time_column: own_time,
            ordering_key: processor.and_then(|processor| Some(name_in_table(processor.ordering_key.as_ref()?, table))),
            aggregate: processor
                .filter(|processor| processor.layout.is_none())
                .map(|processor| name_in_table(&processor.aggregate, table)),
        }
    }

    /// Whether the pipeline marks or deletes delivered rows, and so needs their keys.
    pub fn tracks_delivered_rows(&self) -> bool {
        self.marks.is_some() || self.cleanup.is_some()
    }

    /// The key of the pipeline file that reads this column of an outbox; `None` if no key does.
    pub fn find_setting_that_reads(&self, table: &Table, column: &str) -> Option<&str> {
        let matches =
            |pattern: &OutboxPattern| pattern.matches_table_with_case(table.name_case, &table.schema, &table.name);
        let processor = self.processor_for_table(table.name_case, &table.schema, &table.name);
        let of_outbox = processor
            .into_iter()
            .flat_map(|processor| processor.fields.iter().chain(&processor.delivery_fields));
        let inspected = self
            .inspected
            .iter()
            .filter(|inspected| inspected.tables.is_empty() || inspected.tables.iter().any(matches));
        let mut fields = of_outbox.chain(inspected.flat_map(|inspected| &inspected.fields));
        fields
            .find(|field| field.reads_column(column))
            .map(|field| field.setting.as_str())
    }

    /// Whether the value of this column of an outbox can change what happens to an event.
    pub fn depends_on_column(&self, table: &Table, column: &Column) -> bool {
        let (own, name) = (self.fields_for_table(table), column.name.as_str());
        // These are read even if the file does not name them.
        let by_default = [own.time_column, own.event_time_column, OutboxColumns::TOPIC];
        // A layout may read any column.
        own.id.is_none()
            || table.keyed && column.key
            || by_default.iter().any(|known| column_names_match_loosely(known, name))
            || is_due_time_name(name)
            || self.find_setting_that_reads(table, name).is_some()
    }

    /// Whether the table's rows come without the payload that their records need.
    pub fn lacks_payload_column(&self, table: &Table) -> bool {
        let processor = self.processor_for_table(table.name_case, &table.schema, &table.name);
        let mut fields = processor
            .iter()
            .filter(|processor| processor.layout.is_none())
            .flat_map(|processor| &processor.fields);
        fields.any(|field| {
            field.setting == "columns.payload" && !table.columns.iter().any(|column| field.reads_column(&column.name))
        })
    }

    /// Whether the column holds a part of the event itself. An application may update the other columns, such as a status.
    pub fn column_holds_event_data(&self, table: &Table, column: &str) -> bool {
        const PARTS: [&str; 6] = [
            "event_id",
            "event_type",
            "aggregate_type",
            "aggregate_id",
            "topic",
            "payload",
        ];
        let is_part = |field: &&ReferencedField| {
            field
                .setting
                .strip_prefix("columns.")
                .is_some_and(|key| PARTS.contains(&key))
        };
        let processor = self.processor_for_table(table.name_case, &table.schema, &table.name);
        match processor.map(|processor| (processor.layout, &processor.fields)) {
            Some((Some(layout), _)) => layout
                .required_columns()
                .iter()
                .any(|name| column_names_match_loosely(name, column)),
            Some((None, fields)) if fields.iter().any(|field| field.setting == "columns.payload") => {
                fields.iter().filter(is_part).any(|field| field.reads_column(column))
            }
            // A mark, and any trigger that it fires, must leave the fingerprint as it is.
            Some((None, _)) if self.marks.is_some() => self.find_setting_that_reads(table, column).is_some(),
            // A sink's template may read any column.
            _ => true,
        }
    }
}

/// The first of the names that the table has, or else the very first.
fn name_in_table<'n>(names: &'n FieldNames, table: &Table) -> &'n str {
    let present = names
        .all()
        .find(|name| names.is_list() && find_column(table, name).is_some());
    present.unwrap_or(names)
}
