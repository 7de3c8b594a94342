//! Finds out whether the outboxes keep their rows, and whether their counters have a hole in a gap.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tailpost_backfill::refill::survey::{KeptRows, PipelinePast};
use tailpost_core::position::{Checkpoint, ComparedOutbox};
use tailpost_source::SourceError;
use tailpost_source::channel::read_rows::name_in_log;
use tokio::time::{Instant, sleep};

use crate::comparison::column::sql_literal;
use crate::comparison::queries::query_highest_value;
use crate::{TableConnection, TableDescription};

/// The row of an open transaction looks like a hole, so a hole counts only once it has lasted this long.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
const RECOUNT_DELAY: Duration = Duration::from_millis(300);

/// Finds nothing if the file sets `refill`.
pub(super) async fn find_kept_rows(
    connection: &mut TableConnection,
    past: PipelinePast<'_>,
    tables: &[TableDescription],
) -> Result<BTreeMap<Arc<str>, KeptRows>, SourceError> {
    let compared = past.saved.and_then(Checkpoint::compared_outboxes);
    let (mut found, mut wait_left) = (BTreeMap::new(), COMMIT_TIMEOUT);
    for table in tables.iter().filter(|_| past.pipeline.refill.is_none()) {
        let name = name_in_log(&table.table);
        let facts = compared.and_then(|compared| compared.tables.get(&name));
        let mut kept = look_at_outbox(connection, table, facts.map(Arc::as_ref), &mut wait_left).await?;
        // During a refill, the known rows include some that are not sent yet.
        kept.complete_until
            .take_if(|_| past.saved.is_some_and(|saved| saved.backfill_position().is_some()));
        found.insert(name, kept);
    }
    Ok(found)
}

async fn look_at_outbox(
    connection: &mut TableConnection,
    table: &TableDescription,
    facts: Option<&ComparedOutbox>,
    wait_left: &mut Duration,
) -> Result<KeptRows, SourceError> {
    let mut kept = KeptRows {
        has_last_row: Some(false),
        complete_until: None,
    };
    let Some(ComparedOutbox {
        column: Some(column),
        known: Some(known),
        possible_loss,
        has_had_rows,
        ..
    }) = facts
    else {
        return Ok(kept);
    };
    let Some(quoted) = table
        .table
        .column_index(&column.name)
        .map(|at| &table.columns[at].quoted)
    else {
        return Ok(kept);
    };
    kept.has_last_row = has_had_rows.then_some(false);
    if let Some(last) = known.highest {
        let up_to_last = format!("{quoted} <= {}", sql_literal(column, last));
        kept.has_last_row = Some(query_highest_value(connection, table, column, &up_to_last).await? == Some(last));
    }
    // A gap erases the history, so an earlier alert must be raised again.
    let is_counter = column.key.is_empty() && !column.is_assigned && !column.is_time;
    if !is_counter || possible_loss.is_some() || kept.has_last_row == Some(false) {
        return Ok(kept);
    }
    let last = known.highest.unwrap_or(0);
    let highest = query_highest_value(connection, table, column, "TRUE").await?;
    let highest = highest.unwrap_or(0).max(last);
    let is_complete = has_each_number(connection, table, quoted, last..highest, wait_left).await?;
    kept.complete_until = is_complete.then_some(highest);
    Ok(kept)
}

/// Whether the table has a row for each number after `numbers.start`, up to and including `numbers.end`.
pub(crate) async fn has_each_number(
    connection: &mut TableConnection,
    table: &TableDescription,
    quoted_counter: &str,
    numbers: Range<i64>,
    wait_left: &mut Duration,
) -> Result<bool, SourceError> {
    let Range { start, end } = numbers;
    let statement = format!(
        "SELECT count(*) FROM {} WHERE {quoted_counter} > {start} AND {quoted_counter} <= {end}",
        table.quoted
    );
    let deadline = Instant::now() + *wait_left;
    while connection.query_number(table, &statement).await? != end.abs_diff(start) {
        *wait_left = deadline.saturating_duration_since(Instant::now());
        if wait_left.is_zero() {
            return Ok(false);
        }
        sleep(RECOUNT_DELAY).await;
    }
    Ok(true)
}
