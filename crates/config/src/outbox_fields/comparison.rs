//! Compares the fields that a pipeline file reads with the columns of a table.
//!
//! `check` and a start ask about the tables in the catalog, and the processors ask about the table of each event.

use tailpost_core::event::SelectedAs;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::row::{DeclaredType, NameCase, SqlScalar, Table};

use super::referenced::{FieldPurpose, ReferencedField};
use super::rule_columns::ColumnsOrigin;
use super::{OutboxFields, ProcessorFields};
use crate::error::suggest::closest_match;
use crate::pipeline::{OutboxColumns, TableLayout, column_names_match_loosely};
use crate::syntax::pattern::OutboxPattern;
use crate::syntax::template::ROW_ORIGIN_FIELDS;

/// An outbox table as the database server describes it.
#[derive(Debug, Clone, Copy)]
pub struct OutboxTable<'a> {
    pub schema: &'a str,
    pub name: &'a str,
    pub name_case: NameCase,
    pub columns: &'a [String],
    /// The table's columns that do not appear in the database's log.
    pub unlogged: &'a [String],
    pub unsuitable: &'a [UnsuitableColumn],
}

impl<'a> OutboxTable<'a> {
    /// A table whose columns are all logged and suitable.
    pub fn with_columns(name_case: NameCase, schema: &'a str, name: &'a str, columns: &'a [String]) -> Self {
        Self {
            schema,
            name,
            name_case,
            columns,
            unlogged: &[],
            unsuitable: &[],
        }
    }
}

/// A column whose type gives a record another value than the application wrote.
#[derive(Debug, Clone)]
pub struct UnsuitableColumn {
    pub name: String,
    /// Completes the words "the column", and has the remedy.
    pub description: Diagnosis,
    /// The severity if a record needs the column.
    pub severity: Severity,
}

impl UnsuitableColumn {
    /// A column of PostgreSQL's type `oid`.
    pub fn large_object(schema: &str, table: &str, name: &str) -> Self {
        let [schema, table, column] = [schema, table, name].map(|name| format!("\"{}\"", name.replace('"', "\"\"")));
        Self {
            name: name.to_owned(),
            severity: Severity::FailsCheck,
            description: diagnosis!(
                "of type `oid`, so a record gets the number of a large object instead of its content"
            )
            .with_remedy("for the rows that are in the log already, see docs/operate/change-the-outbox.md#a-new-type")
            .with_remedy(format!(
                "let the application write text or bytes (in Hibernate, remove @Lob), and for text run ALTER TABLE \
                     {schema}.{table} ALTER COLUMN {column} TYPE text USING convert_from(lo_get({column}), 'UTF8')"
            )),
        }
    }
}

/// A difference between the pipeline file and an outbox table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnProblem {
    pub text: Diagnosis,
    pub severity: Severity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    /// `tailpost check` fails, and the table's next event halts the pipeline, whatever the error policies say.
    FailsCheck,
    /// A running pipeline is not ready either, even before that event.
    NotReady,
    /// A pipeline does not start either, because events are lost without any error.
    RefusesStart,
}

impl OutboxFields {
    /// The reason why no event with these columns may be sent; `None` if they suit the pipeline file.
    pub fn find_table_fault(&self, table: &Table, selection: SelectedAs) -> Option<Diagnosis> {
        let columns = Vec::from_iter(table.columns.iter().map(|column| column.name.clone()));
        let mut unlogged = self.unlogged_columns(&table.schema, &table.name);
        unlogged.retain(|name| !columns.contains(name));
        let object_ids = table
            .columns
            .iter()
            .filter(|column| column.declared == DeclaredType::Scalar(SqlScalar::ObjectId));
        let described = OutboxTable {
            unlogged: &unlogged,
            unsuitable: &Vec::from_iter(
                object_ids.map(|column| UnsuitableColumn::large_object(&table.schema, &table.name, &column.name)),
            ),
            ..OutboxTable::with_columns(table.name_case, &table.schema, &table.name, &columns)
        };
        self.note_columns(described, selection, ColumnsOrigin::Event);
        let problems = match selection {
            SelectedAs::Outbox => self.column_problems(described),
            SelectedAs::Table => self.captured_table_problems(described),
        };
        let fault = problems
            .into_iter()
            .find(|problem| problem.severity > Severity::Warning)?;
        Some(fault.text)
    }

    /// Compares the table with the first outbox processor that takes it, and with the other processors and the sinks.
    pub fn column_problems(&self, table: OutboxTable<'_>) -> Vec<ColumnProblem> {
        let Some(processor) = self.processor_for_table(table.name_case, table.schema, table.name) else {
            let text = diagnosis!("is taken by no outbox processor, so its events have no destination")
                .with_remedy("add it to `tables` of an outbox processor, or remove it from the source");
            // A file without any outbox processor gets a note when it is read.
            return Vec::from_iter(
                (!self.processors.is_empty()).then(|| table.build_column_problem(Severity::FailsCheck, text)),
            );
        };
        let inspected = self
            .inspected
            .iter()
            .filter(|inspected| table.is_matched_by(&inspected.tables));
        let further: Vec<_> = inspected
            .flat_map(|inspected| &inspected.fields)
            .chain(&processor.delivery_fields)
            .collect();
        let mut problems = processor.unsuitable_column_problems(table);
        let unpacked = processor.unpacked_fields();
        let fields = match processor.layout {
            Some(layout) => {
                problems.extend(table.layout_problems(layout));
                OutboxTable {
                    columns: &unpacked,
                    unlogged: &[],
                    ..table
                }
            }
            None => table,
        };
        let is_lost = |field: &ReferencedField| self.has_lost_column(processor, field, fields);
        problems.extend(processor.missing_column_problems(fields, &further, &is_lost));
        let of_file = self
            .rule_faults(fields, Some(processor))
            .into_iter()
            .map(|text| (Severity::FailsCheck, text));
        let of_file = of_file.chain(
            self.lints_with_columns(fields)
                .into_iter()
                .filter(|_| processor.layout.is_none()),
        );
        problems.extend(of_file.map(|(severity, text)| table.build_column_problem(severity, text)));
        problems
    }

    /// Like [`Self::column_problems`], for a table that is no outbox.
    pub fn captured_table_problems(&self, table: OutboxTable<'_>) -> Vec<ColumnProblem> {
        let lacking = self
            .keys_of_changes
            .iter()
            .filter(|field| !table.is_field_in_replication_log(field));
        let of_keys = lacking.map(
            |ReferencedField {
                 name, setting, section, ..
             }| {
                diagnosis!("has no column `{name}`, so its records have no key and no order").with_remedy(format!(
                    "correct `{setting}` of {section}, or remove it to use each table's primary key"
                ))
            },
        );
        let faults = self
            .rule_faults(table, None)
            .into_iter()
            .chain(of_keys)
            .map(|text| (Severity::FailsCheck, text));
        let problems = faults
            .chain(self.lints_with_columns(table))
            .map(|(severity, text)| ColumnProblem {
                text: diagnosis!("table `{}.{}` {text}", table.schema, table.name),
                severity,
            });
        problems.collect()
    }

    /// The lints of templates that only a table's columns show. Each text follows the table's name.
    fn lints_with_columns(&self, table: OutboxTable<'_>) -> Vec<(Severity, Diagnosis)> {
        let named = self.field_names();
        let all = Vec::from_iter(table.columns.iter().map(String::as_str).chain(named.iter().copied()));
        let unsuspected = self
            .templates
            .iter()
            .filter(|template| template.describe_lint(&named).is_none());
        let lints = unsuspected.filter_map(|template| {
            let (severity, lint) = match template.describe_fault(&all) {
                Some(fault) => (Severity::FailsCheck, fault),
                None => (Severity::Warning, template.describe_lint(&all)?),
            };
            Some((
                severity,
                diagnosis!("has a column that `{}` names but does not read: {lint}", template.path),
            ))
        });
        lints.collect()
    }
}

impl OutboxTable<'_> {
    pub(super) fn full_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    pub(super) fn build_column_problem(&self, severity: Severity, text: impl Into<Diagnosis>) -> ColumnProblem {
        ColumnProblem {
            text: diagnosis!("outbox `{}.{}` {}", self.schema, self.name, text.into()),
            severity,
        }
    }

    /// Whether a processor with these `tables` applies.
    pub(super) fn is_matched_by(&self, patterns: &[OutboxPattern]) -> bool {
        patterns.is_empty() || patterns.iter().any(|pattern| self.matches(pattern))
    }

    pub(super) fn matches(&self, pattern: &OutboxPattern) -> bool {
        pattern.matches_table_with_case(self.name_case, self.schema, self.name)
    }

    /// The table of an event has no such problems once its row is unpacked.
    fn layout_problems(&self, layout: TableLayout) -> Vec<ColumnProblem> {
        let has = |name: &&str| {
            self.columns
                .iter()
                .any(|column| column_names_match_loosely(column, name))
        };
        let is_unpacked = TableLayout::FIELDS.iter().all(has);
        let lacking = layout
            .required_columns()
            .iter()
            .filter(|name| !is_unpacked && !has(name));
        let problems = lacking.map(|name| {
            let text = format!(
                "has no column `{name}`, expected the table of `layout: {}`: correct the layout or the table's name",
                layout.name()
            );
            self.build_column_problem(Severity::NotReady, text)
        });
        problems.collect()
    }

    pub(super) fn is_field_in_replication_log(&self, field: &ReferencedField) -> bool {
        self.columns
            .iter()
            .any(|column| field.reads_column(column) && !self.unlogged.contains(column))
    }
}

impl ProcessorFields {
    /// The fields of an event after its layout has unpacked it; empty without a layout.
    pub(super) fn unpacked_fields(&self) -> Vec<String> {
        let fields = self.layout.into_iter().flat_map(|layout| {
            [
                &TableLayout::FIELDS[..],
                self.layout_options.layout_specific_fields(layout),
                &[TableLayout::SCHEDULED],
            ]
            .concat()
        });
        fields.map(str::to_owned).collect()
    }

    fn unsuitable_column_problems(&self, table: OutboxTable<'_>) -> Vec<ColumnProblem> {
        let problems = table.unsuitable.iter().filter_map(|column| {
            let severity = match self.layout {
                Some(layout) => {
                    let mut required = layout.required_columns().iter();
                    required
                        .any(|name| column_names_match_loosely(name, &column.name))
                        .then_some(column.severity)?
                }
                None => {
                    let readers = self
                        .fields
                        .iter()
                        .chain(&self.delivery_fields)
                        .filter(|field| field.reads_column(&column.name));
                    let severities = readers.map(|field| match field.purpose {
                        FieldPurpose::Required => column.severity,
                        _ => Severity::Warning,
                    });
                    severities.max()?
                }
            };
            Some(table.build_column_problem(
                severity,
                diagnosis!("has the column `{}` {}", column.name, column.description),
            ))
        });
        problems.collect()
    }

    /// One problem for each missing column: that of the field which needs the column most.
    fn missing_column_problems(
        &self,
        table: OutboxTable<'_>,
        further: &[&ReferencedField],
        is_lost: &dyn Fn(&ReferencedField) -> bool,
    ) -> Vec<ColumnProblem> {
        let worst_of_own = self.layout.map_or(Severity::NotReady, |_| Severity::FailsCheck);
        let own = self.fields.iter().map(|field| (field, worst_of_own));
        let mut found: Vec<(&str, ColumnProblem)> = Vec::new();
        for (field, worst) in own.chain(further.iter().map(|field| (*field, Severity::FailsCheck))) {
            let Some(mut problem) = self.problem_if_column_missing(field, table, is_lost) else {
                continue;
            };
            problem.severity = problem.severity.min(worst);
            match found.iter_mut().find(|(name, _)| *name == field.name) {
                Some((_, earlier)) if earlier.severity < problem.severity => *earlier = problem,
                Some(_) => {}
                None => found.push((&field.name, problem)),
            }
        }
        found.into_iter().map(|(_, problem)| problem).collect()
    }

    fn problem_if_column_missing(
        &self,
        field: &ReferencedField,
        table: OutboxTable<'_>,
        is_lost: &dyn Fn(&ReferencedField) -> bool,
    ) -> Option<ColumnProblem> {
        if table.is_field_in_replication_log(field) || ROW_ORIGIN_FIELDS.contains(&field.name.as_str()) {
            return None;
        }
        let name = &field.name;
        let is_unlogged = table.unlogged.iter().any(|column| field.reads_column(column));
        // A standard field is corrected in `columns`, wherever the outbox processor or a sink uses it.
        let in_columns = self
            .fields
            .iter()
            .find(|own| own.name == *name && own.setting.starts_with("columns."));
        let is_taken = |column: &str| in_columns.is_some() && self.fields.iter().any(|own| own.reads_column(column));
        let logged = table
            .columns
            .iter()
            .filter(|column| !table.unlogged.contains(column))
            .map(String::as_str);
        let similar = closest_match(
            name,
            logged
                .clone()
                .filter(|column| !field.reads_column(column) && !is_taken(column)),
        );
        let is_lost = !is_unlogged && is_lost(field);
        let is_meant = !field.is_default || is_unlogged || is_lost || similar.is_some();
        let (severity, effect) = match field.purpose {
            FieldPurpose::Key => (
                if is_meant {
                    Severity::NotReady
                } else {
                    Severity::Warning
                },
                ", so its records have no key and no order per aggregate".to_owned(),
            ),
            FieldPurpose::Destination => (
                Severity::FailsCheck,
                format!(", so `{}` gives its events no destination", field.setting),
            ),
            FieldPurpose::Required => (
                Severity::FailsCheck,
                format!(", which `{}` requires of each event", field.setting),
            ),
            FieldPurpose::Named => (Severity::FailsCheck, format!(", which `{}` names", field.setting)),
            FieldPurpose::Header | FieldPurpose::Optional if is_lost => {
                (Severity::FailsCheck, format!(", which it had for `{}`", field.setting))
            }
            FieldPurpose::Header => (Severity::Warning, String::new()),
            FieldPurpose::Optional if is_meant => (Severity::Warning, String::new()),
            FieldPurpose::Unsent if !field.is_default => (Severity::Warning, String::new()),
            FieldPurpose::Optional | FieldPurpose::Unsent | FieldPurpose::Rule => return None,
        };
        let found = match (is_unlogged, self.layout) {
            (true, _) => format!(
                "has the column `{name}`, but the log does not (it is generated, or the publication leaves it out)"
            ),
            (false, None) => format!("has no column `{name}`"),
            (false, Some(layout)) => format!("has no field `{name}` with `layout: {}`", layout.name()),
        };
        let column = match similar {
            Some(similar) => format!("`{similar}`"),
            None if !is_meant && field.purpose == FieldPurpose::Key => {
                "the column or JSON member that identifies the aggregate".to_owned()
            }
            None => format!("one of {}", Vec::from_iter(logged).join(", ")),
        };
        let ReferencedField { setting, section, .. } = in_columns.filter(|_| self.layout.is_none()).unwrap_or(field);
        let condition = match setting.as_str() {
            "columns.event_id" => ", if it differs for each event",
            _ => "",
        };
        let publish = if is_unlogged {
            "add it to the publication's column list. For a stored generated column, that needs PostgreSQL 18, where \
             `publish_generated_columns = stored` does it too. Or else "
        } else {
            ""
        };
        let text = diagnosis!("{found}{effect}")
            .with_remedy(format!("{publish}name {column} in `{setting}` of {section}{condition}"));
        let others = other_remedies(field, setting, is_lost)
            .into_iter()
            .filter(|_| severity > Severity::Warning);
        Some(table.build_column_problem(severity, text.with_remedies(others)))
    }
}

/// The way through a rename, and the setting that permits a missing column. `setting` is where its name is corrected.
fn other_remedies(field: &ReferencedField, setting: &str, is_lost: bool) -> Vec<String> {
    let list = match field.purpose {
        _ if setting.starts_with("columns.") => {
            (is_lost || !field.is_default).then(|| format!("[NEW, {}]", field.name))
        }
        FieldPurpose::Header => Some(format!("{{from: [OTHER, {}]}}", field.name)),
        _ => None,
    };
    let rename = list.map(|list| format!("if the column was renamed, list both names there, as in `{list}`"));
    let permit = match (field.purpose, field.setting.as_str()) {
        (FieldPurpose::Key, "key" | "columns.aggregate_id") => {
            Some("to send records without a key, set `key: null`, and name no such column")
        }
        (FieldPurpose::Named | FieldPurpose::Optional, "columns.event_id") => {
            Some("to take the ids from the log's positions, set it to `null`")
        }
        (FieldPurpose::Named, "columns.partition" | "idempotency_key")
        | (FieldPurpose::Header | FieldPurpose::Optional, _) => {
            Some("to do without the column, set `on_missing: skip`")
        }
        (FieldPurpose::Named, _) => Some("to do without the column, remove that setting"),
        (FieldPurpose::Destination, "topic" | "route.by") if field.name != OutboxColumns::TOPIC => {
            Some("to send the table's events to `default_topic`, set that and `on_missing: skip`")
        }
        _ => None,
    };
    rename.into_iter().chain(permit.map(str::to_owned)).collect()
}
