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

    /// Whether each connected replica has the server's writes up to this offset.
    pub(super) fn have_replicas_reached(&self, offset: i64) -> bool {
        let mut offsets = self.0.split(',').filter_map(|field| field.strip_prefix("offset="));
        offsets.all(|reached| reached.parse().is_ok_and(|reached: i64| reached >= offset))
    }

    /// The number of replicas that follow the server; `None` if the user may not ask.
    pub(super) fn connected_replicas(&self) -> Option<usize> {
        (!self.is_forbidden()).then(|| self.0.matches("state=online").count())
    }
}
