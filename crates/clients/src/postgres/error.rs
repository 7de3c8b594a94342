//! The errors of a connection to PostgreSQL.

use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::{ACCOUNT, Diagnosis, Failure, RecoveryAction};

use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

use super::pooler;
use crate::hosting::DatabaseHosting;
use crate::scram::ScramError;
use crate::tls::{TlsSetupError, is_tls_protocol_error};

#[derive(Debug, thiserror::Error, Failure)]
pub enum PostgresClientError {
    #[error("cannot connect to PostgreSQL at {address}: no answer within {} s", timeout.as_secs())]
    #[retry]
    ConnectTimeout { address: String, timeout: Duration },
    #[error("cannot connect to PostgreSQL at {address}")]
    #[retry]
    Connect { address: String, source: io::Error },
    #[error("PostgreSQL could not start a process for the connection")]
    #[remedy("check the server's error log, and its limits on processes and memory")]
    #[retry]
    NoProcess,
    #[error("cannot set up TLS for the connection to PostgreSQL")]
    TlsSetup(#[from] TlsSetupError),
    #[error("the server at {address} does not support TLS, but sslmode={mode} requires it")]
    #[remedy("set ssl = on for the server, or sslmode=prefer in the DSN")]
    TlsRefused { address: String, mode: &'static str },
    #[error("the server at {address} does not support TLS, and its address is public")]
    #[remedy("set ssl = on for the server, or permit clear text with sslmode=disable in the DSN")]
    ClearText { address: String },
    #[error("the server asks for the password in clear text, and the connection has no TLS")]
    #[remedy("set ssl = on for the server, or permit clear text with sslmode=disable in the DSN")]
    ClearTextPassword,
    #[error("the TLS connection to the server at {address} failed")]
    #[remedy("check sslmode, sslrootcert, sslcert and the server's certificate")]
    #[retry(!is_tls_protocol_error(source))]
    Tls { address: String, source: io::Error },
    #[error("the server asks for authentication by {method}, which tailpost does not support")]
    #[remedy("use scram-sha-256 in pg_hba.conf")]
    AuthenticationMethod { method: &'static str },
    #[error("the server asks for a password and the DSN has none")]
    #[remedy("add one to the DSN, or set `auth` or PGPASSWORD")]
    PasswordMissing,
    #[error(transparent)]
    #[retry]
    Password(#[from] crate::password::PasswordError),
    #[error("the DSN sets channel_binding=require, but channel binding is not possible on this connection: {reason}")]
    ChannelBinding { reason: &'static str },
    #[error("SCRAM authentication with PostgreSQL failed")]
    Scram(#[from] ScramError),
    #[error("the pooler at {address} does not forward replication connections ({})", answer.message)]
    #[remedy(
        "point the DSN at the server itself, or use PgBouncer 1.23 or later without `replication` in \
         ignore_startup_parameters"
    )]
    PoolerWithoutReplication {
        address: String,
        answer: Box<PostgresServerError>,
    },
    #[error("cannot {action}")]
    #[retry(source.is_transient())]
    Server {
        action: String,
        source: Box<PostgresServerError>,
    },
    #[error("cannot {action}")]
    #[retry]
    Io { action: &'static str, source: io::Error },
    #[error("the server closed the connection")]
    #[retry]
    Closed,
    #[error("PostgreSQL sent a protocol message with tag `{}` of {length} bytes, which is over the limit of {limit} \
             bytes", char::from(*tag))]
    Frame { tag: u8, length: u64, limit: u64 },
    #[error("PostgreSQL protocol error: the server sent {found}, expected {expected}")]
    Unexpected { found: String, expected: &'static str },
    #[error("the server sent data that is not valid in the PostgreSQL protocol")]
    Malformed { source: io::Error },
}

impl PostgresClientError {
    pub fn from_server_error(action: impl Into<String>, source: PostgresServerError) -> Self {
        Self::Server {
            action: action.into(),
            source: Box::new(source),
        }
    }

    /// Whether pg_hba.conf refuses the connection.
    pub(crate) fn is_refused_by_hba(&self) -> bool {
        matches!(self, Self::Server { source, .. } if source.code == "28000")
    }

    /// Whether a login, a right or a certificate has failed.
    pub fn is_auth_or_tls_failure(&self) -> bool {
        match self {
            Self::TlsSetup(_)
            | Self::TlsRefused { .. }
            | Self::ClearText { .. }
            | Self::ClearTextPassword
            | Self::AuthenticationMethod { .. }
            | Self::PasswordMissing
            | Self::Password(_)
            | Self::ChannelBinding { .. }
            | Self::Scram(_) => true,
            Self::Tls { source, .. } => is_tls_protocol_error(source),
            Self::Server { source, .. } => match (&*source.code, &*source.routine) {
                ("28000" | "28P01" | "42501", _) | ("55000", "CheckMyDatabase") => true,
                ("08P01", _) => pooler::remedy_for_refusal(source).is_some(),
                _ => false,
            },
            _ => false,
        }
    }
}

/// An error or notice from the PostgreSQL server, with the fields that an operator needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PostgresServerError {
    pub severity: String,
    /// The SQLSTATE error code.
    pub code: String,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// The server's function that raised the error. Unlike the texts, it does not depend on `lc_messages`.
    pub routine: String,
    /// The managed service, which decides the wording of the remedy. It is set only if another connection could detect
    /// the service.
    pub hosting: DatabaseHosting,
}

impl fmt::Display for PostgresServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server says {} {}: {}", self.severity, self.code, self.message)?;
        for more in [&self.detail, &self.hint].into_iter().flatten() {
            write!(f, " ({})", more.trim_end_matches('.'))?;
        }
        if self.code == "28P01" {
            f.write_str("; expected the password that the server has for that user")?;
        }

        Ok(())
    }
}

impl Error for PostgresServerError {}

impl PostgresServerError {
    pub fn from_db_error(error: &tokio_postgres::error::DbError) -> Self {
        Self {
            severity: error.severity().to_owned(),
            code: error.code().code().to_owned(),
            message: error.message().to_owned(),
            detail: error.detail().map(str::to_owned),
            hint: error.hint().map(str::to_owned),
            routine: error.routine().unwrap_or_default().to_owned(),
            hosting: DatabaseHosting::default(),
        }
    }

    /// Whether pgoutput did not find the publication. PostgreSQL 18 warns and skips the rows; older servers fail.
    pub fn is_missing_publication(&self) -> bool {
        matches!(
            (&*self.code, &*self.routine),
            ("55000", "LoadPublications") | ("42704", "get_publication_oid" | "GetPublicationByName")
        )
    }

    fn remedy(&self) -> Option<String> {
        let remedy = match self.code.as_str() {
            "28P01" => Some("check the user and password in the DSN"),
            "28000" => Some("check the user in the DSN and the server's pg_hba.conf"),
            "3D000" => Some("check the database's name in the DSN"),
            "42501"
                if matches!(
                    &*self.routine,
                    "InitPostgres" | "CheckSlotPermissions" | "check_permissions"
                ) =>
            {
                return Some(replication_grant_remedy(self.hosting));
            }
            "42501" if self.routine == "CheckMyDatabase" => {
                Some("as the database's owner, grant CONNECT on the database to the role")
            }
            "42501" => Some("grant the missing privilege to the role, or let an administrator run the statement"),
            "53400" if self.message.contains("temp_file_limit") => Some("raise temp_file_limit for the role"),
            "53400" | "53300" => {
                Some("raise max_replication_slots, max_wal_senders, max_connections or the CONNECTION LIMIT")
            }
            _ => pooler::remedy_for_refusal(self),
        };
        remedy.map(str::to_owned)
    }
}

impl Failure for PostgresServerError {
    fn diagnosis(&self) -> Diagnosis {
        Diagnosis::from(error_chain(self)).with_remedies(self.remedy())
    }

    /// Classifies the error by SQLSTATE (PostgreSQL documentation, appendix A). Connection errors, shutdowns, exhausted
    /// resources and a slot in use are temporary. Most other errors need an operator.
    fn recovery_action(&self) -> RecoveryAction {
        RecoveryAction::retry_if(match self.code.as_str() {
            "55006" => true,
            "57014" | "55P03" | "57P01" | "57P02" | "57P03" | "53300" | "53200" | "53100" | "58030" | "40001"
            | "40P01" | "53000" | "25P04" => true,
            // The standby's slot is still being synchronised: it can be used after a promotion.
            // The other refusals of this function are found by the next attempt, before it starts a stream.
            "55000" if self.routine == "CreateDecodingContext" => true,
            code if code.starts_with("08") && pooler::remedy_for_refusal(self).is_none() => true,
            _ => false,
        })
    }
}

fn replication_grant_remedy(hosting: DatabaseHosting) -> String {
    match hosting {
        DatabaseHosting::Rds | DatabaseHosting::Aurora => {
            format!("on Amazon RDS and Aurora, run GRANT rds_replication TO {ACCOUNT}")
        }
        DatabaseHosting::Neon => {
            "on Neon, use a role that was created in the console, the CLI or the API: only these roles may replicate"
                .to_owned()
        }
        DatabaseHosting::SelfManaged => {
            format!("run ALTER ROLE {ACCOUNT} REPLICATION, or grant your provider's replication role")
        }
        DatabaseHosting::Supabase => {
            format!(
                "run ALTER ROLE {ACCOUNT} REPLICATION; on Supabase before PostgreSQL 17, log in as `postgres` instead"
            )
        }
        DatabaseHosting::CloudSql | DatabaseHosting::AlloyDb | DatabaseHosting::Azure => {
            format!("run ALTER ROLE {ACCOUNT} REPLICATION")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_limits_with_one_error_code_have_their_own_remedies() {
        let remedy_for = |message: &str| {
            let error = PostgresServerError {
                severity: "ERROR".to_owned(),
                code: "53400".to_owned(),
                message: message.to_owned(),
                detail: None,
                hint: None,
                routine: String::new(),
                hosting: DatabaseHosting::default(),
            };
            error.remedy().unwrap()
        };
        assert!(remedy_for("temporary file size exceeds temp_file_limit (0kB)").contains("temp_file_limit"));
        assert!(remedy_for("all replication slots are in use").contains("max_replication_slots"));
    }
}
