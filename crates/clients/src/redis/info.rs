//! Reads the answer to `INFO`.

use std::str::FromStr;

/// Lines of the form `name:value`. Empty if the user may not ask.
#[derive(Debug)]
pub struct ServerInfo(pub(super) String);

impl ServerInfo {
    pub fn was_info_command_denied(&self) -> bool {
        self.0.is_empty()
    }

    pub fn text_field(&self, name: &str) -> Option<&str> {
        self.0
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    pub fn numeric_field<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text_field(name)?.parse().ok()
    }

    /// The offset after the server's last write.
    pub(super) fn own_replication_offset(&self) -> Option<i64> {
        self.numeric_field("master_repl_offset")
    }

    /// The offset that each connected replica has reached; `None` if no replica is connected.
    pub(super) fn slowest_replica_offset(&self) -> Option<i64> {
        let offsets = self.0.split(',').filter_map(|field| field.strip_prefix("offset="));
        offsets.map(|offset| offset.parse().unwrap_or(0)).min()
    }

    /// The number of replicas that follow the server; `None` if the user may not ask.
    pub(super) fn connected_replicas(&self) -> Option<usize> {
        (!self.was_info_command_denied()).then(|| self.0.matches("state=online").count())
    }
}
