//! Records [`Horizons`] in the checkpoints of a stream.
//!
//! The source's monitor reports the server's open transactions. When all transactions of one report have ended, the
//! report's moment becomes a horizon at the log's end. An idle outbox causes no reports.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Checkpoint, HighestKeys, Horizon, Horizons, LogCoordinates};
use tailpost_core::skip::SkipCounts;

/// Only the second report after a row covers that row's key.
const REPORTS_AFTER_ROWS: u8 = 2;

/// One report of the server.
#[derive(Debug, Clone)]
pub struct OpenTransactions {
    /// Each transaction that can date a row before this second has ended, or is in `names`.
    pub epoch_seconds: i64,
    /// See [`Horizon::xid`].
    pub xid: Option<u64>,
    /// Texts that stay the same while a transaction is open.
    pub names: HashSet<String>,
}

impl OpenTransactions {
    fn time_us(&self) -> i64 {
        self.epoch_seconds.saturating_mul(1_000_000)
    }
}

/// The facts about the outbox rows of one batch. Times are the values of the time columns, in microseconds since 1970.
#[derive(Debug, Default)]
pub(crate) struct ObservedRows {
    pub(crate) oldest_us: Option<i64>,
    pub(crate) last_us: Option<i64>,
    /// The range of the integer keys, for each run of one table's rows.
    pub(crate) keys: Vec<(Arc<str>, RangeInclusive<i64>)>,
}

/// The state that a monitor shares with the stream's `HorizonRecorder`.
#[derive(Debug, Clone)]
pub struct HorizonWatch(Arc<Mutex<WatchState>>);

#[derive(Debug)]
struct WatchState {
    wanted_reports: u8,
    /// The commit time of the last event. A running statement dates a report back, so reports go on until one is later.
    last_commit_us: i64,
    /// The report whose transactions have not all ended, with the keys that were given out before it.
    waiting: Option<(OpenTransactions, HighestKeys)>,
    /// The newest horizon, until the stream takes it.
    found: Option<Horizon>,
    /// The stream's present facts.
    horizons: Arc<Horizons>,
    /// The keys that the stream had read at the last report. A key that it has read since then may be younger than the
    /// next report's list of transactions.
    keys_at_last_report: HighestKeys,
}

impl HorizonWatch {
    /// All keys in `horizons` must have been given out already.
    pub fn new(horizons: Arc<Horizons>) -> Self {
        Self(Arc::new(Mutex::new(WatchState {
            wanted_reports: REPORTS_AFTER_ROWS,
            last_commit_us: i64::MIN,
            waiting: None,
            found: None,
            keys_at_last_report: horizons.keys.clone(),
            horizons,
        })))
    }

    fn lock_state(&self) -> MutexGuard<'_, WatchState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn wants_report(&self) -> bool {
        let state = self.lock_state();
        state.wanted_reports > 0 || state.waiting.is_some()
    }

    /// `log_end` must have been read after the report.
    pub fn report(&self, open: OpenTransactions, log_end: LogCoordinates) {
        let mut state = self.lock_state();
        let read_keys = state.horizons.keys.clone();
        let keys = std::mem::replace(&mut state.keys_at_last_report, read_keys);
        let mut ended = state
            .waiting
            .take_if(|(earlier, _)| earlier.names.is_disjoint(&open.names));
        if state.waiting.is_none() && state.wanted_reports > 0 {
            let is_too_early = open.time_us() <= state.last_commit_us;
            state.wanted_reports = (state.wanted_reports - 1).max(is_too_early.into());
            if open.names.is_empty() {
                ended = Some((open, keys));
            } else {
                state.waiting = Some((open, keys));
            }
        }
        if let Some((ended, keys)) = ended {
            state.found = Some(Horizon {
                log_end,
                time_us: ended.time_us(),
                xid: ended.xid,
                keys,
            });
        }
    }

    pub fn take_horizon(&self) -> Option<Horizon> {
        self.lock_state().found.take()
    }
}

/// Adds the horizons to the batches of one connection.
#[derive(Debug)]
pub(crate) struct HorizonRecorder {
    pub(crate) watch: HorizonWatch,
    /// The place at which the next batch begins.
    place: LogCoordinates,
    /// The last batch without its events.
    last: Option<LogBatch>,
}

impl HorizonRecorder {
    /// `earlier` is the position before `start`. The two differ after a gap.
    pub(crate) fn new(start: &Checkpoint, earlier: Option<&Checkpoint>) -> Self {
        let mut horizons = start.horizons().cloned().unwrap_or_default();
        if let Some(earlier) = earlier.and_then(Checkpoint::horizons) {
            Arc::make_mut(&mut horizons).inherit_from(earlier);
        }
        Self {
            watch: HorizonWatch::new(horizons),
            place: start.log_coordinates(),
            last: None,
        }
    }

    /// Replaces the evidence of which rows were read, because the stream begins after a gap.
    pub(crate) fn restart_after_gap(&mut self, horizon: Option<Horizon>, keys: HighestKeys) {
        let mut state = self.watch.lock_state();
        state.keys_at_last_report = keys.clone();
        let horizons = Arc::make_mut(&mut state.horizons);
        (horizons.list, horizons.keys) = (Vec::from_iter(horizon), keys);
    }

    pub(crate) fn add_to_batch(&mut self, batch: &mut LogBatch, rows: &ObservedRows) {
        let mut state = self.watch.lock_state();
        if rows.last_us.is_some() {
            Arc::make_mut(&mut state.horizons).last_row_us = rows.last_us;
        }
        // A backfill's rows are old, and it may leave some rows out.
        if batch.end.backfill_position().is_some() {
            batch.end.history.horizons = Some(Arc::clone(&state.horizons));
            return;
        }
        if let Some(last) = batch.events.last() {
            (state.wanted_reports, state.last_commit_us) = (REPORTS_AFTER_ROWS, last.commit_time_us);
        }
        if rows.oldest_us.is_some() || !rows.keys.is_empty() {
            note_rows_of_log(Arc::make_mut(&mut state.horizons), rows, self.place);
        }
        // A refill would take the rows before a new horizon for delivered, also those that the log may lack.
        let is_suspect = batch
            .end
            .compared_outboxes()
            .is_some_and(|compared| compared.has_evidence());
        if let Some(found) = state.found.take().filter(|_| !is_suspect) {
            Arc::make_mut(&mut state.horizons).add(found, self.place);
        }
        batch.end.history.horizons = Some(Arc::clone(&state.horizons));
        self.place = batch.end.log_coordinates();
        self.last = Some(LogBatch {
            events: Vec::new(),
            skipped: SkipCounts::default(),
            end: batch.end.clone(),
            more_follows: batch.more_follows,
        });
    }

    /// An empty batch that can carry a new horizon to the checkpoint; `None` if there is no new horizon.
    pub(crate) fn batch_for_new_horizon(&self) -> Option<LogBatch> {
        let has_update = self.watch.lock_state().found.is_some();
        self.last.as_ref().filter(|_| has_update).cloned()
    }
}

/// The rows come after `place`. If a horizon counts one of them as read, the application sets that column itself.
fn note_rows_of_log(horizons: &mut Horizons, rows: &ObservedRows, place: LogCoordinates) {
    if let Some(horizon) = horizons.last_reached_at(place) {
        let has_old_time = rows.oldest_us.is_some_and(|row_us| row_us < horizon.time_us);
        let is_old = |(table, keys): &(Arc<str>, RangeInclusive<i64>)| {
            horizon.keys.of(|name| *name == **table) >= Some(*keys.start())
        };
        horizons.distrusts_keys |= rows.keys.iter().any(is_old);
        horizons.distrusts_times |= has_old_time;
    }
    for (table, keys) in &rows.keys {
        horizons.keys.raise(table, *keys.end());
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::{Lsn, Position, PostgresPosition};

    use super::*;

    fn position(offset: u64) -> Checkpoint {
        Checkpoint::without_history(Position::Postgres(PostgresPosition::at_lsn(1, 1, Lsn(offset))))
    }

    /// Reports at the second and the offset `now`.
    fn report(recorder: &HorizonRecorder, now: u8, names: &[&str]) {
        let open = OpenTransactions {
            epoch_seconds: now.into(),
            xid: None,
            names: names.iter().map(ToString::to_string).collect(),
        };
        recorder.watch.report(open, position(now.into()).log_coordinates());
    }

    fn read_up_to(recorder: &mut HorizonRecorder, offset: u64, oldest_us: Option<i64>) -> Arc<Horizons> {
        let rows = ObservedRows {
            oldest_us,
            ..ObservedRows::default()
        };
        read_rows(recorder, offset, &rows)
    }

    fn read_key(recorder: &mut HorizonRecorder, offset: u64, key: i64) -> Arc<Horizons> {
        let rows = ObservedRows {
            keys: vec![("s.outbox".into(), key..=key)],
            ..ObservedRows::default()
        };
        read_rows(recorder, offset, &rows)
    }

    fn read_rows(recorder: &mut HorizonRecorder, offset: u64, rows: &ObservedRows) -> Arc<Horizons> {
        let mut batch = LogBatch {
            events: Vec::new(),
            skipped: SkipCounts::default(),
            end: position(offset),
            more_follows: false,
        };
        recorder.add_to_batch(&mut batch, rows);
        Arc::clone(batch.end.horizons().unwrap())
    }

    #[test]
    fn a_moment_becomes_a_horizon_only_behind_the_end_of_its_open_transactions() {
        let mut recorder = HorizonRecorder::new(&position(0), None);
        report(&recorder, 1, &["long", "short"]);
        report(&recorder, 2, &["long"]);
        assert_eq!(read_up_to(&mut recorder, 2, None).list, []);
        report(&recorder, 3, &["later"]);
        assert!(recorder.batch_for_new_horizon().is_some());
        let [horizon] = &read_up_to(&mut recorder, 2, None).list.clone()[..] else {
            panic!("not one horizon")
        };
        assert_eq!((horizon.time_us, horizon.log_end.offset), (1_000_000, 3));
        assert!(recorder.batch_for_new_horizon().is_none());
        report(&recorder, 4, &[]);
        assert!(!recorder.watch.wants_report());
    }

    #[test]
    fn reports_go_on_until_one_is_later_than_the_last_event() {
        let recorder = HorizonRecorder::new(&position(0), None);
        recorder.watch.lock_state().last_commit_us = 5_000_000;
        for (now, wants_more) in [(3, true), (3, true), (5, true), (6, false)] {
            report(&recorder, now, &[]);
            assert_eq!(recorder.watch.wants_report(), wants_more, "{now}");
        }
    }

    #[test]
    fn a_row_that_is_dated_before_a_reached_horizon_ends_the_trust_in_times() {
        let mut recorder = HorizonRecorder::new(&position(0), None);
        report(&recorder, 5, &[]);
        assert!(!read_up_to(&mut recorder, 5, Some(0)).distrusts_times);
        assert!(!read_up_to(&mut recorder, 6, Some(5_000_000)).distrusts_times);
        assert!(read_up_to(&mut recorder, 7, Some(4_999_999)).distrusts_times);

        let before_gap = recorder.last.unwrap().end;
        let mut recorder = HorizonRecorder::new(&position(20), Some(&before_gap));
        let after_gap = read_up_to(&mut recorder, 21, None);
        assert!(after_gap.distrusts_times && after_gap.list.is_empty());
    }

    #[test]
    fn a_horizon_has_only_keys_from_before_the_previous_report_and_a_lower_key_ends_the_trust_in_them() {
        let mut recorder = HorizonRecorder::new(&position(0), None);
        read_key(&mut recorder, 1, 10);
        report(&recorder, 2, &[]);
        read_key(&mut recorder, 2, 12);
        report(&recorder, 3, &[]);
        let horizons = read_up_to(&mut recorder, 3, None);
        assert_eq!(horizons.list.last().unwrap().keys.of(|_| true), Some(10));
        assert!(!read_key(&mut recorder, 4, 11).distrusts_keys);
        assert!(read_key(&mut recorder, 5, 9).distrusts_keys);
    }
}
