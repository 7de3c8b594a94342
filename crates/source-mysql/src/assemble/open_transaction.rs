//! The transaction that is being read: its id, the rows processed in earlier sessions, and the rows read so far.

use std::sync::Arc;

use tailpost_binlog::events::xid::Xid;
use tailpost_binlog::rows::RowPair;
use tailpost_core::position::{
    BinlogCoordinates, EventPosition, MysqlEventPosition, MysqlPartial, MysqlPosition, MysqlTransaction, RowCounts,
    TransactionId,
};

use super::look_ahead::TransactionParts;

/// The binlog events from a GTID to the end of its transaction. The server's documentation calls them an event group.
#[derive(Debug)]
pub(crate) struct OpenTransaction {
    pub(crate) id: TransactionId,
    pub(crate) server_id: u32,
    pub(crate) commit_time_us: i64,
    /// The binlog position where the transaction starts.
    pub(crate) start: BinlogCoordinates,
    /// Whether the transaction is a single statement without a commit event, such as DDL on MariaDB.
    pub(crate) standalone: bool,
    /// Whether a BEGIN was read or is implied.
    pub(crate) began: bool,
    /// Whether the whole transaction was processed before. Its rows then matter only if it is a prepared XA
    /// transaction.
    pub(crate) done: bool,
    /// The id of the XA transaction, whose commit or rollback comes later. `None` for an ordinary transaction.
    pub(crate) xa: Option<Xid>,
    /// Whether all rows of the transaction are skipped, as the operator allowed with `--accept-gap`.
    pub(crate) is_skipped: bool,
    pub(super) parts: TransactionParts,
    /// The memory that the events would take which an earlier connection has sent.
    pub(super) bytes_sent_earlier: usize,
    /// Whether the transaction has updated an outbox row.
    pub(crate) has_outbox_update: bool,
    /// The last updated row of an outbox that may have named period columns.
    pub(crate) last_update: Option<Box<RowPair>>,
    /// Number of rows read for each selected table, including rows that produced no event.
    seen: RowCounts,
    /// Number of rows of each table that an earlier session already processed.
    done_rows: RowCounts,
    /// The table of the most recent row, and the row counts of the other tables at that point.
    current: Option<(Arc<str>, Option<Arc<RowCounts>>)>,
    transaction: Option<Arc<MysqlTransaction>>,
}

/// The facts about a transaction that are known at its start, from its GTID event.
#[derive(Debug)]
pub(crate) struct TransactionHeader {
    pub(crate) id: TransactionId,
    pub(crate) server_id: u32,
    pub(crate) commit_time_us: i64,
    pub(crate) start: BinlogCoordinates,
    pub(crate) standalone: bool,
    pub(crate) began: bool,
    pub(crate) done: bool,
    pub(crate) xa: Option<Xid>,
}

impl OpenTransaction {
    /// Starts a transaction. `position` tells which of its rows an earlier session already processed.
    pub(crate) fn new(beginning: TransactionHeader, position: &MysqlPosition) -> Self {
        let TransactionHeader {
            id,
            server_id,
            commit_time_us,
            start,
            standalone,
            began,
            done,
            xa,
        } = beginning;
        let partial = position.partial.iter().find(|partial| partial.transaction == id);
        Self {
            done_rows: partial.map(|partial| partial.rows.clone()).unwrap_or_default(),
            id,
            server_id,
            commit_time_us,
            start,
            standalone,
            began,
            done,
            xa,
            is_skipped: false,
            parts: TransactionParts::default(),
            bytes_sent_earlier: 0,
            has_outbox_update: false,
            last_update: None,
            seen: RowCounts::default(),
            current: None,
            transaction: None,
        }
    }

    /// Whether the rows that are read now give no events.
    pub(crate) fn skips_rows(&self) -> bool {
        self.is_skipped || self.parts.skips_rows()
    }

    /// Whether the transaction consists of a single statement.
    pub(crate) fn is_single_statement(&self) -> bool {
        self.standalone || !self.began
    }

    /// Returns how many of the table's next rows an earlier session already processed.
    pub(crate) fn already_processed_rows_to_skip(&self, table: &str) -> u64 {
        let seen = self.seen.0.get(table).copied().unwrap_or_default();
        let done = self.done_rows.0.get(table).copied().unwrap_or_default();
        done.saturating_sub(seen)
    }

    /// Adds rows to a table's count and returns the number of the first added row, counting from 1.
    pub(crate) fn assign_row_numbers(&mut self, table: &Arc<str>, rows: u64) -> u64 {
        if self.current.as_ref().is_none_or(|(current, _)| current != table) {
            let mut others = self.seen.clone();
            others.0.remove(table);
            let others = (!others.0.is_empty()).then(|| Arc::new(others));
            self.current = Some((Arc::clone(table), others));
        }
        let seen = match self.seen.0.get_mut(table) {
            Some(seen) => seen,
            None => self.seen.0.entry(Arc::clone(table)).or_default(),
        };
        let first = *seen + 1;
        *seen += rows;
        first
    }

    /// Whether the transaction has changed neither the events nor the definition of a table.
    pub(crate) fn is_eventless(&self) -> bool {
        self.transaction.is_none() && self.done_rows.0.is_empty() && !self.is_single_statement() && self.xa.is_none()
    }

    pub(crate) fn has_rows(&self) -> bool {
        !self.seen.0.is_empty()
    }

    /// Returns the position of a row in the most recently counted table. `before` builds the position before the
    /// transaction.
    pub(crate) fn build_row_position(
        &mut self,
        row: u64,
        pos: u64,
        event_bytes: u32,
        index: u32,
        before: impl FnOnce() -> MysqlPosition,
    ) -> Option<EventPosition> {
        let (table, others) = self.current.as_ref()?;
        let transaction = self.transaction.get_or_insert_with(|| {
            Arc::new(MysqlTransaction {
                id: self.id.clone(),
                server_id: self.server_id,
                file: Arc::clone(&self.start.file),
                before: before(),
            })
        });
        Some(EventPosition::Mysql(MysqlEventPosition {
            transaction: Arc::clone(transaction),
            table: Arc::clone(table),
            row,
            others: others.clone(),
            pos,
            event_bytes,
            index,
        }))
    }

    /// Returns how many rows of the transaction were processed, or `None` if there are none.
    pub(crate) fn processed_row_counts(&self) -> Option<MysqlPartial> {
        let mut rows = self.done_rows.clone();
        for (table, seen) in &self.seen.0 {
            let done = rows.0.entry(Arc::clone(table)).or_default();
            *done = (*done).max(*seen);
        }
        (!rows.0.is_empty()).then(|| MysqlPartial {
            transaction: self.id.clone(),
            rows,
        })
    }
}
