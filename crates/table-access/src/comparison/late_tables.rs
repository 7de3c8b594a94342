//! Notices that a new PostgreSQL outbox lost rows before it joined the publication. This module does no I/O.
//!
//! The server counts each table's deleted rows. If it has counted more than the log has brought, the others were never in the log.
//! A session reports its deletes late, so the count is read again after that delay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tailpost_core::batch::LogBatch;
use tailpost_source::LogEnd;
use tokio::time::Instant;

use super::Comparison;

/// A session reports its statistics up to ten seconds late.
const STATISTICS_DELAY: Duration = Duration::from_secs(11);

/// The new outboxes that have lately joined the publication, in another transaction than the one that created them.
#[derive(Debug, Default)]
pub(super) struct LateTables {
    tables: BTreeMap<Arc<str>, LateTable>,
    /// The number of rows that the log has brought, by the name of their outbox or partition.
    logged_rows: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug)]
struct LateTable {
    id: u32,
    /// From this time on, the count includes all deletes from before the table joined.
    complete_at: Instant,
    is_last_count: bool,
    count: DeleteCount,
}

#[derive(Debug)]
enum DeleteCount {
    Due,
    Asked,
    /// The number of deleted rows, and the end of the log after they were counted.
    Answered(u64, LogEnd),
    Judged,
}

impl LateTables {
    pub(super) fn watch(&mut self, name: &Arc<str>, id: u32) {
        self.tables.entry(Arc::clone(name)).or_insert(LateTable {
            id,
            complete_at: Instant::now() + STATISTICS_DELAY,
            is_last_count: false,
            count: DeleteCount::Due,
        });
    }

    pub(super) fn note_sweep(&mut self) {
        for table in self.tables.values_mut().filter(|table| table.is_judged()) {
            table.count = DeleteCount::Due;
        }
    }

    /// The name and the OID of a table whose deletes must be counted now.
    pub(super) fn take_due(&mut self) -> Option<(Arc<str>, u32)> {
        let (name, table) = (self.tables.iter_mut()).find(|(_, table)| matches!(table.count, DeleteCount::Due))?;
        (table.count, table.is_last_count) = (DeleteCount::Asked, Instant::now() >= table.complete_at);
        Some((Arc::clone(name), table.id))
    }

    /// `counted` is `None` if the table has no deletes, or if the query has failed.
    pub(super) fn take_count(&mut self, name: &str, counted: Option<(u64, LogEnd)>) {
        if let Some(table) = self.tables.get_mut(name) {
            table.count = counted.map_or(DeleteCount::Judged, |(count, end)| DeleteCount::Answered(count, end));
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.tables.values().all(LateTable::is_judged)
    }
}

impl LateTable {
    fn is_judged(&self) -> bool {
        matches!(self.count, DeleteCount::Judged)
    }
}

impl Comparison {
    pub(super) fn count_rows_of_late_tables(&mut self, batch: &LogBatch) {
        let late = &mut self.schedule.late_tables;
        if late.tables.is_empty() {
            return late.logged_rows.clear();
        }
        let names = (batch.events.iter()).filter_map(|event| self.outboxes.name_of(event, self.name_case));
        names.for_each(|name| *late.logged_rows.entry(name).or_default() += 1);
    }

    /// Judges each count whose place the log has reached.
    pub(super) fn judge_late_tables(&mut self) {
        let (late, mut incomplete) = (&mut self.schedule.late_tables, Vec::new());
        for (name, table) in &mut late.tables {
            if let (DeleteCount::Answered(deleted, end), Some(read_to)) = (&table.count, &self.read_to) {
                let listed = self.outboxes.get(name).and_then(|outbox| outbox.listed.as_ref());
                let partitions = listed.iter().flat_map(|listed| &listed.partitions).map(String::as_str);
                let logged = partitions
                    .chain([&**name])
                    .filter_map(|name| late.logged_rows.get(name));
                let has_row_filter = listed.and_then(|listed| listed.readable.as_ref()?.published.as_ref());
                match end.is_reached_at(read_to) {
                    Some(false) => continue,
                    Some(true) if has_row_filter.is_none() && *deleted > logged.sum() => {
                        incomplete.push(Arc::clone(name));
                    }
                    _ => {}
                }
                table.count = DeleteCount::Judged;
            }
            if table.is_judged() && !table.is_last_count && Instant::now() < table.complete_at {
                self.schedule.next_sweep = self.schedule.next_sweep.min(table.complete_at);
            }
        }
        late.tables
            .retain(|_, table| !(table.is_judged() && table.is_last_count));
        incomplete
            .iter()
            .for_each(|name| self.note_rows_deleted_before_joining(name));
    }
}
