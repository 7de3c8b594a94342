//! Reads libpq's environment variables for TLS. The DSN's own options win.

use std::path::Path;

use super::PostgresDsnBuilder;
use crate::Environment;
use crate::dsn::DsnError;
use crate::pipeline::SslMode;

/// The variables that can make a connection stricter, with their options. The mode comes first, because it decides about
/// the others.
const VARIABLES: [(&str, &str); 13] = [
    ("PGSSLMODE", "sslmode"),
    ("PGREQUIRESSL", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGREQUIREPEER", "requirepeer"),
];

impl PostgresDsnBuilder {
    pub(super) fn apply_variables(&mut self, environment: &(impl Environment + ?Sized)) {
        let prefers_system_roots = self.mode == Some(SslMode::VerifyFull);
        for (variable, option) in VARIABLES {
            // libpq's own file has the CA, except that a DSN's `verify-full` means the system's CAs.
            let default = || {
                let is_needed = option == "sslrootcert" && !prefers_system_roots && self.is_verified();
                let home = environment.libpq_variable("HOME").filter(|_| is_needed)?;
                Some(home + "/.postgresql/root.crt").filter(|path| Path::new(path).exists())
            };
            let value = environment
                .libpq_variable(variable)
                .or_else(default)
                .unwrap_or_default();
            let value = match (variable, &*value) {
                ("PGREQUIRESSL", "1") => "require",
                (_, "")
                | ("PGREQUIRESSL", _)
                | ("PGSSLCERTMODE", "allow")
                | ("PGSSLMINPROTOCOLVERSION", "TLSv1" | "TLSv1.1" | "TLSv1.2") => continue,
                (_, value) => value,
            };
            if self.takes_variable(option, value) {
                self.given.push(option);
                if let Err(error) = self.set_encryption_option(option, value) {
                    let cause = Box::new(error);
                    self.errors.push(DsnError::Variable { variable, cause });
                }
            }
        }
    }

    fn is_verified(&self) -> bool {
        matches!(self.mode, Some(SslMode::VerifyCa | SslMode::VerifyFull))
    }

    fn takes_variable(&self, option: &str, value: &str) -> bool {
        match option {
            _ if self.given.contains(&option) => false,
            "sslmode" => self.mode.is_none(),
            _ if option.starts_with("ssl") && self.mode == Some(SslMode::Disable) => false,
            // libpq ignores a missing file, unless it must verify the server with it.
            "sslrootcert" if self.is_verified() || value == "system" => true,
            "sslrootcert" | "sslcert" | "sslkey" => Path::new(value).exists(),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{PostgresDsn, SslMode};

    fn mode(options: &str, variables: &str) -> Result<SslMode, String> {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let variables = BTreeMap::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let dsn = PostgresDsn::parse_with_variables(&format!("host=h {options}"), &variables);
        dsn.map(|dsn| dsn.ssl.mode).map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn variables_give_the_options_that_the_dsn_lacks() {
        for (options, variables, expected) in [
            ("", "PGSSLMODE=", SslMode::Unstated),
            ("", "PGSSLMODE=require", SslMode::Require),
            ("", "PGREQUIRESSL=1", SslMode::Require),
            ("", "PGREQUIRESSL=1 PGSSLMODE=disable", SslMode::Disable),
            ("", "PGSSLROOTCERT=system", SslMode::VerifyFull),
            ("sslmode=require", "PGSSLROOTCERT=Cargo.toml", SslMode::VerifyCa),
            ("sslmode=require", "PGSSLROOTCERT=/missing.crt", SslMode::Require),
            ("ssl=true", "PGSSLMODE=disable", SslMode::Require),
            ("sslmode=disable", "PGSSLMODE=require PGSSLCRL=a.crl", SslMode::Disable),
            (
                "",
                "PGSSLMINPROTOCOLVERSION=TLSv1.2 PGSSLCOMPRESSION=0",
                SslMode::Unstated,
            ),
        ] {
            assert_eq!(mode(options, variables), Ok(expected), "{options} {variables}");
        }
    }

    #[test]
    fn a_variable_that_cannot_be_honoured_is_refused_by_name() {
        for variable in [
            "PGSSLMODE=requir",
            "PGSSLROOTCERT=/missing.crt",
            "PGSSLCRL=a.crl",
            "PGGSSENCMODE=require",
            "PGSSLMINPROTOCOLVERSION=TLSv1.3",
        ] {
            let error = mode("", &format!("PGSSLMODE=verify-full {variable}")).unwrap_err();
            assert!(error.contains(variable.split('=').next().unwrap()), "{error}");
        }
    }

    #[test]
    fn verify_ca_and_a_mode_from_the_variable_take_the_ca_from_the_file_of_libpq() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".postgresql")).unwrap();
        std::fs::write(home.path().join(".postgresql/root.crt"), "").unwrap();
        let variables = [("PGSSLMODE", "verify-full"), ("HOME", home.path().to_str().unwrap())];
        let variables = BTreeMap::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for (dsn, expected) in [
            ("host=h", true),
            ("host=h sslmode=verify-ca", true),
            ("host=h sslmode=verify-full", false),
        ] {
            let ssl = PostgresDsn::parse_with_variables(dsn, &variables).unwrap().ssl;
            assert_eq!(format!("{ssl:?}").contains("root.crt"), expected, "{dsn}");
        }
    }
}
