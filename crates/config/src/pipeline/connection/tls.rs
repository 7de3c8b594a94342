//! The TLS settings of a connection, and the key `tls`.

use std::path::PathBuf;

use crate::key::{ConfigKey, ConfigValueParser, constant_section, file_path, keys, mapping};

keys! {
    /// The TLS settings of a connection.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TlsSettings from TlsKeys {
        mode: SslMode = constant_section(SslMode::VerifyFull),
        /// The trusted certificate authorities.
        root_cert: Option<PathBuf> = file_path().optional().named("ca").with_documented_default("the system's certificates"),
        // It is always set together with `client_key`.
        /// The client certificate, which needs `key`.
        client_cert: Option<PathBuf> = file_path().optional().named("cert"),
        /// The client certificate's private key.
        client_key: Option<PathBuf> = file_path().optional().named("key"),
    }
}

impl TlsSettings {
    /// Verifies a server by the system's certificates.
    pub const SYSTEM: Self = Self {
        mode: SslMode::VerifyFull,
        root_cert: None,
        client_cert: None,
        client_key: None,
    };
}

/// Whether a connection uses TLS, and how strictly the server's certificate is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SslMode {
    Disable,
    /// The DSN states no mode. It is like `Prefer`, but clear text goes only to private addresses, and never after a failed
    /// handshake.
    Unstated,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl SslMode {
    pub fn requires_tls(self) -> bool {
        matches!(self, Self::Require | Self::VerifyCa | Self::VerifyFull)
    }

    /// Returns the TLS mode's name as written in a PostgreSQL DSN.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disable => "disable",
            Self::Unstated | Self::Prefer => "prefer",
            Self::Require => "require",
            Self::VerifyCa => "verify-ca",
            Self::VerifyFull => "verify-full",
        }
    }

    /// Returns the TLS mode's name as written in a MySQL DSN.
    pub fn as_mysql_str(self) -> &'static str {
        match self {
            Self::Disable => "disabled",
            Self::Unstated | Self::Prefer => "preferred",
            Self::Require => "required",
            Self::VerifyCa => "verify-ca",
            Self::VerifyFull => "verify-identity",
        }
    }
}

pub(in crate::pipeline) fn tls_files_parser() -> ConfigValueParser<TlsSettings> {
    mapping(TlsKeys::section().map_to_settings()).and_then(|reader, field, ssl| {
        if ssl.client_cert.is_some() == ssl.client_key.is_some() {
            Ok(ssl)
        } else {
            Err(reader.refuse_value(field, "only one of `cert` and `key` is set: set both or neither"))
        }
    })
}

pub(in crate::pipeline) fn define_tls_key() -> ConfigKey<TlsSettings> {
    tls_files_parser()
        .or_empty_mapping()
        .with_description("Certificate files in PEM format, for a URL that uses TLS.")
}
