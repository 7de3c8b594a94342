//! The evidence of which outbox rows lie before a position. A refill leaves those rows out.
//!
//! A transaction can write a row long before its commit, so neither a row's time nor its number shows whether the row was
//! read. The source therefore notes the server's open transactions from time to time, and waits until they have ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{GrowingColumn, LogCoordinates};

/// The highest integer key of each outbox, by the name that the log has for the table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighestKeys(BTreeMap<Arc<str>, i64>);

impl HighestKeys {
    /// A checkpoint must stay small.
    const MAX: usize = 8;

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The highest key of the tables whose names `matches` accepts. The partitions of one table share a counter.
    pub fn of(&self, matches: impl Fn(&str) -> bool) -> Option<i64> {
        let wanted = self.0.iter().filter(|(name, _)| matches(name));
        wanted.map(|(_, key)| *key).max()
    }

    /// If there are too many tables, the one with the lowest key goes. Among partitions, that is the oldest.
    pub fn raise(&mut self, table: &Arc<str>, key: i64) {
        let highest = self.0.entry(Arc::clone(table)).or_insert(key);
        *highest = key.max(*highest);
        if self.0.len() > Self::MAX {
            let lowest = self.0.values().min().copied();
            self.0.extract_if(.., |_, key| Some(*key) == lowest).next();
        }
    }

    pub fn remove(&mut self, matches: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| !matches(name));
    }
}

/// A moment at which all transactions that had begun are known to end before a place in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Horizon {
    pub log_end: LogCoordinates,
    /// The moment by the server's clock, in microseconds since 1970.
    pub time_us: i64,
    /// PostgreSQL's oldest transaction id that was still open at that moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub xid: Option<u64>,
    /// Keys that rows had got before that moment. A counter gave out all lower keys even earlier.
    #[serde(default, skip_serializing_if = "HighestKeys::is_empty")]
    pub keys: HighestKeys,
}

/// The horizons around a position, the oldest first. A position may use only those that it has reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Horizons {
    pub list: Vec<Horizon>,
    /// Whether the log has had a row that was dated before a horizon. The times of rows then prove nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub distrusts_times: bool,
    /// Whether the log has had a row with a key from before a horizon. The keys of rows then prove nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub distrusts_keys: bool,
    /// No row that was read has a higher key.
    #[serde(skip_serializing_if = "HighestKeys::is_empty")]
    pub keys: HighestKeys,
    /// The value that the last row had in its time column, in microseconds since 1970. A server that still has this row
    /// was not restored to an earlier state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_row_us: Option<i64>,
    /// When the PostgreSQL server was started, in microseconds since 1970. A restore needs another start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_started_us: Option<i64>,
}

impl Horizons {
    /// A checkpoint must stay small.
    const MAX: usize = 6;

    pub fn last_reached_at(&self, place: LogCoordinates) -> Option<&Horizon> {
        self.list.iter().rfind(|horizon| horizon.log_end <= place)
    }

    /// Takes over the facts that outlast a gap.
    pub fn inherit_from(&mut self, earlier: &Self) {
        self.distrusts_times |= earlier.distrusts_times;
        self.distrusts_keys |= earlier.distrusts_keys;
        self.last_row_us = self.last_row_us.or(earlier.last_row_us);
    }

    /// Adds the newest horizon while the reader is at `place`. Two reached horizons stay, because a promotion can move
    /// the position back a little.
    pub fn add(&mut self, horizon: Horizon, place: LogCoordinates) {
        let reached = self.list.iter().take_while(|known| known.log_end <= place).count();
        self.list.drain(..reached.saturating_sub(2));
        self.list.truncate(Self::MAX - 1);
        self.list.push(horizon);
    }

    /// The horizons for another server's log, which shares the transactions before `place` and no later places.
    pub fn moved_to_other_log(&self, place: LogCoordinates) -> Arc<Self> {
        let reached = self.last_reached_at(place).map(|horizon| Horizon {
            log_end: LogCoordinates::default(),
            ..horizon.clone()
        });
        Arc::new(Self {
            list: Vec::from_iter(reached),
            ..self.clone()
        })
    }
}

/// The rows that a refill may leave out, because they were read before the gap. The default leaves out none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RowsBeforeGap {
    /// The rows that the server's clock has dated before this time, in microseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_us: Option<i64>,
    /// The rows of PostgreSQL's transactions with a lower id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xid: Option<u64>,
    /// The rows with these keys or lower ones, if a counter gives out the keys.
    #[serde(skip_serializing_if = "HighestKeys::is_empty")]
    pub keys: HighestKeys,
    /// The outboxes with rows that the log did not bring. Those rows are sent, although they may lie before the gap.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub missed: BTreeMap<Arc<str>, RefilledOutbox>,
    /// Whether the server has kept its log, so that no other outbox needs a refill.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_whole_log: bool,
}

/// The part of a refill that a comparison of rows and log has asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefilledOutbox {
    /// Whether the table has had no event, so that all its rows are sent as in a backfill.
    #[serde(rename = "is_new")]
    pub has_had_no_event: bool,
    /// A column and its value in the first row to send; `None` if only a horizon shows that row.
    pub first: Option<(Arc<GrowingColumn>, i64)>,
    /// The column's highest value before the refill began.
    pub highest: Option<i64>,
}

impl RowsBeforeGap {
    /// Whether only new tables are sent. That duplicates nothing, and no event has overtaken their rows.
    pub fn has_only_new_tables(&self) -> bool {
        self.has_whole_log && self.missed.values().all(|table| table.has_had_no_event)
    }

    /// Whether the refill also sends the rows that the log brings afterwards. They may lie between the missed rows.
    pub fn includes_rows_of_log(&self) -> bool {
        self.has_whole_log && !self.has_only_new_tables()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64) -> LogCoordinates {
        LogCoordinates { file: 1, offset }
    }

    fn horizon(offset: u64) -> Horizon {
        Horizon {
            log_end: at(offset),
            time_us: offset.cast_signed(),
            xid: None,
            keys: HighestKeys::default(),
        }
    }

    #[test]
    fn a_reader_that_lags_keeps_its_reached_horizon_and_the_newest_one() {
        let mut horizons = Horizons::default();
        (1..=100).for_each(|offset| horizons.add(horizon(offset), at(offset.min(50))));
        assert_eq!(horizons.list.len(), Horizons::MAX);
        let reached = [48, 49, 50, 100].map(|offset| horizons.last_reached_at(at(offset)).cloned());
        assert_eq!(
            reached,
            [None, Some(horizon(49)), Some(horizon(50)), Some(horizon(100))]
        );
    }

    #[test]
    fn another_log_never_reaches_a_horizon_that_the_first_log_had_not_reached() {
        let horizons = Horizons {
            list: vec![horizon(10), horizon(20)],
            ..Horizons::default()
        };
        let moved = horizons.moved_to_other_log(at(15));
        let times = [0, 99].map(|offset| moved.last_reached_at(at(offset)).map(|horizon| horizon.time_us));
        assert_eq!(times, [Some(10); 2]);
    }
}
