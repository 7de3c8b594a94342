//! A DSN whose own form says which database it is for.

use super::{DsnError, MongodbDsn, MysqlDsn, PostgresDsn, frameworks, rewrites};
use crate::Environment;

#[derive(Debug)]
pub enum DatabaseDsn {
    Postgres(Box<PostgresDsn>),
    Mysql(Box<MysqlDsn>),
    Mongodb(Box<MongodbDsn>),
}

impl DatabaseDsn {
    pub fn parse(text: &str, environment: &impl Environment) -> Result<Self, Vec<DsnError>> {
        let is_libpq_key = |key: &str| key.trim().bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        let has_pairs = text.split_once('=').is_some_and(|(key, _)| is_libpq_key(key));
        // .NET separates its pairs by semicolons. All of them, with the password, would be taken for the host's name.
        let is_of_dotnet = text.split(' ').next().is_some_and(|first| first.contains(';'));
        if MongodbDsn::strip_scheme(text).is_some() {
            Ok(Self::Mongodb(Box::new(MongodbDsn::parse(text)?)))
        } else if frameworks::MYSQL.strip_scheme(text).is_some() {
            Ok(Self::Mysql(Box::new(MysqlDsn::parse(text)?)))
        } else if frameworks::POSTGRES.strip_scheme(text).is_some() || (has_pairs && !is_of_dotnet) {
            Ok(Self::Postgres(Box::new(
                PostgresDsn::parse_with_variables(text, environment)?.with_pgpassword_fallback(environment),
            )))
        } else {
            let expected =
                "`postgres://user:password@host:5432/database`, or such a URL with `mysql://` or `mongodb://`";
            Err(vec![
                rewrites::error_if_dotnet_syntax(text).unwrap_or(DsnError::Shape { expected }),
            ])
        }
    }

    /// The user, the servers and the database.
    pub fn without_password(&self) -> String {
        match self {
            Self::Postgres(dsn) => dsn.to_string(),
            Self::Mysql(dsn) => dsn.to_string(),
            Self::Mongodb(dsn) => dsn.to_string(),
        }
    }

    /// The value of `spec.source.type`.
    pub fn source_type(&self) -> &'static str {
        match self {
            Self::Postgres(_) => "postgres",
            Self::Mysql(_) => "mysql",
            Self::Mongodb(_) => "mongodb",
        }
    }
}
