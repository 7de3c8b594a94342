//! Gives a receipt to each row that the stream or a backfill inserts into an outbox.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tailpost_config::OutboxFields;
use tailpost_config::pipeline::find_column;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::{ChangeEvent, SelectedAs};
use tailpost_core::position::{EventPosition, Position};
use tailpost_core::receipt::{DeliveryReceipt, FingerprintedTable, RowFingerprint, RowStatus, RowTimes};
use tailpost_core::row::{CellValue, Table};
use tailpost_time::time_format::EarliestTime;

use crate::layouts;

/// MariaDB adds this hidden column to the key of a table with system versioning.
const ROW_END: &str = "row_end";

/// The columns of a table from which its rows' fingerprints are made.
#[derive(Debug, Clone)]
pub struct FingerprintColumns {
    pub named: Arc<FingerprintedTable>,
    pub key: Vec<usize>,
    pub content: Vec<usize>,
    /// The columns of a [`RowStatus`]; none without marks.
    pub status: Vec<usize>,
}

impl FingerprintColumns {
    /// The columns for new fingerprints. `is_known` says which cells a row has.
    pub fn choose_for_new_fingerprints(table: &Table, fields: &OutboxFields, is_known: impl Fn(usize) -> bool) -> Self {
        let mut key = Vec::new();
        let mut content = Vec::new();
        for (at, column) in table
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| column.name != ROW_END)
        {
            if column.key {
                key.push(at);
            } else if is_known(at) && fields.column_holds_event_data(table, &column.name) {
                content.push(at);
            }
        }
        // The order of the columns may differ between partitions.
        let names = |columns: &mut Vec<usize>| {
            columns.sort_by_key(|at| &table.columns[*at].name);
            columns.iter().map(|at| table.columns[*at].name.clone()).collect()
        };
        let named = Arc::new(FingerprintedTable {
            name: format!("{}.{}", table.schema, table.name),
            key: names(&mut key),
            content: names(&mut content),
            waiting: Vec::new(),
        });
        let marks = fields.fields_for_table(table).marks;
        let status = marks.iter().flat_map(|marks| marks.status_columns());
        let status = BTreeSet::from_iter(status.filter_map(|name| find_column(table, name)));
        let status = Vec::from_iter(status.into_iter().filter(|at| is_known(*at)));
        Self {
            named,
            key,
            content,
            status,
        }
    }

    /// The columns of earlier fingerprints; `None` if the table has lost one of them.
    pub fn find_for_stored_fingerprints(table: &Table, named: &Arc<FingerprintedTable>) -> Option<Self> {
        let indexes = |names: &[String]| names.iter().map(|name| table.column_index(name)).collect::<Option<_>>();
        Some(Self {
            key: indexes(&named.key)?,
            content: indexes(&named.content)?,
            status: Vec::new(),
            named: Arc::clone(named),
        })
    }

    fn status_texts<'v>(&self, values: &'v [CellValue]) -> impl Iterator<Item = Option<Cow<'v, str>>> {
        let cells = self.status.iter().map(|at| values.get(*at)?.bytes());
        cells.map(|cell| cell.map(|bytes| String::from_utf8_lossy(bytes)))
    }

    pub fn row_status(&self, table: &Table, values: &[CellValue]) -> RowStatus {
        let names = self.status.iter().map(|at| table.columns[*at].name.clone());
        Vec::from_iter(names.zip(self.status_texts(values).map(|text| text.map(Cow::into_owned))))
    }

    /// The table with this row's status. Nearly all rows share it with the row before.
    fn name_with_status(&mut self, table: &Table, values: Option<&[CellValue]>) -> Arc<FingerprintedTable> {
        let last = self
            .named
            .waiting
            .iter()
            .map(|(_, text)| text.as_deref().map(Cow::from));
        if !last.eq(values.into_iter().flat_map(|values| self.status_texts(values))) {
            let status = values.map(|values| self.row_status(table, values));
            Arc::make_mut(&mut self.named).waiting = status.unwrap_or_default();
        }
        Arc::clone(&self.named)
    }

    pub fn row_fingerprint(&self, values: &[CellValue]) -> Option<RowFingerprint> {
        RowFingerprint::new(values, &self.key, &self.content)
    }
}

#[derive(Debug)]
pub(crate) struct RowFingerprinter {
    fields: OutboxFields,
    /// The tables that were seen, by the addresses of their descriptions.
    tables: BTreeMap<usize, ReceiptTable>,
    batches: u64,
    /// Whether the last backfill is a refill. That also reads delivered rows, which may have a later status by now.
    is_in_refill: bool,
}

#[derive(Debug)]
struct ReceiptTable {
    /// Keeps another table from getting this address.
    _description: Arc<Table>,
    /// `None` if the table's rows get no receipts.
    columns: Option<FingerprintColumns>,
    time_column: Option<usize>,
    /// The earliest time among the table's rows in the batch with the number `batch`.
    earliest: EarliestTime,
    batch: u64,
}

impl RowFingerprinter {
    const MAX_TABLES: usize = 10_000;

    pub(crate) fn new(fields: &OutboxFields) -> Self {
        Self {
            fields: fields.clone(),
            tables: BTreeMap::new(),
            batches: 0,
            is_in_refill: false,
        }
    }

    pub(crate) fn attach_row_fingerprints(&mut self, batch: &mut LogBatch) {
        self.batches += 1;
        if self.tables.len() > Self::MAX_TABLES {
            self.tables.clear();
        }
        if let Position::Backfill(backfill) = &batch.end.position {
            self.is_in_refill = backfill.refill.is_some();
        }
        for event in &mut batch.events {
            event.receipt = self.fingerprint_outbox_row(event).map(Arc::new);
        }
    }

    fn fingerprint_outbox_row(&mut self, event: &ChangeEvent) -> Option<DeliveryReceipt> {
        let (table, row) = event
            .change
            .inserted_row()
            .filter(|_| event.selection == SelectedAs::Outbox)?;
        let known = self.tables.entry(Arc::as_ptr(table).addr()).or_insert_with(|| {
            let own = self.fields.fields_for_table(table);
            let is_cleaned = table.keyed
                && !self.fields.lacks_payload_column(table)
                && own.layout.is_none_or(layouts::allows_deleting_published_rows);
            let time_column = find_column(table, own.time_column);
            ReceiptTable {
                _description: Arc::clone(table),
                columns: is_cleaned
                    .then(|| FingerprintColumns::choose_for_new_fingerprints(table, &self.fields, |_| true)),
                time_column,
                earliest: EarliestTime::new(own.time_form_of(table, time_column)),
                batch: 0,
            }
        });
        let mut columns = known.columns.as_mut()?;
        let is_known = |at| !matches!(row.values.get(at), Some(CellValue::Absent));
        let mut fewer;
        if !columns.content.iter().chain(&columns.status).copied().all(is_known) {
            fewer = FingerprintColumns::choose_for_new_fingerprints(table, &self.fields, is_known);
            columns = &mut fewer;
        }
        if std::mem::replace(&mut known.batch, self.batches) != self.batches {
            known.earliest.reset();
        }
        if let Some(text) = known.time_column.and_then(|at| row.values.get(at)?.bytes()) {
            known.earliest.update_if_earlier(text);
        }
        let is_status_known = !self.is_in_refill || !matches!(event.position, EventPosition::Backfill(_));
        Some(DeliveryReceipt {
            table: columns.name_with_status(table, is_status_known.then_some(&row.values[..])),
            fingerprint: columns.row_fingerprint(&row.values)?,
            times: RowTimes {
                earliest_us: known
                    .earliest
                    .epoch_micros()
                    .unwrap_or(i64::MAX)
                    .min(event.commit_time_us),
                committed_us: event.commit_time_us,
            },
            signatures: 0.into(),
            left_out: 0.into(),
            answered_by: 0.into(),
            is_filtered: false.into(),
            outcomes: Mutex::default(),
            refused_by: Mutex::default(),
            schema_refs: Mutex::default(),
        })
    }
}
