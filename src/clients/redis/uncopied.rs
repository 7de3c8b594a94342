//! Notices a fail-over to a replica that lacks acknowledged writes.
//!
//! A write does not wait for a stopped replica. If that replica returns, the sentinels may promote it before it has caught
//! up. The database may have forgotten those events by then, so only an operator can send them again.

use jiff::Timestamp;

use crate::config::HostPort;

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
    since: Timestamp,
    /// The server's replication id and offset after the last of these writes.
    history: String,
    offset: i64,
}

impl UncopiedWrites {
    /// Adds a write to the `earlier` ones. `info` is from after the write.
    pub(super) fn with_added_write(earlier: Option<Self>, server: &HostPort, info: &ReplicationInfo) -> Option<Self> {
        Some(Self {
            server: server.clone(),
            since: earlier.map_or_else(Timestamp::now, |earlier| earlier.since),
            history: info.field("master_replid")?.to_owned(),
            offset: info.offset("master_repl_offset")?,
        })
    }

    /// Logs an error, unless the new primary had all these writes when it was promoted.
    pub(super) fn report_if_missing(&self, primary: &HostPort, info: &ReplicationInfo) {
        if info.field("master_replid2") == Some(&self.history) && info.offset("second_repl_offset") > Some(self.offset)
        {
            return;
        }
        let Self { server, since, .. } = self;
        tracing::error!(
            "Redis {primary} was promoted before it had caught up, so the writes that {server} acknowledged since \
             {since:.0} may be missing. Remedy: send those events again with `tailpost replay --since`, from before \
             their commits; to prevent this, set `wait_for_replicas` to the number of all replicas"
        );
    }
}
