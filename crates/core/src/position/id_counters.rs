//! The numbers that the outboxes have used as event ids, by which a restarted counter is noticed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Times are microseconds since 1970. The state can include rows after its position.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IdCounters {
    /// The outboxes by their names in the log.
    pub outboxes: BTreeMap<Arc<str>, Arc<IdCounter>>,
    /// The highest commit time and the highest [order](IdGeneration::order) among the rows of the log.
    pub read_until: (i64, i64),
    /// When a backfill or a refill has last read rows. The log may bring those that were committed before.
    pub backfilled_us: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IdCounter {
    /// The lowest and the highest ranges of the numbers that the present generation has used, in order.
    pub used: Vec<(i64, i64)>,
    /// The number and a checksum of each of the generation's first rows. They tell a copy from a new row with that number.
    pub first_rows: Vec<(i64, u32)>,
    /// The highest value that was seen in the time column during this generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_us: Option<i64>,
    /// Whether the log has shown a TRUNCATE, and no new row since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_emptied: bool,
    /// The highest number of all generations.
    pub highest: i64,
    /// The commit time of the first row that was read, and that of the last.
    pub since_us: i64,
    pub until_us: i64,
    /// The counter's latest restarts, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub generations: Vec<IdGeneration>,
}

/// The rows from one restart of a counter to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdGeneration {
    /// The suffix of its ids: the commit time of its first row, in milliseconds.
    pub label: i64,
    /// The order of that row's transaction in the log. It is the same on a primary and its replicas.
    pub order: i64,
    /// Its lowest number. A stored row with a lower number has survived the restart.
    pub lowest: i64,
    /// The highest number of the earlier generations. A higher number needs no suffix.
    pub reused_until: i64,
}
