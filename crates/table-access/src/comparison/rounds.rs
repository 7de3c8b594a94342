//! Chooses the next question for the database, and judges the answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tailpost_core::report::log_throttle::RetryLog;
use tailpost_core::report::{Failure, RecoveryAction, diagnosis, log_failure};
use tailpost_source::{LogEnd, SourceError, TableError};
use tokio::time::Instant;

use super::column::key_of;
use super::intake::ComparisonObstacle;
use super::known_rows::Point;
use super::late_tables::LateTables;
use super::outbox::{Outbox, Round};
use super::queries::{Answer, Listing, Question};
use super::verdict::{Rows, Suspicion, TableAge, Verdict, decide};
use super::{Comparison, Tick, gap};

/// The stream counts as behind for this long after a batch of a backlog.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);
/// The last comparison of `run --once` waits this long for a locked table.
const FINAL_LOCK_TIMEOUT: Duration = Duration::from_secs(20);
/// A first failure may come from an old connection or an old listing.
pub(super) const MAX_FAILURES: u8 = 2;

#[derive(Debug)]
enum Asked {
    Listing(Tick),
    Rows(Arc<str>),
    Deletes(Arc<str>),
}

#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    pub(super) next_sweep: Instant,
    asked: Option<Asked>,
    /// The last listing began at `listed_at`. It is outdated unless that was after `outdated_at`.
    listed_at: Tick,
    outdated_at: Tick,
    has_just_listed: bool,
    listing_failures: u8,
    failure_log: RetryLog,
    has_warned_of_size: bool,
    /// The failure of a comparison at the end of `run --once`, which then cannot claim that it has sent all rows.
    final_failure: Option<TableError>,
    /// All outboxes are due once a listing has begun after this tick.
    all_due_at: Option<Tick>,
    pub(super) due: BTreeSet<Arc<str>>,
    /// The outboxes whose rounds wait for the log.
    open: BTreeSet<Arc<str>>,
    pub(super) late_tables: LateTables,
}

impl Schedule {
    pub(super) fn new(interval: Duration, first_delay: Duration) -> Self {
        Self {
            interval,
            next_sweep: Instant::now() + first_delay,
            asked: None,
            listed_at: 0,
            outdated_at: 0,
            has_just_listed: false,
            listing_failures: 0,
            failure_log: RetryLog::default(),
            has_warned_of_size: false,
            final_failure: None,
            all_due_at: None,
            due: BTreeSet::new(),
            open: BTreeSet::new(),
            late_tables: LateTables::default(),
        }
    }

    pub(super) fn outdate_listing(&mut self, now: Tick) {
        self.outdated_at = now;
    }

    pub(super) fn compare_all_after_listing(&mut self, now: Tick) {
        (self.outdated_at, self.all_due_at) = (now, Some(now));
    }

    pub(super) fn is_asking(&self) -> bool {
        self.asked.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        let has_no_round = self.due.is_empty() && self.open.is_empty() && self.all_due_at.is_none();
        !self.is_asking() && has_no_round && self.late_tables.is_idle()
    }
}

impl Comparison {
    /// Takes the database's answer, ends the rounds that the log has decided, and begins a periodic comparison if one is due.
    pub(super) fn advance_rounds(&mut self) -> Result<(), SourceError> {
        if self.schedule.is_asking()
            && let Some(answer) = self.answer.take().or_else(|| self.answers.try_recv().ok())
        {
            match self.schedule.asked.take() {
                Some(Asked::Listing(at)) => self.take_listing(at, answer)?,
                Some(Asked::Rows(name)) => self.take_rows(name, answer)?,
                Some(Asked::Deletes(name)) => {
                    let counted = match answer {
                        Ok(Answer::Deletes(counted)) => counted,
                        Ok(_) => None,
                        Err(error) => self.tolerate(error, false).map(|()| None)?,
                    };
                    self.schedule.late_tables.take_count(&name, counted);
                }
                None => {}
            }
        }
        for name in std::mem::take(&mut self.schedule.open) {
            if self.is_round_open(&name) {
                self.schedule.open.insert(name);
            }
        }
        self.judge_late_tables();
        if Instant::now() >= self.schedule.next_sweep {
            let now = self.tick();
            self.schedule.next_sweep = Instant::now() + self.schedule.interval;
            if !self.is_halting && self.sweeps_left.is_none_or(|left| left > 0) {
                self.sweeps_left = self.sweeps_left.map(|_| 0);
                self.schedule.listing_failures = 0;
                self.schedule.compare_all_after_listing(now);
                self.outboxes.note_sweep();
                self.schedule.late_tables.note_sweep();
            }
        }
        Ok(())
    }

    fn take_listing(&mut self, at: Tick, answer: Result<Answer, SourceError>) -> Result<(), SourceError> {
        let listing = match answer {
            Ok(Answer::Listing(listing)) => Some(listing),
            Ok(_) => None,
            // MariaDB cannot describe a table with an exclusive lock. Only evidence must wait for that lock.
            Err(error) if error.is_lock_timeout() => {
                if !self.unjudged.is_empty() {
                    return Ok(());
                }
                self.schedule.listing_failures = MAX_FAILURES;
                None
            }
            Err(error) => {
                self.schedule.listing_failures = self.schedule.listing_failures.saturating_add(1);
                if self.schedule.listing_failures < MAX_FAILURES {
                    return Ok(());
                }
                self.tolerate(error, !self.unjudged.is_empty())?;
                None
            }
        };
        if listing.is_some() {
            self.schedule.listing_failures = 0;
        }
        self.apply_listing(at, listing);
        Ok(())
    }

    fn apply_listing(&mut self, at: Tick, listing: Option<Listing>) {
        (self.schedule.listed_at, self.schedule.has_just_listed) = (at, true);
        let is_all_due = self.schedule.all_due_at.take_if(|since| *since < at).is_some();
        self.outboxes.apply_listing(listing, at);
        let has_evidence = |outbox: &Outbox| outbox.facts.evidence.is_some();
        self.unjudged
            .retain(|name, _| self.outboxes.get(name).is_some_and(has_evidence));
        for held in self.held.iter_mut() {
            match &held.batch {
                Some(batch) => held.spans = self.outboxes.note_rows(&batch.events, self.name_case, held.at),
                None => (held.spans.iter().filter(|(_, span)| span.is_none()))
                    .for_each(|(name, _)| self.outboxes.change(name, at).forget_rows()),
            }
        }
        let due = (self.outboxes.iter())
            .filter(|(_, outbox)| is_all_due || !outbox.has_baseline && outbox.comparable().is_some());
        self.schedule.due.extend(due.map(|(name, _)| Arc::clone(name)));
    }

    /// Evidence needs its comparison, so the source connects again after a passing failure. Otherwise delivery goes on.
    fn tolerate(&mut self, error: SourceError, has_evidence: bool) -> Result<(), SourceError> {
        if has_evidence && error.recovery_action() != RecoveryAction::Halt {
            return Err(error);
        }
        if self
            .schedule
            .failure_log
            .should_log(&error.to_string(), tokio::time::Instant::now())
        {
            log_failure!(
                warn,
                error = error,
                "cannot compare the outbox's rows with the log, and tries again later"
            );
        }
        Ok(())
    }

    fn take_rows(&mut self, name: Arc<str>, answer: Result<Answer, SourceError>) -> Result<(), SourceError> {
        let now = self.tick();
        let outbox = self.outboxes.change(&name, now);
        let is_locked = answer.as_ref().is_err_and(SourceError::is_lock_timeout);
        outbox.locked_since = is_locked.then(|| outbox.locked_since.unwrap_or_else(Instant::now));
        let is_lock_short = outbox
            .locked_since
            .is_some_and(|since| since.elapsed() < FINAL_LOCK_TIMEOUT);
        let is_due_again = match answer {
            Ok(Answer::Rows(found)) => outbox.apply_answer(found),
            Ok(Answer::Keys(found)) => {
                outbox.apply_keys(found);
                false
            }
            // Only the table's own events wait for the lock. Each of them asks again, and so does the next periodic comparison.
            Err(_) if is_locked && (self.sweeps_left.is_none() || is_lock_short) => {
                (outbox.round, outbox.compared_at) = (None, 0);
                if outbox
                    .facts
                    .evidence
                    .as_ref()
                    .is_some_and(|evidence| evidence.is_certain)
                {
                    self.judge(&name, Rows::Unreadable, None);
                }
                self.unjudged.remove(&name);
                self.sweeps_left.is_some()
            }
            Ok(Answer::TooLarge | Answer::Listing(_) | Answer::Deletes(_)) => {
                (outbox.is_too_large, outbox.round) = (true, None);
                if !std::mem::replace(&mut self.schedule.has_warned_of_size, true) {
                    log_failure!(
                        warn,
                        diagnosis!("`{name}` is too large to be compared with the log without an index")
                            .with_remedy("create the index that `tailpost check` names")
                    );
                }
                true
            }
            Err(error) => {
                let needs_answer = !is_locked
                    && !outbox.needs_keys
                    && outbox.facts.evidence.is_some()
                    && outbox.comparable().is_some_and(|table| table.is_indexed());
                (outbox.failures, outbox.round) = (outbox.failures.saturating_add(1), None);
                if outbox.failures >= MAX_FAILURES {
                    if self.sweeps_left == Some(0) {
                        let (table, cause) = (name.to_string(), error.to_string());
                        self.schedule.final_failure = Some(TableError::NotCompared { table, cause });
                    }
                    self.tolerate(error, needs_answer)?;
                }
                self.schedule.outdate_listing(now);
                true
            }
        };
        if is_due_again {
            self.schedule.due.insert(Arc::clone(&name));
        }
        self.schedule.open.insert(name);
        Ok(())
    }

    /// Ends the round if the log has brought all its suspects, or can no longer bring them.
    fn is_round_open(&mut self, name: &Arc<str>) -> bool {
        let round = self.outboxes.get_mut(name).and_then(|outbox| outbox.round.as_mut());
        let Some(round) = round.filter(|round| round.is_answered()) else {
            self.forget_answered_doubt();
            return false;
        };
        let is_read = |key: &mut u32| self.read_rows.has_key(name, *key);
        while round.keys.as_mut().and_then(|keys| keys.pop_if(is_read)).is_some() {}
        // A change of the catalog that explains the suspects must be known first, because it turns the alert into a halt.
        let end = round.log_end.as_ref().and_then(LogEnd::coordinates);
        let is_catalog_known = !self.is_postgres || round.has_evidence || self.catalog_checked >= end;
        let read = round.log_end.as_ref().zip(self.read_to.as_ref());
        match (
            read.and_then(|(end, read_to)| end.is_reached_at(read_to)),
            round.reached_at,
        ) {
            _ if round.suspects.is_empty() && round.keys.as_ref().is_none_or(Vec::is_empty) => {}
            (Some(true), Some(at))
                if is_catalog_known && self.schedule.listed_at > at && self.schedule.listing_failures == 0 => {}
            (Some(true), None) => {
                self.clock += 1;
                round.reached_at = Some(self.clock);
                self.schedule.outdate_listing(self.clock);
                return true;
            }
            (Some(_), _) if self.schedule.listing_failures < MAX_FAILURES => return true,
            // The rows are from another server than the log, or nothing confirms that the table is still the same.
            _ => {
                let outbox = self.outboxes.change(name, self.clock);
                (outbox.failures, outbox.round) = (MAX_FAILURES, None);
                return false;
            }
        }
        self.close_round(name);
        false
    }

    fn close_round(&mut self, name: &Arc<str>) {
        let share = self.outboxes.share();
        let outbox = self.outboxes.change(name, self.clock);
        let Some(mut round) = outbox.round.take() else { return };
        // An UPDATE has changed the time of a row that the log has brought.
        let is_read = |point: &Point| {
            let key = outbox.facts.column.as_ref().and_then(|column| key_of(column, *point));
            key.is_some_and(|key| self.read_rows.has_key(name, key))
        };
        let corrected = Vec::from_iter(round.suspects.extract_if(.., is_read));
        outbox.note_corrected(corrected);
        self.is_alert_outdated |= outbox.judge_end_of_refill(&round, self.sweeps_left.is_some());
        let may_be_deleted = !self.has_cleanup && outbox.may_delete_rows();
        let rows = match &round.keys {
            _ if !round.suspects.is_empty() => Rows::Missed,
            _ if round.is_table_empty => Rows::Empty { may_be_deleted },
            Some(keys) if round.is_truncated || !keys.is_empty() => Rows::Unmatched,
            None if outbox.can_overlook_rows()
                && outbox.age()
                    != (TableAge::New {
                        can_be_backfilled: true,
                    }) =>
            {
                Rows::NeedKeys
            }
            _ if round.lacks_newest_row && !outbox.has_counted_on_from(&round) => Rows::Empty { may_be_deleted },
            _ => Rows::Complete,
        };
        if outbox.facts.comeback.is_none() && round.is_table_empty && outbox.has_had_rows() {
            outbox.facts.deletes_rows = true;
        }
        if self.judge(name, rows, Some(&round)) == Verdict::Halt {
            return;
        }
        self.outboxes.change(name, self.clock).close_round(&round, share);
        if round.is_truncated && round.keys.is_none()
            || round.is_bounded && (self.is_halting || self.sweeps_left.is_some())
        {
            self.schedule.due.insert(Arc::clone(name));
        }
        self.forget_answered_doubt();
    }

    /// Acts on the verdict about an outbox. `round` is `None` if its rows could not be asked for.
    fn judge(&mut self, name: &Arc<str>, rows: Rows, round: Option<&Round>) -> Verdict {
        let doubt = self.outboxes.common().doubt.clone();
        let outbox = self.outboxes.change(name, self.clock);
        let doubt = doubt.filter(|_| outbox.settled_at < self.doubt_at);
        // Evidence that has come after the question needs its own answer.
        let is_answer = round.is_none_or(|round| round.has_evidence);
        let evidence = outbox.facts.evidence.clone().filter(|_| is_answer);
        let suspicion = match (&evidence, &doubt) {
            (Some(evidence), _) if evidence.is_certain => Suspicion::Certain,
            (Some(_), _) => Suspicion::Evidence,
            (None, Some(_)) => Suspicion::Doubt,
            (None, None) => Suspicion::None,
        };
        let verdict = decide(suspicion, rows, outbox.age());
        // Overlooked rows can lie before the first suspect.
        let first = round.and_then(|round| round.suspects.first().copied());
        let first = first.filter(|_| evidence.is_none() || !outbox.can_overlook_rows());
        let cause = evidence.map(|evidence| evidence.cause).or(doubt);
        outbox.needs_keys = verdict == Verdict::CompareKeys;
        outbox.facts.evidence.take_if(|_| is_answer && !outbox.needs_keys);
        self.is_alert_outdated |= verdict != Verdict::GoOn;
        match verdict {
            Verdict::GoOn => {}
            Verdict::CompareKeys => {
                self.unjudged.entry(Arc::clone(name)).or_insert(0);
                return verdict;
            }
            Verdict::AlertPossibleLoss => outbox.facts.possible_loss = cause,
            Verdict::AlertMissedRows | Verdict::Halt => {
                outbox.note_missed(round.map_or(0, |round| round.suspects.len()), first, cause);
            }
        }
        if verdict == Verdict::Halt {
            self.halt_for(name);
        } else if is_answer {
            self.unjudged.remove(name);
        }
        verdict
    }

    fn forget_answered_doubt(&mut self) {
        let is_answered = || {
            self.outboxes
                .iter()
                .all(|(_, outbox)| outbox.settled_at >= self.doubt_at)
        };
        if self.outboxes.common().doubt.is_some() && is_answered() {
            self.outboxes.common_mut().doubt = None;
        }
    }

    fn halt_for(&mut self, name: &Arc<str>) {
        self.barrier = self.unjudged.remove(name).into_iter().chain(self.barrier).min();
        if !std::mem::replace(&mut self.is_halting, true) {
            let in_doubt = self
                .outboxes
                .iter()
                .filter(|(_, outbox)| outbox.settled_at < self.doubt_at);
            self.schedule.due.extend(in_doubt.map(|(name, _)| Arc::clone(name)));
        }
    }

    /// Asks the next question. Returns true if it has instead settled something without the database.
    pub(super) fn ask_next_question(&mut self) -> bool {
        if self.schedule.is_asking() {
            return false;
        }
        let held = match (self.find_obstacle(), self.held.first()) {
            (Some(ComparisonObstacle::Outbox(name)), Some(held)) => Some((name, held.at)),
            _ => None,
        };
        let held = held.filter(|(name, at)| {
            let outbox = self.outboxes.get_mut(name);
            outbox.is_some_and(|outbox| outbox.compared_at < *at && outbox.may_ask_again())
        });
        let has_no_round = |name: &&Arc<str>| self.outboxes.get(name).is_none_or(|outbox| outbox.round.is_none());
        let unjudged = self.unjudged.iter().find(|(name, _)| has_no_round(name));
        let urgent = held.clone().or(unjudged.map(|(name, at)| (Arc::clone(name), *at)));
        let is_outdated = self.schedule.listed_at <= self.schedule.outdated_at;
        // A table may have come back since the listing that says it is outside the log.
        let needs_listing = urgent.as_ref().is_some_and(|(name, at)| {
            let listed = self.outboxes.get(name).and_then(|outbox| outbox.listed.as_ref());
            self.is_postgres
                && listed.is_none_or(|listed| !listed.is_logged)
                && (is_outdated || self.schedule.listed_at < *at)
        });
        let has_work = urgent.is_some() || !self.schedule.due.is_empty();
        // Listings and queries take turns, so that a stream of migrations cannot hold the events back.
        if needs_listing || self.outboxes.has_unlisted || is_outdated && !(has_work && self.schedule.has_just_listed) {
            let at = self.tick();
            if self.schedule.listing_failures >= MAX_FAILURES && self.unjudged.is_empty() {
                self.apply_listing(at, None);
                return true;
            }
            self.send_question(Asked::Listing(at), Question::Listing);
            return false;
        }
        self.schedule.has_just_listed = false;
        match urgent.map(|(name, _)| name) {
            Some(name) => self.compare(name, held.is_some()),
            None => match self.schedule.due.pop_first() {
                Some(name) if self.outboxes.get(&name).is_none_or(|outbox| outbox.round.is_some()) => true,
                Some(name) => self.compare(name, false),
                None => {
                    if let Some((name, id)) = self.schedule.late_tables.take_due() {
                        self.send_question(Asked::Deletes(name), Question::Deletes(id));
                    }
                    false
                }
            },
        }
    }

    fn send_question(&mut self, asked: Asked, question: Question) {
        // The channel has room, because each question waits for its answer.
        let _ = self.questions.try_send(question);
        self.schedule.asked = Some(asked);
    }

    /// Begins a round. Returns true if the outbox cannot have one.
    fn compare(&mut self, name: Arc<str>, is_held: bool) -> bool {
        let (now, share) = (self.tick(), self.outboxes.share());
        let is_behind = self.backlog_seen.is_some_and(|seen| seen.elapsed() < BACKLOG_TIMEOUT);
        let outbox = self.outboxes.change(&name, now);
        let is_outside_log = (outbox.listed.as_ref()).map_or(self.is_postgres, |listed| !listed.is_logged);
        let evidence = outbox.facts.evidence.as_ref();
        let can_ask =
            !outbox.halts() && self.schedule.listing_failures < MAX_FAILURES && outbox.failures < MAX_FAILURES;
        let readable = outbox.listed.as_ref().and_then(|listed| listed.readable.clone());
        let readable = readable.filter(|_| can_ask && !is_outside_log);
        let is_readable = readable.is_some();
        if let Some(table) = readable.filter(|_| outbox.needs_keys && evidence.is_some()) {
            let question = Question::Keys(table, self.horizon_xid, outbox.age());
            self.send_question(Asked::Rows(name), question);
            return false;
        }
        let can_compare = can_ask
            && if outbox.has_baseline {
                !is_outside_log
            } else {
                evidence.is_none()
            };
        if let Some(table) = outbox.comparable().filter(|_| can_compare).cloned() {
            let wants_all =
                self.is_halting || self.sweeps_left.is_some() || evidence.is_some_and(|evidence| evidence.is_certain);
            let question = outbox.ask(table, now, is_behind && !wants_all, is_held);
            self.send_question(Asked::Rows(name), Question::Rows(question));
            return false;
        }
        // A table that the listing shows outside the log may have come back since.
        let known_at = if is_outside_log { self.schedule.listed_at } else { now };
        outbox.compared_at = known_at;
        if outbox.is_too_large {
            outbox.stop_comparing_old_rows(share / 2);
        }
        if outbox.halts() || is_outside_log && (outbox.listed.is_some() || outbox.facts.evidence.is_some()) {
            self.unjudged.remove(&name);
        } else {
            let rows = match &outbox.listed {
                // A BLACKHOLE table is not listed.
                None if !self.is_postgres && can_ask => Rows::Empty { may_be_deleted: true },
                _ if is_readable => Rows::NeedKeys,
                _ => Rows::Unreadable,
            };
            self.judge_without_rows(&name, rows, known_at);
        }
        true
    }

    /// Answers the doubts before `known_at` for an outbox that no growing column can compare.
    fn judge_without_rows(&mut self, name: &Arc<str>, rows: Rows, known_at: Tick) {
        if matches!(self.judge(name, rows, None), Verdict::Halt | Verdict::CompareKeys) {
            return;
        }
        let doubt = self.outboxes.common().doubt.clone();
        let outbox = self.outboxes.change(name, self.clock);
        let was_in_doubt = std::mem::replace(&mut outbox.settled_at, known_at) < self.doubt_at;
        let is_gone = self.is_postgres && outbox.listed.is_none();
        let is_used = !is_gone && outbox.has_had_rows();
        if let Some(cause) = doubt.filter(|_| was_in_doubt && is_used && !self.has_warned_of_doubt) {
            self.has_warned_of_doubt = true;
            log_failure!(
                warn,
                diagnosis!("{cause}. If that has kept rows of `{name}` out of the log, tailpost cannot notice it")
                    .with_remedy("run `tailpost check`, which says why the table is not compared with the log")
            );
        }
        self.forget_answered_doubt();
    }

    /// The gap with which the stream ends, once no comparison is open.
    pub(super) fn find_end(&mut self) -> Option<TableError> {
        let is_finished = self.sweeps_left == Some(0) && self.held.first().is_none();
        if !(self.is_halting || is_finished) || !self.schedule.is_idle() || !self.unjudged.is_empty() {
            return None;
        }
        // A refill must begin with the first row that the relay has not got, or the missed rows would overtake it.
        while let Some(held) = self.held.pop() {
            for (name, (lowest, _)) in held.spans.iter().filter_map(|(name, span)| Some((name, (*span)?))) {
                self.include_in_gap(name, lowest);
            }
        }
        let compared = self.outboxes.store();
        let gap = if is_finished {
            gap::unanswered_gap(compared)
        } else {
            gap::open_gap(compared, false)
        };
        gap.or_else(|| self.schedule.final_failure.take())
    }

    fn include_in_gap(&mut self, name: &Arc<str>, point: Point) {
        let outbox = self.outboxes.change(name, self.clock);
        if outbox
            .facts
            .missed
            .as_ref()
            .is_some_and(|missed| missed.first.is_some())
        {
            outbox.note_missed(0, Some(point), None);
        }
    }
}
