//! Chooses the rows for a replay from the outbox tables.

use jiff::{SignedDuration, Timestamp};

use super::plan::matches;
use crate::config::{Backfill, TableFields};
use crate::model::moment::TimeForm;
use crate::model::position::FirstRun;
use crate::model::row::ColumnKind;
use crate::sources::chronicle::integer_key;
use crate::sources::replay::{ReplayTally, ReplayedTable};
use crate::sources::stored::{StoredTable, TableConnection, TableError, TimeColumn, TimeRange, all_of};
use crate::sources::{SourceError, layouts};

/// Clocks may differ by this much. No zone is this near to UTC.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);
/// No zone is further ahead of UTC.
const EASTMOST: SignedDuration = SignedDuration::from_hours(15);

/// Publishes the outbox rows of a time again.
#[derive(Debug)]
pub(crate) struct RowReplay {
    pub(crate) times: TimeRange,
    /// Overrides the table's own time column.
    pub(crate) time_column: Option<String>,
    /// Empty to let tailpost choose.
    pub(crate) order_by: Vec<String>,
    /// `None` if the rows from before the pipeline's first start are wanted too.
    pub(crate) first_run: Option<FirstRun>,
    /// The backfill of that start.
    pub(crate) backfill: Option<Backfill>,
    pub(crate) tally: ReplayTally,
}

/// Whether the oldest row is whole half hours older than the first commit, give or take a minute.
fn is_behind_commits(run: &FirstRun) -> bool {
    let times = run.first_event.as_ref().zip(run.oldest_row_us);
    let minutes = times.map_or(0, |((commit_us, _), row_us)| {
        commit_us.saturating_sub(row_us) / 60_000_000 + 1
    });
    (60..=721).contains(&minutes) && minutes % 30 <= 1
}

impl RowReplay {
    /// The SQL condition for the table's wanted rows. Counts the rows that it leaves out.
    pub(super) async fn rows_of(
        &self,
        connection: &mut TableConnection,
        table: &StoredTable,
        fields: &TableFields<'_>,
        time: &TimeColumn,
    ) -> Result<String, SourceError> {
        if let Some(id) = fields.id {
            let remedy = "without an id of their own, the replayed events would get other ids; name the column in \
                          `columns.event_id`, or replay from the log";
            let id = id.name().ok_or_else(|| TableError::DerivedIds {
                table: table.name.to_string(),
            })?;
            // A name with a dot is a path into a JSON column.
            table.column(id.split_once('.').map_or(id, |(column, _)| column), remedy)?;
        }
        let (in_range, now) = (table.time_condition(time, self.times), Timestamp::now());
        let earlier = self
            .first_run
            .as_ref()
            .and_then(|run| self.before_start(run, table, fields, time));
        let earlier = earlier.unwrap_or_else(|| "FALSE".to_owned());
        let future = TimeRange {
            since: Some(self.times.until.max(now + CLOCK_SKEW)),
            until: now + EASTMOST,
        };
        let column = &table.columns[time.at].quoted;
        // Languages write 0, the year 1 or the start of 1970 for a time that was never set.
        let least = if table.kind(time.at) == ColumnKind::Integer {
            "1"
        } else {
            "TIMESTAMP '1970-01-02 00:00:00'"
        };
        let is_unset = format!("({column} >= {least} OR {in_range}) IS NOT TRUE");
        let wanted = format!("({in_range}) AND ({earlier}) IS NOT TRUE");
        let spent = fields.layout.and_then(|layout| layouts::spent_rows(layout, table));
        let conditions = [
            format!("({in_range}) AND ({earlier})"),
            is_unset,
            table.time_condition(time, future),
            spent.map_or("FALSE".to_owned(), |spent| format!("{wanted} AND {spent}")),
        ];
        let [before_start, timeless, future, spent] = connection.count_each(table, conditions).await?;
        let found = ReplayedTable {
            before_start,
            timeless,
            future,
            spent,
            lacks_zone: table.lacks_zone(time),
            is_behind_commits: self.first_run.as_ref().is_some_and(is_behind_commits),
        };
        self.find_older_row(connection, table, fields, &earlier).await?;
        self.tally.findings().tables.insert(table.name.clone(), found);
        Ok(wanted)
    }

    /// Looks for a published row that is not younger than the wanted range. A purge takes the oldest rows first.
    async fn find_older_row(
        &self,
        connection: &mut TableConnection,
        table: &StoredTable,
        fields: &TableFields<'_>,
        unpublished: &str,
    ) -> Result<(), SourceError> {
        let oldest = self
            .tally
            .findings()
            .unproven_since_us
            .and_then(|micros| Timestamp::from_microsecond(micros).ok());
        let (Some(oldest), Ok(time)) = (
            oldest,
            table.time_column(fields.time_column, fields.time_form.clone(), ""),
        ) else {
            return Ok(());
        };
        let up_to = |last: Timestamp| TimeRange {
            since: Some(oldest),
            until: last.saturating_add(SignedDuration::from_micros(1)).unwrap_or(last),
        };
        let range = up_to(oldest.max(self.times.since.unwrap_or(oldest)));
        // `time_zone` may have been set after the oldest row was read.
        let as_utc = TimeColumn {
            form: TimeForm::default(),
            ..time
        };
        let older = format!(
            "{} OR {}",
            table.time_condition(&time, range),
            table.time_condition(&as_utc, up_to(oldest))
        );
        if connection
            .count_up_to(table, &format!("({older}) AND ({unpublished}) IS NOT TRUE"), 1)
            .await?
            > 0
        {
            self.tally.findings().unproven_since_us = None;
        }
        Ok(())
    }

    /// The SQL condition for the rows from before the first start that the pipeline did not publish.
    fn before_start(
        &self,
        run: &FirstRun,
        table: &StoredTable,
        fields: &TableFields<'_>,
        time: &TimeColumn,
    ) -> Option<String> {
        let before = |time: &TimeColumn, micros| {
            let until = Timestamp::from_microsecond(micros).ok()?;
            Some(table.time_condition(time, TimeRange { since: None, until }))
        };
        let own_time = table.time_column(fields.time_column, fields.time_form.clone(), "").ok();
        let mut signs = Vec::from_iter(match &own_time {
            Some(own_time) => before(own_time, run.rows_since_us()),
            None if self.backfill.is_some() => None,
            // A column may have whole seconds.
            None => before(time, run.log_since_us() - 1_000_000),
        });
        if let Some(((_, lowest), at)) = run
            .lowest_key
            .as_ref()
            .filter(|(name, _)| **name == *table.name)
            .zip(integer_key(&table.table))
        {
            signs.push(format!("{} < {lowest}", table.columns[at].quoted));
        }
        if let Some(Backfill { tables, condition, .. }) = &self.backfill {
            let is_listed = tables.is_empty() || tables.iter().any(|pattern| matches(pattern, table));
            let wanted = if is_listed {
                all_of([condition.clone()])
            } else {
                "FALSE".to_owned()
            };
            signs.push(format!(
                "({}) AND ({wanted}) IS NOT TRUE",
                before(time, run.started_us / 1_000_000 * 1_000_000)?
            ));
        }
        Some(all_of([Some(before(time, run.started_us)?), Some(signs.join(" OR "))]))
    }
}
