//! Connects to MySQL or MariaDB and logs in, for the source and for the shared store.

pub mod account;
pub mod client;
mod error;
pub mod packet;
pub mod writer;

pub use error::MysqlClientError;

pub const ER_LOCK_WAIT_TIMEOUT: u16 = 1205;

/// Whether a server accepts writes, judged by its variables. An Aurora reader sets only `innodb_read_only`.
pub fn accepts_writes<'a>(variable: impl Fn(&str) -> Option<&'a str>) -> bool {
    matches!(variable("read_only"), Some("0" | "OFF")) && !matches!(variable("innodb_read_only"), Some("1" | "ON"))
}

/// Strips the prefix `5.5.5-` from a version string. MariaDB before 11 adds it for replicas that know no higher
/// version.
pub fn strip_mariadb_prefix(version: &str) -> &str {
    let plain = version.strip_prefix("5.5.5-");
    plain.filter(|plain| plain.contains("MariaDB")).unwrap_or(version)
}
