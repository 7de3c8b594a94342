//! A binlog keeps nothing of its readers. The server shows only whether the pipeline runs, and whose the checkpoint is.

use super::MysqlError;
use super::connection::endpoint::MysqlEndpoint;
use super::monitor::lock::PipelineLock;
use super::start::ownership::BinlogOwnershipCheck;
use crate::config::MysqlSourceConfig;
use crate::sources::RecoveryOverride;
use crate::sources::database::leftovers::{DatabaseLeftovers, OwnershipEvidence};

pub(crate) async fn find_objects_to_remove(
    config: &MysqlSourceConfig,
    evidence: OwnershipEvidence<'_>,
) -> Result<DatabaseLeftovers, MysqlError> {
    let OwnershipEvidence { identity, saved, .. } = evidence;
    let (endpoint, mut client) =
        MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
    if let Some(saved) = saved {
        let ownership = BinlogOwnershipCheck {
            identity,
            endpoint: &endpoint,
        };
        ownership
            .reject_other_pipelines_checkpoint(&mut client, saved.clone(), RecoveryOverride::Nothing)
            .await?;
    }
    let holder = PipelineLock::for_pipeline(identity).query_holder(&mut client).await?;
    client.close().await;
    Ok(DatabaseLeftovers {
        found: Vec::new(),
        reader: holder.map(|(connection, _)| format!("connection {connection} holds its lock")),
        may_hold_events: true,
        doubt: evidence.describe_narrowed_selection(),
        unchecked: Vec::from_iter(
            saved.map(|_| "whether open or prepared transactions have written events".to_owned()),
        ),
    })
}
