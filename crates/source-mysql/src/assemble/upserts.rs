//! Notices an upsert that has replaced the payload of an outbox row. Its event would never be sent.

use tailpost_binlog::events::RowsEvent;
use tailpost_binlog::rows::{RowIterator, RowPair};
use tailpost_config::OutboxFields;
use tailpost_core::row::{CellValue, Row};
use tailpost_source::TableCoverageReport;

use super::columns::TableWithPlan;

/// A purge job writes these.
const EMPTY_PAYLOADS: [&[u8]; 4] = [b"", b"{}", b"[]", b"null"];

#[derive(Debug)]
pub(crate) struct UpsertGuard {
    pub(crate) report: TableCoverageReport,
    pub(crate) fields: OutboxFields,
}

impl UpsertGuard {
    /// The table's unique index, if it can swallow events and one of these rows gets another payload.
    pub(super) fn find_index(&self, table: &TableWithPlan, rows: &RowsEvent) -> Option<String> {
        let index = self.report.risky_index_of(&table.name)?;
        let described = table.plan.table();
        let payload = described.columns.iter().position(|column| {
            self.fields.find_setting_that_reads(described, &column.name) == Some("columns.payload")
        })?;
        let read = |row: Option<Row>| row?.values.get(payload).and_then(CellValue::bytes).cloned();
        let is_replaced = |RowPair { before, after }| {
            let payloads = read(before).zip(read(after));
            payloads.is_some_and(|(before, after)| before != after && !EMPTY_PAYLOADS.contains(&&*after))
        };
        let updates = RowIterator::new(&table.plan, rows.head.kind, rows.body.clone()).ok()?;
        updates.map_while(Result::ok).any(is_replaced).then_some(index)
    }
}
