//! The state of the comparison for one outbox. This module does no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{ComparedOutbox, GrowingColumn, KnownValues, MissedRows};
use tailpost_source::LogEnd;
use tokio::time::Instant;

use super::Tick;
use super::column::{ComparableTable, find_cells, last_point_of, parse_value, point_of, value_of};
use super::known_rows::{KnownRows, Point, Run};
use super::queries::{FormerTable, FoundKeys, FoundRows, ListedOutbox, MAX_LISTED_HOLES, RowQuestion};
use super::rounds::MAX_FAILURES;
use super::verdict::TableAge;

/// A checkpoint must stay small.
const MAX_STORED_HOLES: usize = 16;
/// The newest rows are compared more than once, because a transaction with an earlier row may still have been open.
const RECHECKED_RUNS: usize = 2000;
/// After this many periodic comparisons without a new row, the old rows are no longer compared.
const MAX_IDLE_SWEEPS: u8 = 5;
/// An outbox with many holes is compared early after this many rows.
const MAX_UNCOMPARED_ROWS: usize = 500_000;
/// If the last row is this much older than an earlier one, that earlier row is dated ahead.
const MAX_LATENESS_US: i64 = 60_000_000;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Its `known` is out of date: see [`Self::describe_for_checkpoint`].
    pub(super) facts: ComparedOutbox,
    known: KnownRows,
    /// Whether `known` includes the rows from before the comparison began.
    pub(super) has_baseline: bool,
    /// The rows up to this value count as read, although the log may not have brought them with their present keys.
    baseline: Option<i64>,
    /// The highest point that the relay has got, or that needs no event.
    sent_top: Option<Point>,
    /// The holes up to this point were empty at the last comparison.
    compared_top: Option<Point>,
    /// The highest point that the log has brought since it repeated a sent point; `None` if it has repeated none.
    renewed_top: Option<Point>,
    /// The id that a listing has replaced, perhaps before the source reports the new table.
    pub(super) former_id: Option<u32>,
    /// `None` if the last listing lacked the table.
    pub(super) listed: Option<ListedOutbox>,
    /// The table's rows wait for a listing that begins after this tick.
    pub(super) unlisted_since: Option<Tick>,
    /// Whether the table was created again, and has not been compared since.
    is_rebuilt: bool,
    pub(super) is_too_large: bool,
    /// Whether the evidence waits for a comparison of the primary keys.
    pub(super) needs_keys: bool,
    /// Since when each query has met somebody's lock.
    pub(super) locked_since: Option<Instant>,
    /// The number of queries that have failed since the last periodic comparison.
    pub(super) failures: u8,
    /// The batches before this tick need no further query.
    pub(super) compared_at: Tick,
    /// The doubts before this tick are answered.
    pub(super) settled_at: Tick,
    pub(super) round: Option<Round>,
    pub(super) last_row_at: Tick,
    uncompared_rows: usize,
    idle_sweeps: u8,
}

/// One query for the unknown rows, until the log has brought them all or has reached the query's snapshot.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) asked_at: Tick,
    /// The highest known point at that time.
    top: Option<Point>,
    /// The query has looked at every row up to this point; `None` until it is answered.
    covers: Option<Point>,
    pub(super) suspects: BTreeSet<Point>,
    /// The checksums of the keys that the log has not brought yet; `None` unless the round compares keys.
    pub(super) keys: Option<Vec<u32>>,
    pub(super) is_bounded: bool,
    pub(super) has_evidence: bool,
    pub(super) is_truncated: bool,
    pub(super) is_table_empty: bool,
    /// The highest point that the relay had got before the query.
    sent_top: Option<Point>,
    /// Whether the table lacks the row of that point, so that its older rows do not show that the application keeps rows.
    pub(super) lacks_newest_row: bool,
    pub(super) log_end: Option<LogEnd>,
    /// When the log had reached `log_end`. A listing must then show that the table is still the same.
    pub(super) reached_at: Option<Tick>,
}

impl Round {
    pub(super) fn is_answered(&self) -> bool {
        self.covers.is_some()
    }
}

impl Outbox {
    pub(super) fn from_stored(facts: ComparedOutbox) -> Self {
        let mut outbox = Self {
            is_rebuilt: facts.former.is_some(),
            ..Self::default()
        };
        if let (Some(column), Some(values)) = (&facts.column, &facts.known) {
            outbox.has_baseline = true;
            outbox.sent_top = values.highest.map(|value| last_point_of(column, value));
            let mut first = KnownRows::BOTTOM;
            for (from, to) in &values.holes {
                if *from > i64::MIN + 1 {
                    outbox.known.add((first, Point::from(*from) - 1));
                }
                first = Point::from(*to) + 1;
            }
            if let Some(top) = outbox.sent_top.filter(|top| *top >= first) {
                outbox.known.add((first, top));
            }
        }
        Self { facts, ..outbox }
    }

    /// Claims no row that is still held back, so that a restart compares that row again.
    pub(super) fn describe_for_checkpoint(&mut self) -> ComparedOutbox {
        let known = self
            .facts
            .column
            .as_deref()
            .filter(|_| self.has_baseline)
            .map(|column| {
                let (sent_top, compared_top) = (self.sent_top, self.compared_top);
                let mut holes = Vec::new();
                if column.key.is_empty() {
                    let sent = self
                        .known
                        .holes()
                        .rev()
                        .skip_while(|(first, _)| Some(*first) > sent_top);
                    let open = sent.take_while(|(_, last)| Some(*last) > compared_top);
                    let values = open.map(|(first, last)| (value_of(column, first), value_of(column, last)));
                    holes.extend(values.take(MAX_STORED_HOLES));
                    holes.reverse();
                }
                KnownValues {
                    highest: sent_top.map(|point| value_of(column, point)),
                    holes,
                }
            });
        ComparedOutbox {
            known,
            ..self.facts.clone()
        }
    }

    /// `None` if the table cannot be compared at present.
    pub(super) fn comparable(&self) -> Option<&Arc<ComparableTable>> {
        let is_usable =
            self.failures < MAX_FAILURES && (!self.is_too_large || self.has_baseline && self.facts.evidence.is_some());
        self.listed.as_ref()?.comparable.as_ref().ok().filter(|_| is_usable)
    }

    /// `outbox_ids` has the tables of all outboxes before this listing.
    pub(super) fn apply_listing(&mut self, listed: Option<ListedOutbox>, outbox_ids: &BTreeSet<u32>) {
        // An unlogged table cannot be compared, but its known rows count again when it is back.
        let is_away =
            |listed: &&ListedOutbox| !listed.is_logged && listed.comparable.is_err() && listed.id == self.facts.id;
        if let Some(listed) = listed.as_ref().filter(|listed| !is_away(listed)) {
            if self.facts.id.is_some() && self.facts.id != listed.id {
                self.former_id = self.facts.id;
                match listed.id {
                    // The table's rows were read under another name.
                    Some(id) if outbox_ids.contains(&id) => self.forget_rows(),
                    _ => self.note_comeback(),
                }
            }
            self.facts.id = listed.id;
            self.change_column(listed.comparable.as_ref().ok().map(|table| &table.column));
        }
        if listed.as_ref().is_none_or(|listed| !listed.is_logged) {
            self.round = None;
        }
        self.listed = listed;
    }

    /// Keeps the known rows as far as the new column can tell them.
    fn change_column(&mut self, column: Option<&Arc<GrowingColumn>>) {
        let earlier = std::mem::replace(&mut self.facts.column, column.cloned());
        match (earlier.as_ref(), column) {
            (earlier, now) if earlier == now => {}
            // No column can hide a row of a table that was created empty.
            (None, _) if self.facts.awaits_first_event => {}
            // A changed row filter explains a new entry of the publication.
            (Some(earlier), Some(now)) if earlier.filter != now.filter && earlier.checksum != now.checksum => {
                self.facts.evidence.take_if(|evidence| !evidence.is_certain);
                self.forget_rows();
            }
            // A counter keeps its values in a wider type.
            (Some(earlier), Some(now)) if earlier.name == now.name && earlier.key.is_empty() && now.key.is_empty() => {}
            // In a rebuilt table, the time tells the copies from the newer rows.
            (Some(earlier), Some(now)) if self.is_rebuilt && self.known.run_count() == 0 => {
                let newest = (self.facts.former.filter(|_| earlier.is_time)).max(self.facts.last_time);
                if (&earlier.name, &earlier.key) != (&now.name, &now.key) {
                    self.baseline = newest;
                }
                match newest {
                    _ if self.facts.former.is_none() => {}
                    Some(_) if now.is_time => self.facts.former = newest,
                    Some(_) if now.time.is_some() => {
                        (self.facts.former, self.facts.last_time) = (Some(i64::MAX), newest)
                    }
                    _ => self.forget_rows(),
                }
            }
            _ => self.forget_rows(),
        }
    }

    /// Begins anew: the rows that the table has at the next query count as read.
    pub(super) fn forget_rows(&mut self) {
        (self.known, self.has_baseline) = (KnownRows::default(), false);
        (self.sent_top, self.compared_top, self.renewed_top) = (None, None, None);
        self.round.take_if(|round| round.keys.is_none());
        (self.facts.former, self.facts.last_time) = (None, None);
    }

    /// The log must bring each row that the table has from now on, also one with an earlier row's value.
    pub(super) fn note_emptied(&mut self) {
        let has_baseline = self.has_baseline;
        self.forget_rows();
        self.has_baseline = has_baseline;
    }

    /// The table was created again. It may hold copies of the former table's rows.
    pub(super) fn note_comeback(&mut self) {
        let highest = self.facts.column.as_deref().zip(self.sent_top);
        let former = highest
            .map(|(column, top)| value_of(column, top))
            .max(self.facts.former);
        let (has_baseline, last_time) = (self.has_baseline, self.facts.last_time);
        self.forget_rows();
        (self.facts.former, self.facts.last_time, self.has_baseline) = (former, last_time, has_baseline);
        (self.is_rebuilt, self.round) = (true, None);
    }

    /// Notes inserted rows of one table. Returns their lowest and highest point; `None` if they cannot be compared.
    pub(super) fn note_rows(&mut self, events: &[ChangeEvent]) -> Option<Run> {
        let span = self.add_points(events);
        if span.is_none() {
            self.has_baseline = false;
            self.round.take_if(|round| round.keys.is_none());
        }
        (self.uncompared_rows, self.idle_sweeps) = (self.uncompared_rows.saturating_add(events.len()), 0);
        span
    }

    fn add_points(&mut self, events: &[ChangeEvent]) -> Option<Run> {
        let column = &*self.facts.column.clone()?;
        let (table, mut last_row) = events.first()?.change.inserted_row()?;
        let cells = find_cells(column, table)?;
        let mut span = (Point::MAX, Point::MIN);
        for event in events {
            let (_, row) = event.change.inserted_row()?;
            let point = point_of(column, cells.iter().map_while(|at| row.values.get(*at)))?;
            self.add_point(point);
            if column.is_time || point > span.1 {
                last_row = row;
            }
            span = (span.0.min(point), span.1.max(point));
        }
        let is_last = column.is_time || self.sent_top <= Some(span.1);
        if is_last && self.facts.former.is_none() {
            let time = column.time.as_deref().or(Some(column).filter(|column| column.is_time));
            self.facts.last_time =
                time.and_then(|time| parse_value(time, last_row.values.get(table.column_index(&time.name)?)?));
        }
        Some(span)
    }

    fn add_point(&mut self, point: Point) {
        if self.renewed_top.is_some() || Some(point) <= self.sent_top && self.known.contained_at_last_sort(point) {
            self.renewed_top = self.renewed_top.max(Some(point));
        }
        self.known.add((point, point));
        if let Some(round) = &mut self.round {
            round.suspects.remove(&point);
        }
    }

    pub(super) fn note_corrected(&mut self, points: Vec<Point>) {
        points.into_iter().for_each(|point| self.known.add((point, point)));
    }

    pub(super) fn note_sent(&mut self, top: Option<Point>) {
        self.sent_top = self.sent_top.max(top);
    }

    /// Whether so many rows are known that a comparison must free their memory. The outbox may keep `share` runs.
    pub(super) fn is_crowded(&mut self, share: usize) -> bool {
        if self.known.run_count() > 8 * share {
            self.stop_comparing_old_rows(share);
        }
        let has_many_holes = self.known.run_count() > MAX_LISTED_HOLES;
        self.known.run_count() > share || has_many_holes && self.uncompared_rows > MAX_UNCOMPARED_ROWS
    }

    /// Leaves only the last `kept` runs to be compared.
    pub(super) fn stop_comparing_old_rows(&mut self, kept: usize) {
        if let Some(top) = self.known.highest() {
            self.fill_old_holes(kept, top);
        }
        self.uncompared_rows = 0;
    }

    fn fill_old_holes(&mut self, kept: usize, top: Point) {
        if let (Some(column), Some(end)) = (&self.facts.column, self.known.end_before_last_runs(kept, top)) {
            self.known.fill_up_to(last_point_of(column, value_of(column, end)));
        }
    }

    pub(super) fn note_sweep(&mut self) {
        (self.failures, self.idle_sweeps) = (0, self.idle_sweeps.saturating_add(1));
        // The table may have got its index, or lost its old rows.
        self.is_too_large = false;
    }

    /// Whether no missed row can lie before a batch of the tick `at`, whose highest point is `top`. The outbox is in doubt since
    /// `doubt_at`.
    pub(super) fn lets_pass(&mut self, top: Option<Point>, at: Tick, doubt_at: Tick) -> bool {
        let has_evidence = self.facts.evidence.is_some();
        let Some(top) = top.filter(|_| self.has_baseline) else {
            return !has_evidence || self.compared_at > at;
        };
        let round = self.round.as_ref();
        if round
            .and_then(|round| round.suspects.first())
            .is_some_and(|first| *first <= top)
        {
            return false;
        }
        let is_covered = round.is_some_and(|round| round.asked_at > doubt_at && round.covers >= Some(top));
        let has_no_hole = self.facts.former.is_none() && self.known.floor() >= Some(top);
        self.compared_at > at || !has_evidence && (is_covered || has_no_hole)
    }

    /// Whether a new query may replace the open one, which then waits only for rows that no batch is held back for.
    pub(super) fn may_ask_again(&mut self) -> bool {
        let highest = self.known.highest();
        self.round
            .as_ref()
            .is_none_or(|round| round.suspects.first().copied() > highest)
    }

    /// Begins a round. Without a baseline, its query asks only for the highest value.
    pub(super) fn ask(
        &mut self,
        table: Arc<ComparableTable>,
        at: Tick,
        is_bounded: bool,
        is_held: bool,
    ) -> RowQuestion {
        let has_evidence = self.facts.evidence.is_some();
        self.begin_round(at, is_bounded);
        RowQuestion {
            table,
            known: self.has_baseline.then(|| self.known.clone()),
            former: self.facts.former.map(|highest| FormerTable {
                highest,
                last_time: self.facts.last_time,
                read_above: self.baseline.unwrap_or(i64::MIN),
            }),
            is_bounded,
            wants_highest: !is_held || has_evidence || !self.has_baseline || self.facts.former.is_some(),
            newest_sent: (self.facts.column.as_ref().zip(self.sent_top)).map(|(column, top)| value_of(column, top)),
            has_evidence,
        }
    }

    fn begin_round(&mut self, at: Tick, is_bounded: bool) {
        self.round = Some(Round {
            asked_at: at,
            top: self.known.highest(),
            sent_top: self.sent_top,
            is_bounded,
            has_evidence: self.facts.evidence.is_some(),
            ..Round::default()
        });
        self.uncompared_rows = 0;
    }

    /// Begins a round with the answer about the table's keys. The round says nothing about the growing column.
    pub(super) fn apply_keys(&mut self, found: FoundKeys) {
        self.round = Some(Round {
            covers: Some(Point::MIN),
            keys: Some(found.keys),
            has_evidence: true,
            is_truncated: found.is_truncated,
            is_table_empty: found.is_table_empty,
            log_end: Some(found.log_end),
            ..Round::default()
        });
    }

    /// Returns true if the table needs another query.
    pub(super) fn apply_answer(&mut self, mut found: FoundRows) -> bool {
        let (Some(mut round), Some(column)) = (self.round.take(), self.facts.column.clone()) else {
            return false;
        };
        let highest = found.highest.map(|value| last_point_of(&column, value));
        (self.facts.former, self.is_rebuilt) = (None, false);
        let inherited = if self.has_baseline {
            found.copied_until
        } else {
            highest.max(round.top)
        };
        if let Some(top) = inherited {
            self.known.fill_up_to(top);
            self.note_sent(inherited);
        }
        if !std::mem::replace(&mut self.has_baseline, true) {
            (self.compared_at, self.settled_at) = (round.asked_at, round.asked_at);
            self.baseline = inherited.map(|top| value_of(&column, top));
            self.facts.last_time = self.facts.last_time.max(found.last_time);
            return false;
        }
        // The counter has begun anew, and would hide its rows behind the known ones. The table alone cannot show that: its newest
        // rows may be deleted, or logged but not yet visible. Such rows must stay known, because the log does not bring them again.
        if let Some(renewed_top) = self.renewed_top
            && found.suspects.is_empty()
            && highest.is_some()
            && highest < self.compared_top
            && self.facts.evidence.is_none()
        {
            self.forget_rows();
            self.known.fill_up_to(renewed_top);
            return true;
        }
        round.covers = match found.suspects.last() {
            Some(last) if found.is_truncated => Some(*last),
            _ if round.is_bounded => round.top.or(Some(Point::MIN)),
            _ => Some(Point::MAX),
        };
        if round.covers >= round.top {
            self.compared_at = round.asked_at;
        }
        found.suspects.retain(|point| !self.known.contains(*point));
        self.round = Some(Round {
            suspects: found.suspects,
            is_truncated: found.is_truncated,
            is_table_empty: found.knows_highest && highest.is_none(),
            lacks_newest_row: found.lacks_newest_sent,
            log_end: found.log_end,
            ..round
        });
        false
    }

    /// Once the log has brought later rows, looks for the row after a refill's last one. Returns true if that raises an alert.
    /// A missing row may belong to an open transaction. So the alert waits for a second comparison, unless `is_last` says that
    /// no further comparison follows.
    pub(super) fn judge_end_of_refill(&mut self, round: &Round, is_last: bool) -> bool {
        let Some(last) = self
            .facts
            .refilled_until
            .map(Point::from)
            .filter(|last| round.sent_top > Some(*last))
        else {
            return false;
        };
        let is_missing = !self.known.contains(last + 1);
        if is_missing && !is_last && self.compared_top <= Some(last) {
            return false;
        }
        self.facts.refilled_until = None;
        if is_missing {
            self.facts.note_unproven_refill();
        }
        is_missing
    }

    /// Ends a round whose suspects the log has brought, or that are reported. The outbox may keep `share` runs.
    pub(super) fn close_round(&mut self, round: &Round, share: usize) {
        round.suspects.iter().for_each(|point| self.known.add((*point, *point)));
        self.note_sent(round.suspects.last().copied());
        // The query for evidence follows it at once, perhaps before the server shows the rows. So the doubt remains.
        if round.covers == Some(Point::MAX) && !round.has_evidence {
            self.settled_at = round.asked_at;
        }
        if let Some(top) = round.top.min(round.covers) {
            let kept = match self.facts.column.as_ref() {
                _ if self.idle_sweeps >= MAX_IDLE_SWEEPS => 0,
                Some(column) if column.key.is_empty() => MAX_LISTED_HOLES / 2,
                _ => RECHECKED_RUNS,
            };
            self.fill_old_holes(kept.min(share / 2), top);
            self.compared_top = Some(top);
        }
    }

    /// Records missed rows, of which `first` has the lowest point. `cause` is `None` if they only raise an alert.
    pub(super) fn note_missed(&mut self, count: usize, first: Option<Point>, cause: Option<Arc<str>>) {
        let first = self.facts.column.clone().zip(first);
        let first = first.map(|(column, point)| (value_of(&column, point), column));
        let earlier = self.facts.missed.take().unwrap_or_default();
        // If the column has changed, the earlier rows come first anyway.
        let first = match (earlier.first, first) {
            (Some((column, earlier)), Some((value, own))) if own == column => Some((column, earlier.min(value))),
            (earlier, first) => earlier.or(first.map(|(value, column)| (column, value))),
        };
        self.facts.missed = Some(MissedRows {
            count: earlier.count + count as u64,
            first,
            cause: earlier.cause.or(cause),
        });
    }

    /// Whether a new row can lie among those that count as read. A comparison that finds nothing then refutes no evidence.
    pub(super) fn can_overlook_rows(&mut self) -> bool {
        let Some(column) = &self.facts.column else { return false };
        let floor = self.known.floor().map(|point| value_of(column, point));
        let times = self.facts.last_time.zip(floor).filter(|_| column.is_time);
        column.is_assigned || times.is_some_and(|(last, floor)| last.saturating_add(MAX_LATENESS_US) < floor)
    }

    /// Whether the log has brought the counter's next numbers without a hole. No deleted row can then be missing before them.
    pub(super) fn has_counted_on_from(&mut self, round: &Round) -> bool {
        let is_counter = |column: &Arc<GrowingColumn>| column.key.is_empty() && !column.is_assigned;
        self.facts.column.as_ref().is_some_and(is_counter)
            && self.known.highest() > round.sent_top
            && self.known.holes().next_back().map(|(_, last)| last) < round.sent_top
    }

    pub(super) fn has_had_rows(&self) -> bool {
        self.facts.has_had_rows || self.last_row_at > 0
    }

    /// Whether an empty table may have had rows that the log lacks. A rebuilt table is empty at first, also if the application keeps
    /// its rows. A table without a growing column is typical of an application that deletes each row at once.
    pub(super) fn may_delete_rows(&self) -> bool {
        match self.age() {
            _ if self.facts.column.is_none() => true,
            TableAge::Rebuilt => self.facts.deletes_rows,
            TableAge::New { .. } | TableAge::Established => self.has_had_rows(),
        }
    }

    pub(super) fn age(&self) -> TableAge {
        match &self.facts.comeback {
            Some(_) => TableAge::Rebuilt,
            None if self.facts.awaits_first_event => TableAge::New {
                can_be_backfilled: self.listed.as_ref().is_some_and(|listed| listed.can_be_backfilled),
            },
            None => TableAge::Established,
        }
    }

    pub(super) fn halts(&self) -> bool {
        self.facts.missed.as_ref().is_some_and(|missed| missed.cause.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An outbox with a counter, which was compared when it had the rows 1 to 10.
    fn compared_outbox() -> Outbox {
        let mut outbox = Outbox::default();
        outbox.facts.column = Some(Arc::default());
        assert!(compare(&mut outbox, 1..=10).is_empty());
        outbox
    }

    /// One round on a table that shows these rows, while the log brings nothing. Returns the missed rows.
    fn run_round(outbox: &mut Outbox, visible: impl IntoIterator<Item = i64>) -> Vec<Point> {
        let visible = Vec::from_iter(visible);
        outbox.begin_round(0, false);
        let points = visible.iter().map(|value| Point::from(*value));
        let suspects = points.filter(|point| !outbox.known.contains(*point)).collect();
        outbox.apply_answer(FoundRows {
            highest: visible.iter().max().copied(),
            suspects,
            ..FoundRows::default()
        });
        let Some(round) = outbox.round.take() else {
            return Vec::new();
        };
        outbox.close_round(&round, 1000);
        Vec::from_iter(round.suspects)
    }

    /// Enough rounds to find a new counter, to take its baseline, and to compare it.
    fn compare(outbox: &mut Outbox, visible: impl IntoIterator<Item = i64> + Clone) -> Vec<Point> {
        (0..3).flat_map(|_| run_round(outbox, visible.clone())).collect()
    }

    #[test]
    fn logged_rows_that_become_visible_late_are_not_missed() {
        let mut outbox = compared_outbox();
        (11..=12).for_each(|point| outbox.add_point(point));
        assert!(compare(&mut outbox, 1..=10).is_empty());
        assert_eq!(compare(&mut outbox, 1..=13), [13]);
    }

    #[test]
    fn a_deleted_newest_row_hides_no_later_row() {
        let mut outbox = compared_outbox();
        assert!(run_round(&mut outbox, 1..=9).is_empty());
        assert_eq!(compare(&mut outbox, (1..=9).chain([11])), [11]);
    }

    #[test]
    fn a_new_counter_is_compared_and_its_logged_rows_may_become_visible_late() {
        let mut outbox = compared_outbox();
        (1..=3).for_each(|point| outbox.add_point(point));
        assert!(compare(&mut outbox, [1]).is_empty());
        assert_eq!(compare(&mut outbox, 1..=4), [4]);
    }
}
