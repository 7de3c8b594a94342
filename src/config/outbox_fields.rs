//! Collects the columns that the outbox processors read, so that a source can check its tables before any row arrives.

use super::pipeline::{
    Cleanup, Columns, EventIdField, Ordering, Outbox, Processor, RetryColumns, SinkConfig, SinkPayload, TableLayout,
    is_same_column,
};
use super::suggest::closest_match;
use super::syntax::pattern::OutboxPattern;
use crate::model::row::{NameCase, Table};
use crate::model::time::moment::TimeForm;

/// The fields that each outbox processor reads, in the order of the pipeline file.
#[derive(Debug, Clone, Default)]
pub struct OutboxFields {
    processors: Vec<ProcessorFields>,
    cleanup: Option<Cleanup>,
    has_masks: bool,
}

#[derive(Debug, Clone)]
struct ProcessorFields {
    tables: Vec<OutboxPattern>,
    fields: Vec<WantedField>,
    layout: Option<TableLayout>,
    layout_options: LayoutOptions,
    id: EventIdField,
    time_column: Option<String>,
    time_form: TimeForm,
}

/// The keys of an outbox processor that change how its layout is read.
#[derive(Debug, Clone, Default)]
pub struct LayoutOptions {
    pub keep_envelope: bool,
    pub named_brokers: Vec<String>,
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
    pub time_form: TimeForm,
    /// The column that names an event's aggregate; `None` if that is inside a library's message.
    pub aggregate: Option<&'a str>,
}

#[derive(Debug, Clone)]
struct WantedField {
    name: String,
    /// The processor's key in the pipeline file that names the field.
    setting: String,
    /// Whether the column name is tailpost's default. If so, a table may lack the column on purpose.
    is_default: bool,
    is_key: bool,
    /// The field that a template reads if the table lacks `name`.
    fallback: Option<String>,
}

/// An outbox table as the database server describes it.
#[derive(Debug, Clone, Copy)]
pub struct OutboxTable<'a> {
    pub schema: &'a str,
    pub name: &'a str,
    pub name_case: NameCase,
    pub columns: &'a [String],
    /// The table's columns that do not appear in the database's log.
    pub unlogged: &'a [String],
}

/// A column that the pipeline file refers to, but that the table's rows will not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingColumn {
    pub text: String,
    /// Whether records lose a key that they were clearly meant to have, and with it their order.
    pub breaks_order: bool,
}

impl OutboxFields {
    pub(super) fn new<'s>(
        processors: &[Processor],
        sinks: impl Iterator<Item = &'s SinkConfig>,
        cleanup: Option<&Cleanup>,
    ) -> Self {
        let sinks: Vec<&SinkConfig> = sinks.collect();
        let is_ordered_by_key = |sink: &SinkConfig| sink.ordering().is_none_or(|ordering| *ordering == Ordering::Key);
        let needs_key = sinks.iter().any(|sink| is_ordered_by_key(sink) && sink.key().is_none());
        let needs_payload = sinks.iter().any(|sink| *sink.payload() == SinkPayload::Usual);
        let outboxes = processors.iter().filter_map(Processor::as_outbox);
        let fields = outboxes.map(|outbox| ProcessorFields {
            tables: outbox.tables.clone(),
            fields: wanted_fields(outbox, needs_key, needs_payload),
            layout: outbox.layout,
            layout_options: LayoutOptions {
                keep_envelope: outbox.keep_envelope,
                named_brokers: outbox.named_brokers.clone(),
            },
            time_form: outbox.timestamp_unit_and_zone(),
            id: outbox.columns.event_id.clone(),
            time_column: match outbox.layout {
                Some(layout) => layout.time_column().map(str::to_owned),
                None => outbox.columns.timestamp.as_ref().map(|column| column.name.clone()),
            },
        });
        Self {
            processors: fields.collect(),
            cleanup: cleanup.cloned(),
            has_masks: processors
                .iter()
                .any(|processor| matches!(processor, Processor::Mask(_))),
        }
    }

    /// The first outbox processor that handles the table.
    fn processor_for_table(&self, case: NameCase, schema: &str, name: &str) -> Option<&ProcessorFields> {
        let matches = |pattern: &OutboxPattern| pattern.matches_table_with_case(case, schema, name);
        let mut processors = self.processors.iter();
        processors.find(|processor| processor.tables.is_empty() || processor.tables.iter().any(matches))
    }

    pub fn has_masks(&self) -> bool {
        self.has_masks
    }

    pub fn has_layouts(&self) -> bool {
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
            .and_then(|processor| processor.time_column.as_deref())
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
        let mut plain_fields = processor
            .iter()
            .filter(|processor| processor.layout.is_none())
            .flat_map(|processor| &processor.fields);
        TableFields {
            layout: processor.and_then(|processor| processor.layout),
            layout_options: processor
                .map(|processor| processor.layout_options.clone())
                .unwrap_or_default(),
            id: self.event_id_field(table.name_case, &table.schema, &table.name),
            time_column,
            time_form,
            aggregate: plain_fields
                .find(|field| field.setting == "columns.aggregate_id")
                .map(|field| field.name.as_str()),
        }
    }

    /// Whether the pipeline deletes delivered rows, and so needs their keys.
    pub fn has_cleanup(&self) -> bool {
        self.cleanup.is_some()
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
    pub fn is_event_column(&self, table: &Table, column: &str) -> bool {
        const PARTS: [&str; 6] = [
            "event_id",
            "event_type",
            "aggregate_type",
            "aggregate_id",
            "topic",
            "payload",
        ];
        let is_part = |field: &&WantedField| {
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
                .any(|name| is_same_column(name, column)),
            Some((None, fields)) if fields.iter().any(|field| field.setting == "columns.payload") => {
                fields.iter().filter(is_part).any(|field| field.reads_column(column))
            }
            // A sink's template may read any column.
            _ => true,
        }
    }

    /// Returns the columns that the table lacks, according to the first outbox processor that handles the table.
    pub fn missing_columns(&self, table: OutboxTable<'_>) -> Vec<MissingColumn> {
        let fields = match self.processor_for_table(table.name_case, table.schema, table.name) {
            None => return Vec::new(),
            Some(ProcessorFields {
                layout: Some(layout), ..
            }) => return missing_layout_columns(*layout, table),
            Some(ProcessorFields { fields, .. }) => fields,
        };
        let columns = table.columns.iter().map(String::as_str);
        let unused: Vec<&str> = columns
            .filter(|column| !fields.iter().any(|field| field.reads_column(column)))
            .collect();
        fields
            .iter()
            .filter_map(|field| field.find_missing_column(table, &unused))
            .collect()
    }
}

fn missing_layout_columns(layout: TableLayout, table: OutboxTable<'_>) -> Vec<MissingColumn> {
    let is_missing = |name: &&&str| !table.columns.iter().any(|column| is_same_column(column, name));
    let missing = layout
        .required_columns()
        .iter()
        .filter(is_missing)
        .map(|name| MissingColumn {
            text: format!(
                "outbox `{}.{}` has no column `{name}`, expected the table of `layout: {}`: correct the layout or the \
             table's name",
                table.schema,
                table.name,
                layout.name()
            ),
            breaks_order: true,
        });
    missing.collect()
}

fn wanted_fields(outbox: &Outbox, needs_key: bool, needs_payload: bool) -> Vec<WantedField> {
    let (columns, defaults) = (&outbox.columns, Columns::default());
    let named = |setting: String, name: &String| WantedField {
        name: name.clone(),
        setting,
        is_default: false,
        is_key: false,
        fallback: None,
    };
    let [id, default_id] = [columns, &defaults].map(|columns| columns.event_id.name().map(str::to_owned));
    let mut fields = Vec::new();
    for (key, name, default) in [
        (
            "aggregate_id",
            Some(&columns.aggregate_id),
            Some(&defaults.aggregate_id),
        ),
        (
            "aggregate_type",
            Some(&columns.aggregate_type),
            Some(&defaults.aggregate_type),
        ),
        ("event_type", Some(&columns.event_type), Some(&defaults.event_type)),
        ("event_id", id.as_ref(), default_id.as_ref()),
        ("payload", needs_payload.then_some(&columns.payload), None),
        ("topic", columns.topic.as_ref(), None),
        ("timestamp", columns.timestamp.as_ref().map(|column| &column.name), None),
        ("partition", columns.partition.as_ref(), None),
        ("headers", columns.headers.as_ref(), None),
    ] {
        fields.extend(name.map(|name| WantedField {
            is_default: Some(name) == default,
            is_key: needs_key && key == "aggregate_id" && outbox.key.is_none(),
            ..named(format!("columns.{key}"), name)
        }));
    }
    for (key, name) in RetryColumns::KEYS.into_iter().zip(columns.retry.names()) {
        fields.extend(name.map(|name| named(format!("columns.{key}"), name)));
    }
    let in_key = outbox
        .key
        .iter()
        .flat_map(|key| key.fields())
        .filter_map(<[String]>::first);
    fields.extend(in_key.map(|name| {
        WantedField {
            is_key: needs_key,
            fallback: columns
                .renamed_fields()
                .find(|(standard, _)| standard == name)
                .map(|(_, field)| field.clone()),
            ..named("key".to_owned(), name)
        }
    }));
    for (key, entries) in [
        ("additional_headers", &outbox.additional_headers),
        ("envelope_fields", &outbox.envelope_fields),
    ] {
        fields.extend(
            entries
                .iter()
                .map(|(entry, name)| named(format!("{key}.{entry}"), name)),
        );
    }
    let in_idempotency = outbox
        .idempotency
        .iter()
        .flat_map(|idempotency| idempotency.key.fields());
    fields.extend(in_idempotency.map(|name| named("idempotency".to_owned(), name)));
    fields
}

impl WantedField {
    /// Whether this field is read from `column`. A field name with dots may be a path into a JSON column.
    fn reads_column(&self, column: &str) -> bool {
        let mut names = self.fallback.iter().chain([&self.name]);
        names.any(|name| name == column || name.split('.').next() == Some(column))
    }

    fn find_missing_column(&self, table: OutboxTable<'_>, unused: &[&str]) -> Option<MissingColumn> {
        let Self { name, setting, .. } = self;
        let is_unlogged = table.unlogged.iter().any(|column| self.reads_column(column));
        if !is_unlogged && table.columns.iter().any(|column| self.reads_column(column)) {
            return None;
        }
        let similar = closest_match(name, unused.iter().copied());
        let is_meant = !self.is_default || is_unlogged || similar.is_some();
        if !is_meant && !self.is_key {
            return None;
        }
        let found = match is_unlogged {
            true => format!(
                "has the column `{name}`, but the log does not (it is generated, or the publication leaves it out)"
            ),
            false => format!("has no column `{name}`"),
        };
        let effect = if self.is_key {
            ", so its records have no key and no order per aggregate"
        } else {
            ""
        };
        let column = similar.map_or_else(|| "another column".to_owned(), |similar| format!("`{similar}`"));
        let condition = match setting.as_str() {
            "columns.event_id" => ", if it differs for each event",
            _ => "",
        };
        Some(MissingColumn {
            text: format!(
                "outbox `{}.{}` {found}{effect}: name {column} in `{setting}` of the outbox processor{condition}",
                table.schema, table.name
            ),
            breaks_order: self.is_key && is_meant,
        })
    }
}
