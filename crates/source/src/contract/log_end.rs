//! The end of a log, in a form that can be compared with a position.

use tailpost_core::position::{ClusterTime, LogCoordinates, Lsn, Position, ServerIdentity};

/// A place in the log. Every transaction that a connection has seen so far is before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogEnd {
    Wal {
        system: u64,
        timeline: u32,
        lsn: Lsn,
    },
    Binlog {
        server: ServerIdentity,
        place: LogCoordinates,
    },
    Oplog(ClusterTime),
}

impl LogEnd {
    /// `None` for an oplog.
    pub fn coordinates(&self) -> Option<LogCoordinates> {
        match self {
            Self::Wal { lsn, .. } => Some((*lsn).into()),
            Self::Binlog { place, .. } => Some(*place),
            Self::Oplog(_) => None,
        }
    }

    /// Whether a reader at `position` has read everything before this place. `None` if the position is in another log.
    pub fn is_reached_at(&self, position: &Position) -> Option<bool> {
        match (self, position) {
            (_, Position::Backfill(_)) => Some(false),
            (_, Position::InRow(inside)) => self.is_reached_at(&inside.before),
            (Self::Wal { system, timeline, lsn }, Position::Postgres(position)) => {
                ((*system, *timeline) == (position.system_identifier, position.timeline)).then(|| position.base >= *lsn)
            }
            (Self::Binlog { server, place }, Position::Mysql(position)) => {
                (server.is_same(&position.server)).then(|| position.place.log_coordinates() >= *place)
            }
            (Self::Oplog(end), Position::Mongodb(position)) => Some(position.time >= *end),
            _ => None,
        }
    }
}
