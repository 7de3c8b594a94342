//! Recognises the copies of delivered rows that a purge job inserts into a former outbox.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_binlog::events::RowsHeader;
use tailpost_binlog::rows::{RowIterator, TableDecodePlan};

use super::open_transaction::OpenTransaction;
use super::tables::MissingPlanInput;
use super::{BinlogAssembler, PendingTableLookup};
use crate::sql::ddl::fold_name_case;

impl BinlogAssembler {
    /// Whether all these inserted rows are such copies. Returns false too if the rows must wait for a lookup.
    pub(super) fn are_rows_archived(
        &mut self,
        table: &str,
        group: &OpenTransaction,
        head: &RowsHeader,
        body: &Bytes,
    ) -> bool {
        let table = fold_name_case(table, self.tables.name_case());
        let Some(outbox) = self.renamed_outboxes.archived_outbox(&table).map(str::to_owned) else {
            return false;
        };
        let Some(plan) = self.plan_for_archive(head.table_id, &table, &outbox) else {
            return false;
        };
        let (earlier, open) = (&*self.events.make_contiguous(), self.held.events());
        let is_copy = |row, pending| {
            (self.read_rows).is_archived(Some(&outbox), plan.table(), row, group.commit_time_us, pending)
        };
        let Ok(mut rows) = RowIterator::new(&plan, head.kind, body.clone()) else {
            return false;
        };
        rows.enable_raw_bytes_fallback();
        let rows: Option<Vec<_>> = rows.map(|row| row.ok()?.after).collect();
        rows.iter()
            .any(|rows| rows.iter().all(|row| is_copy(row, earlier) || is_copy(row, open)))
    }

    /// The DSN's user may have no privilege on the archive, so the outbox's columns stand in for unknown ones.
    fn plan_for_archive(&mut self, id: u64, table: &str, outbox: &str) -> Option<Arc<TableDecodePlan>> {
        loop {
            match self.tables.cached_or_new_decode_plan(id) {
                Ok(plan) => return Some(plan),
                Err(MissingPlanInput::Names(map)) => {
                    let mut known = [table, outbox].into_iter().filter_map(|name| self.history.table(name));
                    let kept = known.find(|kept| map.may_match_all_columns(&kept.columns))?.clone();
                    self.tables
                        .build_decode_plan_from_columns(id, &map, &kept.into())
                        .ok()?;
                }
                Err(MissingPlanInput::Description) => {
                    self.unknown_table = Some(PendingTableLookup::Types {
                        id,
                        name: outbox.into(),
                    });
                    return None;
                }
                Err(MissingPlanInput::Guess(guessed) | MissingPlanInput::GuessOfGone(guessed)) => {
                    self.tables.store_guessed_definition(id, guessed.table);
                }
                Err(MissingPlanInput::Counter | MissingPlanInput::Retyped(_) | MissingPlanInput::Failed(_)) => {
                    return None;
                }
            }
        }
    }
}
