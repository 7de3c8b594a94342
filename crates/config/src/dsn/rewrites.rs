//! Rewrites the parts of other clients' connection strings for which a table of names is not enough.

use super::DsnError;
use super::syntax::DsnSetting;

/// Gives a JDBC URL the syntax of libpq's URLs. Any other text is unchanged.
pub(super) fn normalize_jdbc_url(text: &str) -> String {
    let Some((place, query)) = text.split_once('?').filter(|_| text.starts_with("jdbc:")) else {
        return text.to_owned();
    };
    // Without a `/` before the options, an `@` in their values would end a login.
    let has_options = query.split('@').next().is_some_and(|start| start.contains('='));
    let slash = if has_options && place.matches('/').count() == 2 {
        "/"
    } else {
        ""
    };
    let options: Vec<_> = query
        .split('&')
        .map(|option| match option {
            "ssl" => "ssl=true".to_owned(),
            _ if text.starts_with("jdbc:postgresql:") => option.replace('+', "%20"),
            _ => option.to_owned(),
        })
        .collect();
    format!("{place}{slash}?{}", options.join("&"))
}

/// The error for a connection string of .NET, such as `Host=db;Username=app`; `None` for any other text.
pub(super) fn error_if_dotnet_syntax(text: &str) -> Option<DsnError> {
    let (key, rest) = text.split_once('=')?;
    let has_key = key.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b' ');
    (has_key && rest.split('=').next()?.contains(';')).then_some(DsnError::Dotnet)
}

pub(super) fn translate_foreign_postgres_options(settings: &mut Vec<DsnSetting>) {
    // Prisma needs a host in the URL even for a socket.
    if settings
        .iter()
        .any(|setting| setting.number > 0 && setting.name == "host" && setting.value.starts_with(b"/"))
    {
        settings.retain(|setting| setting.number > 0 || setting.name != "host");
    }
    let is_lax_factory = |setting: &DsnSetting| {
        setting.name == "sslfactory" && setting.value == b"org.postgresql.ssl.NonValidatingFactory"
    };
    let trusts_any_server = settings.iter().any(is_lax_factory);
    settings.retain(|setting| !is_lax_factory(setting));
    let is_cert_the_root = !settings
        .iter()
        .any(|setting| matches!(setting.name.as_str(), "sslkey" | "sslrootcert"));
    for setting in settings {
        let value = String::from_utf8_lossy(&setting.value);
        let (name, value) = match (setting.name.as_str(), &*value) {
            ("sslcert", path) if is_cert_the_root => ("sslrootcert", path),
            ("ssl", "true") if trusts_any_server => ("ssl", "require"),
            ("targetServerType", "master" | "preferPrimary") => ("target_session_attrs", "primary"),
            ("targetServerType", "secondary" | "slave") => ("target_session_attrs", "standby"),
            ("targetServerType", "preferSecondary" | "preferSlave") => ("target_session_attrs", "prefer-standby"),
            ("loadBalanceHosts", "true") => ("load_balance_hosts", "random"),
            ("loadBalanceHosts", "false") => ("load_balance_hosts", "disable"),
            ("gssEncMode", "allow") => ("gssencmode", "prefer"),
            ("gssEncMode", mode) => ("gssencmode", mode),
            _ => continue,
        };
        (setting.name, setting.value) = (name.to_owned(), value.into());
    }
}

pub(super) fn translate_foreign_mysql_options(settings: &mut Vec<DsnSetting>) {
    let has_key = settings.iter().any(|setting| setting.name == "sslkey");
    settings.retain_mut(|setting| {
        let value = String::from_utf8_lossy(&setting.value).into_owned();
        let (name, value) = match (setting.name.as_str(), value.to_lowercase().as_str()) {
            ("sslcert", _) if has_key => ("ssl-cert", value),
            ("sslcert", _) => ("ssl-ca", value),
            ("sslkey", _) => ("ssl-key", value),
            ("sslMode", "disable") => ("ssl-mode", "disabled".to_owned()),
            ("sslMode", "trust") => ("ssl-mode", "required".to_owned()),
            ("sslMode", "verify-full" | "verify_full") => ("ssl-mode", "verify-identity".to_owned()),
            // tailpost never uses a version below 1.2, but cannot promise a higher one.
            ("enabledTLSProtocols" | "enabledSslProtocolSuites" | "tlsVersions", versions) => {
                return !versions.contains("tlsv1.2");
            }
            ("connectTimeout", millis) => match millis.parse::<u32>() {
                Ok(0) => return false,
                Ok(millis) => ("connect-timeout", millis.div_ceil(1000).to_string()),
                Err(_) => return true,
            },
            _ => return true,
        };
        (setting.name, setting.value) = (name.to_owned(), value.into());
        true
    });
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::dsn::{DatabaseDsn, DsnError, MysqlDsn, PostgresDsn};

    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

    #[test]
    fn postgres_urls_of_other_clients_equal_their_libpq_form() {
        let parse = |text: &str| {
            let dsn = PostgresDsn::parse(&text.replace("FILE", FILE)).expect(text);
            (dsn.config, dsn.ssl.mode, dsn.ssl.root_cert)
        };
        for (other, own) in [
            ("jdbc:postgresql://h?password=a+b%2B@c", "host=h password='a b+@c'"),
            (
                "postgres://h?password=a+b&supa=x&uselibpqcompat=true",
                "host=h password=a+b",
            ),
            ("postgres://localhost?host=/run/pg", "host=/run/pg"),
            (
                "postgres://h?sslmode=require&sslcert=FILE",
                "host=h sslmode=verify-ca sslrootcert='FILE'",
            ),
            (
                "jdbc:postgresql://h/?ssl&gssEncMode=allow",
                "host=h sslmode=verify-full",
            ),
            (
                "jdbc:postgresql://h/?ssl&sslfactory=org.postgresql.ssl.NonValidatingFactory",
                "host=h sslmode=require",
            ),
            (
                "jdbc:postgresql://h/?targetServerType=master&loadBalanceHosts=true",
                "host=h target_session_attrs=primary load_balance_hosts=random",
            ),
        ] {
            assert_eq!(parse(other), parse(own), "{other}");
        }
    }

    #[test]
    fn mysql_url_options_of_other_drivers_parse_the_same_as_their_native_equivalents() {
        let parse = |text: &str| {
            let dsn = MysqlDsn::parse(&text.replace("FILE", FILE)).expect(text);
            (dsn.to_string(), dsn.connect_timeout, dsn.ssl.mode, dsn.ssl.root_cert)
        };
        for (other, own) in [
            ("jdbc:mariadb://h:3306?user=u&password=a@b", ""),
            ("jdbc:mariadb://h?user=u&sslMode=trust", "ssl-mode=required"),
            (
                "jdbc:mysql://u@h?connectTimeout=1500&enabledTLSProtocols=TLSv1.2",
                "connect-timeout=2",
            ),
            (
                r#"mysql://u@h?ssl={"rejectUnauthorized":true}"#,
                "ssl-mode=verify-identity",
            ),
            ("mysql://u@h?sslcert=FILE", "ssl-ca=FILE"),
        ] {
            assert_eq!(parse(other), parse(&format!("mysql://u@h?{own}")), "{other}");
        }
        assert!(MysqlDsn::parse("jdbc:mysql://u@h?enabledTLSProtocols=TLSv1.3").is_err());
    }

    #[test]
    fn a_dotnet_connection_string_is_refused_with_a_dotnet_specific_error() {
        for text in ["Host=h;Password=p", "User ID=u; Server=h"] {
            assert_eq!(
                DatabaseDsn::parse(text, &BTreeMap::new()).unwrap_err(),
                [DsnError::Dotnet]
            );
            assert_eq!(PostgresDsn::parse(text).unwrap_err(), [DsnError::Dotnet]);
            assert_eq!(MysqlDsn::parse(text).unwrap_err(), [DsnError::Dotnet]);
        }
    }
}
