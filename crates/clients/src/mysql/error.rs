//! The errors of a connection to MySQL or MariaDB.

use std::io;
use std::time::Duration;

use tailpost_core::report::{ACCOUNT, Failure};

use super::packet::MysqlServerError;
use crate::tls::{TlsSetupError, is_tls_protocol_error};

#[derive(Debug, thiserror::Error, Failure)]
pub enum MysqlClientError {
    #[error("cannot connect to {address}: no answer within {} s", timeout.as_secs())]
    #[retry]
    ConnectTimeout { address: String, timeout: Duration },
    #[error("cannot connect to {address}")]
    #[retry]
    Connect { address: String, source: io::Error },
    #[error("cannot set up TLS for the database connection")]
    TlsSetup(#[from] TlsSetupError),
    #[error("the server at {address} offers no TLS, but ssl-mode={mode} requires TLS")]
    #[remedy("set up TLS on the server, or set ssl-mode=preferred in the DSN")]
    TlsRefused { address: String, mode: &'static str },
    #[error("the server at {address} offers no TLS, and its address is public")]
    #[remedy("set up TLS on the server, or permit clear text with ssl-mode=disabled in the DSN")]
    ClearText { address: String },
    #[error("the TLS connection to the server at {address} failed")]
    #[remedy("check ssl-mode, ssl-ca, ssl-cert and the server's certificate")]
    #[retry(!is_tls_protocol_error(source))]
    Tls { address: String, source: io::Error },
    #[error("the server asks for the authentication method `{method}`, which tailpost does not support")]
    #[remedy(
        "run ALTER USER {ACCOUNT} IDENTIFIED WITH caching_sha2_password (MariaDB: ed25519 or mysql_native_password)"
    )]
    AuthenticationMethod { method: String },
    #[error(
        "the server asks for the password in clear text, as it does for a token, but its certificate is not verified"
    )]
    #[remedy("set ssl-mode=verify-ca or verify-identity in the DSN, with ssl-ca")]
    ClearTextUnverified,
    #[error("cannot authenticate to the server: {reason}")]
    #[remedy("check the password")]
    Authentication { reason: String },
    #[error("the connection that writes the marks cannot log in to {address}: {reason}")]
    #[remedy(
        "run ALTER USER {ACCOUNT} IDENTIFIED WITH caching_sha2_password (MariaDB: ed25519 or mysql_native_password), \
         and check ssl-ca and ssl-cert, which OpenSSL reads for this connection"
    )]
    WriterLogin { address: String, reason: String },
    #[error(transparent)]
    #[retry]
    Password(#[from] crate::password::PasswordError),
    #[error("cannot {action}")]
    #[retry(source.is_transient())]
    Server {
        action: &'static str,
        source: Box<MysqlServerError>,
    },
    #[error("cannot {action}")]
    #[retry]
    Io { action: &'static str, source: io::Error },
    #[error("the server closed the connection")]
    #[retry]
    Closed,
    #[error("the server was silent for {} s", silence.as_secs())]
    #[retry]
    Silent { silence: Duration },
    #[error("the server sent data that does not follow the MySQL protocol: expected {expected}")]
    Malformed { expected: &'static str },
}

impl MysqlClientError {
    pub fn names_address(&self) -> bool {
        matches!(
            self,
            Self::ConnectTimeout { .. }
                | Self::Connect { .. }
                | Self::TlsRefused { .. }
                | Self::ClearText { .. }
                | Self::Tls { .. }
        )
    }

    pub fn from_server_error(action: &'static str, source: MysqlServerError) -> Self {
        Self::Server {
            action,
            source: Box::new(source),
        }
    }

    /// For a lock that the server has reported only as a warning.
    pub fn lock_timeout(action: &'static str) -> Self {
        let (state, message) = ("HY000".to_owned(), "a table is locked".to_owned());
        Self::from_server_error(
            action,
            MysqlServerError {
                code: super::ER_LOCK_WAIT_TIMEOUT,
                state,
                message,
            },
        )
    }

    /// Whether a login, a right or a certificate has failed.
    pub fn is_auth_or_tls_failure(&self) -> bool {
        match self {
            Self::TlsSetup(_)
            | Self::TlsRefused { .. }
            | Self::ClearText { .. }
            | Self::AuthenticationMethod { .. }
            | Self::ClearTextUnverified
            | Self::Authentication { .. }
            | Self::WriterLogin { .. }
            | Self::Password(_) => true,
            Self::Tls { source, .. } => is_tls_protocol_error(source),
            Self::Server { source, .. } => matches!(
                source.code,
                1044 | 1045 | 1129 | 1130 | 1142 | 1143 | 1227 | 1698 | 1820 | 1862 | 3118 | 3159 | 3955 | 4150 | 4151
            ),
            _ => false,
        }
    }
}
