//! Translates the connection strings of Prisma, JDBC, SQLAlchemy, Rails and Django into tailpost's own options.
//!
//! An option that only tunes the other client is dropped. An option that affects security is translated, or left for the
//! parser to refuse.

use super::syntax::DsnSetting;
use crate::error::suggest::lowercase_alphanumerics;

/// The spellings of other clients for one database. Option names are in lower case, without `_` and `-`.
pub(super) struct ForeignDsnSpellings {
    schemes: &'static [&'static str],
    /// Names that are separated by spaces.
    dropped: &'static str,
    /// Each name with tailpost's name for the same option.
    renamed: &'static [(&'static str, &'static str)],
    tls_option: &'static str,
    /// The values of `tls_option` from weak to strict, each with the `name=value` pairs that ask for it.
    tls_modes: [(&'static str, &'static str); 5],
}

/// Options for pools, statement caches and the timeouts of queries, which the clients of both databases have.
const DROPPED: &str = "connectionlimit pooltimeout sockettimeout statementcachesize maxconnectionlifetime \
    maxidleconnectionlifetime pool maxconnections checkouttimeout idletimeout reapingfrequency preparedstatements \
    statementlimit advisorylocks reconnect encoding charset characterencoding useunicode timezone servertimezone \
    serverversion connmaxage connhealthchecks atomicrequests tcpkeepalive";

pub(super) const POSTGRES: ForeignDsnSpellings = ForeignDsnSpellings {
    schemes: &["postgres", "postgresql", "postgis", "pgsql"],
    dropped: "pgbouncer timeout minmessages preparethreshold preparedstatementcachequeries preparedstatementcachesize \
        rewritebatchedinserts stringtype defaultrowfetchsize logintimeout loggerlevel autosave binarytransfer \
        preferquerymode assumeminserverversion poolmaxconns poolminconns uselibpqcompat supa",
    renamed: &[
        ("currentschema", "schema"),
        ("searchpath", "schema"),
        ("schemasearchpath", "schema"),
        ("applicationname", "application_name"),
        ("connecttimeout", "connect_timeout"),
        ("channelbinding", "channel_binding"),
        ("targetservertype", "target_session_attrs"),
    ],
    tls_option: "sslmode",
    tls_modes: [
        ("disable", "ssl=false ssl=disable"),
        ("prefer", "ssl=prefer sslaccept=acceptinvalidcerts"),
        ("require", "ssl=require sslmode=noverify ssl=rejectunauthorizedfalse"),
        ("verify-ca", "ssl=verifyca"),
        (
            "verify-full",
            "ssl=verifyfull ssl=rejectunauthorizedtrue sslaccept=strict",
        ),
    ],
};

pub(super) const MYSQL: ForeignDsnSpellings = ForeignDsnSpellings {
    schemes: &["mysql", "mariadb", "mysql2", "trilogy"],
    dropped: "schema collation connectioncollation charactersetresults connectiontimezone allowpublickeyretrieval \
        autoreconnect zerodatetimebehavior tinyint1isbit rewritebatchedstatements uselegacydatetimecode \
        usejdbccomplianttimezoneshift createdatabaseifnotexist allowmultiqueries cacheprepstmts useserverprepstmts \
        prepstmtcachesize prepstmtcachesqllimit permitmysqlscheme parsetime loc readtimeout writetimeout binaryprefix",
    renamed: &[
        ("sslmode", "ssl-mode"),
        ("sslca", "ssl-ca"),
        ("unixsocket", "socket"),
        ("localsocket", "socket"),
        ("username", "user"),
    ],
    tls_option: "ssl-mode",
    tls_modes: [
        ("disabled", "usessl=false ssldisabled=true"),
        ("preferred", "requiressl=false verifyservercertificate=false"),
        (
            "required",
            "usessl=true requiressl=true ssl=rejectunauthorizedfalse sslaccept=acceptinvalidcerts",
        ),
        ("verify-ca", "verifyservercertificate=true sslverifycert=true"),
        (
            "verify-identity",
            "sslaccept=strict sslverifyidentity=true ssl=rejectunauthorizedtrue",
        ),
    ],
};

impl ForeignDsnSpellings {
    /// The URL after its scheme, which may name a driver, as `jdbc:mysql://` and `mysql+pymysql://` do. `None` if the
    /// text is no URL of this database.
    pub(super) fn strip_scheme<'t>(&self, text: &'t str) -> Option<&'t str> {
        let (scheme, rest) = text.strip_prefix("jdbc:").unwrap_or(text).split_once("://")?;
        let database = scheme.split_once('+').map_or(scheme, |(database, _driver)| database);
        self.schemes.contains(&database).then_some(rest)
    }

    /// If several options ask for a TLS mode, the strictest mode applies.
    pub(super) fn to_native_settings(&self, settings: Vec<DsnSetting>) -> Vec<DsnSetting> {
        let mut translated = Vec::new();
        let mut strictest = None;
        for mut setting in settings {
            let name = lowercase_alphanumerics(&setting.name);
            let pair = format!("{name}={}", normalized_value(&setting));
            let rank = self
                .tls_modes
                .iter()
                .position(|(_, pairs)| word_list_contains(pairs, &pair));
            // Unlike JDBC's `requireSSL`, the `require_ssl` of mysql_async also verifies the server.
            if let Some(rank) = rank.filter(|_| setting.name != "require_ssl") {
                strictest = strictest.max(Some((rank, setting.number)));
            } else if !word_list_contains(DROPPED, &name) && !word_list_contains(self.dropped, &name) {
                if let Some((_, own)) = self.renamed.iter().find(|(other, _)| *other == name) {
                    setting.name = (*own).to_owned();
                }
                translated.push(setting);
            }
        }
        if let Some((rank, number)) = strictest {
            self.raise_tls_mode_to_at_least(&mut translated, rank, number);
        }
        translated
    }

    fn raise_tls_mode_to_at_least(&self, settings: &mut Vec<DsnSetting>, rank: usize, number: usize) {
        let value = self.tls_modes[rank].0.into();
        match settings.iter_mut().find(|setting| setting.name == self.tls_option) {
            Some(given) => {
                let mut weaker = self.tls_modes[..rank].iter();
                if weaker.any(|(mode, _)| lowercase_alphanumerics(mode) == normalized_value(given)) {
                    given.value = value;
                }
            }
            // The default mode is left unsaid, so that another option can still raise it.
            None if rank == DEFAULT_TLS_RANK => {}
            None => settings.push(DsnSetting {
                number,
                name: self.tls_option.to_owned(),
                value,
            }),
        }
    }
}

/// The index in `tls_modes` of the mode that uses TLS if the server has it.
const DEFAULT_TLS_RANK: usize = 1;

fn normalized_value(setting: &DsnSetting) -> String {
    lowercase_alphanumerics(&String::from_utf8_lossy(&setting.value))
}

fn word_list_contains(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::SslMode::{Disable, Require, Unstated, VerifyFull};
    use crate::dsn::DatabaseDsn;

    #[test]
    fn the_connection_strings_of_frameworks_give_the_same_server_and_keep_their_tls_mode() {
        for (text, mode) in [
            ("postgresql://u:p@h/d?schema=public&connection_limit=5", Unstated),
            ("postgresql://u:p@h/d?sslmode=require&sslaccept=strict", VerifyFull),
            ("postgresql://u:p@h/d?ssl=true&sslaccept=accept_invalid_certs", Require),
            ("postgresql://u:p@h/d?sslmode=verify-full&ssl=false", VerifyFull),
            (
                "jdbc:postgresql://h/d?user=u&password=p&currentSchema=s&ApplicationName=a",
                Unstated,
            ),
            ("jdbc:postgresql://h/d?user=u&ssl=true", VerifyFull),
            ("jdbc:postgresql://h/d?user=u&ssl=true&sslmode=require", Require),
            ("postgresql+asyncpg://u:p@h/d?ssl=require", Require),
            ("postgis://u:p@h/d?pool=5&encoding=unicode", Unstated),
            ("host=h user=u dbname=d", Unstated),
            ("mysql://u:p@h/d?sslaccept=strict&pool_timeout=2", VerifyFull),
            (
                "jdbc:mysql://h/d?user=u&password=p&useSSL=false&serverTimezone=UTC",
                Disable,
            ),
            (
                "jdbc:mysql://h/d?user=u&useSSL=true&requireSSL=true&verifyServerCertificate=false",
                Require,
            ),
            (
                "jdbc:mariadb://h/d?user=u&sslMode=VERIFY_IDENTITY&useSSL=true",
                VerifyFull,
            ),
            ("mysql+pymysql://u:p@h/d?charset=utf8mb4", Unstated),
            ("mysql2://u:p@h/d?encoding=utf8mb4&pool=5&reconnect=true", Unstated),
        ] {
            let (found, url) = match DatabaseDsn::parse(text, &BTreeMap::new()).expect(text) {
                DatabaseDsn::Postgres(dsn) => ((dsn.to_string(), dsn.ssl.mode), "postgres://u@h:5432/d"),
                DatabaseDsn::Mysql(dsn) => ((dsn.to_string(), dsn.ssl.mode), "mysql://u@h:3306/d"),
                DatabaseDsn::Mongodb(dsn) => panic!("{dsn}"),
            };
            assert_eq!(found, (url.to_owned(), mode), "{text}");
        }
    }

    #[test]
    fn the_error_quotes_an_unknown_dsn_option_unless_it_may_be_part_of_the_password() {
        for (text, ending) in [
            ("postgres://u:p@h/d?colour=red", "remove `colour`"),
            ("mysql://u:p@h/d?colour=red", "remove `colour`"),
            ("host=h password=my colour=red", "remove it"),
            ("mysql://u@h/d?password=my&colour=red", "remove it"),
            ("postgres://u:p@my?colour=red@h", "remove it"),
        ] {
            let error = DatabaseDsn::parse(text, &BTreeMap::new()).unwrap_err()[0].to_string();
            assert!(error.ends_with(ending), "{text}: {error}");
        }
    }

    #[test]
    fn pgpassword_applies_only_to_a_dsn_without_a_password() {
        let environment = BTreeMap::from([("PGPASSWORD".to_owned(), "outer".to_owned())]);
        for (text, password) in [("postgres://u@h", "outer"), ("postgres://u:own@h", "own")] {
            let Ok(DatabaseDsn::Postgres(dsn)) = DatabaseDsn::parse(text, &environment) else {
                panic!("{text}")
            };
            assert_eq!(dsn.config.get_password(), Some(password.as_bytes()));
        }
    }
}
