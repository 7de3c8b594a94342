//! Describes the gaps that a comparison has found, and applies an operator's flag to them. This module does no I/O.

use std::sync::Arc;

use tailpost_core::position::{
    Checkpoint, Comeback, ComparedOutbox, ComparedOutboxes, LogCoordinates, MissedRows, OldRows, RecoveryFlag,
    RecoveryFlagUsage,
};
use tailpost_core::report::Diagnosis;
use tailpost_core::report::plural::count_of;
use tailpost_source::TableError;

use super::queries::MAX_SUSPECTS;
use super::restore::expect_dump;

/// A message names no more outboxes than this.
const MAX_NAMED: usize = 5;

/// The halt that the checkpoint holds. With `includes_alerts`, the gaps that only raise an alert count too.
pub fn find_open_gap(saved: &Checkpoint, includes_alerts: bool) -> Option<TableError> {
    let compared = saved.compared_outboxes()?;
    if includes_alerts {
        unanswered_gap(compared)
    } else {
        open_gap(compared, false)
    }
}

/// Any gap that waits for an operator's flag.
pub(super) fn unanswered_gap(compared: &ComparedOutboxes) -> Option<TableError> {
    let loss = || describe_possible_loss(compared).map(|description| TableError::PossibleLoss { description });
    open_gap(compared, true).or_else(loss)
}

/// The error for a restored outbox or for missed rows, both of which a refill can send. Missed rows that only raise an
/// alert count only with `includes_alerts`.
pub(super) fn open_gap(compared: &ComparedOutboxes, includes_alerts: bool) -> Option<TableError> {
    if let Some(table) = compared.restored_tables().next() {
        let table = table.to_string();
        return Some(TableError::Restored { table });
    }
    let halts = compared.missed_rows().any(|(.., missed)| missed.cause.is_some());
    let description = describe_missed_rows(compared).filter(|_| halts || includes_alerts)?;
    Some(TableError::Missed { description })
}

/// The flags that the pipeline has used up to `position`.
pub(super) fn flags_at(position: &Checkpoint) -> RecoveryFlagUsage {
    position.reader_identity().map(|run| run.gaps.flags).unwrap_or_default()
}

/// `None` if nothing is missing. The flag of the last start works again only with the next number.
pub(super) fn describe_alert(compared: &ComparedOutboxes, used: RecoveryFlagUsage) -> Option<Diagnosis> {
    let [refill, accept] = [RecoveryFlag::Refill, RecoveryFlag::AcceptGap].map(|flag| {
        let number = (used.last == Some(flag)).then(|| format!("={}", used.count.saturating_add(1)));
        format!("{flag}{}", number.unwrap_or_default())
    });
    if let Some(missed) = describe_missed_rows(compared) {
        let remedy = format!("restart once with {refill} to send the missing events, or with {accept} to give them up");
        return Some(Diagnosis::from(missed).with_remedy(remedy));
    }
    let remedy =
        format!("if events are missing, let the application write them again. Then restart once with {accept}");
    Some(Diagnosis::from(describe_possible_loss(compared)?).with_remedy(remedy))
}

fn describe_possible_loss(compared: &ComparedOutboxes) -> Option<String> {
    let lines = compared.tables.iter().filter_map(|(name, table)| {
        let cause = table.possible_loss.as_ref()?;
        Some(format!(
            "events of `{name}` may be missing, and tailpost sees no row that could show them: {cause}"
        ))
    });
    let lines = shorten(lines.collect(), "the same holds for");
    (!lines.is_empty()).then(|| lines.join("; "))
}

/// Keeps the first of these texts about tables, and counts the others in a last text.
pub(super) fn shorten(mut texts: Vec<String>, before_count: &str) -> Vec<String> {
    let more = texts.split_off(texts.len().min(MAX_NAMED)).len();
    texts.extend((more > 0).then(|| format!("{before_count} {}", count_of(more, "more tables"))));
    texts
}

fn describe_missed_rows(compared: &ComparedOutboxes) -> Option<String> {
    let lines = compared
        .missed_rows()
        .map(|(name, _, missed)| describe_outbox(name, missed));
    let lines = shorten(lines.collect(), "the same holds for");
    (!lines.is_empty()).then(|| lines.join("; "))
}

fn describe_outbox(name: &str, missed: &MissedRows) -> String {
    let rows = count_of(missed.count, "rows");
    match &missed.cause {
        Some(cause) if missed.count == 0 => format!("the log may lack rows of `{name}`: {cause}"),
        Some(cause) if missed.count >= MAX_SUSPECTS as u64 => {
            format!("the log lacks at least {rows} of `{name}`: {cause}")
        }
        Some(cause) => format!("the log lacks {rows} of `{name}`: {cause}"),
        None => {
            let time = missed.first.as_ref().filter(|(column, _)| !column.key.is_empty());
            let update = time.map(|(column, _)| format!(", or changed their `{}`", column.name));
            format!(
                "the log lacks {rows} that `{name}` has: a session may have written them without logging{}",
                update.unwrap_or_default()
            )
        }
    }
}

/// Gives up the missed rows and all doubts. The rows that the tables have now count as read. A refill cannot answer a possible loss.
pub(super) fn accept_gaps(compared: &mut ComparedOutboxes, log_end: LogCoordinates, is_refill: bool) {
    decide_old_rows(compared, OldRows::Skip, log_end);
    for table in compared.tables.values_mut() {
        *table = Arc::new(ComparedOutbox {
            id: table.id,
            has_had_rows: table.has_had_rows,
            deletes_rows: table.deletes_rows,
            possible_loss: table.possible_loss.clone().filter(|_| is_refill),
            comeback: table.comeback.clone(),
            ..ComparedOutbox::default()
        });
    }
    (compared.doubt, compared.catalog) = (None, None);
    compared.answered_until = Some(log_end);
}

/// Answers the halts for restored dumps.
pub(super) fn decide_old_rows(compared: &mut ComparedOutboxes, old_rows: OldRows, log_end: LogCoordinates) {
    for table in compared.tables.values_mut() {
        if let Some(halted) = table
            .comeback
            .clone()
            .filter(|comeback| comeback.old_rows == OldRows::Halt)
        {
            Arc::make_mut(table).comeback = Some(expect_dump(Comeback {
                old_rows,
                decided_at: Some(log_end),
                ..halted
            }));
        }
    }
}
