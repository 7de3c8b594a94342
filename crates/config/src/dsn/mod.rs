//! Parses data source names (DSNs), which say where and how to connect. Each database has its own module.
//!
//! Errors never quote the DSN, because any piece of a malformed DSN can be part of the password. They name only known
//! options, certificate and key files, and an unknown option that cannot be a piece of the password.

mod any;
mod frameworks;
mod mongodb;
mod mysql;
mod postgres;
mod rewrites;
mod syntax;
mod unexpanded;

use std::io;
use std::path::{Path, PathBuf};

pub use any::DatabaseDsn;
pub use mongodb::{LegacyUuids, MongodbDsn};
pub use mysql::{MysqlDsn, MysqlHost};
pub use postgres::PostgresDsn;
pub use syntax::percent_encode;
use thiserror::Error;
pub use unexpanded::parse_unexpanded_settings;

use super::error::suggest::closest_match;
use super::small_file::describe_read_error;

/// A mistake in a DSN.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DsnError {
    #[error("expected {expected}")]
    Shape { expected: &'static str },
    #[error("the URL has another scheme: expected a URL that begins with {expected}")]
    Scheme { expected: &'static str },
    #[error(
        "the DSN has .NET's form `Name=value;`: expected `postgres://user:password@host:5432/database` or \
         `mysql://user:password@host:3306/database`"
    )]
    Dotnet,
    #[error("a quoted value in the DSN has no closing quote")]
    Quote,
    #[error("the {part} contains a % that is not valid percent-encoding: write %25 for a literal %")]
    Percent { part: &'static str },
    #[error(
        "the {part} contains an unencoded `@`, `:` or `/`: percent-encode the password's special characters (@ is \
         %40, : is %3A, / is %2F)"
    )]
    Unencoded { part: &'static str },
    #[error("the DSN contains a zero byte, which {server} does not accept")]
    Zero { server: &'static str },
    #[error("option number {number} of the DSN is not known{}", unknown_option_advice(name.as_deref(), *.suggestion))]
    UnknownOption {
        number: usize,
        /// `None` if the name may be a piece of the password.
        name: Option<String>,
        suggestion: Option<&'static str>,
    },
    #[error("option `{option}` is not supported: remove it")]
    Unsupported { option: &'static str },
    #[error("the environment variable {variable} cannot be used, because it sets an option of the DSN: {cause}")]
    Variable { variable: &'static str, cause: Box<Self> },
    #[error("option `{option}` belongs to another MySQL client: {remedy}")]
    Foreign { option: &'static str, remedy: &'static str },
    #[error("option `{option}`: expected {expected}{}", format_did_you_mean(*.suggestion))]
    Value {
        option: &'static str,
        expected: &'static str,
        suggestion: Option<&'static str>,
    },
    #[error("option `{option}` is given more than once")]
    Repeated { option: &'static str },
    #[error("expected a host: a name, an address, or {socket}")]
    NoHost { socket: &'static str },
    #[error("expected a user before the host (`mysql://user:password@host`)")]
    NoUser,
    #[error("the DSN has both `socket` and a host: remove one of them, or use `localhost` as the host")]
    HostAndSocket,
    #[error(
        "the number of {what} does not match the {hosts} hosts: give one for each host (a single port also applies to \
         all hosts)"
    )]
    Uneven { what: &'static str, hosts: usize },
    #[error("the file of `{option}` cannot be read: {}{}", describe_read_error(*.kind), path.as_ref().map(|path| format!(" (`{path}`)")).unwrap_or_default())]
    File {
        option: &'static str,
        kind: io::ErrorKind,
        /// `None` if the value does not look like the name of a certificate or key file.
        path: Option<String>,
    },
    #[error("`{present}` without `{missing}`: set both or neither")]
    Pair {
        present: &'static str,
        missing: &'static str,
    },
    #[error("`{given}` needs `{needed}`: otherwise any server with a publicly trusted certificate would be accepted")]
    WeakSystemRoots { given: &'static str, needed: &'static str },
    #[error(
        "`sslmode=verify-ca` needs `sslrootcert` or the file ~/.postgresql/root.crt: otherwise any server with a publicly \
         trusted certificate would be accepted. For a public CA, use `sslmode=verify-full`"
    )]
    NoRootCertificate,
    #[error("`{option}` has no effect with `ssl-mode={mode}`: expected {expected}")]
    NoEffect {
        option: &'static str,
        mode: &'static str,
        expected: &'static str,
    },
    #[error("`ssl-mode={mode}` cannot be used over a unix socket, which has no TLS: expected disabled or preferred")]
    SocketTls { mode: &'static str },
}

impl DsnError {
    pub(crate) fn is_about_file(&self) -> bool {
        match self {
            Self::Variable { cause, .. } => cause.is_about_file(),
            error => matches!(error, Self::File { .. } | Self::NoRootCertificate),
        }
    }
}

fn format_did_you_mean(word: Option<&str>) -> String {
    word.map_or_else(String::new, |word| format!("; did you mean `{word}`?"))
}

fn unknown_option_advice(name: Option<&str>, suggestion: Option<&str>) -> String {
    match (name, suggestion) {
        (_, Some(_)) => format_did_you_mean(suggestion),
        (Some(name), None) => format!(": remove `{name}`"),
        (None, None) => ": remove it".to_owned(),
    }
}

fn require_non_empty<'v>(option: &'static str, value: &'v str) -> Result<&'v str, DsnError> {
    let wrong = DsnError::Value {
        option,
        expected: "a value that is not empty",
        suggestion: None,
    };
    if value.is_empty() { Err(wrong) } else { Ok(value) }
}

fn parse_keyword<T: Copy>(
    option: &'static str,
    value: &str,
    words: &[(&'static str, T)],
    expected: &'static str,
) -> Result<T, DsnError> {
    words
        .iter()
        .find(|(word, _)| *word == value)
        .map(|(_, meaning)| *meaning)
        .ok_or_else(|| {
            let suggestion = closest_match(value, words.iter().map(|(word, _)| *word));
            DsnError::Value {
                option,
                expected,
                suggestion,
            }
        })
}

fn require_readable_file(option: &'static str, value: &str) -> Result<PathBuf, DsnError> {
    // The value may be a pasted key, or may have swallowed the password after a missing separator.
    let is_file_name = value.contains(['/', '.', '\\'])
        && value.len() <= 150
        && !value.contains(['=', '@', '\n'])
        && !value.contains("-----");
    let failed = |kind| DsnError::File {
        option,
        kind,
        path: is_file_name.then(|| value.to_owned()),
    };
    let path = Path::new(value);
    let metadata = std::fs::File::open(path)
        .and_then(|file| file.metadata())
        .map_err(|err| failed(err.kind()))?;
    if metadata.is_dir() {
        Err(failed(io::ErrorKind::IsADirectory))
    } else {
        Ok(path.to_owned())
    }
}
