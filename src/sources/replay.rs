//! The sources' part of a replay: they leave out the events that were never published, and count them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::cleanup::KeptRowSet;
use super::stored::TimeRange;
use crate::model::event::{Change, ChangeEvent};
use crate::model::position::{FirstRun, Position, SelectionHistory};
use crate::model::scope::{Scope, includes};

/// The counts of the events that a replay left out or could not reach.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplayFindings {
    /// Events that the pipeline has still to publish.
    pub(crate) unpublished: u64,
    /// Events in the log from before the pipeline's first start.
    pub(crate) before_start: u64,
    /// Events from before the pipeline selected their table or prefix, by that name.
    pub(crate) before_selection: BTreeMap<String, u64>,
    /// The time of the oldest published row. It becomes `None` when a table shows that row, or a later one from before the
    /// wanted range. Otherwise somebody may have deleted wanted rows.
    pub(crate) unproven_since_us: Option<i64>,
    pub(crate) tables: BTreeMap<Arc<str>, ReplayedTable>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ReplayedTable {
    /// Rows from before the pipeline's first start.
    pub(crate) before_start: u64,
    /// Rows without a time, which lie in no range.
    pub(crate) timeless: u64,
    /// Rows whose time is in the future, and after the range.
    pub(crate) future: u64,
    /// Wanted rows that their library has marked as sent.
    pub(crate) spent: u64,
    /// Whether the times have no zone, and the pipeline file names none.
    pub(crate) lacks_zone: bool,
    /// Whether the first row's time lay before its commit as it does in a zone west of UTC.
    pub(crate) is_behind_commits: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ReplayTally(Arc<Mutex<ReplayFindings>>);

impl ReplayTally {
    pub(crate) fn findings(&self) -> MutexGuard<'_, ReplayFindings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Chooses a replay's events among those that a source reads.
#[derive(Debug, Clone)]
pub(crate) enum ReplayFilter {
    Log(Box<PublishedSpan>, LaterSelections),
    Rows(LaterSelections),
    Kept(Arc<KeptRowSet>),
}

/// The part of the log that a replay sends again.
#[derive(Debug, Clone)]
pub(crate) struct PublishedSpan {
    pub(crate) times: TimeRange,
    /// The pipeline's checkpoint.
    pub(crate) published: Position,
    /// `None` if earlier events are wanted, and once the stream has reached the pipeline's first start.
    pub(crate) first_run: Option<FirstRun>,
    pub(crate) tally: ReplayTally,
}

impl ReplayFilter {
    /// Must be called for each event, in the order of the log.
    pub(super) fn keeps(&mut self, event: &ChangeEvent) -> bool {
        match self {
            Self::Log(span, later) => span.has(event) && later.keeps(event),
            Self::Rows(later) => later.keeps(event),
            Self::Kept(rows) => event.receipt.as_ref().is_some_and(|receipt| rows.has(receipt)),
        }
    }
}

/// Leaves out the events from before the pipeline selected their table or prefix.
#[derive(Debug, Clone)]
pub(crate) struct LaterSelections {
    history: SelectionHistory,
    tally: ReplayTally,
    /// The time from which each table or prefix was selected, in microseconds since 1970.
    since_us: BTreeMap<String, i64>,
}

impl LaterSelections {
    /// An application can make up a prefix for each message.
    const MOST_NAMES: usize = 1024;

    pub(crate) fn new(history: SelectionHistory, tally: ReplayTally) -> Self {
        Self {
            history,
            tally,
            since_us: BTreeMap::new(),
        }
    }

    fn keeps(&mut self, event: &ChangeEvent) -> bool {
        let (name, table) = match event.change.salvaged() {
            Change::Message(message) => (message.prefix.to_string(), None),
            Change::Row(row) => (format!("{}.{}", row.table.schema, row.table.name), Some(&row.table)),
            Change::Oversized(_) | Change::Unreadable(_) => return true,
        };
        let selects = |scope: &Scope| match table {
            Some(table) => scope.has_table(table.name_case, &table.schema, &table.name),
            None => scope.prefixes.iter().any(|pattern| includes(pattern, &name)),
        };
        if self.since_us.len() > Self::MOST_NAMES {
            self.since_us.clear();
        }
        let since_us = *self.since_us.entry(name.clone()).or_insert_with(|| {
            let added = self
                .history
                .added(selects)
                .filter(|period| table.is_none() || !period.has_old_rows);
            // An event's time may have whole seconds.
            added.map_or(i64::MIN, |period| period.since_us / 1_000_000 * 1_000_000)
        });
        if event.commit_time_us < since_us {
            *self.tally.findings().before_selection.entry(name).or_default() += 1;
        }
        event.commit_time_us >= since_us
    }
}

impl PublishedSpan {
    fn has(&mut self, event: &ChangeEvent) -> bool {
        // MariaDB's times are whole seconds, so the position must tell the first event from its neighbours.
        let is_first = |(_, position): &(i64, String)| *position == event.position.to_string();
        self.first_run
            .take_if(|run| event.commit_time_us > run.log_since_us() || run.first_event.as_ref().is_some_and(is_first));
        if !self.times.contains(event.commit_time_us) {
            return false;
        }
        match (self.published.covers(&event.position), &self.first_run) {
            (true, None) => return true,
            (true, Some(_)) => self.tally.findings().before_start += 1,
            (false, _) => self.tally.findings().unpublished += 1,
        }
        false
    }
}
