//! Buffers prepared XA transactions. Their rows appear in the binlog before it is known whether they will commit.
//!
//! The rows wait here, up to a size limit, for XA COMMIT or XA ROLLBACK. Until then the position ensures that a restart
//! reads them again. A MySQL GTID set omits such a transaction; with other positions, reading restarts before the
//! oldest prepared transaction.

use std::sync::Arc;

use tailpost_binlog::events::xid::Xid;
use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{RereadFrom, TransactionId};

/// A prepared XA transaction and its events, which wait for the commit or rollback.
#[derive(Debug)]
pub(crate) struct PreparedTransaction {
    pub(crate) xid: Xid,
    pub(crate) id: TransactionId,
    pub(crate) server_id: u32,
    pub(crate) file: Arc<str>,
    pub(crate) events: Vec<ChangeEvent>,
    pub(crate) bytes: usize,
    /// The position from which a restart must read to get this transaction again.
    pub(crate) from: RereadFrom,
}

/// The prepared XA transactions that changed selected tables, in the order in which they were prepared.
#[derive(Debug, Default)]
pub(crate) struct PreparedTransactions {
    list: Vec<PreparedTransaction>,
    bytes: usize,
}

impl PreparedTransactions {
    pub(crate) fn push(&mut self, prepared: PreparedTransaction) {
        self.bytes += prepared.bytes;
        self.list.push(prepared);
    }

    /// Removes and returns the prepared transaction that was just committed or rolled back.
    pub(crate) fn remove_by_xid(&mut self, xid: &Xid) -> Option<PreparedTransaction> {
        let at = self.list.iter().position(|prepared| prepared.xid == *xid)?;
        let prepared = self.list.remove(at);
        self.bytes -= prepared.bytes;
        Some(prepared)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn oldest(&self) -> Option<&PreparedTransaction> {
        self.list.first()
    }
}
