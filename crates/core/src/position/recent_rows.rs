//! The last rows of each outbox, by which a copy of a delivered row is told from a new event.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The outboxes by their names in the log.
pub type RecentOutboxes = BTreeMap<Arc<str>, Arc<RecentRows>>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentRows {
    /// The oldest row comes first.
    pub rows: VecDeque<RecentRow>,
    pub floor: RowFloor,
}

/// Times are microseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentRow {
    /// A checksum of the primary key.
    pub key: u32,
    /// A checksum of the event's other columns, without its time.
    pub content: u32,
    /// The primary key, if it is an integer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<i64>,
    pub commit: i64,
}

/// The highest values among the rows that are older than the listed ones. See [`RecentRow`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RowFloor {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<i64>,
    pub commit: i64,
}

impl RecentRows {
    /// Adds a row, and moves the oldest rows beyond `capacity` below the floor.
    pub fn push(&mut self, row: RecentRow, capacity: usize) {
        if self.rows.is_empty() {
            // The table may have rows from before the pipeline's first start.
            (self.floor.number, self.floor.time) = (row.number.map(|number| number.saturating_sub(1)), row.time);
        }
        for oldest in self.rows.drain(..(self.rows.len() + 1).saturating_sub(capacity)) {
            self.floor = RowFloor {
                number: self.floor.number.max(oldest.number),
                time: self.floor.time.max(oldest.time),
                commit: self.floor.commit.max(oldest.commit),
            };
        }
        self.rows.push_back(row);
    }
}
