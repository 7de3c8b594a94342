//! Asks a standby whether it still replicates, and on which timeline.

use tailpost_core::report::diagnosis;
use tailpost_source::table_coverage::StoppedReplica;

use crate::connection::control::{ControlConnection, column_value, first_cell};
use crate::error::PostgresError;

/// Only a standby that has started a receiver has a received position, so the reader of a managed service has none.
/// While a standby waits out its apply delay, it starts no new receiver.
const STATE: &str = "
SELECT pg_is_wal_replay_paused(),
  pg_last_wal_receive_lsn() IS NOT NULL AND NOT EXISTS (SELECT FROM pg_stat_wal_receiver)
    AND NOT (current_setting('recovery_min_apply_delay') <> '0' AND pg_last_wal_replay_lsn() < pg_last_wal_receive_lsn()),
  concat(pg_last_wal_replay_lsn())
WHERE pg_is_in_recovery()";

/// `None` also for a primary, and for a server that refuses the question.
pub(crate) async fn query_stopped_standby(
    control: &ControlConnection,
    address: &str,
) -> Result<Option<StoppedReplica>, PostgresError> {
    const ACTION: &str = "ask the standby whether it replicates";
    let rows = match control.query_typed_rows(ACTION, STATE, &[]).await {
        Err(error) if error.as_server_error().is_some() => return Ok(None),
        rows => rows?,
    };
    let Some(row) = rows.first() else { return Ok(None) };
    let (cause, remedy) = match (column_value(row, 0, ACTION)?, column_value(row, 1, ACTION)?) {
        (true, _) => ("its replay is paused", "run SELECT pg_wal_replay_resume() there"),
        (false, true) => ("its WAL receiver is gone", "look for the cause in the standby's log"),
        (false, false) => return Ok(None),
    };
    Ok(Some(StoppedReplica {
        text: diagnosis!(
            "replication has stopped on the standby at {address}: {cause}, so new events wait on the primary"
        )
        .with_remedy(remedy),
        state: format!("{address} {}", column_value::<&str>(row, 2, ACTION)?),
    }))
}

/// A stream from a standby goes on through a promotion, of that standby or of its primary, and never says so. The answer
/// can be older than the stream, until the standby's next restartpoint. `None` if the server refuses the question.
pub(crate) async fn query_timeline(control: &ControlConnection) -> Result<Option<u32>, PostgresError> {
    const ACTION: &str = "ask the standby for its timeline";
    const TIMELINE: &str = "
SELECT CASE WHEN pg_is_in_recovery()
  THEN greatest((pg_control_checkpoint()).timeline_id, (pg_control_recovery()).min_recovery_end_timeline)
  ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int END::oid";
    match control.query_typed_rows(ACTION, TIMELINE, &[]).await {
        Err(error) if error.as_server_error().is_some() => Ok(None),
        rows => first_cell(&rows?, ACTION).map(Some),
    }
}
