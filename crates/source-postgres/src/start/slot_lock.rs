//! Locks the replication slot while the checkpoint is being read.
//!
//! A started stream is the lock, because the server allows one reader per slot. Reading the checkpoint can take long,
//! for example while Kafka is down. Meanwhile the stream's data stays unread in the socket. Status updates keep the
//! connection alive, and nothing is confirmed.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_config::PostgresSourceConfig;
use tailpost_core::position::Lsn;
use tailpost_source::{PositionOrTraces, SourceError};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_postgres::error::SqlState;

use crate::connection::control::{ControlConnection, is_slot_lost_or_at_risk};
use crate::error::PostgresError;
use crate::stream::socket::{ReplicationSocket, STATUS_INTERVAL};

/// How long the stream may stay unread while the slot is about to be lost.
const ENDANGERED_TIMEOUT: Duration = Duration::from_secs(5);

/// Awaits the start position that is `loading`, and keeps the slot locked while waiting for it.
///
/// # Errors
/// The connection, and with it the lock, is lost. Or the wait is too long: an unread stream blocks the server's
/// checkpointer when the server must invalidate the slot.
pub(crate) async fn await_start_position(
    mut loading: BoxFuture<'_, Result<PositionOrTraces, SourceError>>,
    link: &mut ReplicationSocket,
    control: &mut ControlConnection,
    config: &PostgresSourceConfig,
    stall_timeout: Duration,
) -> Result<PositionOrTraces, SourceError> {
    let since = Instant::now();
    let mut timer = interval(STATUS_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let slot = config.slot.as_str();
    loop {
        tokio::select! {
            biased; // the answer ends the wait; a status is written whole, never cancelled
            from = &mut loading => return from,
            ended = control.wait_until_closed() => {
                let code = ended.as_ref().and_then(tokio_postgres::Error::code);
                return Err(match code {
                    Some(code) if *code == SqlState::ADMIN_SHUTDOWN || *code == SqlState::CRASH_SHUTDOWN => PostgresError::ShuttingDown,
                    _ => PostgresError::Client(PostgresClientError::Closed),
                }
                .into());
            }
            _ = timer.tick() => {
                link.send_status(Lsn::ZERO, Lsn::ZERO, false).await?;
                let waited = since.elapsed();
                if waited >= stall_timeout {
                    return Err(PostgresError::Stalled { stalled: waited }.into());
                }
                let status = control.query_slot(slot).await?.and_then(|slot| slot.wal_status);
                let endangered = status.filter(|status| is_slot_lost_or_at_risk(status) && waited >= ENDANGERED_TIMEOUT);
                if let Some(status) = endangered {
                    return Err(PostgresError::SlotEndangered { slot: slot.to_owned(), status }.into());
                }
            }
        }
    }
}
