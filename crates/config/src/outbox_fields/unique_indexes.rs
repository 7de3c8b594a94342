//! Judges the unique indexes of an outbox table. An INSERT that conflicts with a row is in no log.

use tailpost_core::report::diagnosis;
use tailpost_core::row::NameCase;

use super::{ColumnProblem, OutboxFields, OutboxTable, Severity};
use crate::column_names::{
    is_sent_flag_name, is_status_name, matches_any_ignoring_affixes, may_be_sent_mark, name_contains_any_part,
};
use crate::lowercase_alphanumerics;
use crate::pipeline::{MarksConfig, column_names_match_loosely};

const PERMIT: &str = "If a conflict only means a duplicate, set `on_update: skip` in the outbox processor";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UniqueIndex {
    pub name: String,
    /// The columns of the key.
    pub columns: Vec<String>,
    /// Whether the server gives each row a new value in one of these columns.
    pub has_generated_id: bool,
    /// The SQL of the index's condition, its expressions and its generated columns. It also names each column of the key
    /// whose unset values conflict with each other.
    pub expressions: String,
    pub drop_sql: String,
}

impl UniqueIndex {
    fn expressions_read(&self, column: &str) -> bool {
        let outside_literals = self.expressions.split('\'').step_by(2);
        let mut words = outside_literals.flat_map(|sql| sql.split(|c: char| !c.is_alphanumeric() && c != '_'));
        // An index of the sent rows does not limit the waiting ones.
        let is_of_sent_rows =
            lowercase_alphanumerics(&self.expressions) == lowercase_alphanumerics(column) + "isnotnull";
        words.any(|word| word.eq_ignore_ascii_case(column)) && !is_of_sent_rows
    }

    /// Whether the index holds only for a status such as `processing`, or has a value that each event has anew. Only whole
    /// names count, because many events have the same `schema_version`.
    fn admits_every_new_event(&self) -> bool {
        const NUMBERS: &str = "version aggregateversion entityversion streamversion sequence sequenceno sequencenumber \
            aggregatesequence idempotencykey";
        let is_number = |column: &String| NUMBERS.split(' ').any(|name| name == lowercase_alphanumerics(column));
        self.is_of_claimed_rows() || self.columns.iter().any(is_number)
    }

    /// Whether a column's name leaves it open that each event has a new value there.
    fn may_admit_every_new_event(&self) -> bool {
        (self.columns.iter()).any(|column| name_contains_any_part(column, "version sequence idempot"))
    }

    fn is_of_claimed_rows(&self) -> bool {
        const CLAIMED: &str = "processing progress sending publishing claim lock running flight";
        let mut literals = self.expressions.split('\'').skip(1).step_by(2).peekable();
        let is_negated = ["<>", "!=", " not ", "(not "]
            .iter()
            .any(|sign| self.expressions.to_lowercase().contains(sign));
        !is_negated && literals.peek().is_some() && literals.all(|word| name_contains_any_part(word, CLAIMED))
    }

    /// Whether the index holds only while this column shows a waiting row.
    fn depends_on_mark_in(&self, column: &str) -> bool {
        const WAITING: &str = "pending ispending waiting iswaiting unsent unpublished unprocessed";
        let is_state =
            is_status_name(column) || is_sent_flag_name(column) || matches_any_ignoring_affixes(column, WAITING);
        let name = lowercase_alphanumerics(column);
        let is_time = name.ends_with("at") || name.ends_with("on") || name_contains_any_part(column, "time date utc");
        is_state && self.columns.iter().any(|key| key == column)
            || (is_state || is_time && may_be_sent_mark(column)) && self.expressions_read(column)
    }
}

impl OutboxFields {
    /// Whether the index can swallow events. An index with the event's own id only drops duplicates.
    pub fn can_index_swallow_events(&self, case: NameCase, schema: &str, table: &str, index: &UniqueIndex) -> bool {
        let processor = self.processor_for_table(case, schema, table);
        let Some(processor) = processor.filter(|found| !found.permits_unique_indexes && found.layout.is_none()) else {
            return false;
        };
        let is_id = |column: &String| {
            matches_any_ignoring_affixes(column, "id uuid guid")
                || processor
                    .id
                    .written_names()
                    .is_some_and(|names| names.all().any(|name| column_names_match_loosely(name, column)))
        };
        !index.has_generated_id && !index.columns.iter().any(is_id) && !index.admits_every_new_event()
    }

    /// A problem for each index that can swallow events.
    pub fn unique_index_problems(&self, table: OutboxTable<'_>, indexes: &[UniqueIndex]) -> Vec<ColumnProblem> {
        let Some(processor) = self.processor_for_table(table.name_case, table.schema, table.name) else {
            return Vec::new();
        };
        let is_of_poller = |index: &UniqueIndex, column: &str| {
            let mut marked = self.marks.iter().flat_map(MarksConfig::columns);
            let is_marked = marked.any(|name| column_names_match_loosely(name, column));
            let is_event_data = processor.fields.iter().any(|field| field.reads_column(column));
            is_marked && index.expressions_read(column) || !is_event_data && index.depends_on_mark_in(column)
        };
        let judge = |index: &UniqueIndex| {
            let UniqueIndex { name, drop_sql, .. } = index;
            let mark = table.columns.iter().find(|column| is_of_poller(index, column));
            match mark.filter(|_| !index.may_admit_every_new_event()) {
                Some(column) => table.build_column_problem(
                    Severity::RefusesStart,
                    diagnosis!(
                        "has the unique index `{name}`, which depends on `{column}` and allows only one waiting row for \
                         each value. An event that conflicts with that row is never sent"
                    )
                    .with_remedy(format!("let the application insert a new row for each event, and run {drop_sql}. {PERMIT}")),
                ),
                None => table.build_column_problem(
                    Severity::Warning,
                    diagnosis!(
                        "has the unique index `{name}`. If the application ignores a conflict with it, or updates the \
                         earlier row, that event is never sent"
                    )
                    .with_remedy(format!("let the application insert a new row for each event. {PERMIT}")),
                ),
            }
        };
        let is_risky =
            |index: &&UniqueIndex| self.can_index_swallow_events(table.name_case, table.schema, table.name, index);
        indexes.iter().filter(is_risky).map(judge).collect()
    }
}
