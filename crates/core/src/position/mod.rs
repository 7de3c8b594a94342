//! Positions in a source's log: where a pipeline resumes after a restart, and where one event is.
//!
//! A [`Checkpoint`] is a [`Position`] with the pipeline's [`History`]. An [`EventPosition`] is the small part that differs from event to event.
//! [`Position::after_event`] combines the two, so the full position after any event can be computed and need not be stored.

mod backfill;
mod checkpoint;
mod columns;
mod compared;
mod first_run;
mod frontier;
mod furthest;
mod horizon;
mod id_counters;
mod landmark;
mod mongodb;
mod mysql;
mod parts;
mod postgres;
mod reader_identity;
mod recent_rows;
mod selections;

use std::fmt;
use std::sync::Arc;

pub use backfill::{BackfillPosition, BackfillScope, BackfilledRow, DatabaseKind, RowIdentity, TableCursor, TiedRows};
pub use checkpoint::{Checkpoint, History};
pub use columns::{CheckpointTables, DescribedColumn, KeptTable, TableId};
pub use compared::{
    Comeback, ComparedOutbox, ComparedOutboxes, GapEvidence, GrowingColumn, KnownValues, MissedRows, OldRows,
    SkippedRows,
};
pub use first_run::{FirstRun, OutboxHistory, RetentionWindow, SampledRow};
pub use frontier::{Frontier, Frontiers, HeldEvent, HeldEvents, MAX_HOLD_AGE, RowEvidence, Tally};
pub use horizon::{HighestKeys, Horizon, Horizons, RefilledOutbox, RowsBeforeGap};
pub use id_counters::{IdCounter, IdCounters, IdGeneration};
pub use landmark::Landmark;
pub use mongodb::{
    ClusterTime, MongodbEventPosition, MongodbIdentity, MongodbPosition, OplogLandmark, ParseClusterTimeError,
};
pub use mysql::{
    BinlogCoordinates, ByFile, FileMark, LastTransaction, LogMark, MysqlBase, MysqlEventPosition, MysqlPartial,
    MysqlPosition, MysqlTransaction, RereadFrom, RowCounts, ServerIdentity, TransactionId,
};
pub use parts::{InRowPosition, RowMessagePosition};
pub use postgres::{Lsn, Partial, PostgresEventPosition, PostgresPosition};
pub use reader_identity::{
    ClockOffset, ClockOffsets, CoexistingColumns, CreatedSlots, GapHistory, OutboxFacts, PipelineFileFacts,
    PublicationRevision, ReaderIdentity, RecoveryFlag, RecoveryFlagUsage, RetentionFacts, SelectionFacts, SlotIdentity,
    UnprefixedIdOutbox,
};
pub use recent_rows::{RecentOutboxes, RecentRow, RecentRows, RowFloor};
pub use selections::SelectionHistory;
use serde::{Deserialize, Serialize};

/// The position at which a source resumes reading. Everything before it is processed. It is stored only as a [`Checkpoint`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Position {
    Postgres(PostgresPosition),
    Mysql(Box<MysqlPosition>),
    Mongodb(Box<MongodbPosition>),
    Backfill(Box<BackfillPosition>),
    #[serde(rename = "in_row")]
    InRow(Box<InRowPosition>),
}

/// The position from which the log is read. It is never inside a backfill or a row.
#[derive(Debug, Clone, Copy)]
pub enum LogPosition<'a> {
    Postgres(&'a PostgresPosition),
    Mysql(&'a MysqlPosition),
    Mongodb(&'a MongodbPosition),
}

impl From<LogPosition<'_>> for Position {
    fn from(position: LogPosition<'_>) -> Self {
        match position {
            LogPosition::Postgres(position) => Self::Postgres(position.clone()),
            LogPosition::Mysql(position) => Self::Mysql(Box::new(position.clone())),
            LogPosition::Mongodb(position) => Self::Mongodb(Box::new(position.clone())),
        }
    }
}

/// A byte offset in a database's log, with a file number if the log consists of several files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct LogCoordinates {
    /// The binlog file's number; 0 for PostgreSQL, whose LSNs count through the whole log.
    pub file: u64,
    pub offset: u64,
}

/// A position in the database's own notation: an LSN, a binlog file and offset, or a cluster time. It is cheaper to clone than a full
/// position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DisplayPosition {
    Lsn(Lsn),
    Binlog(BinlogCoordinates),
    ClusterTime(ClusterTime),
}

impl DisplayPosition {
    /// The file number and byte offset, which can be compared with the end of the log.
    pub fn log_coordinates(&self) -> LogCoordinates {
        match self {
            Self::Lsn(lsn) => (*lsn).into(),
            Self::Binlog(place) => place.log_coordinates(),
            Self::ClusterTime(time) => (*time).into(),
        }
    }
}

impl fmt::Display for DisplayPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lsn(lsn) => lsn.fmt(f),
            Self::Binlog(place) => place.fmt(f),
            Self::ClusterTime(time) => time.fmt(f),
        }
    }
}

/// The history of the log that a position belongs to. In another history, such as that of a promoted standby, the same
/// position can hold other events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogHistory {
    Postgres {
        system_identifier: u64,
        timeline: u32,
    },
    /// Positions are binlog files and offsets, which are valid only on this server.
    Files(ServerIdentity),
    /// Positions are GTIDs, which are valid on every server.
    Gtids,
    /// Positions are cluster times, which follow the clock on every server.
    ClusterTimes,
}

impl Position {
    pub fn log_position(&self) -> LogPosition<'_> {
        match self {
            Self::Postgres(position) => LogPosition::Postgres(position),
            Self::Mysql(position) => LogPosition::Mysql(position),
            Self::Mongodb(position) => LogPosition::Mongodb(position),
            Self::Backfill(backfill) => backfill.log.log_position(),
            Self::InRow(inside) => inside.before.log_position(),
        }
    }

    /// The progress of the backfill; `None` unless this position is inside one.
    pub fn backfill_position(&self) -> Option<&BackfillPosition> {
        match self {
            Self::Postgres(_) | Self::Mysql(_) | Self::Mongodb(_) => None,
            Self::Backfill(backfill) => Some(backfill),
            Self::InRow(inside) => inside.before.backfill_position(),
        }
    }

    pub fn log_identity(&self) -> LogHistory {
        match self.log_position() {
            LogPosition::Postgres(position) => LogHistory::Postgres {
                system_identifier: position.system_identifier,
                timeline: position.timeline,
            },
            LogPosition::Mysql(position) => match &position.base {
                MysqlBase::File(_) => LogHistory::Files(position.server.clone()),
                MysqlBase::Gtids(_) | MysqlBase::Mariadb(_) => LogHistory::Gtids,
            },
            LogPosition::Mongodb(_) => LogHistory::ClusterTimes,
        }
    }

    /// The LSN, or the binlog file and offset, of this position.
    pub fn to_display_position(&self) -> DisplayPosition {
        match self.log_position() {
            LogPosition::Postgres(position) => DisplayPosition::Lsn(position.base),
            LogPosition::Mysql(position) => DisplayPosition::Binlog(position.place.clone()),
            LogPosition::Mongodb(position) => DisplayPosition::ClusterTime(position.time),
        }
    }

    /// The file number and byte offset, which can be compared with the end of the log.
    pub fn log_coordinates(&self) -> LogCoordinates {
        match self.log_position() {
            LogPosition::Postgres(position) => position.base.into(),
            LogPosition::Mysql(position) => position.place.log_coordinates(),
            LogPosition::Mongodb(position) => position.time.into(),
        }
    }

    /// Whether both positions are equally far. The marks by which they recognise the log may differ.
    pub fn is_at_same_place(&self, other: &Self) -> bool {
        self.log_coordinates() == other.log_coordinates()
            && match (self, other) {
                (Self::Postgres(one), Self::Postgres(other)) => one.partial == other.partial,
                (Self::Mysql(one), Self::Mysql(other)) => one.partial == other.partial,
                (Self::Mongodb(one), Self::Mongodb(other)) => one.token == other.token,
                (Self::Backfill(one), Self::Backfill(other)) => one.rows == other.rows,
                (Self::InRow(one), Self::InRow(other)) => (&one.row, one.parts) == (&other.row, other.parts),
                _ => false,
            }
    }

    /// The position just after `event`. The event must belong to a batch that ends at `self`.
    ///
    /// # Panics
    /// If the event and the batch have different origins. A guessed position could skip events.
    pub fn after_event(&self, event: &EventPosition) -> Self {
        match (self, event) {
            (Self::Postgres(batch), EventPosition::Postgres(event)) => Self::Postgres(batch.after_event(event)),
            (_, EventPosition::Mysql(event)) => Self::Mysql(Box::new(event.position_after())),
            (Self::Mongodb(batch), EventPosition::Mongodb(event)) => Self::Mongodb(Box::new(batch.after_event(event))),
            (Self::Backfill(batch), EventPosition::Backfill(row)) => Self::Backfill(Box::new(batch.after_row(row))),
            (_, EventPosition::Part(part)) => Self::InRow(Box::new(part.position_after())),
            (_, EventPosition::Postgres(_) | EventPosition::Mongodb(_) | EventPosition::Backfill(_)) => {
                unreachable!("an event is not from the same origin as its batch")
            }
        }
    }
}

impl TryFrom<Position> for PostgresPosition {
    type Error = Position;

    fn try_from(position: Position) -> Result<Self, Position> {
        match position {
            Position::Postgres(position) => Ok(position),
            other => Err(other),
        }
    }
}

impl TryFrom<Position> for MysqlPosition {
    type Error = Position;

    fn try_from(position: Position) -> Result<Self, Position> {
        match position {
            Position::Mysql(position) => Ok(*position),
            other => Err(other),
        }
    }
}

impl TryFrom<Position> for MongodbPosition {
    type Error = Position;

    fn try_from(position: Position) -> Result<Self, Position> {
        match position {
            Position::Mongodb(position) => Ok(*position),
            other => Err(other),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Postgres(position) => position.fmt(f),
            Self::Mysql(position) => position.fmt(f),
            Self::Mongodb(position) => position.fmt(f),
            Self::Backfill(position) => position.fmt(f),
            Self::InRow(position) => position.fmt(f),
        }
    }
}

/// The position of one event. It also determines the position just after the event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventPosition {
    Postgres(PostgresEventPosition),
    Mysql(MysqlEventPosition),
    Mongodb(MongodbEventPosition),
    Backfill(Arc<BackfilledRow>),
    Part(Arc<RowMessagePosition>),
}

impl EventPosition {
    /// The position of the change that the event came from. It is never a part of a row.
    pub fn whole_change_position(&self) -> &Self {
        match self {
            Self::Part(part) => &part.row,
            whole => whole,
        }
    }

    pub fn database_kind(&self) -> DatabaseKind {
        match self {
            Self::Postgres(_) => DatabaseKind::Postgres,
            Self::Mysql(position) => match position.transaction.id {
                TransactionId::Mariadb(_) => DatabaseKind::Mariadb,
                TransactionId::Gtid(_) | TransactionId::Place { .. } => DatabaseKind::Mysql,
            },
            Self::Mongodb(_) => DatabaseKind::Mongodb,
            Self::Backfill(row) => row.database,
            Self::Part(part) => part.row.database_kind(),
        }
    }

    /// The place of the event's transaction in the log of an SQL database. Two transactions never have the same place.
    pub fn transaction_coordinates(&self) -> Option<LogCoordinates> {
        match self.whole_change_position() {
            Self::Postgres(position) => position.partial.map(|partial| partial.commit.into()),
            Self::Mysql(position) => Some(position.transaction.before.place.log_coordinates()),
            _ => None,
        }
    }

    pub fn is_backfilled(&self) -> bool {
        matches!(self.whole_change_position(), Self::Backfill(_))
    }

    /// Whether the event is a non-transactional message, which has no commit time.
    pub fn is_outside_transaction(&self) -> bool {
        matches!(self.whole_change_position(), Self::Postgres(position) if position.partial.is_none())
    }
}

impl fmt::Display for EventPosition {
    /// Prints a text that is unique within a cluster and the same on every delivery. Derived event ids use this text.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Postgres(position) => position.fmt(f),
            Self::Mysql(position) => position.fmt(f),
            Self::Mongodb(position) => f.write_str(&position.token),
            Self::Backfill(row) => row.identity.fmt(f),
            Self::Part(part) => write!(f, "{}#{}", part.row, part.number),
        }
    }
}
