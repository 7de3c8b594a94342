//! Data source names of PostgreSQL: a URL or key=value pairs, as libpq reads them.

mod variables;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use tailpost_core::client_cache::ClientCache;
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, LoadBalanceHosts, TargetSessionAttrs};

use super::syntax::{
    DsnRedactionCutoff, DsnSetting, format_url_host, parse_key_value_settings, parse_url_settings, percent_encode,
};
use super::{DsnError, frameworks, parse_keyword, require_non_empty, require_readable_file, rewrites};
use crate::Environment;
use crate::error::suggest::closest_match;
use crate::pipeline::{SslMode, TlsSettings};

const SHAPE: &str = "a URL (`postgres://user@host:5432/database`) or key=value pairs (`host=... user=...`)";

/// A parsed PostgreSQL DSN. Debug and Display leave out the password.
#[derive(Clone)]
pub struct PostgresDsn {
    /// All settings except certificates. Its `ssl_mode` only says whether to ask for TLS; [`TlsSettings::mode`] says what is
    /// verified.
    pub config: Config,
    /// The TLS mode and the certificate files.
    pub ssl: TlsSettings,
    /// `target_session_attrs=prefer-standby`, which `config` cannot hold.
    pub prefers_standby: bool,
    /// The application's schema, in which `tailpost init` looks first. It has no effect on a connection.
    pub schema: Option<String>,
    /// The key `auth` beside the DSN.
    pub auth: Option<crate::PasswordSource>,
    pub memory: ClientCache,
}

const OPTIONS: [&str; 25] = [
    "host",
    "hostaddr",
    "port",
    "user",
    "password",
    "dbname",
    "schema",
    "options",
    "application_name",
    "connect_timeout",
    "tcp_user_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "keepalives_retries",
    "target_session_attrs",
    "channel_binding",
    "load_balance_hosts",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "ssl",
    "gssencmode",
];

/// Options of libpq that tailpost does not support. They are refused rather than ignored, because some affect security.
const UNSUPPORTED: [&str; 18] = [
    "sslnegotiation",
    "sslpassword",
    "sslcrl",
    "sslcrldir",
    "sslsni",
    "sslcompression",
    "sslcertmode",
    "ssl_min_protocol_version",
    "ssl_max_protocol_version",
    "gssdelegation",
    "krbsrvname",
    "passfile",
    "service",
    "requirepeer",
    "require_auth",
    "client_encoding",
    "fallback_application_name",
    "replication",
];

impl PostgresDsn {
    /// Parses a DSN, and checks that the files it names can be opened.
    ///
    /// `sslmode=allow` is refused. As in libpq, `require` with an `sslrootcert` verifies
    /// the certificate authority. `sslrootcert=system` means `verify-full` with the system's root certificates.
    ///
    /// # Errors
    /// Returns all mistakes in the DSN, not only the first.
    pub fn parse(text: &str) -> Result<Self, Vec<DsnError>> {
        Self::parse_with_variables(text, &BTreeMap::new())
    }

    /// Like [`Self::parse`], but libpq's TLS variables give the options that the DSN lacks.
    pub(crate) fn parse_with_variables(
        text: &str,
        environment: &(impl Environment + ?Sized),
    ) -> Result<Self, Vec<DsnError>> {
        Self::parse_normalized(&rewrites::normalize_jdbc_url(text), environment)
            .map_err(|errors| rewrites::error_if_dotnet_syntax(text).map_or(errors, |error| vec![error]))
    }

    fn parse_normalized(text: &str, environment: &(impl Environment + ?Sized)) -> Result<Self, Vec<DsnError>> {
        let mut settings = parse_dsn_settings(text).map_err(|err| vec![err])?;
        let mut builder = PostgresDsnBuilder {
            showable: DsnRedactionCutoff::from_settings(&settings),
            is_jdbc: text.starts_with("jdbc:"),
            ..Default::default()
        };
        if frameworks::POSTGRES.strip_scheme(text).is_some() {
            rewrites::translate_foreign_postgres_options(&mut settings);
        }
        for setting in frameworks::POSTGRES.to_native_settings(settings) {
            builder.apply_setting(setting);
        }
        builder.apply_variables(environment);
        builder.build()
    }

    /// Takes the password from `PGPASSWORD`, as libpq does, unless the DSN or `auth` gives one.
    pub(crate) fn with_pgpassword_fallback(mut self, environment: &(impl Environment + ?Sized)) -> Self {
        if self.auth.is_none()
            && self.config.get_password().is_none()
            && let Some(password) = environment
                .variable("PGPASSWORD")
                .filter(|password| !password.is_empty())
        {
            self.config.password(password);
        }
        self
    }

    /// Each server as `host:port`.
    pub(crate) fn server_addresses(&self) -> Vec<String> {
        let ports = self.config.get_ports();
        let port_of = |index: usize| ports.get(index).or(ports.first()).copied().unwrap_or(5432);
        let names: Vec<String> = match self.config.get_hosts() {
            [] => self
                .config
                .get_hostaddrs()
                .iter()
                .map(|address| format_url_host(&address.to_string()))
                .collect(),
            hosts => hosts.iter().map(host_text).collect(),
        };
        let with_port = |(index, name)| format!("{name}:{}", port_of(index));
        names.into_iter().enumerate().map(with_port).collect()
    }
}

impl fmt::Display for PostgresDsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("postgres://")?;
        if let Some(user) = self.config.get_user() {
            write!(f, "{}@", percent_encode(user))?;
        }
        f.write_str(&self.server_addresses().join(","))?;
        match self.config.get_dbname() {
            Some(database) => write!(f, "/{}", percent_encode(database)),
            None => Ok(()),
        }
    }
}

fn host_text(host: &Host) -> String {
    match host {
        Host::Tcp(name) => format_url_host(name),
        #[cfg(unix)]
        Host::Unix(folder) => percent_encode(&folder.to_string_lossy()),
    }
}

impl fmt::Debug for PostgresDsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresDsn")
            .field("url", &self.to_string())
            .field("ssl", &self.ssl)
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct PostgresDsnBuilder {
    config: Config,
    showable: DsnRedactionCutoff,
    is_jdbc: bool,
    schema: Option<String>,
    given: Vec<&'static str>,
    errors: Vec<DsnError>,
    hosts: usize,
    addresses: usize,
    ports: usize,
    mode: Option<SslMode>,
    system_roots: bool,
    prefers_standby: bool,
    root_cert: Option<PathBuf>,
    client_cert: Option<PathBuf>,
    client_key: Option<PathBuf>,
}

impl PostgresDsnBuilder {
    fn apply_setting(&mut self, setting: DsnSetting) {
        let name = setting.name.as_str();
        let Some(option) = OPTIONS.into_iter().find(|option| *option == name) else {
            let error = match UNSUPPORTED.into_iter().find(|option| *option == name) {
                Some(option) => DsnError::Unsupported { option },
                None => DsnError::UnknownOption {
                    number: setting.number,
                    name: self.showable.name_if_safe_to_show(&setting),
                    suggestion: closest_match(name, OPTIONS),
                },
            };
            return self.errors.push(error);
        };
        if self.given.contains(&option) {
            return self.errors.push(DsnError::Repeated { option });
        }
        self.given.push(option);
        if setting.value.contains(&0) {
            return self.errors.push(DsnError::Zero { server: "PostgreSQL" });
        }
        if option == "password" {
            self.config.password(setting.value);
            return;
        }
        let Ok(value) = String::from_utf8(setting.value) else {
            return self.errors.push(DsnError::Value {
                option,
                expected: "UTF-8 text",
                suggestion: None,
            });
        };
        if let Err(error) = self.set_option(option, &value) {
            self.errors.push(error);
        }
    }

    /// Sets an option that selects the server or the session, and passes any other option on.
    fn set_option(&mut self, option: &'static str, value: &str) -> Result<(), DsnError> {
        let wrong = |expected| DsnError::Value {
            option,
            expected,
            suggestion: None,
        };
        match option {
            "user" => {
                self.config.user(require_non_empty(option, value)?);
            }
            "dbname" => {
                self.config.dbname(require_non_empty(option, value)?);
            }
            "schema" => self.schema = value.split(',').next().map(str::to_owned),
            "options" => {
                self.config.options(value);
            }
            "application_name" => {
                self.config.application_name(value);
            }
            "host" => {
                for host in value.split(',') {
                    self.hosts += 1;
                    self.config.host(require_non_empty(option, host)?);
                }
            }
            "hostaddr" => {
                for address in value.split(',') {
                    self.addresses += 1;
                    self.config
                        .hostaddr(address.parse().map_err(|_| wrong("IP addresses, comma separated"))?);
                }
            }
            "port" => {
                for port in value.split(',') {
                    self.ports += 1;
                    let number: u16 = if port.is_empty() {
                        5432
                    } else {
                        port.parse().unwrap_or(0)
                    };
                    if number == 0 {
                        return Err(wrong("port numbers from 1 to 65535, comma separated"));
                    }
                    self.config.port(number);
                }
            }
            "target_session_attrs" => {
                let words = [
                    ("any", TargetSessionAttrs::Any),
                    ("read-write", TargetSessionAttrs::ReadWrite),
                    ("read-only", TargetSessionAttrs::ReadOnly),
                    ("primary", TargetSessionAttrs::ReadWrite),
                    ("standby", TargetSessionAttrs::ReadOnly),
                    ("prefer-standby", TargetSessionAttrs::Any),
                ];
                self.prefers_standby = value == "prefer-standby";
                self.config.target_session_attrs(parse_keyword(
                    option,
                    value,
                    &words,
                    "any, read-write, read-only, primary, standby or prefer-standby",
                )?);
            }
            "load_balance_hosts" => {
                let words = [
                    ("disable", LoadBalanceHosts::Disable),
                    ("random", LoadBalanceHosts::Random),
                ];
                self.config
                    .load_balance_hosts(parse_keyword(option, value, &words, "disable or random")?);
            }
            _ => return self.set_tcp_option(option, value),
        }
        Ok(())
    }

    /// Sets a timeout or keepalive option, and passes any other option on.
    fn set_tcp_option(&mut self, option: &'static str, value: &str) -> Result<(), DsnError> {
        let wrong = |expected| DsnError::Value {
            option,
            expected,
            suggestion: None,
        };
        match option {
            "connect_timeout" => {
                // As in libpq, zero or a negative number sets no timeout here.
                if let Some(limit) = parse_timeout_seconds(value).ok_or_else(|| wrong("whole seconds"))? {
                    self.config.connect_timeout(limit);
                }
            }
            "tcp_user_timeout" => match value.parse::<u32>() {
                Ok(millis) => {
                    self.config.tcp_user_timeout(Duration::from_millis(millis.into()));
                }
                Err(_) => return Err(wrong("whole milliseconds")),
            },
            "keepalives" => {
                self.config
                    .keepalives(parse_keyword(option, value, &[("1", true), ("0", false)], "0 or 1")?);
            }
            "keepalives_idle" => {
                if let Some(idle) = parse_timeout_seconds(value).ok_or_else(|| wrong("whole seconds"))? {
                    self.config.keepalives_idle(idle);
                }
            }
            "keepalives_interval" => {
                if let Some(interval) = parse_timeout_seconds(value).ok_or_else(|| wrong("whole seconds"))? {
                    self.config.keepalives_interval(interval);
                }
            }
            "keepalives_count" | "keepalives_retries" => {
                let count = value.parse().map_err(|_| wrong("a whole number"))?;
                if count > 0 {
                    self.config.keepalives_retries(count);
                }
            }
            _ => return self.set_encryption_option(option, value),
        }
        Ok(())
    }

    /// Sets an option for TLS or GSSAPI.
    fn set_encryption_option(&mut self, option: &'static str, value: &str) -> Result<(), DsnError> {
        match option {
            "channel_binding" => {
                let words = [
                    ("disable", ChannelBinding::Disable),
                    ("prefer", ChannelBinding::Prefer),
                    ("require", ChannelBinding::Require),
                ];
                self.config
                    .channel_binding(parse_keyword(option, value, &words, "disable, prefer or require")?);
            }
            "sslmode" => {
                let words = [
                    ("disable", SslMode::Disable),
                    ("prefer", SslMode::Prefer),
                    ("require", SslMode::Require),
                    ("verify-ca", SslMode::VerifyCa),
                    ("verify-full", SslMode::VerifyFull),
                ];
                const EXPECTED: &str = "disable, prefer, require, verify-ca or verify-full";
                if value == "allow" {
                    return Err(DsnError::Value {
                        option,
                        expected: EXPECTED,
                        suggestion: Some("prefer"),
                    });
                }
                self.mode = Some(parse_keyword(option, value, &words, EXPECTED)?);
            }
            // `ssl=true` is JDBC's spelling, and verifies the server in a JDBC URL. `sslmode` wins over it.
            "ssl" => {
                self.mode.get_or_insert(parse_keyword(
                    option,
                    value,
                    &[(
                        "true",
                        if self.is_jdbc {
                            SslMode::VerifyFull
                        } else {
                            SslMode::Require
                        },
                    )],
                    "true; for other modes, use `sslmode`",
                )?);
            }
            "gssencmode" => parse_keyword(
                option,
                value,
                &[("disable", ()), ("prefer", ())],
                "disable or prefer: tailpost does not support GSSAPI",
            )?,
            "sslrootcert" if value == "system" => self.system_roots = true,
            "sslrootcert" => self.root_cert = Some(require_readable_file(option, value)?),
            "sslcert" => self.client_cert = Some(require_readable_file(option, value)?),
            "sslkey" => self.client_key = Some(require_readable_file(option, value)?),
            _ => return Err(DsnError::Unsupported { option }),
        }
        Ok(())
    }

    fn build(mut self) -> Result<PostgresDsn, Vec<DsnError>> {
        let given = |option: &str| self.given.contains(&option);
        for (present, missing) in [("sslcert", "sslkey"), ("sslkey", "sslcert")] {
            if given(present) && !given(missing) {
                self.errors.push(DsnError::Pair { present, missing });
            }
        }
        if given("keepalives_count") && given("keepalives_retries") {
            self.errors.push(DsnError::Repeated {
                option: "keepalives_count",
            });
        }
        if !given("host") && !given("hostaddr") {
            self.errors.push(DsnError::NoHost {
                socket: "the directory of a unix socket",
            });
        }
        let hosts = self.hosts.max(self.addresses);
        if self.hosts > 0 && self.addresses > 0 && self.hosts != self.addresses {
            self.errors.push(DsnError::Uneven {
                what: "addresses",
                hosts: self.hosts,
            });
        }
        if self.ports > 1 && hosts > 0 && self.ports != hosts {
            self.errors.push(DsnError::Uneven { what: "ports", hosts });
        }
        let mode = match self.mode {
            None if self.system_roots => SslMode::VerifyFull,
            Some(mode) if self.system_roots && mode != SslMode::VerifyFull => {
                self.errors.push(DsnError::WeakSystemRoots {
                    given: "sslrootcert=system",
                    needed: "sslmode=verify-full",
                });
                mode
            }
            Some(SslMode::VerifyCa) if !given("sslrootcert") => {
                self.errors.push(DsnError::NoRootCertificate);
                SslMode::VerifyCa
            }
            Some(SslMode::Require) if self.root_cert.is_some() => SslMode::VerifyCa,
            Some(mode) => mode,
            None => SslMode::Unstated,
        };
        if !self.errors.is_empty() {
            return Err(self.errors);
        }
        self.config.ssl_mode(match mode {
            SslMode::Disable => tokio_postgres::config::SslMode::Disable,
            SslMode::Unstated | SslMode::Prefer => tokio_postgres::config::SslMode::Prefer,
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => tokio_postgres::config::SslMode::Require,
        });
        let ssl = TlsSettings {
            mode,
            root_cert: self.root_cert,
            client_cert: self.client_cert,
            client_key: self.client_key,
        };
        Ok(PostgresDsn {
            memory: ClientCache::default(),
            config: self.config,
            ssl,
            prefers_standby: self.prefers_standby,
            schema: self.schema,
            auth: None,
        })
    }
}

/// Splits a DSN, either a URL or key=value pairs, into its settings.
fn parse_dsn_settings(text: &str) -> Result<Vec<DsnSetting>, DsnError> {
    match frameworks::POSTGRES.strip_scheme(text) {
        Some(rest) => parse_url_settings(rest, SHAPE),
        // The text is a URL with another scheme, since the key of a pair never contains a colon.
        None if text.find("://").is_some_and(|at| !text[..at].contains(['=', ' '])) => Err(DsnError::Scheme {
            expected: "`postgres://` or `postgresql://`",
        }),
        None => parse_key_value_settings(text, SHAPE),
    }
}

/// Parses a number of seconds. Returns `None` if the text is not a number, and `Some(None)` for zero or less.
fn parse_timeout_seconds(value: &str) -> Option<Option<Duration>> {
    let seconds: i32 = value.parse().ok()?;
    Some(
        u64::try_from(seconds)
            .ok()
            .filter(|&seconds| seconds > 0)
            .map(Duration::from_secs),
    )
}

#[cfg(test)]
mod tests;
