//! Notices a fail-over to a replica that lacks acknowledged writes.
//!
//! A write does not wait for a stopped replica. If that replica returns, the sentinels may promote it before it has caught
//! up. The database may have forgotten those events by then, so only an operator can send them again.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::info::ServerInfo;
use super::nodes::RedisNodes;
use crate::config::HostPort;
use crate::status::{PipelineStatus, TargetLoss, UncopiedWrites};

const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Notes a write that is about to be acknowledged, and that some replica lacks. `info` is from after the write.
pub(super) fn track_unreplicated_write(status: &PipelineStatus, server: &HostPort, info: &ServerInfo) {
    let Some((history, offset)) = info
        .text_field("master_replid")
        .zip(info.numeric_field("master_repl_offset"))
    else {
        return;
    };
    let committed = status.oldest_commit_in_flight().unwrap_or_else(Timestamp::now);
    // A row's own time is a little before its commit.
    let since = committed.saturating_sub(Duration::from_secs(1)).unwrap_or(committed);
    if status.update_uncopied_writes(|writes| writes.is_none()) {
        // A restart forgets these writes, so the log must have the time for a replay.
        tracing::warn!(
            name = status.name,
            sink = status.sink,
            "a replica of Redis {server} is stopped or hidden, and lacks the events since {since:.0} or earlier. A \
             fail-over to it loses them. Remedy: let it reach `master_link_status:up` before a fail-over, or set \
             `wait_for_replicas` to the number of all replicas"
        );
    }
    status.update_uncopied_writes(|writes| {
        let since = writes.as_ref().map_or(since, |earlier| earlier.since.min(since));
        *writes = Some(UncopiedWrites {
            server: server.to_string(),
            since,
            history: history.to_owned(),
            offset,
        });
    });
}

/// Reports a loss if this primary is new, and lacked some of the tracked writes when it was promoted.
pub(super) fn report_missing_writes(status: &PipelineStatus, primary: &HostPort, info: &ServerInfo) {
    let on_old_primary =
        status.update_uncopied_writes(|writes| writes.take_if(|writes| writes.server != primary.to_string()));
    let Some(writes) = on_old_primary else { return };
    let has_caught_up = info.text_field("master_replid2") == Some(&writes.history)
        && info.numeric_field("second_repl_offset") > Some(writes.offset);
    if !has_caught_up {
        let new_primary = primary.to_string();
        status.report_data_lost_by_target(TargetLoss { new_primary, writes });
    }
}

/// While a replica lacks writes, looks whether it has caught up or was promoted. An idle pipeline has no write to tell that.
pub(crate) async fn watch_lagging_replicas(nodes: RedisNodes, status: Arc<PipelineStatus>) {
    let last_write =
        || status.update_uncopied_writes(|writes| writes.as_ref().map(|writes| (writes.server.clone(), writes.offset)));
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some((server, offset)) = last_write() else { continue };
        let look = async {
            let (mut primary, _) = Box::pin(nodes.connect("")).await.ok()?;
            let info = primary.fetch_info("replication").await.ok()?;
            let all_follow = primary
                .sentinels?
                .check_write_survives_failover(&primary.address, &info)
                .await;
            Some((info, primary.address, matches!(all_follow, Ok(true))))
        };
        // A write in the meantime knows better.
        if let Ok(Some((info, primary, all_follow))) = tokio::time::timeout(5 * LOOK_EVERY, look).await
            && last_write() == Some((server, offset))
        {
            report_missing_writes(&status, &primary, &info);
            if all_follow && !info.is_forbidden() {
                status.update_uncopied_writes(|writes| {
                    writes.take_if(|writes| info.have_replicas_reached(writes.offset))
                });
            }
        }
    }
}
