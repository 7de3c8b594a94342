//! A binlog keeps nothing of its readers. The server shows only whether the pipeline runs.

use tailpost_clients::mysql::MysqlClientError;
use tailpost_config::MysqlSourceConfig;
use tailpost_source::contract::{DatabaseLeftovers, OwnershipEvidence};

use super::MysqlError;
use super::connection::endpoint::MysqlEndpoint;
use super::monitor::lock::PipelineLock;

pub(crate) async fn is_database_dropped(config: &MysqlSourceConfig) -> bool {
    const UNKNOWN_DATABASE: u16 = 1049;
    let is_unknown = |error: &MysqlError| matches!(error, MysqlError::Client(MysqlClientError::Server { source, .. }) if source.code == UNKNOWN_DATABASE);
    match MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await {
        Err(MysqlError::NoServer { tried }) => tried.iter().all(|server| is_unknown(&server.error)),
        connected => connected.is_err_and(|error| is_unknown(&error)),
    }
}

pub(crate) async fn find_objects_to_remove(
    config: &MysqlSourceConfig,
    evidence: OwnershipEvidence<'_>,
) -> Result<DatabaseLeftovers, MysqlError> {
    let OwnershipEvidence { reader, saved, .. } = evidence;
    let (_, mut client) = MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
    let holder = PipelineLock::for_pipeline(reader).query_holder(&mut client).await?;
    client.close().await;
    let successor = find_new_name_of_renamed_pipeline(evidence);
    let unchecked = match successor {
        Some(name) => {
            format!("whether pipeline `{name}`, which has taken this checkpoint over, has sent the later events")
        }
        None => "whether open or prepared transactions have written events".to_owned(),
    };
    Ok(DatabaseLeftovers {
        found: Vec::new(),
        reader: holder.map(|(connection, _)| format!("connection {connection} holds its lock")),
        may_hold_events: successor.is_none(),
        risk: evidence.describe_deselected_patterns(),
        unchecked: Vec::from_iter(saved.map(|_| unchecked)),
    })
}

/// The new name of a renamed pipeline that has read further since. An import keeps the time of the first run.
fn find_new_name_of_renamed_pipeline(evidence: OwnershipEvidence<'_>) -> Option<&str> {
    let saved = evidence.saved?;
    let own = saved.reader_identity()?;
    let started_us = own
        .retention
        .first_run
        .as_ref()
        .map(|run| run.started_us)
        .filter(|time| *time > 0)?;
    let successor = evidence.traces.iter().find(|trace| {
        trace.pipeline != evidence.reader.name
            && trace
                .position()
                .is_some_and(|position| position.log_coordinates() > saved.log_coordinates())
            && trace.read_by.as_ref().is_some_and(|other| {
                other
                    .retention
                    .first_run
                    .as_ref()
                    .is_some_and(|run| run.started_us == started_us)
                    && other.file.sends_to_all_destinations_of(&own.file)
                    && own.file.selected.difference(&other.file.selected).is_empty()
            })
    });
    successor.map(|trace| trace.pipeline.as_str())
}
