//! Positions in a backfill, which publishes the rows that tables had before the pipeline's first start.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{LogPosition, MysqlBase, Position};

/// The text before the digits of a backfilled row's position.
const ROW_PREFIX: &str = "backfill-";

/// How far a backfill has come. It reads the tables in the order of their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillPosition {
    /// The log is read from here when the backfill is complete.
    pub log: Position,
    /// The last row that is done; `None` before the first row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<TableCursor>,
    /// The number of rows that are done.
    pub rows: u64,
    /// The number of rows at the start; `None` until they are counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
}

/// A row's place in the order in which its table is read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCursor {
    /// The table, as `schema.table`.
    pub table: Arc<str>,
    /// The columns that give the order. They include the primary key.
    pub columns: Arc<[String]>,
    /// The row's values in these columns. Binary values are hexadecimal digits.
    pub values: Vec<String>,
}

impl fmt::Display for BackfillPosition {
    /// Leaves out the cursor's values, because they are the application's data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "backfill after {} rows, then {}", self.rows, self.log)
    }
}

/// A hash of a row's table and primary key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RowIdentity(pub u128);

impl RowIdentity {
    /// Parses the text of a backfilled row's position.
    pub fn parse(text: &str) -> Option<Self> {
        u128::from_str_radix(text.strip_prefix(ROW_PREFIX)?, 16).ok().map(Self)
    }
}

impl fmt::Display for RowIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ROW_PREFIX}{:032x}", self.0)
    }
}

/// The kinds of database that tailpost reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseKind {
    Postgres,
    Mysql,
    Mariadb,
}

impl Position {
    pub fn database(&self) -> DatabaseKind {
        match self.in_log() {
            LogPosition::Postgres(_) => DatabaseKind::Postgres,
            LogPosition::Mysql(position) if matches!(position.base, MysqlBase::Mariadb(_)) => DatabaseKind::Mariadb,
            LogPosition::Mysql(_) => DatabaseKind::Mysql,
        }
    }
}

/// The position of one backfilled row.
#[derive(Debug, Clone, Eq)]
pub struct BackfilledRow {
    pub identity: RowIdentity,
    pub database: DatabaseKind,
    /// The row's number in the backfill, counted from 1.
    pub number: u64,
    /// `None` for a row that was rebuilt from a dead letter.
    pub cursor: Option<TableCursor>,
}

/// A row stays the same row in another snapshot, although its number changes if earlier rows were deleted.
impl PartialEq for BackfilledRow {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
    }
}

impl BackfillPosition {
    /// The position before the first row.
    pub fn before(log: Position) -> Self {
        Self {
            log,
            after: None,
            rows: 0,
            total: None,
        }
    }

    pub(super) fn after(&self, row: &BackfilledRow) -> Self {
        Self {
            log: self.log.clone(),
            after: row.cursor.clone(),
            rows: row.number,
            total: self.total,
        }
    }
}
