//! The task that asks the database for the comparison. It selects the growing column and the key, and one whole row of a rebuilt table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::OutboxFields;
use tailpost_core::event::SelectedAs;
use tailpost_core::position::{GrowingColumn, RecentRow};
use tailpost_core::report::Diagnosis;
use tailpost_core::row::CellValue;
use tailpost_source::channel::read_rows::{MAX_ROWS, ReadRows, RowAge, RowColumns, name_in_log};
use tailpost_source::{LogEnd, SourceError, SqlDialect, TableError};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::column::{ComparableTable, last_point_of, parse_value, point_of, sql_literal, value_of};
use super::known_rows::{KnownRows, Point};
use super::verdict::TableAge;
use crate::refill::rows::written_since_sql;
use crate::{QueryRow, SqlDatabase, TableConnection, TableDescription, join_with_and};

const QUERY_TIME_LIMIT: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a lock timeout, because the next question may be about the same locked table.
const PAUSE_AFTER_LOCK: Duration = Duration::from_millis(200);
/// A table with this many rows is not searched without an index, unless there is evidence of a gap.
pub(super) const MAX_UNINDEXED_ROWS: u64 = 10_000;
/// A counter's first holes are looked up one by one, and the further holes by one range.
pub(super) const MAX_LISTED_HOLES: usize = 200;
const MAX_READ_ROWS: usize = 2_000_000;
pub(super) const MAX_SUSPECTS: usize = 100_000;

#[derive(Debug)]
pub(super) enum Question {
    Listing,
    Rows(RowQuestion),
    /// Asks for the keys of the rows that were written since this transaction id, or else of all rows.
    Keys(Arc<TableDescription>, Option<u64>, TableAge),
    /// Asks PostgreSQL how many rows were deleted from the table with this OID.
    Deletes(u32),
}

#[derive(Debug)]
pub(super) struct RowQuestion {
    pub(super) table: Arc<ComparableTable>,
    /// `None` to ask only for the highest value.
    pub(super) known: Option<KnownRows>,
    pub(super) former: Option<FormerTable>,
    /// Whether to leave out the rows beyond the known ones, which in a backlog are many.
    pub(super) is_bounded: bool,
    pub(super) wants_highest: bool,
    /// The highest value that the relay has got.
    pub(super) newest_sent: Option<i64>,
    pub(super) has_evidence: bool,
}

/// The facts about a table from before it was created again.
#[derive(Debug, Clone, Copy)]
pub(super) struct FormerTable {
    pub(super) highest: i64,
    pub(super) last_time: Option<i64>,
    /// The log has brought each of its rows above this value, with the key that the new table has.
    pub(super) read_above: i64,
}

#[derive(Debug)]
pub(super) enum Answer {
    Listing(Listing),
    Rows(FoundRows),
    Keys(FoundKeys),
    /// The number of deleted rows, and a place in the log after their deletion; `None` if there are none.
    Deletes(Option<(u64, LogEnd)>),
    /// The table has no index for the query, and is too large without one.
    TooLarge,
}

/// The outboxes that store rows, by their names in the log.
pub(super) type Listing = BTreeMap<Arc<str>, ListedOutbox>;

#[derive(Debug, Clone)]
pub(super) struct ListedOutbox {
    pub(super) id: Option<u32>,
    pub(super) partitions: Vec<String>,
    /// Whether the log gets its new rows at present.
    pub(super) is_logged: bool,
    pub(super) can_be_backfilled: bool,
    /// `None` if the DSN's user cannot read the table.
    pub(super) readable: Option<Arc<TableDescription>>,
    pub(super) comparable: Result<Arc<ComparableTable>, Diagnosis>,
}

#[derive(Debug, Default)]
pub(super) struct FoundRows {
    /// The table's highest value, if it was asked for; `None` for an empty table.
    pub(super) highest: Option<i64>,
    pub(super) knows_highest: bool,
    /// The event's time in the row with the highest counter. Only the question for a baseline finds that out.
    pub(super) last_time: Option<i64>,
    /// Whether the row of [`RowQuestion::newest_sent`] is gone. Only a question with evidence finds that out.
    pub(super) lacks_newest_sent: bool,
    /// The rows up to this point are copies from the former table.
    pub(super) copied_until: Option<Point>,
    /// The rows that are not known. The log has not brought them yet, or never will.
    pub(super) suspects: BTreeSet<Point>,
    /// Whether there may be further suspects beyond the last one.
    pub(super) is_truncated: bool,
    /// Each suspect that is in the log is before this place; `None` without suspects.
    pub(super) log_end: Option<LogEnd>,
}

#[derive(Debug)]
pub(super) struct FoundKeys {
    /// See [`RecentRow::key`](tailpost_core::position::RecentRow::key).
    pub(super) keys: Vec<u32>,
    /// Whether the table has rows that `keys` does not stand for.
    pub(super) is_truncated: bool,
    pub(super) is_table_empty: bool,
    pub(super) log_end: LogEnd,
}

/// The pipeline's settings for its outboxes, and the rows that it has read.
pub(super) type Reader = (OutboxFields, ReadRows);

/// Answers each question. The connection is closed between comparisons, so that it takes none of the server's slots.
pub(super) async fn answer_questions(
    database: Arc<dyn SqlDatabase>,
    reader: Reader,
    mut questions: mpsc::Receiver<Question>,
    answers: mpsc::Sender<Result<Answer, SourceError>>,
) {
    let mut connection = None::<TableConnection>;
    loop {
        let question = match timeout(IDLE_CONNECTION_TIMEOUT, questions.recv()).await {
            Ok(question) => question,
            Err(_) => {
                if let Some(idle) = connection.take() {
                    idle.close().await;
                }
                questions.recv().await
            }
        };
        let Some(question) = question else { break };
        let asking = Box::pin(answer(&*database, &mut connection, &reader, question));
        let waited = ANSWER_TIMEOUT;
        let answer = (timeout(waited, asking).await).unwrap_or(Err(TableError::ComparisonTimeout { waited }.into()));
        if answer.as_ref().is_err_and(SourceError::is_lock_timeout) {
            sleep(PAUSE_AFTER_LOCK).await;
        }
        if answers.send(answer).await.is_err() {
            break;
        }
    }
}

/// Keeps the connection only if it is known to be usable.
pub(super) async fn answer(
    database: &dyn SqlDatabase,
    kept: &mut Option<TableConnection>,
    reader: &Reader,
    question: Question,
) -> Result<Answer, SourceError> {
    let mut connection = match kept.take() {
        Some(connection) => connection,
        None => {
            let mut connection = database.connect_to_tables().await?;
            connection.set_query_time_limit(QUERY_TIME_LIMIT).await?;
            connection
        }
    };
    let answer = match question {
        Question::Listing => {
            let tables = connection.describe_selected_tables().await?;
            let outside = BTreeSet::from_iter(connection.list_tables_outside_log().await?);
            Ok(Answer::Listing(describe_listing(tables, &outside, &reader.0)))
        }
        Question::Rows(question) => find_suspects(&mut connection, reader, question).await,
        Question::Keys(table, xid, age) => find_keys(&mut connection, reader, &table, xid, age)
            .await
            .map(Answer::Keys),
        Question::Deletes(id) => count_deletes(&mut connection, id).await.map(Answer::Deletes),
    };
    let is_usable = answer.as_ref().err().is_none_or(SourceError::is_lock_timeout);
    *kept = is_usable.then_some(connection);
    answer
}

/// `outside` has the tables whose new rows do not reach the log.
pub(super) fn describe_listing(
    mut tables: Vec<TableDescription>,
    outside: &BTreeSet<String>,
    fields: &OutboxFields,
) -> Listing {
    tables.retain(|table| table.selection == SelectedAs::Outbox);
    let listed = tables.into_iter().map(Arc::new).map(|table| {
        let name = name_in_log(&table.table);
        let listed = ListedOutbox {
            id: table.id,
            partitions: table.partitions.clone(),
            is_logged: !outside.contains(&*table.name),
            can_be_backfilled: table.is_readable && table.require_readable_in_order().is_ok(),
            readable: table.is_readable.then(|| Arc::clone(&table)),
            comparable: ComparableTable::new(table, fields).map(Arc::new),
        };
        (name, listed)
    });
    listed.collect()
}

pub(super) async fn is_too_large(
    connection: &mut TableConnection,
    table: &ComparableTable,
) -> Result<bool, SourceError> {
    Ok(!table.is_indexed()
        && connection
            .count_rows_up_to(&table.table, "TRUE", MAX_UNINDEXED_ROWS)
            .await?
            >= MAX_UNINDEXED_ROWS)
}

/// `None` if the table is empty.
pub(crate) async fn query_highest_value(
    connection: &mut TableConnection,
    table: &TableDescription,
    column: &GrowingColumn,
    condition: &str,
) -> Result<Option<i64>, SourceError> {
    let [highest] = query_highest_values(connection, table, [column], condition).await?;
    Ok(highest)
}

async fn query_highest_values<const N: usize>(
    connection: &mut TableConnection,
    table: &TableDescription,
    columns: [&GrowingColumn; N],
    condition: &str,
) -> Result<[Option<i64>; N], SourceError> {
    let mut selected = Vec::new();
    for column in columns {
        let quoted = &table.columns[table.column_index(&column.name, "restore that column")?].quoted;
        selected.push(format!("max({quoted})"));
    }
    let statement = format!("SELECT {} FROM {} WHERE {condition}", selected.join(", "), table.quoted);
    let mut row = QueryRow::new();
    connection.for_each_row(&statement, &mut |cells| row = cells).await?;
    let mut cells = row.into_iter();
    Ok(columns.map(|column| {
        // A value that cannot be read, such as `infinity`, is higher than all others.
        let beyond = if column.is_time {
            jiff::Timestamp::MAX.as_microsecond()
        } else {
            i64::MAX
        };
        let cell = cells.next().flatten();
        cell.map(|text| parse_value(column, &CellValue::Text(text)).unwrap_or(beyond))
    }))
}

/// Passes on the described rows that `clauses` select, with only these columns read.
async fn for_each_recent_row(
    connection: &mut TableConnection,
    table: &TableDescription,
    (described, columns): (&RowColumns, &[usize]),
    clauses: &str,
    mut take: impl FnMut(RecentRow, &[CellValue]) + Send,
) -> Result<(), SourceError> {
    let (mut row, mut filled) = (vec![CellValue::Absent; table.columns.len()], Ok(()));
    let statement = format!("{} {clauses}", table.select_sql(columns, &[]));
    let mut fill = |cells: QueryRow| match table.fill_row(&mut row, columns, cells) {
        Ok(()) => take(described.describe(&row, i64::MAX), &row),
        Err(error) => filled = Err(error),
    };
    connection.for_each_row(&statement, &mut fill).await?;
    Ok(filled?)
}

/// Leaves out the rows of a rebuilt table whose key and time are both older than the remembered rows. They are copies.
async fn find_keys(
    connection: &mut TableConnection,
    (fields, read_rows): &Reader,
    table: &TableDescription,
    xid: Option<u64>,
    age: TableAge,
) -> Result<FoundKeys, SourceError> {
    let (columns, mut keys) = (RowColumns::new(&table.table, fields), Vec::new());
    let is_table_empty = connection.count_rows_up_to(table, "TRUE", 1).await? == 0;
    let (name, is_rebuilt, mut count) = (name_in_log(&table.table), age == TableAge::Rebuilt, 0);
    let limit = if is_rebuilt { MAX_READ_ROWS } else { MAX_SUSPECTS };
    if !columns.key.is_empty() {
        let recent = join_with_and([xid.map(written_since_sql), table.published.clone()]);
        let clauses = format!("WHERE {recent} LIMIT {limit}");
        let read = Vec::from_iter(columns.key.iter().copied().chain(columns.time.filter(|_| is_rebuilt)));
        let take = |row: RecentRow, _: &_| {
            count += 1;
            // The search for a remembered row's age is slow, and its key is matched later.
            let is_old =
                || !read_rows.has_key(&name, row.key) && read_rows.age_of_row(&name, row) == RowAge::LowerKeyAndTime;
            if !(is_rebuilt && is_old()) {
                keys.push(row.key);
            }
        };
        for_each_recent_row(connection, table, (&columns, &read), &clauses, take).await?;
    }
    Ok(FoundKeys {
        is_truncated: columns.key.is_empty() || count >= limit,
        keys,
        is_table_empty,
        log_end: connection.query_log_end().await?,
    })
}

async fn count_deletes(connection: &mut TableConnection, id: u32) -> Result<Option<(u64, LogEnd)>, SourceError> {
    let statement = format!(
        "WITH RECURSIVE family(id) AS (SELECT {id}::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id) \
         SELECT sum(pg_stat_get_tuples_deleted(id)) FROM family"
    );
    let mut cell = None;
    connection
        .for_each_row(&statement, &mut |mut cells| cell = cells.pop().flatten())
        .await?;
    match cell.and_then(|text| str::from_utf8(&text).ok()?.parse().ok()) {
        None | Some(0) => Ok(None),
        Some(count) => Ok(Some((count, connection.query_log_end().await?))),
    }
}

/// The value up to which a rebuilt table has only rows of the former table.
async fn find_last_copy(
    connection: &mut TableConnection,
    (fields, read_rows): &Reader,
    comparable: &ComparableTable,
    former: FormerTable,
) -> Result<Option<i64>, SourceError> {
    let ComparableTable { table, column, cells } = comparable;
    let quoted = comparable.quoted_column();
    let mut is_copy = format!("{quoted} <= {}", sql_literal(column, former.highest));
    let last_time = column.time.as_ref().zip(former.last_time);
    if let Some((time, last)) = last_time {
        let quoted_time = &table.columns[table.column_index(&time.name, "restore that column")?].quoted;
        is_copy += &format!(" AND {quoted_time} <= {}", sql_literal(time, last));
    }
    let Some(mut last) = query_highest_value(connection, table, column, &is_copy).await? else {
        return Ok(None);
    };
    let (name, columns) = (name_in_log(&table.table), RowColumns::new(&table.table, fields));
    if column.key.is_empty() && last_time.is_none() {
        // A counter can begin anew. Without a time, only the same row shows that it has not.
        let mut is_proven = false;
        let clauses = format!("WHERE {quoted} = {} LIMIT 1", sql_literal(column, last));
        let judge =
            |row, _: &_| is_proven = matches!(read_rows.age_of_row(&name, row), RowAge::Copy | RowAge::LikeCopy);
        for_each_recent_row(connection, table, (&columns, &columns.all()), &clauses, judge).await?;
        return Ok(is_proven.then_some(last));
    }
    // A migration may write events before it adds the table to the publication. They can be dated before the last copy, because
    // `now()` is the start of its transaction.
    if table.dialect == SqlDialect::Postgres && !column.key.is_empty() {
        let copies = join_with_and([Some(is_copy), table.published.clone()]);
        let clauses = format!("WHERE {copies} ORDER BY {quoted} DESC LIMIT {}", 2 * MAX_ROWS);
        let judge = |row, values: &[CellValue]| {
            let value = parse_value(column, &values[cells[0]]).filter(|value| *value > former.read_above);
            if let Some(value) = value.filter(|_| read_rows.lacks_row(&name, row)) {
                last = value - 1;
            }
        };
        for_each_recent_row(connection, table, (&columns, cells), &clauses, judge).await?;
    }
    Ok(Some(last))
}

async fn find_suspects(
    connection: &mut TableConnection,
    reader: &Reader,
    question: RowQuestion,
) -> Result<Answer, SourceError> {
    let comparable = &*question.table;
    let ComparableTable { table, column, cells } = comparable;
    if !question.has_evidence && is_too_large(connection, comparable).await? {
        return Ok(Answer::TooLarge);
    }
    let mut found = FoundRows::default();
    if question.wants_highest {
        if let Some(time) = column.time.as_ref().filter(|_| question.known.is_none()) {
            let quoted = comparable.quoted_column();
            let is_last = format!("{quoted} = (SELECT max({quoted}) FROM {})", table.quoted);
            [found.highest, found.last_time] =
                query_highest_values(connection, table, [column, time], &is_last).await?;
        } else {
            found.highest = query_highest_value(connection, table, column, "TRUE").await?;
        }
        found.knows_highest = true;
    }
    let Some(mut known) = question.known else {
        return Ok(Answer::Rows(found));
    };
    if let Some(sent) = question.newest_sent.filter(|_| question.has_evidence) {
        let up_to_sent = format!("{} <= {}", comparable.quoted_column(), sql_literal(column, sent));
        found.lacks_newest_sent = query_highest_value(connection, table, column, &up_to_sent).await? < Some(sent);
    }
    let copied_until = match question.former {
        Some(former) => find_last_copy(connection, reader, comparable, former).await?,
        None => None,
    };
    found.copied_until = copied_until.map(|value| last_point_of(column, value));
    if let Some(point) = found.copied_until {
        known.fill_up_to(point);
    }
    let top = if question.wants_highest {
        found.highest
    } else {
        Some(i64::MAX)
    };
    let known_top = known.highest().map(|point| value_of(column, point));
    let top = if question.is_bounded { top.min(known_top) } else { top };
    for condition in unknown_row_conditions(comparable, &mut known, top) {
        let statement = format!(
            "{} WHERE {} ORDER BY {} LIMIT {MAX_READ_ROWS}",
            table.select_sql(cells, &[]),
            join_with_and([Some(condition), table.published.clone()]),
            comparable.quoted_column()
        );
        let (mut row, mut count) = (vec![CellValue::Absent; table.columns.len()], 0);
        let mut take = |found_cells: QueryRow| {
            count += 1;
            let is_read = found.suspects.len() < MAX_SUSPECTS && table.fill_row(&mut row, cells, found_cells).is_ok();
            let point = is_read.then(|| point_of(column, cells.iter().map(|at| &row[*at])));
            found
                .suspects
                .extend(point.flatten().filter(|point| !known.contains(*point)));
        };
        connection.for_each_row(&statement, &mut take).await?;
        found.is_truncated =
            found.suspects.len() >= MAX_SUSPECTS || count >= MAX_READ_ROWS && !found.suspects.is_empty();
        if found.is_truncated {
            break;
        }
    }
    if !found.suspects.is_empty() {
        found.log_end = Some(connection.query_log_end().await?);
    }
    Ok(Answer::Rows(found))
}

/// The SQL conditions that together cover all unknown rows up to the value `top`, the lowest first.
fn unknown_row_conditions(table: &ComparableTable, known: &mut KnownRows, top: Option<i64>) -> Vec<String> {
    let Some(top) = top else { return Vec::new() };
    let (column, quoted) = (&*table.column, table.quoted_column());
    let literal = |point| sql_literal(column, value_of(column, point));
    let listed = if column.key.is_empty() { MAX_LISTED_HOLES } else { 0 };
    let highest = known.highest();
    let mut holes = known.holes();
    let ranges = holes.by_ref().take(listed);
    let ranges = Vec::from_iter(
        ranges.map(|(first, last)| format!("{quoted} BETWEEN {} AND {}", literal(first), literal(last))),
    );
    let floor = holes.next().map_or(highest, |(first, _)| first.checked_sub(1));
    let floor = floor.map(|point| value_of(column, point));
    let rest = (floor < Some(top)).then(|| {
        join_with_and([
            floor.map(|floor| format!("{quoted} > {}", sql_literal(column, floor))),
            (top < i64::MAX).then(|| format!("{quoted} <= {}", sql_literal(column, top))),
        ])
    });
    let ranges = (!ranges.is_empty()).then(|| ranges.join(" OR "));
    ranges.into_iter().chain(rest).collect()
}
