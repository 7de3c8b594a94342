//! The settings for logging what happened to each event: `spec.audit` and `spec.dispatches`.

use std::path::PathBuf;

use reqwest::Url;

use crate::config::syntax::template::Template;

/// The settings of the audit log (`spec.audit`), a file that records the outcome of each event.
#[derive(Debug, Clone, PartialEq)]
pub struct Audit {
    /// The path of the audit log, relative to the state directory.
    pub path: PathBuf,
    /// Extra fields for each audit log line: a name, and a template that is filled from the event.
    pub fields: Vec<(String, Template)>,
    pub names: AuditNames,
    /// The size in bytes at which an audit log file is rotated.
    pub max_size: u64,
    /// The number of rotated audit log files to keep. `None` keeps all.
    pub keep: Option<usize>,
}

/// The JSON member names used in each line of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditNames {
    pub outbox_id: String,
    pub event_name: String,
    pub sink: String,
    pub status: String,
    pub reason: String,
    pub attempt: String,
    pub last_error: String,
    pub position: String,
    pub duplicate: String,
    pub time: String,
}

impl AuditNames {
    pub(in crate::config) fn all(&self) -> [&str; 10] {
        [
            &self.outbox_id,
            &self.event_name,
            &self.sink,
            &self.status,
            &self.reason,
            &self.attempt,
            &self.last_error,
            &self.position,
            &self.duplicate,
            &self.time,
        ]
    }
}

/// The destination of dispatch records, which describe each delivery (`spec.dispatches`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Dispatches {
    /// A file, with its path relative to the state directory.
    File(PathBuf),
    Stdout,
    /// An OpenTelemetry collector, which receives the records as OTLP logs.
    Otlp {
        /// The collector's base URL, to which the path for logs is appended. `None` uses the collector from the command
        /// line or the environment.
        endpoint: Option<Url>,
    },
}

/// The remedy for a build that cannot export by OTLP.
pub const WITHOUT_OTLP: &str =
    "this tailpost was built without OTLP: build it with `cargo build --release --features otlp`";

/// The names of the JSON fields that end each line of the audit log and link it into the hash chain.
pub(crate) const LINK_NAMES: [&str; 3] = ["seq", "prev", "hash"];
