//! Notices a fail-over to a replica that lacks acknowledged writes.
//!
//! A write does not wait for a stopped replica. If that replica returns, the sentinels may promote it before it has caught
//! up. The database may have forgotten those events by then, so only an operator can send them again.

use std::time::Duration;

use jiff::Timestamp;

use crate::config::HostPort;
use crate::status::PipelineStatus;

/// The answer to `INFO replication`.
pub(super) struct ReplicationInfo(pub(super) String);

impl ReplicationInfo {
    fn field(&self, name: &str) -> Option<&str> {
        self.0
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    fn offset(&self, name: &str) -> Option<i64> {
        self.field(name)?.parse().ok()
    }

    /// The number of replicas that follow the server; `None` if the user may not ask.
    pub(super) fn connected_replicas(&self) -> Option<usize> {
        (!self.0.is_empty()).then(|| self.0.matches("state=online").count())
    }
}

/// The writes that were acknowledged since all replicas last had a write.
#[derive(Debug)]
pub(super) struct UncopiedWrites {
    pub(super) server: HostPort,
    /// A time before the commit of each of their events. An earlier run may have made such writes too.
    since: Timestamp,
    /// The server's replication id and offset after the last of these writes.
    history: String,
    offset: i64,
}

impl UncopiedWrites {
    /// Adds a write to the `earlier` ones. `info` is from after the write.
    pub(super) fn with_added_write(
        earlier: Option<Self>,
        server: &HostPort,
        info: &ReplicationInfo,
        status: &PipelineStatus,
    ) -> Option<Self> {
        let committed = status.oldest_commit_in_flight().unwrap_or_else(Timestamp::now);
        // A row's own time is a little before its commit.
        let since = committed.saturating_sub(Duration::from_secs(1)).unwrap_or(committed);
        Some(Self {
            server: server.clone(),
            since: earlier.map_or(since, |earlier| earlier.since.min(since)),
            history: info.field("master_replid")?.to_owned(),
            offset: info.offset("master_repl_offset")?,
        })
    }

    /// Reports a loss, unless the new primary had all these writes when it was promoted.
    pub(super) fn report_if_missing(&self, primary: &HostPort, info: &ReplicationInfo, status: &PipelineStatus) {
        if info.field("master_replid2") == Some(&self.history) && info.offset("second_repl_offset") > Some(self.offset)
        {
            return;
        }
        let Self { server, since, .. } = self;
        status.report_data_lost_by_target(format!(
            "Redis {primary} was promoted before it had caught up, so events that {server} has acknowledged may be \
             missing; delivery goes on, and the clean-up waits. Remedy: run `tailpost replay` with `--sink {}` and a \
             `--since` from before that replica fell behind and before the transactions of that moment began, at the \
             latest `--since {since:.0}`; then run `tailpost reload`. To prevent this, set `wait_for_replicas` to the \
             number of all replicas",
            status.sink
        ));
    }
}
