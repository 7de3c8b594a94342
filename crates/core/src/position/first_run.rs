//! The facts about a pipeline's past that a replay needs: where its events begin, and how far back its log is kept.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Tells the events from before a pipeline's first start, which it never published. Times are microseconds since 1970.
///
/// The clock alone cannot tell them: a start can lie earlier in the log, and the database has its own clock. So an event is
/// from before the start only if it is also older than everything that the pipeline has read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FirstRun {
    /// 0 if an earlier version of tailpost or an operator began the pipeline.
    pub started_us: i64,
    /// The commit time and the position of the first event from the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_event: Option<(i64, String)>,
    /// The earliest value that an outbox row had in its time column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_row_us: Option<i64>,
    /// When a backfill last read a row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backfilled_us: Option<i64>,
    /// The checksum of the first `tables` and `where` that limited a backfill; `None` if none did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backfill_choice: Option<u32>,
    /// The outboxes that have had rows, as `schema.table`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub outboxes: BTreeMap<String, OutboxHistory>,
    /// Some rows that were read, sorted by their times. A replay from rows notices a purge by their absence.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sampled_rows: Vec<SampledRow>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SampledRow {
    /// The value of the time column, in microseconds since 1970.
    pub time_us: i64,
    pub table: Arc<str>,
    /// `None` unless the key is an integer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<i64>,
}

/// The rows that a pipeline has read from one outbox. Times are microseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutboxHistory {
    /// The commit time of the first row from the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_us: Option<i64>,
    /// How far the time column of such a row lay before its commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_us: Option<i64>,
    /// No row was committed or backfilled after this time.
    pub until_us: i64,
    /// The earliest value of the time column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_row_us: Option<i64>,
    /// The lowest key, if that is an integer. It tells apart the rows of one second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lowest_key: Option<i64>,
    /// The numbers of the first and the last backfilled row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backfilled: Option<(u64, u64)>,
}

impl FirstRun {
    /// A checkpoint must stay small.
    const MAX_OUTBOXES: usize = 32;
    /// After this time without a row, an outbox gives its place to another one.
    const IDLE_US: i64 = 30 * 24 * 3600 * 1_000_000;

    const MAX_SAMPLED_ROWS: usize = 24;

    pub fn room_for_sampled_rows(&self) -> usize {
        Self::MAX_SAMPLED_ROWS.saturating_sub(self.sampled_rows.len())
    }

    /// Thins the sample out so that its gaps grow with their age, as the ranges of replays do.
    pub fn add_sampled_row(&mut self, row: SampledRow, now_us: i64) {
        let rows = &mut self.sampled_rows;
        let Err(at) = rows.binary_search(&row) else { return };
        rows.insert(at, row);
        if rows.len() <= Self::MAX_SAMPLED_ROWS {
            return;
        }
        let age = |at: usize| {
            now_us
                .saturating_sub(rows[at].time_us)
                .max(0)
                .saturating_add(10_000_000)
        };
        let gap_without = |at: &usize| age(at - 1) as f64 / age(at + 1) as f64;
        let densest = (1..rows.len() - 1).min_by(|one, other| gap_without(one).total_cmp(&gap_without(other)));
        let surplus = densest.filter(|_| age(1) < Self::IDLE_US).unwrap_or(0);
        rows.remove(surplus);
    }

    /// Whether an outbox without a history may have had rows.
    pub fn has_reached_tracked_outbox_limit(&self) -> bool {
        self.outboxes.len() >= Self::MAX_OUTBOXES
    }

    /// The history of an outbox that has a row at `now_us`; `None` if there is no room for it.
    pub fn find_or_add_outbox_history(&mut self, name: &str, now_us: i64) -> Option<&mut OutboxHistory> {
        if !self.outboxes.contains_key(name) {
            if self.has_reached_tracked_outbox_limit() {
                let is_idle = |outbox: &OutboxHistory| outbox.until_us < now_us.saturating_sub(Self::IDLE_US);
                self.outboxes.extract_if(.., |_, outbox| is_idle(outbox)).next()?;
            }
            self.outboxes.insert(name.to_owned(), OutboxHistory::default());
        }
        self.outboxes.get_mut(name)
    }

    /// The pipeline has published no earlier transaction.
    pub fn commit_time_lower_bound_us(&self) -> i64 {
        self.first_event
            .as_ref()
            .map_or(self.started_us, |(commit_us, _)| self.started_us.min(*commit_us))
    }

    /// The pipeline has published no row with an earlier time.
    pub fn row_time_lower_bound_us(&self) -> i64 {
        self.started_us.min(self.oldest_row_us.unwrap_or(i64::MAX))
    }
}

/// The events that PostgreSQL's second slot keeps, or that the cleanup leaves in the tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionWindow {
    /// The events before this time are gone, in microseconds since 1970.
    pub since_us: i64,
    /// The pipeline's `replay.keep` or `cleanup.after`.
    pub(crate) keep_seconds: u64,
}

impl RetentionWindow {
    /// The span of a pipeline that now runs with `keep`. A longer time brings no events back.
    pub fn from_previous_and_retention_time(earlier: Option<Self>, keep: Duration, now_us: i64) -> Self {
        let keep_seconds = keep.as_secs();
        let since_us = earlier.map_or(0, |earlier| {
            if earlier.keep_seconds < keep_seconds {
                earlier.retention_start_us(now_us)
            } else {
                earlier.since_us
            }
        });
        Self { since_us, keep_seconds }
    }

    /// The span after the deleting has ended.
    pub fn ended_at(self, now_us: i64) -> Self {
        Self {
            since_us: self.retention_start_us(now_us),
            keep_seconds: u32::MAX.into(),
        }
    }

    /// The time from which all events are kept.
    pub fn retention_start_us(self, now_us: i64) -> i64 {
        self.since_us
            .max(now_us.saturating_sub_unsigned(self.keep_seconds.saturating_mul(1_000_000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_of_a_week_has_a_row_of_every_age() {
        const WEEK_SECONDS: i64 = 7 * 86_400;
        let mut run = FirstRun::default();
        for time_us in (0..=WEEK_SECONDS).step_by(10).map(|seconds| seconds * 1_000_000) {
            let (table, key) = ("t".into(), None);
            run.add_sampled_row(SampledRow { time_us, table, key }, time_us);
        }
        let ages = Vec::from_iter(
            run.sampled_rows
                .iter()
                .map(|row| WEEK_SECONDS - row.time_us / 1_000_000 + 10),
        );
        assert_eq!((ages.len(), ages[0]), (FirstRun::MAX_SAMPLED_ROWS, WEEK_SECONDS + 10));
        assert!(ages.windows(2).all(|pair| pair[0] <= 3 * pair[1]), "{ages:?}");
    }

    #[test]
    fn when_the_list_of_tracked_outboxes_is_full_a_new_outbox_can_only_replace_an_idle_one() {
        let mut run = FirstRun::default();
        let placed = (0..100).filter(|number| run.find_or_add_outbox_history(&number.to_string(), 0).is_some());
        assert_eq!(placed.count(), FirstRun::MAX_OUTBOXES);
        assert!(run.find_or_add_outbox_history("later", 2 * FirstRun::IDLE_US).is_some());
        assert_eq!(run.outboxes.len(), FirstRun::MAX_OUTBOXES);
    }
}
