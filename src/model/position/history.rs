//! The facts about a pipeline's past that a replay needs: where its events begin, and how far back its log is kept.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Tells the events from before a pipeline's first start, which it never published. Times are microseconds since 1970.
///
/// The clock alone cannot tell them: a start can lie earlier in the log, and the database has its own clock. So an event is
/// from before the start only if it is also older than everything that the pipeline has read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FirstRun {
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
    /// The first outbox with an integer key, and the lowest key of its rows. It tells apart the rows of one second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lowest_key: Option<(String, i64)>,
}

impl FirstRun {
    /// The pipeline has published no earlier transaction.
    pub(crate) fn log_since_us(&self) -> i64 {
        self.first_event
            .as_ref()
            .map_or(self.started_us, |(commit_us, _)| self.started_us.min(*commit_us))
    }

    /// The pipeline has published no row with an earlier time.
    pub(crate) fn rows_since_us(&self) -> i64 {
        self.started_us.min(self.oldest_row_us.unwrap_or(i64::MAX))
    }
}

/// The events that PostgreSQL's second slot keeps, or that the clean-up leaves in the tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSpan {
    /// The events before this time are gone, in microseconds since 1970.
    pub since_us: i64,
    /// The pipeline's `replay.keep` or `cleanup.after`.
    pub keep_seconds: u64,
}

impl KeptSpan {
    /// The span of a pipeline that now runs with `keep`. A longer time brings no events back.
    pub(crate) fn continued(earlier: Option<Self>, keep: Duration, now_us: i64) -> Self {
        let keep_seconds = keep.as_secs();
        let since_us = earlier.map_or(0, |earlier| match earlier.keep_seconds < keep_seconds {
            true => earlier.begins_us(now_us),
            false => earlier.since_us,
        });
        Self { since_us, keep_seconds }
    }

    /// The time from which all events are kept.
    pub(crate) fn begins_us(self, now_us: i64) -> i64 {
        self.since_us
            .max(now_us.saturating_sub_unsigned(self.keep_seconds.saturating_mul(1_000_000)))
    }
}
