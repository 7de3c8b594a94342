//! Chooses the rows for a replay from the outbox tables.

use jiff::{SignedDuration, Timestamp};
use tailpost_config::{BackfillConfig, TableFields};
use tailpost_core::position::OutboxHistory;
use tailpost_core::report::plural::count_of;
use tailpost_core::row::ColumnKind;
use tailpost_source::backfill_plan::checksum_of_row_selection;
use tailpost_source::channel::run_history::integer_key_column;
use tailpost_source::replay::rows::RowReplay;
use tailpost_source::replay::{ReplayedTable, truncate_to_second};
use tailpost_source::{SourceError, TableError, TimeRange};
use tailpost_time::future::EASTMOST;
use tailpost_time::time_format::TimeFormat;

use super::chosen_rows::chosen_rows_sql;
use super::plan::pattern_matches_table;
use crate::{TableConnection, TableDescription, TableMarks, TimeColumn, join_with_and, mentions_column};

/// Clocks may differ by this much. No zone is this near to UTC.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);
/// Ordinary rows arrive between the look at the clock and the query.
const QUERY_DELAY: SignedDuration = SignedDuration::from_secs(5);
/// Rows are counted up to about ten years ahead.
const FURTHEST_AHEAD: SignedDuration = SignedDuration::from_hours(3650 * 24);

/// Whether a row's time lay whole half hours before its commit, give or take a minute.
fn lag_suggests_time_zone_offset(history: &OutboxHistory) -> bool {
    // An earlier version of tailpost has not saved the lag.
    let first_times = history.first_us.zip(history.oldest_row_us);
    let first_lag_us = first_times
        .filter(|_| history.backfilled.is_none())
        .map(|(commit_us, row_us)| commit_us.saturating_sub(row_us));
    let minutes = history
        .lag_us
        .or(first_lag_us)
        .map_or(0, |lag_us| lag_us / 60_000_000 + 1);
    (60..=721).contains(&minutes) && minutes % 30 <= 1
}

/// The SQL condition for the rows before this time.
fn rows_before_time_sql(table: &TableDescription, time: &TimeColumn, micros: i64) -> String {
    let until = Timestamp::from_microsecond(micros).unwrap_or_default();
    table.time_condition(time, TimeRange { since: None, until })
}

/// The history of the table, or of its oldest partition; empty if it has none.
fn table_history(replay: &RowReplay, table: &TableDescription) -> OutboxHistory {
    let own = replay
        .past
        .run
        .outboxes
        .iter()
        .filter(|(name, _)| table.matches_name_in_log(name));
    own.map(|(_, history)| *history)
        .min_by_key(|history| history.oldest_row_us)
        .unwrap_or_default()
}

/// The SQL condition for the table's wanted rows. Counts the rows that it leaves out.
pub(crate) async fn build_wanted_rows_condition(
    replay: &RowReplay,
    connection: &mut TableConnection,
    table: &TableDescription,
    fields: &TableFields<'_>,
    time: &TimeColumn,
) -> Result<String, SourceError> {
    table.require_id_column(fields)?;
    let history = table_history(replay, table);
    let now = Timestamp::now();
    let (in_range, earlier) = if replay.takes_every_row {
        ("TRUE".to_owned(), "FALSE".to_owned())
    } else {
        refuse_rows_hidden_by_marks(replay, connection, table, fields, time).await?;
        (
            table.time_condition(time, replay.times),
            unpublished_old_rows_sql_filter(replay, table, fields, time, backfill_condition(replay)),
        )
    };
    let outside_range = |times| format!("({}) AND ({in_range}) IS NOT TRUE", table.time_condition(time, times));
    let future = TimeRange {
        since: Some(replay.times.until.max(now + CLOCK_SKEW)),
        until: now + EASTMOST + SignedDuration::from_hours(1),
    };
    let ahead_of_clock = TimeRange {
        since: Some(replay.times.until.max(now + QUERY_DELAY)),
        until: now + FURTHEST_AHEAD,
    };
    let column = &table.columns[time.at].quoted;
    // Languages write 0, the year 1 or the start of 1970 for a time that was never set.
    let min = if table.column_kind(time.at) == ColumnKind::Integer {
        "1"
    } else {
        "TIMESTAMP '1970-01-02 00:00:00'"
    };
    let is_unset = format!("({column} >= {min} OR {in_range}) IS NOT TRUE");
    let wanted = format!("({in_range}) AND ({earlier}) IS NOT TRUE");
    let spent = fields
        .layout
        .and_then(|layout| table.rows_marked_sent_sql_filter(layout));
    let conditions = [
        format!("({in_range}) AND ({earlier})"),
        is_unset,
        outside_range(future),
        outside_range(ahead_of_clock),
        spent.map_or("FALSE".to_owned(), |spent| format!("{wanted} AND {spent}")),
    ];
    let [before_start, timeless, future, ahead_of_clock, spent] =
        connection.count_per_condition(table, conditions).await?;
    let mut found = ReplayedTable {
        before_start,
        timeless,
        future,
        ahead_of_clock,
        spent,
        is_purged: may_have_purged_wanted_rows(replay, connection, table, fields, &earlier).await?
            || lacks_sampled_row(replay, connection, table, fields).await?,
        has_fewer_rows_than_backfill_sent: before_start > 0
            && marked_backfill_condition(replay, fields).is_none()
            && has_fewer_rows_than_backfill_sent(replay, connection, table, time).await?,
        has_backfill_selection_changed: before_start > 0 && has_backfill_selection_changed(replay),
        lacks_zone: table.lacks_time_zone(time),
        is_behind_commits: !replay.past.wants_earlier
            && !replay.takes_every_row
            && lag_suggests_time_zone_offset(&history),
    };
    let mut findings = replay.tally.lock_findings();
    if before_start > 0 && history.backfilled.is_none() && replay.past.table_added_at_us(&table.table).is_some() {
        findings
            .before_selection
            .insert(table.name.to_string(), std::mem::take(&mut found.before_start));
    }
    findings.tables.insert(table.name.clone(), found);
    Ok(wanted)
}

/// Whether the file no longer tells which old rows its backfill has left out.
fn has_backfill_selection_changed(replay: &RowReplay) -> bool {
    let used = replay.past.run.backfill_choice;
    used.is_some() && used != replay.backfill.as_ref().map(checksum_of_row_selection)
}

/// Fails if marks have made chosen rows of the range look as if the backfill's condition had left them out.
async fn refuse_rows_hidden_by_marks(
    replay: &RowReplay,
    connection: &mut TableConnection,
    table: &TableDescription,
    fields: &TableFields<'_>,
    time: &TimeColumn,
) -> Result<(), SourceError> {
    let condition = marked_backfill_condition(replay, fields);
    let Some((condition, marks)) = condition.zip(TableMarks::in_use(table, fields)) else {
        return Ok(());
    };
    let [with, without] = [Some(condition), None]
        .map(|condition| unpublished_old_rows_sql_filter(replay, table, fields, time, condition));
    let chosen = replay.choice.as_ref().and_then(|choice| chosen_rows_sql(choice, table));
    let in_doubt = [
        table.time_condition(time, replay.times),
        marks.marked_sql(table),
        chosen.unwrap_or_else(|| "TRUE".to_owned()),
        format!("({with}) AND ({without}) IS NOT TRUE"),
    ];
    let rows = connection.count_rows(table, &join_with_and(in_doubt.map(Some))).await?;
    if rows == 0 || table_history(replay, table).backfilled.is_none() {
        return Ok(());
    }
    let started_us = replay
        .past
        .table_added_at_us(&table.table)
        .unwrap_or(replay.past.run.started_us);
    Err(TableError::MarksHideBackfill {
        table: table.name.to_string(),
        rows: count_of(rows, "rows").to_string(),
        started: Timestamp::from_microsecond(started_us).unwrap_or_default().to_string(),
    }
    .into())
}

/// The backfill's condition, if it reads a column that the marks set.
fn marked_backfill_condition<'r>(replay: &'r RowReplay, fields: &TableFields<'_>) -> Option<&'r str> {
    let mut columns = fields.marks?.columns();
    backfill_condition(replay).filter(|condition| columns.any(|column| mentions_column(condition, column)))
}

fn backfill_condition(replay: &RowReplay) -> Option<&str> {
    replay.backfill.as_ref()?.condition.as_deref()
}

/// Whether the backfill's condition chooses fewer old rows than the backfill has sent.
async fn has_fewer_rows_than_backfill_sent(
    replay: &RowReplay,
    connection: &mut TableConnection,
    table: &TableDescription,
    time: &TimeColumn,
) -> Result<bool, SourceError> {
    let condition = backfill_condition(replay).map(str::to_owned);
    let (Some(_), Some((first, last)), Some(ended_us)) = (
        &condition,
        table_history(replay, table).backfilled,
        replay.past.run.backfilled_us,
    ) else {
        return Ok(false);
    };
    let is_old = format!(
        "({}) IS NOT FALSE",
        rows_before_time_sql(table, time, ended_us + 1_000_000)
    );
    Ok(connection
        .count_rows(table, &join_with_and([condition, Some(is_old)]))
        .await?
        <= last.saturating_sub(first))
}

/// Looks for a published row that is not younger than the wanted range. A purge takes the oldest rows first.
async fn may_have_purged_wanted_rows(
    replay: &RowReplay,
    connection: &mut TableConnection,
    table: &TableDescription,
    fields: &TableFields<'_>,
    unpublished: &str,
) -> Result<bool, SourceError> {
    let history = Some(table_history(replay, table)).filter(|history| {
        history.oldest_row_us >= Some(replay.cleaned_until_us) && replay.overlaps_outbox_time_range(history)
    });
    let oldest = history.and_then(|history| Timestamp::from_microsecond(history.oldest_row_us?).ok());
    let (Some(oldest), Ok(time)) = (
        oldest,
        table.time_column(fields.time_column, fields.time_form.clone(), ""),
    ) else {
        return Ok(false);
    };
    let up_to = |last: Timestamp| TimeRange {
        since: Some(oldest),
        until: last.saturating_add(SignedDuration::from_micros(1)).unwrap_or(last),
    };
    let range = up_to(oldest.max(replay.times.since.unwrap_or(oldest)));
    // `time_zone` may have been set after the oldest row was read.
    let as_utc = TimeColumn {
        form: TimeFormat::default(),
        ..time
    };
    let published = format!(
        "({}) AND ({unpublished}) IS NOT TRUE OR {}",
        table.time_condition(&time, range),
        table.time_condition(&as_utc, up_to(oldest))
    );
    Ok(connection.count_rows_up_to(table, &published, 1).await? == 0)
}

/// Finds a purge that has spared some old rows, such as those that it took for failed.
async fn lacks_sampled_row(
    replay: &RowReplay,
    connection: &mut TableConnection,
    table: &TableDescription,
    fields: &TableFields<'_>,
) -> Result<bool, SourceError> {
    let Ok(time) = table.time_column(fields.time_column, fields.time_form.clone(), "") else {
        return Ok(false);
    };
    // `time_zone` may have been set after the row was read.
    let as_utc = TimeColumn {
        form: TimeFormat::default(),
        ..time
    };
    let sampled = Vec::from_iter(
        replay
            .sampled_rows_in_range()
            .filter(|row| table.matches_name_in_log(&row.table)),
    );
    for row in sampled {
        let condition = match row.key.zip(integer_key_column(&table.table)) {
            Some((key, at)) => format!("{} = {key}", table.columns[at].quoted),
            None => {
                let [since, until] =
                    [0, 1].map(|more| Timestamp::from_microsecond(row.time_us + more).unwrap_or_default());
                let range = TimeRange {
                    since: Some(since),
                    until,
                };
                [&time, &as_utc]
                    .map(|time| table.time_condition(time, range))
                    .join(" OR ")
            }
        };
        if connection.count_rows_up_to(table, &condition, 1).await? == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The SQL condition for the rows from before the table's selection that the pipeline did not publish.
fn unpublished_old_rows_sql_filter(
    replay: &RowReplay,
    table: &TableDescription,
    fields: &TableFields<'_>,
    time: &TimeColumn,
    backfill_condition: Option<&str>,
) -> String {
    let run = &replay.past.run;
    let history = table_history(replay, table);
    let added_us = replay.past.table_added_at_us(&table.table);
    let started_us = added_us.unwrap_or(run.started_us);
    if replay.past.wants_earlier || started_us == 0 {
        return "FALSE".to_owned();
    }
    // A table that was there from the start may have been renamed since, so the oldest row of all tables counts.
    let (oldest_us, first_us) = if added_us.is_some() && !run.has_reached_tracked_outbox_limit() {
        (history.oldest_row_us, history.first_us)
    } else {
        (run.oldest_row_us, Some(run.commit_time_lower_bound_us()))
    };
    let or_start = |micros: Option<i64>| micros.map_or(started_us, |micros| micros.min(started_us));
    let backfill = replay
        .backfill
        .as_ref()
        .filter(|_| added_us.is_none() || history.backfilled.is_some());
    let mut signs = Vec::from_iter(
        match table.time_column(fields.time_column, fields.time_form.clone(), "") {
            Ok(own_time) => Some(rows_before_time_sql(table, &own_time, or_start(oldest_us))),
            Err(_) if backfill.is_some() => None,
            // A column may have whole seconds.
            Err(_) => Some(rows_before_time_sql(table, time, or_start(first_us) - 1_000_000)),
        },
    );
    if let Some((lowest, at)) = history
        .lowest_key
        .filter(|_| !run.has_reached_tracked_outbox_limit())
        .zip(integer_key_column(&table.table))
    {
        signs.push(format!("{} < {lowest}", table.columns[at].quoted));
    }
    if has_backfill_selection_changed(replay) {
        signs.push(rows_before_time_sql(
            table,
            time,
            truncate_to_second(or_start(first_us)),
        ));
    } else if let Some(BackfillConfig { tables, .. }) = backfill {
        let is_listed = added_us.is_some()
            || tables.is_empty()
            || tables.iter().any(|pattern| pattern_matches_table(pattern, table));
        let wanted = if is_listed {
            join_with_and([backfill_condition.map(str::to_owned)])
        } else {
            "FALSE".to_owned()
        };
        signs.push(format!(
            "({}) AND ({wanted}) IS NOT TRUE",
            rows_before_time_sql(table, time, truncate_to_second(or_start(first_us)))
        ));
    }
    join_with_and([
        Some(rows_before_time_sql(table, time, started_us)),
        Some(signs.join(" OR ")),
    ])
}
