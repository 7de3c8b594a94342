//! Data source names of MySQL and MariaDB: a URL, with the options of the mysql client.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use secrecy::SecretString;

use super::syntax::{DsnRedactionCutoff, DsnSetting, format_url_host, parse_url_settings, percent_encode};
use super::{DsnError, frameworks, parse_keyword, require_non_empty, require_readable_file, rewrites};
use crate::error::suggest::closest_match;
use crate::pipeline::{SslMode, TlsSettings};

const SHAPE: &str = "a URL (`mysql://user:password@host:3306/database`)";
const DEFAULT_PORT: u16 = 3306;
/// The only host name that a URL may have together with the option `socket`.
const LOCAL: &str = "localhost";

/// A parsed MySQL DSN. Debug and Display leave out the password.
#[derive(Clone)]
pub struct MysqlDsn {
    pub user: String,
    /// `None` if the account has no password.
    pub password: Option<SecretString>,
    /// The key `auth` beside the DSN.
    pub auth: Option<crate::PasswordSource>,
    /// The servers to try; never empty. Several servers replicate from one another, and the first writable server is
    /// used.
    pub hosts: Vec<MysqlHost>,
    pub database: Option<String>,
    /// `None` selects tailpost's default timeout.
    pub connect_timeout: Option<Duration>,
    /// The TLS mode and the certificate files.
    pub ssl: TlsSettings,
}

/// The address of one MySQL server.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MysqlHost {
    Tcp {
        /// A host name or an IP address.
        name: String,
        port: u16,
    },
    /// The path of a unix socket. TLS is not used on a unix socket.
    Socket(PathBuf),
}

impl fmt::Display for MysqlHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { name, port } if name.contains(':') => write!(f, "[{name}]:{port}"),
            Self::Tcp { name, port } => write!(f, "{name}:{port}"),
            Self::Socket(path) => path.display().fmt(f),
        }
    }
}

const OPTIONS: [&str; 8] = [
    "user",
    "password",
    "ssl-mode",
    "ssl-ca",
    "ssl-cert",
    "ssl-key",
    "connect-timeout",
    "socket",
];

/// Option names of other MySQL clients, grouped under the advice on what to write instead.
const FOREIGN: [(&str, &[&str]); 5] = [
    (
        "use `ssl-mode` instead: disabled, preferred, required, verify-ca or verify-identity",
        &[
            "require_ssl",
            "verify_ca",
            "verify_identity",
            "built_in_roots",
            "useSSL",
            "requireSSL",
            "verifyServerCertificate",
            "ssl-verify-server-cert",
            "ssl",
            "tls",
        ],
    ),
    (
        "use `ssl-ca` with a PEM file of CA certificates",
        &["trustCertificateKeyStoreUrl", "serverSslCert", "ssl-capath"],
    ),
    (
        "use `ssl-cert` and `ssl-key` with PEM files",
        &["clientCertificateKeyStoreUrl", "keyStore"],
    ),
    ("use `connect-timeout`, in seconds", &["connectTimeout", "timeout"]),
    (
        "write it before the options: `mysql://user:password@host:3306/database`",
        &["host", "port", "database", "dbname"],
    ),
];

/// Options of other clients that tailpost does not support. They are refused rather than ignored, because some affect
/// security.
const UNSUPPORTED: [&str; 27] = [
    // Options of the mysql client.
    "ssl-cipher",
    "ssl-crl",
    "ssl-crlpath",
    "ssl-fips-mode",
    "tls-version",
    "tls-ciphersuites",
    "default-auth",
    "get-server-public-key",
    "server-public-key-path",
    "compression",
    "default-character-set",
    // Options of mysql_async.
    "prefer_socket",
    "pool_min",
    "pool_max",
    "inactive_connection_ttl",
    "ttl_check_interval",
    "conn_ttl",
    "abs_conn_ttl",
    "abs_conn_ttl_jitter",
    "tcp_nodelay",
    "max_allowed_packet",
    "wait_timeout",
    "stmt_cache_size",
    "secure_auth",
    "client_found_rows",
    "enable_cleartext_plugin",
    "reset_connection",
];

impl MysqlDsn {
    /// Parses a DSN, and checks that the files it names can be opened.
    ///
    /// Option names may use `-` or `_` between words. `ssl-mode` defaults to `preferred`, as in the mysql client, or to
    /// `verify-ca` if `ssl-ca` is given. A host that begins with `/` is the path of a unix socket, like the option
    /// `socket`. `localhost` without `socket` means TCP.
    ///
    /// # Errors
    /// Returns all mistakes in the DSN, not only the first.
    pub fn parse(text: &str) -> Result<Self, Vec<DsnError>> {
        let text = &rewrites::normalize_jdbc_url(text);
        let rest = frameworks::MYSQL.strip_scheme(text).ok_or_else(|| {
            if text.contains("://") {
                vec![DsnError::Scheme {
                    expected: "`mysql://` or `mariadb://`",
                }]
            } else {
                vec![rewrites::error_if_dotnet_syntax(text).unwrap_or(DsnError::Shape { expected: SHAPE })]
            }
        })?;
        let mut settings = parse_url_settings(rest, SHAPE).map_err(|err| vec![err])?;
        let mut builder = MysqlDsnBuilder {
            showable: DsnRedactionCutoff::from_settings(&settings),
            ..Default::default()
        };
        rewrites::translate_foreign_mysql_options(&mut settings);
        for setting in frameworks::MYSQL.to_native_settings(settings) {
            if let Err(error) = builder.apply_setting(setting) {
                builder.errors.push(error);
            }
        }
        builder.build()
    }
}

impl fmt::Display for MysqlDsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "mysql://{}@", percent_encode(&self.user))?;
        for (index, host) in self.hosts.iter().enumerate() {
            f.write_str(if index > 0 { "," } else { "" })?;
            match host {
                MysqlHost::Socket(path) => f.write_str(&percent_encode(&path.to_string_lossy()))?,
                MysqlHost::Tcp { name, port } => write!(f, "{}:{port}", format_url_host(name))?,
            }
        }
        match &self.database {
            Some(database) => write!(f, "/{}", percent_encode(database)),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for MysqlDsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MysqlDsn")
            .field("url", &self.to_string())
            .field("ssl", &self.ssl)
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct MysqlDsnBuilder {
    showable: DsnRedactionCutoff,
    given: Vec<&'static str>,
    errors: Vec<DsnError>,
    user: Option<String>,
    password: Option<SecretString>,
    hosts: Vec<String>,
    ports: Vec<u16>,
    socket: Option<PathBuf>,
    database: Option<String>,
    connect_timeout: Option<Duration>,
    mode: Option<SslMode>,
    root_cert: Option<PathBuf>,
    client_cert: Option<PathBuf>,
    client_key: Option<PathBuf>,
}

impl MysqlDsnBuilder {
    fn apply_setting(&mut self, setting: DsnSetting) -> Result<(), DsnError> {
        let option = if setting.number == 0 {
            option_for_url_part(&setting.name)
        } else {
            look_up_query_option(&setting, self.showable)
        }?;
        if self.given.contains(&option) {
            return Err(DsnError::Repeated { option });
        }
        self.given.push(option);
        if setting.value.contains(&0) {
            return Err(DsnError::Zero { server: "MySQL" });
        }
        let value = String::from_utf8(setting.value).map_err(|_| DsnError::Value {
            option,
            expected: "UTF-8 text",
            suggestion: None,
        })?;
        self.set_option(option, value)
    }

    fn set_option(&mut self, option: &'static str, value: String) -> Result<(), DsnError> {
        let wrong = |expected| DsnError::Value {
            option,
            expected,
            suggestion: None,
        };
        match option {
            "user" => self.user = Some(value),
            "password" => self.password = Some(value.into()),
            "host" if value.starts_with('/') && !value.contains(',') => self.socket = Some(value.into()),
            "host" => {
                let hosts: Vec<String> = value.split(',').map(str::to_owned).collect();
                if hosts.iter().any(|host| host.is_empty() || host.starts_with('/')) {
                    return Err(wrong("a name or an address between two commas"));
                }
                self.hosts = hosts;
            }
            "port" => {
                let port = |text: &str| match text {
                    "" => Some(DEFAULT_PORT),
                    text => text.parse().ok().filter(|&port| port > 0),
                };
                let ports: Option<Vec<u16>> = value.split(',').map(port).collect();
                self.ports = ports.ok_or_else(|| wrong("a port number from 1 to 65535"))?;
            }
            "database" => self.database = Some(value),
            "connect-timeout" => {
                let seconds: u32 = value.parse().unwrap_or(0);
                if seconds == 0 {
                    return Err(wrong("whole seconds, 1 or more"));
                }
                self.connect_timeout = Some(Duration::from_secs(seconds.into()));
            }
            "socket" if !value.starts_with('/') => return Err(wrong("a path that begins with `/`")),
            "socket" if self.socket.is_some() => return Err(DsnError::HostAndSocket),
            "socket" => self.socket = Some(value.into()),
            "ssl-mode" => self.mode = Some(parse_ssl_mode(option, &value)?),
            "ssl-ca" => self.root_cert = Some(require_readable_file(option, require_non_empty(option, &value)?)?),
            "ssl-cert" => self.client_cert = Some(require_readable_file(option, require_non_empty(option, &value)?)?),
            "ssl-key" => self.client_key = Some(require_readable_file(option, require_non_empty(option, &value)?)?),
            _ => return Err(DsnError::Unsupported { option }),
        }
        Ok(())
    }

    fn build(mut self) -> Result<MysqlDsn, Vec<DsnError>> {
        let given = |option: &str| self.given.contains(&option);
        for (present, missing) in [("ssl-cert", "ssl-key"), ("ssl-key", "ssl-cert")] {
            if given(present) && !given(missing) {
                self.errors.push(DsnError::Pair { present, missing });
            }
        }
        if !given("user") {
            self.errors.push(DsnError::NoUser);
        }
        if !given("host") && !given("socket") {
            self.errors.push(DsnError::NoHost {
                socket: "the path of a unix socket",
            });
        }
        if self.socket.is_some() && self.hosts.iter().any(|host| host != LOCAL) {
            self.errors.push(DsnError::HostAndSocket);
        }
        let mode = match self.mode {
            Some(mode) => mode,
            None if given("ssl-ca") => SslMode::VerifyCa,
            None => SslMode::Unstated,
        };
        // An invalid `ssl-mode` is already an error, so do not report conflicts with it.
        if self.mode.is_some() || !given("ssl-mode") {
            self.errors
                .extend(find_tls_conflict(mode, self.socket.is_some(), given));
        }
        match self.user {
            Some(user) if self.errors.is_empty() => Ok(MysqlDsn {
                user,
                password: self.password,
                auth: None,
                hosts: build_hosts(self.hosts, self.ports, self.socket),
                database: self.database,
                connect_timeout: self.connect_timeout,
                ssl: TlsSettings {
                    mode,
                    root_cert: self.root_cert,
                    client_cert: self.client_cert,
                    client_key: self.client_key,
                },
            }),
            _ => Err(self.errors),
        }
    }
}

/// Pairs host names with ports. A URL has either one port per host or no ports.
fn build_hosts(names: Vec<String>, ports: Vec<u16>, socket: Option<PathBuf>) -> Vec<MysqlHost> {
    if let Some(path) = socket {
        return vec![MysqlHost::Socket(path)];
    }
    let ports = ports.into_iter().chain(std::iter::repeat(DEFAULT_PORT));
    let hosts = names.into_iter().zip(ports);
    hosts.map(|(name, port)| MysqlHost::Tcp { name, port }).collect()
}

/// Finds a setting that cannot work with this TLS mode, or that would look more secure than it is.
fn find_tls_conflict(mode: SslMode, over_socket: bool, given: impl Fn(&str) -> bool) -> Option<DsnError> {
    let word = mode.as_mysql_str();
    let verifies = matches!(mode, SslMode::VerifyCa | SslMode::VerifyFull);
    if over_socket && (verifies || mode == SslMode::Require) {
        Some(DsnError::SocketTls { mode: word })
    } else if given("ssl-ca") && !verifies {
        Some(DsnError::NoEffect {
            option: "ssl-ca",
            mode: word,
            expected: "verify-ca or verify-identity",
        })
    } else if given("ssl-cert") && mode == SslMode::Disable {
        Some(DsnError::NoEffect {
            option: "ssl-cert",
            mode: word,
            expected: "preferred, required, verify-ca or verify-identity",
        })
    } else if mode == SslMode::VerifyCa && !given("ssl-ca") {
        Some(DsnError::WeakSystemRoots {
            given: "ssl-mode=verify-ca",
            needed: "ssl-ca",
        })
    } else {
        None
    }
}

/// The option name for a fixed part of a URL, such as the user or the host.
fn option_for_url_part(name: &str) -> Result<&'static str, DsnError> {
    match name {
        "user" => Ok("user"),
        "password" => Ok("password"),
        "host" => Ok("host"),
        "port" => Ok("port"),
        "dbname" => Ok("database"),
        _ => Err(DsnError::Shape { expected: SHAPE }),
    }
}

/// Looks up an option from the URL's query string.
fn look_up_query_option(setting: &DsnSetting, showable: DsnRedactionCutoff) -> Result<&'static str, DsnError> {
    let name = setting.name.replace('_', "-");
    if let Some(option) = OPTIONS.into_iter().find(|option| *option == name) {
        return Ok(option);
    }
    let is_meant = |option: &&str| option.replace('_', "-").eq_ignore_ascii_case(&name);
    for (remedy, options) in FOREIGN {
        if let Some(option) = options.iter().copied().find(is_meant) {
            return Err(DsnError::Foreign { option, remedy });
        }
    }
    Err(match UNSUPPORTED.into_iter().find(is_meant) {
        Some(option) => DsnError::Unsupported { option },
        None => DsnError::UnknownOption {
            number: setting.number,
            name: showable.name_if_safe_to_show(setting),
            suggestion: closest_match(&name, OPTIONS),
        },
    })
}

fn parse_ssl_mode(option: &'static str, value: &str) -> Result<SslMode, DsnError> {
    const EXPECTED: &str = "disabled, preferred, required, verify-ca or verify-identity";
    let modes = [
        SslMode::Disable,
        SslMode::Prefer,
        SslMode::Require,
        SslMode::VerifyCa,
        SslMode::VerifyFull,
    ];
    let value = value.to_ascii_lowercase().replace('_', "-");
    // If the value is PostgreSQL's name for a mode, suggest MySQL's name.
    if let Some(mode) = modes
        .into_iter()
        .find(|mode| mode.as_str() == value && mode.as_mysql_str() != value)
    {
        return Err(DsnError::Value {
            option,
            expected: EXPECTED,
            suggestion: Some(mode.as_mysql_str()),
        });
    }
    parse_keyword(option, &value, &modes.map(|mode| (mode.as_mysql_str(), mode)), EXPECTED)
}

#[cfg(test)]
mod tests;
