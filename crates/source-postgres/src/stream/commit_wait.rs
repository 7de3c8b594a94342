//! Holds a transaction back until its commit has ended, on a server with synchronous standbys.
//!
//! Such a server streams a transaction first, and then waits for a standby. A failover in between undoes the transaction, so
//! its events must not be published yet. One snapshot of the server releases all transactions that have ended before it.

use std::time::Duration;

use tailpost_clients::postgres::PostgresClientError;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_source::LogChannel;
use tokio::time::Instant;
use tokio_postgres::types::Type;

use super::WalStream;
use crate::connection::client::ReplicationClient;
use crate::connection::control::{ControlConnection, column_value, first_cell};
use crate::error::PostgresError;

/// How often the monitor asks whether the server has synchronous standbys. Tools for failover change that at any time.
pub(crate) const SETTING_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest and the longest pause between two snapshots for one transaction.
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// The pipeline reports "not ready" if a commit waits longer than this.
const SLOW_COMMIT_THRESHOLD: Duration = Duration::from_secs(3);

/// Tells which transactions had ended at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransactionSnapshot {
    /// No transaction from this id on had ended.
    xmax: u32,
    /// The transactions before `xmax` that had not ended.
    open: Vec<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct CommitGate {
    pub(crate) has_synchronous_standbys: bool,
    snapshot: Option<TransactionSnapshot>,
    /// When the first snapshot was requested for the transaction that is held back.
    waiting_since: Option<Instant>,
}

impl CommitGate {
    /// Transaction ids wrap around, so no snapshot may be kept for long.
    pub(crate) fn drop_snapshot(&mut self) {
        self.snapshot = None;
    }

    pub(crate) fn set_snapshot(&mut self, snapshot: TransactionSnapshot) {
        self.snapshot = Some(snapshot);
    }

    /// Whether the transaction needs a newer snapshot before it may pass.
    pub(crate) fn holds_back(&mut self, xid: u32) -> bool {
        let has_ended = |snapshot: &TransactionSnapshot| {
            xid.wrapping_sub(snapshot.xmax).cast_signed() < 0 && !snapshot.open.contains(&xid)
        };
        let is_held = self.has_synchronous_standbys && !self.snapshot.as_ref().is_some_and(has_ended);
        self.waiting_since.take_if(|_| !is_held);
        is_held
    }
}

impl WalStream {
    /// Reports a long wait. Returns the pause before the next snapshot, which is `None` for a transaction's first snapshot.
    pub(super) fn note_wait_for_commit(&mut self, log: &LogChannel) -> Option<Duration> {
        let since = &mut self.assembler.commits.waiting_since;
        let Some(waited) = since.map(|since| since.elapsed()) else {
            *since = Some(Instant::now());
            return None;
        };
        if waited >= SLOW_COMMIT_THRESHOLD {
            let reason = diagnosis!("a commit waits for a synchronous standby, so its events cannot be published yet")
                .with_remedy("bring that standby back online");
            (self.troubled, self.progressed) = (true, false);
            if log.source_handle.set_stall_reason(Some(reason.clone())) {
                log_failure!(warn, reason);
            }
        }
        Some((waited / 4).clamp(MIN_PAUSE, MAX_PAUSE))
    }
}

/// When the server was started, in microseconds. After a failover, the address leads to another server, which has other settings
/// and on which the undone transactions have ended too. The walsender cannot identify the server, because it may fail before
/// the stream has handed over its last events.
const STARTED_US: &str = "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8";

/// Reads the server's start time on the replication connection, before the stream begins.
pub(crate) async fn ask_for_server_start(client: &mut ReplicationClient) -> Result<i64, PostgresError> {
    let rows = client.query(&format!("SELECT {STARTED_US}")).await?;
    let cell = rows.into_iter().flatten().flatten().next();
    cell.and_then(|text| text.parse().ok()).ok_or_else(|| {
        PostgresError::Client(PostgresClientError::Unexpected {
            found: "an invalid reply to pg_postmaster_start_time()".to_owned(),
            expected: "a time",
        })
    })
}

/// `None` if this is not the server that was started at `server_started_us`.
pub(crate) async fn query_has_synchronous_standbys(
    control: &ControlConnection,
    server_started_us: i64,
) -> Result<Option<bool>, PostgresError> {
    const ACTION: &str = "check whether commits wait for a standby";
    let sql = format!(
        "SELECT CASE WHEN {STARTED_US} = $1 THEN current_setting('synchronous_standby_names') <> '' AND NOT pg_is_in_recovery() END"
    );
    first_cell(
        &control
            .query_typed_rows(ACTION, &sql, &[(&server_started_us, Type::INT8)])
            .await?,
        ACTION,
    )
}

/// `None` if this is not the server that was started at `server_started_us`.
pub(crate) async fn query_snapshot(
    control: &ControlConnection,
    server_started_us: i64,
) -> Result<Option<TransactionSnapshot>, PostgresError> {
    const ACTION: &str = "check which commits have ended";
    let sql = format!(
        "SELECT pg_snapshot_xmax(s)::text::int8, ARRAY(SELECT pg_snapshot_xip(s)::text::int8) FROM pg_current_snapshot() s \
         WHERE {STARTED_US} = $1"
    );
    let rows = control
        .query_typed_rows(ACTION, &sql, &[(&server_started_us, Type::INT8)])
        .await?;
    let Some(row) = rows.first() else {
        return Ok(None);
    };
    // The stream has only the low half of each id.
    let open = column_value::<Vec<i64>>(row, 1, ACTION)?.into_iter();
    Ok(Some(TransactionSnapshot {
        xmax: column_value::<i64>(row, 0, ACTION)? as u32,
        open: open.map(|xid| xid as u32).collect(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ended_transaction_passes_also_where_the_ids_wrap_around() {
        let mut gate = CommitGate::default();
        assert!(!gate.holds_back(7));
        gate.has_synchronous_standbys = true;
        assert!(gate.holds_back(7));
        gate.set_snapshot(TransactionSnapshot {
            xmax: 5,
            open: vec![u32::MAX, 3],
        });
        let held = [u32::MAX - 1, u32::MAX, 3, 4, 5, 6].map(|xid| gate.holds_back(xid));
        assert_eq!(held, [false, true, true, false, true, true]);
    }
}
