//! The table of the errors that Redis answers with. An error that it lacks is waited for.

use redis::ServerError;
use tailpost_config::HostPort;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::report::diagnosis;

pub const NEEDS_MINID: &str = "Redis 6.2 or later, which `max_age` needs";
pub const MINID_REMEDY: &str = "use `max_length`, or upgrade Redis";

const FULL: &str = "max number of clients";

/// Why a command or a connection failed.
#[derive(Debug, Clone)]
pub struct RedisFailure {
    pub error: DeliveryError,
    /// The first word of the server's error, such as `OOM`; `None` if the server did not answer with an error.
    pub code: Option<String>,
    /// The part of the message that names the server and quotes its error; empty if it did not answer with an error.
    answer: String,
}

impl From<DeliveryError> for RedisFailure {
    fn from(error: DeliveryError) -> Self {
        Self {
            error,
            code: None,
            answer: String::new(),
        }
    }
}

impl From<RedisFailure> for DeliveryError {
    fn from(failure: RedisFailure) -> Self {
        failure.error
    }
}

impl RedisFailure {
    pub(super) fn from_server_error(address: &HostPort, error: &ServerError) -> Self {
        use DeliveryErrorKind::{Record, Refused, Unavailable};
        let (code, details) = (error.code(), error.details().unwrap_or_default());
        // The server repeats the arguments of an unknown command, which can be a payload or a password.
        let details = details.split(", with args").next().unwrap_or_default();
        let (kind, expected, remedy) = match code {
            "NOAUTH" | "WRONGPASS" => (
                Refused,
                "valid credentials",
                "correct `username` and `password` of the sink",
            ),
            "NOPERM" | "EXECABORT" if code == "NOPERM" || details.contains("NOPERM") => (
                Refused,
                "a permission",
                "allow the user that command or key with ACL SETUSER",
            ),
            "WRONGTYPE" => (
                Record(RecordFault::Refused),
                "a key of tailpost's own type",
                "delete or rename the key",
            ),
            "OOM" => (
                Unavailable,
                "free memory",
                "raise `maxmemory`, or trim the streams; with `max_age`, tailpost does so if it may XTRIM",
            ),
            "NOREPLICAS" => (
                Unavailable,
                "enough replicas",
                "start them, or lower `min-replicas-to-write`",
            ),
            "MISCONF" => (Unavailable, "a working disk", "make room on the server's disk"),
            "READONLY" => (
                Unavailable,
                "the primary",
                "wait for the failover, or correct `url` of the sink",
            ),
            "MOVED" | "ASK" | "CROSSSLOT" => (
                Unavailable,
                "the key's own node",
                "wait until the slot has moved, and make sure that the sink has `cluster: true`",
            ),
            "ERR" if details.contains("too large to be stored") => (
                Record(RecordFault::TooLarge),
                "a smaller entry",
                "make the event smaller",
            ),
            "ERR" if details.starts_with("Invalid stream ID") => (Refused, NEEDS_MINID, MINID_REMEDY),
            "ERR" if details.contains(FULL) => (
                Unavailable,
                "a free connection",
                "close other clients, or raise `maxclients`",
            ),
            _ => (Unavailable, "no error", "check the server; tailpost tries again"),
        };
        let answer = format!("Redis {address} answers `{code} {details}`");
        let text = diagnosis!("{answer}, expected {expected}").with_remedy(remedy);
        Self {
            error: DeliveryError::new(kind, text),
            code: Some(code.to_owned()),
            answer,
        }
    }

    /// Whether the server has refused the connection, whatever its first command was.
    /// Also true if a transaction was aborted for that reason.
    pub fn is_out_of_memory(&self) -> bool {
        self.answer.contains("OOM ")
    }

    pub(super) fn is_max_clients_error(&self) -> bool {
        self.answer.contains(FULL)
    }

    /// Too few replicas have a write. This is handled like the server's own error for that case.
    pub(super) fn too_few_replicas(error: DeliveryError) -> Self {
        Self {
            code: Some("NOREPLICAS".to_owned()),
            ..error.into()
        }
    }

    /// For a command that only the sink's settings shape: a plain error then means that they do not fit the server.
    pub(super) fn treat_generic_err_as_config_error(mut self) -> Self {
        if self.code.as_deref() == Some("ERR")
            && !self.answer.contains("replica instances")
            && !self.is_max_clients_error()
        {
            let answer = &self.answer;
            let text = diagnosis!("{answer}, expected settings that fit the server").with_remedy(
                "correct the setting of the sink that this answer names, such as the database number in `url`",
            );
            self.error = DeliveryError::refused(text);
            self.code = Some("SETTINGS".to_owned());
        }
        self
    }
}
