//! Creates the slot that a stream reads: the pipeline's own, a temporary one, or a temporary copy.

use std::time::Duration;

use tokio::time::sleep;

use crate::clients::postgres::PostgresClientError;
use crate::config;
use crate::model::position::Lsn;
use crate::sources::postgres::connection::client::ReplicationClient;
use crate::sources::postgres::connection::control::{Control, SlotFacts, quote_identifier};
use crate::sources::postgres::error::PostgresError;

/// How long creating a slot may take before a warning is logged.
const SLOT_PATIENCE: Duration = Duration::from_secs(5);

const OPEN_TRANSACTIONS: &str = "SELECT string_agg(name, ', ') FROM ( \
     SELECT 'pid ' || pid AS name FROM pg_stat_activity WHERE backend_xid IS NOT NULL \
     UNION ALL SELECT 'prepared transaction ' || gid FROM pg_prepared_xacts LIMIT 10) AS open";

/// Creates the slot. The server first waits for all open transactions, in every database, so a long wait is logged with
/// its cause.
pub(crate) async fn create_new_slot(
    control: &Control,
    client: &mut ReplicationClient,
    config: &config::Postgres,
) -> Result<Lsn, PostgresError> {
    if config.slot_kind.is_temporary() {
        return create_temporary_slot(client, config).await;
    }
    let is_standby = control.is_in_recovery().await?;
    let making = control.create_slot(&config.slot, config.failover);
    tokio::pin!(making);
    let mut patience = SLOT_PATIENCE;
    loop {
        tokio::select! {
            biased; // the slot before another word about it
            made = &mut making => return made,
            () = sleep(patience) => {
                patience *= 2;
                if is_standby {
                    tracing::warn!(
                        slot = config.slot,
                        "the creation of the replication slot on this standby waits until the primary logs its open \
                         transactions. Remedy: run SELECT pg_log_standby_snapshot() on the primary"
                    );
                    continue;
                }
                let open = client.query(OPEN_TRANSACTIONS).await?;
                let open = open.first().and_then(|row| row.first().cloned().flatten()).unwrap_or_default();
                tracing::warn!(
                    slot = config.slot,
                    open,
                    "the creation of the replication slot waits for the transactions that are open now. Remedy: end \
                     any transaction that hangs"
                );
            }
        }
    }
}

/// Creates a temporary slot on the replication connection, because only its creator can read it. The syntax without
/// parentheses also works on PostgreSQL 14.
async fn create_temporary_slot(
    client: &mut ReplicationClient,
    config: &config::Postgres,
) -> Result<Lsn, PostgresError> {
    let slot = quote_identifier(&config.slot);
    let command = format!("CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT");
    let rows = client.query(&command).await?;
    // The row holds the slot's name and then the LSN from which the slot has all changes.
    let consistent_point = rows.first().and_then(|row| row.get(1)?.as_deref()?.parse().ok());
    consistent_point.ok_or_else(|| {
        PostgresError::Client(PostgresClientError::Unexpected {
            found: "an invalid reply to CREATE_REPLICATION_SLOT".to_owned(),
            expected: "the slot's name and consistent point",
        })
    })
}

/// Creates a temporary copy of a slot on the replication connection. The result describes the copy as a free slot.
pub(crate) async fn copy_slot(
    control: &Control,
    client: &mut ReplicationClient,
    original: &str,
    name: &str,
) -> Result<Option<SlotFacts>, PostgresError> {
    if control.query_slot(original).await?.is_none() {
        let slot = original.to_owned();
        return Err(PostgresError::NothingKept { slot });
    }
    client
        .query(&format!(
            "SELECT pg_copy_logical_replication_slot('{original}', '{name}', true)"
        ))
        .await?;
    Ok(control.query_slot(name).await?.map(|copy| SlotFacts {
        active_pid: None,
        temporary: false,
        ..copy
    }))
}
