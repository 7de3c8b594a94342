//! An outbox table that is fit for marks, and the statements that mark its rows.

use std::collections::{BTreeMap, HashMap, HashSet};

use tailpost_config::pipeline::find_column;
use tailpost_core::receipt::{RowFingerprint, RowOutcome};
use tailpost_core::report::{ACCOUNT, Diagnosis, diagnosis};
use tailpost_source::channel::receipts::FingerprintColumns;
use tailpost_source::{SourceError, SqlDialect, TableError};
use tailpost_sql::{RowUpdate, TableConnection, TableDescription, TableMark, TableMarks, UpdateRules, WriteOutcome};

use super::MarksContext;
use crate::table::{FoundRow, StoredOutbox};

/// The most rows in one transaction.
pub(super) const BATCH_ROWS: usize = 500;
/// The most transactions for one batch, in the search for its locked or refused rows.
const MAX_ATTEMPTS: usize = 40;

pub(super) struct TableToMark {
    pub(super) stored: StoredOutbox,
    pub(super) marks: TableMarks,
    pub(super) rules: UpdateRules,
    /// The indexes of the columns that either mark sets.
    columns: Vec<usize>,
}

/// A row as it was found, and what became of its event.
pub(super) type RowToMark = (FoundRow, RowOutcome);

/// The result of marking one batch.
#[derive(Default)]
pub(super) struct MarkedBatch {
    pub(super) written: u64,
    /// The rows that still lack their mark.
    pub(super) unmarked: HashSet<RowFingerprint>,
    /// Why the table refuses a mark; `None` if the rows were only locked or changed.
    pub(super) refusal: Option<SourceError>,
}

/// Whether an SQL expression has the column's name as a word outside its text literals.
pub(super) fn mentions_column(expression: &str, column: &str) -> bool {
    let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let column = column.to_lowercase();
    expression.to_lowercase().split('\'').step_by(2).any(|code| {
        let mut places = code.match_indices(&column);
        places.any(|(at, _)| !code[..at].ends_with(is_in_word) && !code[at + column.len()..].starts_with(is_in_word))
    })
}

impl TableToMark {
    /// # Errors
    /// A mark does not fit the table, or could change or repeat an event.
    pub(super) fn new(context: &MarksContext, table: TableDescription, rules: UpdateRules) -> Result<Self, TableError> {
        let fields = context.source.outbox_fields();
        let stored = StoredOutbox::for_marks(table, fields)?;
        let table = &stored.table;
        let mut columns = Vec::from_iter(
            context
                .marks
                .columns()
                .filter_map(|name| find_column(&table.table, name)),
        );
        columns.sort_unstable();
        columns.dedup();
        for at in (0..table.columns.len()).filter(|at| columns.contains(at) || table.columns[*at].follows_updates) {
            if let Some(usage) = describe_usage(context, &stored, &rules, at) {
                return Err(TableError::MarkChangesEvent {
                    table: table.name.to_string(),
                    column: table.table.columns[at].name.clone(),
                    usage,
                    remedy: if columns.contains(&at) {
                        "take that column out of `marks`, or end that use of it"
                    } else {
                        "remove `ON UPDATE` from that column, or end that use of it"
                    },
                });
            }
        }
        let marks = TableMarks::new(table, &context.marks, &fields.fields_for_table(&table.table).time_form)?;
        Ok(Self {
            stored,
            marks,
            rules,
            columns,
        })
    }

    /// Names the table in the error of a statement, and adds the GRANT if a privilege is missing.
    pub(super) fn explain(&self, error: &SourceError) -> Diagnosis {
        let table = &self.stored.table;
        let cause = diagnosis!("`{}`: {error}", table.name);
        if !error.fault().is_table_denied {
            return cause;
        }
        let columns = table.column_list_sql(&self.columns);
        cause.without_remedies().with_remedy(format!(
            "run GRANT SELECT, UPDATE ({columns}) ON {} TO {ACCOUNT}",
            table.quoted
        ))
    }

    fn mark_for(&self, outcome: &RowOutcome) -> Option<&TableMark> {
        match outcome {
            RowOutcome::Acknowledged => Some(&self.marks.published),
            RowOutcome::DeadLetter(_) => self.marks.dead_letter.as_ref(),
            RowOutcome::Duplicate | RowOutcome::Skipped => None,
        }
    }

    pub(super) fn unpublished_sql(&self) -> String {
        format!("NOT {}", self.marks.published.is_set_sql(&self.stored.table))
    }

    /// Marks the rows that are still as they were found. A row that is marked as published stays as it is.
    pub(super) async fn mark_rows(
        &self,
        connection: &mut TableConnection,
        columns: &FingerprintColumns,
        rows: &[RowToMark],
    ) -> Result<MarkedBatch, SourceError> {
        let mut rows = Vec::from_iter(
            rows.iter()
                .filter(|(_, outcome)| self.mark_for(outcome).is_some())
                .cloned(),
        );
        let mut batch = MarkedBatch::default();
        let mut parts = Vec::from_iter((!rows.is_empty()).then_some(0..rows.len()));
        for _ in 0..MAX_ATTEMPTS {
            let Some(part) = parts.pop() else { break };
            let updates = self.build_updates(columns, &rows[part.clone()])?;
            match connection.update_rows(&self.stored.table, &updates).await? {
                WriteOutcome::Rows(count) => batch.written += count,
                WriteOutcome::Refused(_) | WriteOutcome::GaveWay if part.len() > 1 => {
                    let middle = part.start + part.len() / 2;
                    parts.extend([middle..part.end, part.start..middle]);
                }
                WriteOutcome::Refused(error) => match &mut rows[part.start].1 {
                    // The column's character set may lack a character of the error.
                    RowOutcome::DeadLetter(text) if !text.is_ascii() => {
                        *text = text.replace(|letter: char| !letter.is_ascii(), "?").into();
                        parts.push(part);
                    }
                    _ => batch.refusal = Some(*error),
                },
                WriteOutcome::GaveWay => {}
            }
        }
        if batch.written < rows.len() as u64 {
            let is_marked = self.marks.marked_sql(&self.stored.table);
            for (is_published, lacks_mark) in [(true, self.unpublished_sql()), (false, format!("NOT {is_marked}"))] {
                let own = rows
                    .iter()
                    .filter(|(_, outcome)| (*outcome == RowOutcome::Acknowledged) == is_published);
                let own = Vec::from_iter(own.map(|(row, _)| &row.fingerprint));
                batch
                    .unmarked
                    .extend(self.find_rows_where(connection, columns, &own, &lacks_mark).await?);
            }
        }
        Ok(batch)
    }

    /// Those of the rows that meet the condition now.
    pub(super) async fn find_rows_where(
        &self,
        connection: &mut TableConnection,
        columns: &FingerprintColumns,
        rows: &[&RowFingerprint],
        condition: &str,
    ) -> Result<Vec<RowFingerprint>, SourceError> {
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let keys = self.stored.row_keys_sql_filter(columns, rows.iter().copied())?;
        let (found, _) = self
            .stored
            .select_rows(connection, columns, &format!("({keys}) AND {condition}"))
            .await?;
        Ok(Vec::from_iter(
            found
                .into_iter()
                .map(|row| row.fingerprint)
                .filter(|row| rows.contains(&row)),
        ))
    }

    /// On PostgreSQL, rows with the same time and no counter are read in the order of the statements that last wrote
    /// them. So each such row gets a later statement than the one before it.
    fn build_updates(&self, columns: &FingerprintColumns, rows: &[RowToMark]) -> Result<Vec<RowUpdate>, TableError> {
        let table = &self.stored.table;
        let keeps_order = table.dialect == SqlDialect::Postgres && table.counter_column().is_none();
        let mut rows_per_time = HashMap::<Option<i64>, usize>::new();
        let mut statements = BTreeMap::<(usize, &RowOutcome), Vec<&FoundRow>>::new();
        for (row, outcome) in rows {
            let place = rows_per_time.entry(row.time_us).or_default();
            *place += usize::from(keeps_order);
            statements.entry((*place, outcome)).or_default().push(row);
        }
        let mut updates = Vec::new();
        for ((_, outcome), rows) in statements {
            let Some(mark) = self.mark_for(outcome) else { continue };
            let error = if let RowOutcome::DeadLetter(error) = outcome {
                error
            } else {
                ""
            };
            let keys = self
                .stored
                .row_keys_sql_filter(columns, rows.iter().map(|row| &row.fingerprint))?;
            let is_unchanged = self.stored.same_version_sql(columns, rows.into_iter());
            updates.push(RowUpdate {
                values: mark.values(table, &self.rules, error),
                condition: format!("({keys}) AND {is_unchanged} AND {}", self.unpublished_sql()),
            });
        }
        Ok(updates)
    }
}

/// Says what the pipeline or the table needs the column for; `None` if it may change.
fn describe_usage(context: &MarksContext, stored: &StoredOutbox, rules: &UpdateRules, at: usize) -> Option<String> {
    let table = &stored.table;
    let name = &table.table.columns[at].name;
    let mut order_by = context.backfill.iter().flat_map(|backfill| &backfill.order_by);
    let usage = if rules
        .partitioning
        .iter()
        .any(|expression| mentions_column(expression, name))
    {
        "chooses the partition, so the log could show the row as a new one"
    } else if table.key.contains(&at) || stored.fingerprints.key.contains(&at) {
        "is in its key"
    } else if let Some(setting) = context
        .source
        .outbox_fields()
        .find_setting_that_reads(&table.table, name)
    {
        return Some(format!("`{setting}` reads for the event"));
    } else if table.counter_column() == Some(at)
        || stored.time.as_ref().is_some_and(|time| time.at == at)
        || order_by.any(|other| find_column(&table.table, other) == Some(at))
    {
        "gives the age or the order of its rows"
    } else if table
        .published
        .as_ref()
        .is_some_and(|filter| mentions_column(filter, name))
    {
        "the publication's filter reads, so the log could show the row as a new one"
    } else {
        return None;
    };
    Some(usage.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_mentioned_only_as_a_whole_word_outside_literals() {
        for (expression, expected) in [
            ("LIST (status)", true),
            ("(\"Status\" = 'new'::text)", true),
            ("`id`,`status`", true),
            ("RANGE (status_at)", false),
            ("(kind = 'it''s status')", false),
        ] {
            assert_eq!(mentions_column(expression, "Status"), expected, "{expression}");
        }
    }
}
