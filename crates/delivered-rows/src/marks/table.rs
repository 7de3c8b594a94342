//! An outbox table that is fit for marks, and the statements that mark its rows.

use std::collections::{BTreeMap, HashMap};

use jiff::Timestamp;
use tailpost_config::pipeline::find_column;
use tailpost_core::receipt::{RowFingerprint, RowOutcome, RowStatus};
use tailpost_core::report::{ACCOUNT, Diagnosis, diagnosis};
use tailpost_source::channel::receipts::FingerprintColumns;
use tailpost_source::{SourceError, SqlDialect, TableError};
use tailpost_stores::delivered::NoteSection;
use tailpost_table_access::{
    RowWrite, TableConnection, TableDescription, TableMark, TableMarks, UpdateRules, mentions_column,
};

use super::{MarkObstacle, MarksContext};
use crate::paced_write::WrittenRows;
use crate::table::{FoundRow, StoredOutbox};

/// The most rows that are read and marked together.
pub(super) const BATCH_ROWS: usize = 500;
/// The most failed statements for one batch, in the search for its refused rows.
const MAX_FAILURES: usize = 40;
/// The values of [`FoundRow::mark`].
const PUBLISHED: u8 = 1;
const DEAD_LETTER: u8 = 2;

pub(super) struct TableToMark {
    pub(super) stored: StoredOutbox,
    pub(super) marks: TableMarks,
    pub(super) rules: UpdateRules,
    /// The indexes of the columns that either mark sets.
    columns: Vec<usize>,
}

/// A row as it was found, and what became of its event.
pub(super) type RowToMark = (FoundRow, RowOutcome);

impl TableToMark {
    /// # Errors
    /// A mark does not fit the table, or could change or repeat an event.
    pub(super) fn new(context: &MarksContext, table: TableDescription, rules: UpdateRules) -> Result<Self, TableError> {
        let fields = context.source.outbox_fields();
        let mut stored = StoredOutbox::for_marks(table, fields)?;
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
        stored.mark_sql = format!(
            "CASE WHEN {} THEN {PUBLISHED} WHEN {} THEN {DEAD_LETTER} ELSE 0 END",
            marks.published.is_set_sql(table),
            marks.marked_sql(table)
        );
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

    pub(super) fn obstacle(&self, error: &SourceError) -> MarkObstacle {
        MarkObstacle::new(error, |error| self.explain(error))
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

    /// Whether the row is not published, and has one of these statuses or that of the dead letter's mark. If none of them has
    /// the table's columns, any status counts.
    pub(super) fn is_waiting(&self, row: &FoundRow, statuses: &[RowStatus]) -> bool {
        let dead_letter = self.marks.dead_letter.as_ref().filter(|_| row.mark == DEAD_LETTER);
        let is_from_mark = |name: &str| {
            let at = self.stored.table.table.column_index(name);
            dead_letter.zip(at).is_some_and(|(mark, at)| mark.sets_column(at))
        };
        let mut statuses = statuses
            .iter()
            .filter(|status| self.has_status_column(status))
            .peekable();
        let has_status = |status: &RowStatus| {
            let is_changed = |(name, text): &(String, _)| status.iter().any(|(read, was)| read == name && was != text);
            row.status.iter().all(|cell| !is_changed(cell) || is_from_mark(&cell.0))
        };
        row.mark != PUBLISHED && (statuses.peek().is_none() || statuses.any(has_status))
    }

    fn has_status_column(&self, status: &RowStatus) -> bool {
        let mut columns = status
            .iter()
            .filter_map(|(name, _)| self.stored.table.table.column_index(name));
        columns.any(|at| self.stored.fingerprints.status.contains(&at))
    }

    /// Whether the unmarked rows have several statuses, and nothing in `usual` tells which of them wait.
    pub(super) async fn is_waiting_in_doubt(
        &self,
        connection: &mut TableConnection,
        usual: &[RowStatus],
    ) -> Result<bool, SourceError> {
        let (table, columns, mut statuses) = (&self.stored.table, &self.stored.fingerprints.status, 0);
        if !columns.is_empty() && !usual.iter().any(|status| self.has_status_column(status)) {
            let (columns, marked) = (table.column_list_sql(columns), self.marks.marked_sql(table));
            let distinct = format!(
                "SELECT DISTINCT {columns} FROM {} WHERE NOT {marked} LIMIT 2",
                table.quoted
            );
            connection.for_each_row(&distinct, &mut |_| statuses += 1).await?;
        }
        Ok(statuses > 1)
    }

    /// Whether the outcome has a mark that the waiting row does not have yet.
    pub(super) fn lacks_mark(&self, row: &FoundRow, outcome: &RowOutcome) -> bool {
        self.mark_for(outcome).is_some() && (*outcome == RowOutcome::Acknowledged || row.mark != DEAD_LETTER)
    }

    /// Reads the rows of these marks. Returns those that wait, each with the index of its mark, and the indexes of those that the
    /// table does not show. `usual` has the statuses of new rows, for a section that knows none.
    pub(super) async fn find_waiting_rows(
        &self,
        connection: &mut TableConnection,
        columns: &FingerprintColumns,
        (section, usual): (&NoteSection, &[RowStatus]),
        marks: &[(RowFingerprint, RowOutcome)],
    ) -> Result<(Vec<(usize, FoundRow)>, Vec<usize>), SourceError> {
        let keys = Vec::from_iter(marks.iter().map(|(row, _)| row.clone()));
        let found = self.stored.find_rows_by_key(connection, columns, &keys).await?;
        let found = HashMap::<_, _>::from_iter(found.iter().map(|row| (row.fingerprint.checksum_and_key().1, row)));
        // The application may have changed the event, or used its key again. Only an exact time tells these apart.
        let is_timed = self
            .stored
            .time
            .as_ref()
            .is_some_and(|time| self.stored.table.has_server_time(time));
        let times = section.times.earliest_us..=section.times.committed_us;
        let is_old =
            |row: &FoundRow| is_timed && row.time_us.is_some_and(|us| us % 1_000_000 != 0 && times.contains(&us));
        let read = &section.table.waiting;
        let statuses = if read.is_empty() {
            usual
        } else {
            std::slice::from_ref(read)
        };
        let (mut waiting, mut unseen) = (Vec::new(), Vec::new());
        for (at, key) in keys.iter().enumerate() {
            match found.get(key.checksum_and_key().1) {
                Some(row) if row.fingerprint == *key || is_old(row) => {
                    waiting.extend(self.is_waiting(row, statuses).then(|| (at, (*row).clone())));
                }
                _ => unseen.push(at),
            }
        }
        Ok((waiting, unseen))
    }

    /// Marks the rows that are still as they were found, and are not locked.
    pub(super) async fn mark_rows(
        &self,
        connection: &mut TableConnection,
        columns: &FingerprintColumns,
        rows: &[RowToMark],
    ) -> Result<WrittenRows, SourceError> {
        let build = |part: &[RowToMark], now| self.build_updates(columns, part, now);
        let mut written = self
            .stored
            .write_in_short_statements(connection, rows, MAX_FAILURES, build)
            .await?;
        if written.refusal.is_some() {
            // The column's character set may lack a character of an error.
            let in_ascii = Vec::from_iter(rows.iter().filter_map(|(row, outcome)| match outcome {
                RowOutcome::DeadLetter(text) if !text.is_ascii() => {
                    let text = text.replace(|letter: char| !letter.is_ascii(), "?");
                    Some((row.clone(), RowOutcome::DeadLetter(text.into())))
                }
                _ => None,
            }));
            written.count += self
                .stored
                .write_in_short_statements(connection, &in_ascii, MAX_FAILURES, build)
                .await?
                .count;
        }
        written.refusal.take_if(|_| written.count >= rows.len() as u64);
        Ok(written)
    }

    /// On PostgreSQL, rows with the same time and no counter are read in the order of the statements that last wrote
    /// them. So each such row gets a later statement than the one before it.
    fn build_updates(
        &self,
        columns: &FingerprintColumns,
        rows: &[RowToMark],
        now: Timestamp,
    ) -> Result<Vec<RowWrite>, TableError> {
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
            let is_unchanged = self.stored.unchanged_rows_sql(columns, &rows)?;
            updates.push(RowWrite {
                values: mark.values(table, &self.rules, error, now),
                condition: format!("{is_unchanged} AND {}", self.unpublished_sql()),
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
