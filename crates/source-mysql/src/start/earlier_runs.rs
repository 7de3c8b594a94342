//! Compares the traces of earlier runs with the server, and describes a start that has found none.

use jiff::Timestamp;
use tailpost_config::MysqlStart;
use tailpost_core::position::{LogPosition, MysqlPosition};
use tailpost_source::ownership::{EarlierRuns, IdentityLocks, START_OF_OTHER_SERVER};
use tailpost_source::start::ReaderProfile;

use super::binlog_mismatch::{find_binlog_mismatch, next_transaction};
use super::setup::other_server_error;
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::MysqlServerInfo;
use crate::error::MysqlError;
use crate::history::log_reader::LogReader;
use crate::monitor::lock::PipelineLock;

/// Drops the traces of other servers, and those of the other pipelines that are reading these tables now.
pub(super) async fn drop_unrelated_traces(
    runs: &mut EarlierRuns,
    reader: &ReaderProfile,
    endpoint: &MysqlEndpoint,
) -> Result<(), MysqlError> {
    if runs.own.is_empty() && runs.alike.is_empty() {
        return Ok(());
    }
    let mut client = endpoint.connect().await?;
    let facts = MysqlServerInfo::query(&mut client).await?;
    let mut in_binlog = Vec::new();
    let traces = runs.own.iter().chain(&runs.alike);
    for trace in Vec::from_iter(traces.filter(|trace| !reader.is_trace_in_own_state_folder(trace))) {
        if let Some(checkpoint) = trace.position()
            && let LogPosition::Mysql(saved) = checkpoint.log_position()
            && (saved.server.uuid.is_some() && saved.server.is_same(&facts.identity)
                || other_server_error(saved, &facts).is_none()
                    && find_binlog_mismatch(endpoint, &facts, saved).await?.is_none())
        {
            in_binlog.push(checkpoint.clone());
        }
    }
    runs.keep_traces_of_log(reader, |saved| in_binlog.contains(saved));
    for trace in std::mem::take(&mut runs.alike) {
        let lock = PipelineLock::new(&trace.pipeline, IdentityLocks::new(&trace.pipeline, &reader.patterns));
        let holder = lock.query_holder(&mut client).await?;
        runs.alike.extend(
            holder
                .is_none_or(|(_, holder)| holder.is_other_pipeline())
                .then_some(trace),
        );
    }
    client.close().await;
    Ok(())
}

/// Says from which date a first start at `position` publishes. A binlog keeps no trace of its readers, so only the operator
/// can know whether the pipeline has run before.
pub(super) async fn first_start_notice(
    reader: &ReaderProfile,
    endpoint: &MysqlEndpoint,
    start: &MysqlStart,
    position: &MysqlPosition,
) -> String {
    let first_commit = async {
        let mut binlog = LogReader::open_after(endpoint, position.stream_start()).await.ok()?;
        let first = next_transaction(&mut binlog).await.ok()??;
        Timestamp::from_microsecond(first.commit_time_us).ok()
    };
    let since = match start {
        MysqlStart::Latest => None,
        _ => first_commit.await,
    };
    let since = since.unwrap_or_else(Timestamp::now).strftime("%Y-%m-%d %H:%M:%S UTC");
    let has_backfill = reader.pipeline().is_some_and(|pipeline| pipeline.backfill.is_some());
    let does = match start {
        _ if has_backfill => format!("sends the rows that `start.backfill` selects, and the events after {since}"),
        MysqlStart::Earliest => format!("sends all events that the binlog has, which begins at {since}"),
        MysqlStart::Latest => format!("skips the binlog's events before {since}, and sends the later ones"),
        MysqlStart::Gtid(_) | MysqlStart::File { .. } => {
            format!("skips the binlog's events before {since}, and sends the later ones. If {START_OF_OTHER_SERVER}")
        }
    };
    format!(
        "this is a first start, because no checkpoint and no trace of an earlier run was found: the pipeline {does}. If the \
         pipeline has run before, give it its earlier --state-dir and checkpoint"
    )
}
