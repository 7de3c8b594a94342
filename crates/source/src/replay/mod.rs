//! The sources' part of a replay: they leave out the events that were never published, and count them.

pub mod rows;
pub(crate) mod time_range;

use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tailpost_core::event::{Change, ChangeEvent};
use tailpost_core::position::{Checkpoint, FirstRun, RowIdentity, SelectionHistory};
use tailpost_core::receipt::DeliveryReceipt;
use tailpost_core::row::Table;
use tailpost_core::scope::{Scope, pattern_matches_name};

use crate::TimeRange;

/// The counts of the events that a replay left out or could not reach.
#[derive(Debug, Clone, Default)]
pub struct ReplayFindings {
    /// Events that the pipeline has still to publish.
    pub unpublished: u64,
    /// The unpublished rows that were handed over on request. The receiver removes each row when it arrives.
    pub unpublished_rows: HashSet<RowIdentity>,
    /// Events in the log from before the pipeline's first start.
    pub before_start: u64,
    /// Non-transactional messages that may belong to the range. They have only the time at which they were read.
    pub timeless_messages: u64,
    /// Events from before the pipeline selected their table or prefix, by that name.
    pub before_selection: BTreeMap<String, u64>,
    /// The outboxes that had rows within the range, and that the replay does not find.
    pub lost_tables: Vec<String>,
    pub tables: BTreeMap<Arc<str>, ReplayedTable>,
}

#[derive(Debug, Clone, Default)]
pub struct ReplayedTable {
    /// Rows from before the pipeline's first start.
    pub before_start: u64,
    /// Rows without a time, which lie in no range.
    pub timeless: u64,
    /// Rows after the range whose time is as far in the future as a local time can be.
    pub future: u64,
    /// All rows after the range whose time is in the future.
    pub ahead_of_clock: u64,
    /// Wanted rows that their library has marked as sent.
    pub spent: u64,
    /// Whether a sampled row of the range is gone, or the table's oldest published rows, and perhaps wanted rows with them.
    pub is_purged: bool,
    /// Whether rows were left out, although the backfill sent more rows than its condition chooses today.
    pub has_fewer_rows_than_backfill_sent: bool,
    /// Whether rows were left out, because the file no longer tells whether the backfill sent them.
    pub has_backfill_selection_changed: bool,
    /// Whether the times have no zone, and the pipeline file names none.
    pub lacks_zone: bool,
    /// Whether the first row's time lay before its commit as it does in a zone west of UTC.
    pub is_behind_commits: bool,
}

#[derive(Debug, Clone, Default)]
pub struct SharedReplayFindings(Arc<Mutex<ReplayFindings>>);

impl SharedReplayFindings {
    pub fn lock_findings(&self) -> MutexGuard<'_, ReplayFindings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The checkpoint's facts about the events that were published.
#[derive(Debug, Clone)]
pub struct PublishHistory {
    pub run: FirstRun,
    pub selections: SelectionHistory,
    /// Whether the events from before the first start, or from before their selection, are wanted too.
    pub wants_earlier: bool,
    /// Whether the events after the checkpoint are wanted too. Only a reader that sends nothing may want them.
    pub wants_unpublished: bool,
}

impl PublishHistory {
    pub fn from_checkpoint(checkpoint: &Checkpoint, wants_earlier: bool) -> Self {
        let read_by = checkpoint.reader_identity();
        Self {
            run: read_by
                .and_then(|read_by| read_by.retention.first_run.clone())
                .unwrap_or_default(),
            selections: read_by
                .map(|read_by| read_by.selection.selections.clone())
                .unwrap_or_default(),
            wants_earlier,
            wants_unpublished: false,
        }
    }

    /// The first run, unless earlier events are wanted.
    pub fn first_run_as_lower_bound(&self) -> Option<&FirstRun> {
        (!self.wants_earlier).then_some(&self.run)
    }

    /// When the pipeline began to select the table; `None` if it did from its first start.
    pub fn table_added_at_us(&self, table: &Table) -> Option<i64> {
        self.first_selected_at_us(|scope| scope.selects_table(table.name_case, &table.schema, &table.name))
    }

    fn first_selected_at_us(&self, selects: impl Fn(&Scope) -> bool) -> Option<i64> {
        self.selections
            .first_selected_at_us(selects, jiff::Timestamp::now().as_microsecond())
    }
}

/// The start of a time's second. An event's own time may have whole seconds.
pub fn truncate_to_second(micros: i64) -> i64 {
    micros / 1_000_000 * 1_000_000
}

/// Chooses a replay's events among those that a source reads.
#[derive(Debug, Clone)]
pub enum ReplayFilter {
    Log(Box<PublishedRange>),
    Kept(Arc<dyn KeptRowLookup>),
}

/// The rows that the cleanup keeps, because nothing shows their delivery.
pub trait KeptRowLookup: Debug + Send + Sync {
    fn contains(&self, receipt: &DeliveryReceipt) -> bool;
}

/// The part of the log that a replay sends again.
#[derive(Debug, Clone)]
pub struct PublishedRange {
    times: TimeRange,
    /// The pipeline's checkpoint.
    published: Checkpoint,
    past: PublishHistory,
    /// Whether the stream has still to reach the pipeline's first start.
    is_before_start: bool,
    /// Whether the stream has had a commit after the range.
    is_past_range: bool,
    /// For each table or prefix, the time from which its events were published.
    since_us: BTreeMap<String, i64>,
    tally: SharedReplayFindings,
}

impl ReplayFilter {
    pub(crate) fn checkpoint_of_pipeline(&self) -> Option<&Checkpoint> {
        match self {
            Self::Log(span) => Some(&span.published),
            Self::Kept(_) => None,
        }
    }

    /// Must be called for each event, in the order of the log.
    pub(crate) fn should_replay(&mut self, event: &ChangeEvent) -> bool {
        match self {
            Self::Log(span) => span.should_replay(event),
            Self::Kept(rows) => event.receipt.as_ref().is_some_and(|receipt| rows.contains(receipt)),
        }
    }
}

impl PublishedRange {
    /// An application can make up a prefix for each message.
    const MAX_NAMES: usize = 1024;

    pub fn new(times: TimeRange, published: Checkpoint, past: PublishHistory, tally: SharedReplayFindings) -> Self {
        Self {
            times,
            published,
            is_before_start: !past.wants_earlier,
            is_past_range: false,
            past,
            since_us: BTreeMap::new(),
            tally,
        }
    }

    fn should_replay(&mut self, event: &ChangeEvent) -> bool {
        // MariaDB's times are whole seconds, so the position must tell the first event from its neighbours.
        let run = &self.past.run;
        let is_first = |(_, position): &(i64, String)| *position == event.position.to_string();
        self.is_before_start = self.is_before_start
            && event.commit_time_us <= run.commit_time_lower_bound_us()
            && !run.first_event.as_ref().is_some_and(is_first);
        if !self.times.contains(event.commit_time_us) {
            self.track_timeless_messages(event);
            return false;
        }
        match (
            self.published.is_at_or_past_event(&event.position),
            self.is_before_start,
        ) {
            (true, false) => return self.past.wants_earlier || self.was_table_or_prefix_selected(event),
            (true, true) => self.tally.lock_findings().before_start += 1,
            (false, _) if self.past.wants_unpublished => return true,
            (false, _) => self.tally.lock_findings().unpublished += 1,
        }
        false
    }

    /// Takes each event whose time is outside the range. Only the commits around a timeless message show its place.
    fn track_timeless_messages(&mut self, event: &ChangeEvent) {
        if event.position.is_outside_transaction() {
            self.tally.lock_findings().timeless_messages += u64::from(!self.is_past_range);
        } else if event.commit_time_us < self.times.until.as_microsecond() {
            self.tally.lock_findings().timeless_messages = 0;
        } else {
            self.is_past_range = true;
        }
    }

    /// Whether the pipeline selected the event's table or prefix when it passed the event.
    fn was_table_or_prefix_selected(&mut self, event: &ChangeEvent) -> bool {
        let (name, table) = match event.change.underlying_change() {
            Change::Message(message) => (message.prefix.to_string(), None),
            Change::Row(row) => (format!("{}.{}", row.table.schema, row.table.name), Some(&row.table)),
            Change::Oversized(_) | Change::Unreadable(_) => return true,
        };
        if self.since_us.len() > Self::MAX_NAMES {
            self.since_us.clear();
        }
        let history = || self.past.run.outboxes.get(&name).copied().unwrap_or_default();
        let since_us = *self.since_us.entry(name.clone()).or_insert_with(|| {
            let added_us = match table {
                Some(table) => self.past.table_added_at_us(table),
                None => self.past.first_selected_at_us(|scope| {
                    scope
                        .prefixes
                        .iter()
                        .any(|pattern| pattern_matches_name(pattern, &name))
                }),
            };
            // The new file also applied to the log that the pipeline had not read yet.
            added_us.map_or(i64::MIN, |added_us| {
                truncate_to_second(added_us).min(history().first_us.unwrap_or(i64::MAX))
            })
        });
        // The command itself says that a backfill's rows are not replayed from the log.
        if event.commit_time_us < since_us && history().backfilled.is_none() {
            *self.tally.lock_findings().before_selection.entry(name).or_default() += 1;
        }
        event.commit_time_us >= since_us
    }
}
