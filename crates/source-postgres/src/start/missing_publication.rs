//! Starts a pipeline whose unread log has transactions from a time when the publication did not exist.

use tailpost_core::position::{Landmark, PostgresPosition};
use tailpost_core::report::Failure;
use tailpost_source::RecoveryOverride;

use super::setup::PostgresStartPlan;
use crate::connection::client::ReplicationClient;
use crate::connection::server_choice::ConnectedServer;
use crate::error::PostgresError;
use crate::publication::age::{check_publication_predates_slot, find_readable_log, probe_changes};

/// Moves the plan's position past those transactions if they come next, and the start may pass a gap. Returns true if the stream
/// will still meet such a transaction. It then sends the events before that transaction, which no flag gives up.
///
/// # Errors
/// Those transactions come next, and the start may pass no gap.
pub(super) async fn plan_for_missing_publication(
    reached: &ConnectedServer,
    plan: &mut PostgresStartPlan,
    recovery: RecoveryOverride,
) -> Result<bool, PostgresError> {
    let (control, starter) = (&reached.control, &reached.starter);
    let PostgresStartPlan::Resume { position, gap } = plan else {
        return Ok(false);
    };
    let (config, server) = (&starter.config, &starter.server);
    let connect = || Box::pin(ReplicationClient::connect(&config.dsn, &starter.endpoint, &starter.tls));
    let obstacle = check_publication_predates_slot(control, connect(), config, position.base).await?;
    if obstacle.is_none() {
        return Ok(false);
    }
    let mut client = connect().await?;
    let Some(error) = probe_changes(&mut client, config, position.base, 1).await? else {
        return Ok(true);
    };
    if !recovery.passes_gap() {
        return Err(error);
    }
    let base = find_readable_log(&mut client, config, (position.base, server.log_end)).await;
    *gap = Some(error.diagnosis());
    *position = PostgresPosition {
        landmark: Some(Landmark::ChosenStart(base)),
        ..PostgresPosition::at_lsn(server.system_identifier, server.timeline, base)
    };
    Ok(false)
}
