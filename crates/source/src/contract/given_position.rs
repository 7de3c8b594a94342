//! A position that an operator gives with `tailpost position`.

use tailpost_config::MysqlStart;
use tailpost_core::position::{ClusterTime, LogPosition, Lsn, Position};
use tailpost_core::report::Failure;

use crate::SourceError;

/// A place in a log, without the identity of that log.
#[derive(Debug, PartialEq, Eq)]
pub enum GivenPosition {
    Wal(Lsn),
    Binlog(MysqlStart),
    Oplog(ClusterTime),
}

#[derive(Debug, thiserror::Error, Failure)]
pub enum GivenPositionError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("the imported position is for {found}, but the pipeline's source is {expected}")]
    OtherDatabase {
        found: &'static str,
        expected: &'static str,
    },
    #[error("{found} is not a position in the log of {database}: expected {expected}")]
    OtherLog {
        found: &'static str,
        database: &'static str,
        expected: &'static str,
    },
    #[error("LSN {lsn} is after the end of the server's WAL: expected {end} or an earlier LSN")]
    BeyondLog { lsn: Lsn, end: Lsn },
    #[error(
        "LSN {lsn} is before the position of slot `{slot}`, and a slot cannot go back: expected {start} or a later LSN"
    )]
    #[remedy("send published events again with `tailpost replay`")]
    BeforeSlot { lsn: Lsn, slot: String, start: Lsn },
    #[error("the server cannot send its WAL from LSN {lsn}, because slot `{slot}` is missing or invalid")]
    #[remedy("run `tailpost check`, which says how this pipeline can start")]
    NoSlot { lsn: Lsn, slot: String },
}

impl GivenPositionError {
    pub const POSTGRES: &str = "PostgreSQL";
    pub const MYSQL: &str = "MySQL or MariaDB";
    pub const MONGODB: &str = "MongoDB";

    /// `expected` is one of the three names of databases.
    pub fn unless_position_is_of(expected: &'static str, position: &Position) -> Result<(), Self> {
        let found = match position.log_position() {
            LogPosition::Postgres(_) => Self::POSTGRES,
            LogPosition::Mysql(_) => Self::MYSQL,
            LogPosition::Mongodb(_) => Self::MONGODB,
        };
        (found == expected)
            .then_some(())
            .ok_or(Self::OtherDatabase { found, expected })
    }
}
