//! Checks and completes a position that an operator gives with `tailpost position`.

use tailpost_base::config::{MysqlStart, SourceConfig};
use tailpost_base::model::position::{ClusterTime, LogPosition, Lsn, Position, PostgresPosition};

use crate::{SourceError, mongodb, mysql, postgres};

const POSTGRES: &str = "PostgreSQL";
const MONGODB: &str = "MongoDB";
const MYSQL: &str = "MySQL or MariaDB";

/// A place in a log, without the identity of that log.
#[derive(Debug, PartialEq, Eq)]
pub enum GivenPosition {
    Wal(Lsn),
    Binlog(MysqlStart),
    Oplog(ClusterTime),
}

#[derive(Debug, thiserror::Error)]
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
        "LSN {lsn} is before the position of slot `{slot}`, and a slot cannot go back: expected {start} or a later LSN. \
         Remedy: send published events again with `tailpost replay`"
    )]
    BeforeSlot { lsn: Lsn, slot: String, start: Lsn },
    #[error(
        "the server cannot send its WAL from LSN {lsn}, because slot `{slot}` is missing or invalid. Remedy: run \
         `tailpost check`, which says how this pipeline can start"
    )]
    NoSlot { lsn: Lsn, slot: String },
}

/// Completes the position. This needs the database server, because only it knows the identity of its log.
pub async fn resolve_given_position(
    source: &SourceConfig,
    given: GivenPosition,
) -> Result<Position, GivenPositionError> {
    let other = |found, database, expected| {
        Err(GivenPositionError::OtherLog {
            found,
            database,
            expected,
        })
    };
    match (source, given) {
        (SourceConfig::Postgres(config), GivenPosition::Wal(lsn)) => {
            let postgres::ReadableLog { start, end } = postgres::query_readable_lsn_range(config)
                .await
                .map_err(SourceError::from)?;
            if lsn > end.base {
                return Err(GivenPositionError::BeyondLog { lsn, end: end.base });
            }
            let slot = config.slot.clone();
            match start {
                None => return Err(GivenPositionError::NoSlot { lsn, slot }),
                Some(start) if lsn < start => return Err(GivenPositionError::BeforeSlot { lsn, slot, start }),
                Some(_) => {}
            }
            Ok(Position::Postgres(PostgresPosition {
                base: lsn,
                // All events before the given LSN count as published.
                last_event_end: lsn,
                ..end
            }))
        }
        (SourceConfig::Postgres(_), GivenPosition::Binlog(MysqlStart::Gtid(_))) => other("--gtid", POSTGRES, "--lsn"),
        (SourceConfig::Postgres(_), GivenPosition::Binlog(_)) => other("--file", POSTGRES, "--lsn"),
        (SourceConfig::Mysql(_), GivenPosition::Wal(_)) => other("--lsn", MYSQL, "--gtid, or --file and --pos"),
        (SourceConfig::Mysql(config), GivenPosition::Binlog(start)) => {
            let position = mysql::resolve_start_position(config, start)
                .await
                .map_err(SourceError::from)?;
            Ok(Position::Mysql(Box::new(position)))
        }
        (SourceConfig::Mongodb(config), GivenPosition::Oplog(time)) => {
            let position = Box::pin(mongodb::resolve_given_time(config, time))
                .await
                .map_err(SourceError::from)?;
            Ok(Position::Mongodb(Box::new(position)))
        }
        (SourceConfig::Mongodb(_), _) => other("an LSN or a place in a binlog", MONGODB, "--cluster-time"),
        (SourceConfig::Postgres(_), GivenPosition::Oplog(_)) => other("a cluster time", POSTGRES, "--lsn"),
        (SourceConfig::Mysql(_), GivenPosition::Oplog(_)) => {
            other("a cluster time", MYSQL, "--gtid, or --file and --pos")
        }
    }
}

/// Refuses a position from another kind of database.
pub fn require_same_database_kind(source: &SourceConfig, position: &Position) -> Result<(), GivenPositionError> {
    let found = match position.log_position() {
        LogPosition::Postgres(_) => POSTGRES,
        LogPosition::Mysql(_) => MYSQL,
        LogPosition::Mongodb(_) => MONGODB,
    };
    let expected = match source {
        SourceConfig::Postgres(_) => POSTGRES,
        SourceConfig::Mysql(_) => MYSQL,
        SourceConfig::Mongodb(_) => MONGODB,
    };
    (found == expected)
        .then_some(())
        .ok_or(GivenPositionError::OtherDatabase { found, expected })
}

/// Keeps the end of the last published event from the old checkpoint, if that is in the same log and before the new
/// position. After a PostgreSQL fail-over, the new server's log must reach that event.
pub fn inherit_last_event_end_lsn(position: Position, saved: Option<&Position>) -> Position {
    let Position::Postgres(mut position) = position else {
        return position;
    };
    if let Some(saved) = saved
        && let LogPosition::Postgres(saved) = saved.log_position()
        && (saved.system_identifier, saved.timeline) == (position.system_identifier, position.timeline)
    {
        position.last_event_end = position.last_event_end.min(saved.last_event_end);
    }
    Position::Postgres(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(timeline: u32, base: u64, last_event_end: u64) -> PostgresPosition {
        PostgresPosition {
            system_identifier: 7,
            timeline,
            base: Lsn(base),
            partial: None,
            last_event_end: Lsn(last_event_end),
            landmark: None,
            read_by: None,
            horizons: None,
        }
    }

    #[test]
    fn setting_a_position_keeps_the_saved_last_event_lsn_if_it_is_earlier_and_of_the_same_server() {
        let last_event = |saved: Option<Position>| match inherit_last_event_end_lsn(
            Position::Postgres(at(1, 100, 100)),
            saved.as_ref(),
        ) {
            Position::Postgres(position) => (position.base.0, position.last_event_end.0),
            position => panic!("{position}"),
        };
        let saved = |position| Some(Position::Postgres(position));
        assert_eq!(last_event(saved(at(1, 90, 60))), (100, 60));
        assert_eq!(last_event(saved(at(1, 200, 150))), (100, 100));
        assert_eq!(last_event(saved(at(2, 90, 60))), (100, 100));
        assert_eq!(last_event(None), (100, 100));
    }
}
