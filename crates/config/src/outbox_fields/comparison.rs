//! Compares the fields that a pipeline file reads with the columns of an outbox table.

use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::row::NameCase;

use super::referenced::{FieldPurpose, ReferencedField};
use super::{OutboxFields, ProcessorFields};
use crate::error::suggest::closest_match;
use crate::pipeline::{TableLayout, column_names_match_loosely};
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

/// A difference between the pipeline file and an outbox table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnProblem {
    pub text: Diagnosis,
    pub severity: Severity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    /// `tailpost check` fails. A running pipeline only warns, and its error policies decide about each event.
    FailsCheck,
    /// A running pipeline is not ready either, because records lose their order without any error.
    NotReady,
    /// A pipeline does not start either, because events are lost without any error.
    RefusesStart,
}

impl OutboxFields {
    /// Compares the table with the first outbox processor that takes it, and with the other processors and the sinks.
    pub fn column_problems(&self, table: OutboxTable<'_>) -> Vec<ColumnProblem> {
        let Some(processor) = self.processor_for_table(table.name_case, table.schema, table.name) else {
            let text = diagnosis!("is taken by no outbox processor, so its events are unroutable")
                .with_remedy("add it to `tables` of an outbox processor");
            // A file without any outbox processor gets a note when it is read.
            return Vec::from_iter(
                (!self.processors.is_empty()).then(|| table.build_column_problem(Severity::FailsCheck, text)),
            );
        };
        let matches =
            |pattern: &OutboxPattern| pattern.matches_table_with_case(table.name_case, table.schema, table.name);
        let inspected = self
            .inspected
            .iter()
            .filter(|inspected| inspected.tables.is_empty() || inspected.tables.iter().any(matches));
        let further: Vec<_> = inspected
            .flat_map(|inspected| &inspected.fields)
            .chain(&processor.delivery_fields)
            .collect();
        let mut problems = processor.unsuitable_column_problems(table);
        let Some(layout) = processor.layout else {
            problems.extend(processor.missing_column_problems(table, &further));
            let lints = self.describe_lints_with_columns(table.columns.iter().map(String::as_str));
            problems.extend(
                lints
                    .into_iter()
                    .map(|lint| table.build_column_problem(Severity::Warning, lint)),
            );
            return problems;
        };
        let required = layout.required_columns().iter();
        for name in required.filter(|name| {
            !table
                .columns
                .iter()
                .any(|column| column_names_match_loosely(column, name))
        }) {
            let text = format!(
                "has no column `{name}`, expected the table of `layout: {}`: correct the layout or the table's name",
                layout.name()
            );
            problems.push(table.build_column_problem(Severity::NotReady, text));
        }
        let specific = processor.layout_options.layout_specific_fields(layout);
        let unpacked = [&TableLayout::FIELDS[..], specific, &[TableLayout::SCHEDULED]].concat();
        let unpacked = OutboxTable {
            columns: &Vec::from_iter(unpacked.into_iter().map(str::to_owned)),
            unlogged: &[],
            ..table
        };
        problems.extend(processor.missing_column_problems(unpacked, &further));
        problems
    }
}

impl OutboxTable<'_> {
    pub(super) fn build_column_problem(&self, severity: Severity, text: impl Into<Diagnosis>) -> ColumnProblem {
        ColumnProblem {
            text: diagnosis!("outbox `{}.{}` {}", self.schema, self.name, text.into()),
            severity,
        }
    }

    fn is_field_in_replication_log(&self, field: &ReferencedField) -> bool {
        self.columns
            .iter()
            .any(|column| field.reads_column(column) && !self.unlogged.contains(column))
    }
}

impl ProcessorFields {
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
    fn missing_column_problems(&self, table: OutboxTable<'_>, further: &[&ReferencedField]) -> Vec<ColumnProblem> {
        let worst_of_own = self.layout.map_or(Severity::NotReady, |_| Severity::FailsCheck);
        let own = self.fields.iter().map(|field| (field, worst_of_own));
        let mut found: Vec<(&str, ColumnProblem)> = Vec::new();
        for (field, worst) in own.chain(further.iter().map(|field| (*field, Severity::FailsCheck))) {
            let Some(mut problem) = self.problem_if_column_missing(field, table) else {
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

    fn problem_if_column_missing(&self, field: &ReferencedField, table: OutboxTable<'_>) -> Option<ColumnProblem> {
        if table.is_field_in_replication_log(field) || ROW_ORIGIN_FIELDS.contains(&field.name.as_str()) {
            return None;
        }
        let name = &field.name;
        let standard = format!("columns.{name}");
        let renamed = self
            .fields
            .iter()
            .find(|own| own.setting == standard && table.is_field_in_replication_log(own));
        if let (Some(renamed), "rules" | "where") = (renamed, field.setting.as_str()) {
            let text = diagnosis!("has no column `{name}`, and masks and filters do not follow `columns`").with_remedy(
                format!("name `{}` in `{}` of {}", renamed.name, field.setting, field.section),
            );
            return Some(table.build_column_problem(Severity::FailsCheck, text));
        }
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
        let is_meant = !field.is_default || is_unlogged || similar.is_some();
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
            FieldPurpose::Optional if is_meant => (Severity::Warning, String::new()),
            FieldPurpose::Unsent if !field.is_default => (Severity::Warning, String::new()),
            FieldPurpose::Optional | FieldPurpose::Unsent => return None,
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
        Some(
            table.build_column_problem(
                severity,
                diagnosis!("{found}{effect}")
                    .with_remedy(format!("{publish}name {column} in `{setting}` of {section}{condition}")),
            ),
        )
    }
}
