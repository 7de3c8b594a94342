//! Runs one test on several databases.

use super::mysql::Flavor;

/// A kind of database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Db {
    Postgres,
    Mysql,
    Mariadb,
    Mongodb,
}

impl Db {
    /// `None` for PostgreSQL and MongoDB.
    pub fn flavor(self) -> Option<Flavor> {
        match self {
            Self::Postgres | Self::Mongodb => None,
            Self::Mysql => Some(Flavor::Mysql),
            Self::Mariadb => Some(Flavor::Mariadb),
        }
    }
}

/// Generates tests such as `sentence::postgres` from a function that takes a [`Db`]: `sentence: postgres, #[ignore] mysql`.
///
/// Leave a second database to `make test` only if the behaviour has separate code for it.
macro_rules! over_each {
    ($sentence:ident: $($(#[$tier:meta])? $db:ident),+) => {
        mod $sentence {
            $(
                #[test]
                $(#[$tier])?
                fn $db() {
                    super::$sentence($crate::support::db::over_each!(@ $db));
                }
            )+
        }
    };
    (@ postgres) => { $crate::support::Db::Postgres };
    (@ mysql) => { $crate::support::Db::Mysql };
    (@ mariadb) => { $crate::support::Db::Mariadb };
    (@ mongodb) => { $crate::support::Db::Mongodb };
}
pub(crate) use over_each;
