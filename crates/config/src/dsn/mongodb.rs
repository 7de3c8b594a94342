//! Reads the parts of a MongoDB connection string that tailpost needs. The driver reads the whole string when it connects.

use std::fmt;

use secrecy::SecretString;

use super::syntax::parse_url_settings;
use super::{DsnError, require_readable_file};
use crate::PasswordSource;

const SCHEMES: [&str; 2] = ["mongodb://", "mongodb+srv://"];

#[derive(Debug, Clone)]
pub struct MongodbDsn {
    pub url: SecretString,
    pub user: Option<String>,
    pub(crate) has_password: bool,
    /// The hosts with their ports, as they are written.
    pub servers: String,
    pub database: Option<String>,
    pub auth: Option<PasswordSource>,
    /// `None` unless `uuidRepresentation` names one.
    pub legacy_uuids: Option<LegacyUuids>,
}

/// The order in which an old driver stores the bytes of a UUID, as binary subtype 3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LegacyUuids {
    Java,
    Csharp,
    Python,
}

impl MongodbDsn {
    pub(crate) const EXPECTED: &str = "a URL (`mongodb://user:password@host:27017/database` or `mongodb+srv://…`)";

    pub(crate) fn strip_scheme(text: &str) -> Option<&str> {
        SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme))
    }

    pub fn parse(text: &str) -> Result<Self, Vec<DsnError>> {
        Self::parse_url(text.trim()).map_err(|error| vec![error])
    }

    fn parse_url(text: &str) -> Result<Self, DsnError> {
        let rest = Self::strip_scheme(text).ok_or(DsnError::Scheme {
            expected: "`mongodb://` or `mongodb+srv://`",
        })?;
        let settings = parse_url_settings(rest, Self::EXPECTED)?;
        let value = |name: &str| {
            let found = settings
                .iter()
                .find(|setting| setting.name.eq_ignore_ascii_case(name))?;
            Some(String::from_utf8_lossy(&found.value).into_owned())
        };
        // The driver's errors quote hosts and options, so those must not be pieces of a password.
        let (login, place) = rest.split_once('@').unwrap_or(("", rest));
        let are_ports_numbers = |ports: String| {
            ports
                .split(',')
                .all(|port| port.is_empty() || port.parse::<u16>().is_ok())
        };
        if login.contains(['/', '?']) || login.matches(':').count() > 1 || !value("port").is_none_or(are_ports_numbers)
        {
            return Err(DsnError::Unencoded {
                part: "part before the host",
            });
        }
        value("host").ok_or(DsnError::NoHost {
            socket: "a socket's percent-encoded path",
        })?;
        for option in ["tlsCAFile", "tlsCertificateKeyFile"] {
            value(option)
                .map(|path| require_readable_file(option, &path))
                .transpose()?;
        }
        Ok(Self {
            url: text.into(),
            user: value("user"),
            has_password: value("password").is_some(),
            servers: place.split(['/', '?']).next().unwrap_or_default().to_owned(),
            database: value("dbname"),
            auth: None,
            legacy_uuids: match value("uuidRepresentation").map(|name| name.to_lowercase()).as_deref() {
                Some("javalegacy") => Some(LegacyUuids::Java),
                Some("csharplegacy") => Some(LegacyUuids::Csharp),
                Some("pythonlegacy") => Some(LegacyUuids::Python),
                _ => None,
            },
        })
    }
}

/// Leaves out the password and the options.
impl fmt::Display for MongodbDsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let database = self.database.as_deref().unwrap_or_default();
        write!(f, "mongodb://{user}{}/{database}", self.servers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_password_and_a_badly_encoded_one_is_refused() {
        for (text, shown) in [
            (
                "mongodb://u:s%40cret@a:1,b/shop?replicaSet=rs\n",
                "mongodb://u@a:1,b/shop",
            ),
            ("mongodb+srv://u:secret@c.example/?appName=x", "mongodb://u@c.example/"),
            ("mongodb://[::1]:27017", "mongodb://[::1]:27017/"),
        ] {
            let dsn = MongodbDsn::parse(text).unwrap();
            assert_eq!(dsn.to_string(), shown);
            assert!(!format!("{dsn:?}").contains("cret@"));
        }
        for password in ["se/cret", "se@cret", "se:cret", "se?a=cret", "1/se?a=cret", "se%cret"] {
            let errors = MongodbDsn::parse(&format!("mongodb://u:{password}@h/shop")).unwrap_err();
            assert!(!errors[0].to_string().contains("cret"), "{password}");
        }
        for text in [
            "mongodb://",
            "mongo://h",
            "mongodb://h:port",
            "mongodb://h/?tlsCAFile=/missing.pem",
        ] {
            assert!(MongodbDsn::parse(text).is_err(), "{text}");
        }
    }
}
