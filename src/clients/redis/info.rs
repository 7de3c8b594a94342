//! Reads the answer to `INFO`.

use std::str::FromStr;

/// Lines of the form `name:value`. Empty if the user may not ask.
#[derive(Debug)]
pub(crate) struct ServerInfo(pub(super) String);

impl ServerInfo {
    pub(crate) fn is_forbidden(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn text_field(&self, name: &str) -> Option<&str> {
        self.0
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    pub(crate) fn numeric_field<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text_field(name)?.parse().ok()
    }

    /// The number of replicas that follow the server; `None` if the user may not ask.
    pub(super) fn connected_replicas(&self) -> Option<usize> {
        (!self.is_forbidden()).then(|| self.0.matches("state=online").count())
    }
}
