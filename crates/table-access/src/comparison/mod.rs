//! Proves that the log has brought every row that the outboxes keep, on each SQL database.
//!
//! Each outbox has a *growing column*, a counter or the event's time. The comparison notes the rows that the log brings, and asks
//! the table for the rows that it does not know. These *suspects* are committed, so the log must bring them before the place at which
//! it ended after the query. A suspect that remains there is a missed row. Deleted rows, open transactions and the order of
//! commits therefore cause no false result.
//!
//! After a suspicious [`Moment`], a batch is held back until no missed row can lie before its rows. A counter without holes needs no
//! query for that. Every two minutes all outboxes are compared without holding anything back. `verdict.rs` decides what follows.
//!
//! A stream gives each batch to [`RowComparison::push`], and hands over those that [`RowComparison::pop`] returns.

pub(crate) mod baseline;
pub(crate) mod column;
mod gap;
mod held;
mod intake;
mod known_rows;
mod late_tables;
mod moment;
mod outbox;
mod outboxes;
mod preflight;
pub(crate) mod queries;
mod restore;
mod rounds;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

pub use gap::find_open_gap;
use held::HeldBatches;
pub use moment::Moment;
use outboxes::Outboxes;
pub use preflight::check_comparison;
use queries::{Answer, Question};
use tailpost_core::batch::LogBatch;
use tailpost_core::failpoint;
use tailpost_core::position::{Checkpoint, ComparedOutboxes, LogCoordinates, OldRows, Position, RecoveryFlagUsage};
use tailpost_core::row::NameCase;
use tailpost_core::skip::SkipCounts;
use tailpost_facts::SourceEvidence;
use tailpost_source::channel::read_rows::{ReadRows, RowAge};
use tailpost_source::start::{AcceptedGap, ReaderProfile, StartPlan, StreamPurpose};
use tailpost_source::{LogChannel, RecoveryOverride, SourceError, TableCoverageReport, TableError};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use crate::SqlDatabase;

const SWEEP_INTERVAL: Duration = Duration::from_secs(120);
/// The first periodic comparison comes early, for a process that is often restarted.
const FIRST_SWEEP_DELAY: Duration = Duration::from_secs(10);

/// Counts the batches, moments and questions of a stream, so that their order is known.
type Tick = u64;

/// The facts about the start of a stream.
pub struct ComparisonStart<'a> {
    pub reader: &'a ReaderProfile,
    pub plan: &'a StartPlan,
    /// The server that the stream reads.
    pub database: Arc<dyn SqlDatabase>,
    pub report: &'a TableCoverageReport,
    pub name_case: NameCase,
    pub log_end: LogCoordinates,
    /// The moments since the start position was saved that the log does not show.
    pub moments: Vec<Moment>,
}

/// The comparison of one stream. It passes each batch on at once if the reader is no pipeline with outbox tables.
#[derive(Debug, Default)]
pub struct RowComparison {
    active: Option<Box<Comparison>>,
    passing: Option<LogBatch>,
    /// The gap at the start position that no flag has answered.
    open_gap: Option<TableError>,
}

#[derive(Debug)]
struct Comparison {
    read_rows: ReadRows,
    name_case: NameCase,
    is_postgres: bool,
    has_cleanup: bool,
    report: TableCoverageReport,
    outboxes: Outboxes,
    held: HeldBatches,
    clock: Tick,
    /// The last suspicious moment.
    doubt_at: Tick,
    has_warned_of_doubt: bool,
    /// The moments of PostgreSQL's catalog are known up to this place.
    catalog_checked: Option<LogCoordinates>,
    /// The outboxes with evidence that is not judged yet. The batches from that tick on are held back.
    unjudged: BTreeMap<Arc<str>, Tick>,
    /// Set once the pipeline is certain to halt. The other outboxes are compared first, so that one refill covers them all.
    is_halting: bool,
    /// No batch from this tick on may pass.
    barrier: Option<Tick>,
    has_comeback: bool,
    /// The open transaction's old rows, for each outbox that has come back.
    loads: BTreeMap<Arc<str>, restore::Load>,
    /// The last row of a recreated outbox that was taken for a new event: its outbox, its transaction and its age.
    last_new_row: Option<(Arc<str>, LogCoordinates, RowAge)>,
    /// On PostgreSQL, a transaction id before which the log has brought all rows.
    horizon_xid: Option<u64>,
    /// The start position, until a batch is handed over.
    start: Option<Checkpoint>,
    /// The end of the last batch; `None` before the first.
    read_to: Option<Checkpoint>,
    /// When the last batch of a backlog came.
    backlog_seen: Option<Instant>,
    /// The state in the last batch that was handed over.
    handed_over: Option<Arc<ComparedOutboxes>>,
    is_alert_outdated: bool,
    used_flags: RecoveryFlagUsage,
    /// The number of periodic comparisons that are still to begin; `None` unless the stream has reached its end.
    sweeps_left: Option<u8>,
    /// The error with which the stream ends, once a last batch has carried the state to the checkpoint.
    ending: Option<SourceError>,
    schedule: rounds::Schedule,
    questions: mpsc::Sender<Question>,
    answers: mpsc::Receiver<Result<Answer, SourceError>>,
    /// An answer that [`RowComparison::wait`] has received.
    answer: Option<Result<Answer, SourceError>>,
    _task: AbortOnDropHandle<()>,
}

impl RowComparison {
    /// Applies the start's flag and moments to `start`, where the stream begins. [`Self::for_purpose`] must follow.
    pub fn prepare(start: &mut Checkpoint, facts: ComparisonStart<'_>, log: &LogChannel) -> Self {
        let (recovery, has_refill_flag) = (facts.plan.applied_flag(), facts.plan.has_refill_flag);
        let pipeline = facts.reader.pipeline().filter(|_| !facts.report.is_dev());
        let Some(pipeline) = pipeline.filter(|pipeline| pipeline.source.selects_outbox_tables()) else {
            facts.report.report_missed_rows(&log.source_handle, None);
            return Self::default();
        };
        let mut stored = start
            .compared_outboxes()
            .map_or_else(ComparedOutboxes::default, |stored| (**stored).clone());
        stored.tables.retain(|name, _| {
            let (schema, table) = name.split_once('.').unwrap_or_default();
            let selected = &facts.reader.patterns;
            // A schema's name may have a dot too.
            table.contains('.') || selected.selects_table(facts.name_case, schema, table)
        });
        if facts.plan.wanted.kept_checkpoint().is_none() {
            stored.first_log_end = Some(facts.log_end);
        }
        let mut moments = facts.moments;
        if recovery != RecoveryOverride::Nothing {
            if let Some(gap) = gap::unanswered_gap(&stored).filter(|_| recovery == RecoveryOverride::AcceptGap) {
                AcceptedGap::MissedRows { gap: gap.to_string() }.report(&log.source_handle);
            }
            gap::accept_gaps(&mut stored, facts.log_end, recovery.is_refill());
            moments.retain(|moment| matches!(moment, Moment::Catalog(_)));
        } else if has_refill_flag {
            gap::decide_old_rows(&mut stored, OldRows::Send, facts.log_end);
        }
        let open_gap = gap::open_gap(&stored, has_refill_flag);
        let (questions, asked) = mpsc::channel(1);
        let (answered, answers) = mpsc::channel(1);
        let fields = pipeline.source.outbox_fields().clone();
        let read_rows = log.batches.read_rows.clone();
        let answering = queries::answer_questions(facts.database, (fields, read_rows.clone()), asked, answered);
        let interval = failpoint::shortened_interval("TAILPOST_TEST_COMPARE_MS").unwrap_or(SWEEP_INTERVAL);
        let mut comparison = Box::new(Comparison {
            read_rows,
            loads: BTreeMap::new(),
            last_new_row: None,
            horizon_xid: None,
            name_case: facts.name_case,
            is_postgres: matches!(start.position, Position::Postgres(_)),
            has_cleanup: pipeline.cleanup.is_some(),
            report: facts.report.clone(),
            held: HeldBatches::default(),
            clock: 1,
            doubt_at: u64::from(stored.doubt.is_some()),
            has_warned_of_doubt: false,
            catalog_checked: Some(facts.log_end),
            unjudged: BTreeMap::new(),
            is_halting: false,
            barrier: None,
            has_comeback: stored.tables.values().any(|table| table.comeback.is_some()),
            outboxes: Outboxes::from_stored(stored),
            start: Some(start.clone()),
            read_to: None,
            backlog_seen: None,
            handed_over: None,
            is_alert_outdated: true,
            used_flags: gap::flags_at(start),
            sweeps_left: None,
            ending: None,
            schedule: rounds::Schedule::new(interval, FIRST_SWEEP_DELAY.min(interval)),
            questions,
            answers,
            answer: None,
            _task: AbortOnDropHandle::new(tokio::spawn(answering.in_current_span())),
        });
        comparison.reopen_evidence();
        moments.into_iter().for_each(|moment| comparison.note(moment, None));
        start.history.compared = Some(Arc::clone(comparison.outboxes.store()));
        Self {
            active: Some(comparison),
            passing: None,
            open_gap,
        }
    }

    /// The stream beside a backfill is not compared.
    ///
    /// # Errors
    /// The start position has a gap that no flag has answered.
    pub fn for_purpose(mut self, purpose: StreamPurpose) -> Result<Self, TableError> {
        if purpose == StreamPurpose::Backfill {
            return Ok(Self::default());
        }
        self.open_gap.take().map_or(Ok(self), Err)
    }

    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    pub fn note(&mut self, moment: Moment, log: &LogChannel) {
        if let Some(comparison) = &mut self.active {
            comparison.note(moment, log.batches.last_sent_position());
        }
    }

    /// Says that all moments of PostgreSQL's catalog before this place were noted.
    pub fn note_catalog_checked(&mut self, place: LogCoordinates) {
        if let Some(comparison) = &mut self.active {
            comparison.catalog_checked = comparison.catalog_checked.max(Some(place));
        }
    }

    /// [`Self::pop`] must be called until it returns `None` before the next batch is pushed.
    pub fn push(&mut self, mut batch: LogBatch) {
        if let Some(comparison) = &mut self.active {
            return comparison.push(batch);
        }
        // The state of an earlier run would lack the rows from here on.
        batch.end.history.compared = None;
        self.passing = Some(batch);
    }

    /// The next batch that may go to the relay.
    ///
    /// # Errors
    /// The log lacks rows, or must be read again. An earlier batch has carried that to the checkpoint.
    pub fn pop(&mut self, log: &LogChannel) -> Result<Option<LogBatch>, SourceError> {
        match &mut self.active {
            Some(comparison) => comparison.pop(log),
            None => Ok(self.passing.take()),
        }
    }

    /// Whether the stream must [wait](Self::wait) before it reads on. If it `is_failing`, it waits for all batches that need no
    /// further log.
    pub fn must_wait(&self, is_failing: bool) -> bool {
        self.active.as_ref().is_some_and(|comparison| {
            let held = &comparison.held;
            comparison.schedule.is_asking() && (held.is_large() || is_failing && held.first().is_some())
        })
    }

    /// Returns when [`Self::pop`] may have more to do. Cancel safe.
    pub async fn wait(&mut self) {
        let Some(comparison) = self.active.as_mut().filter(|comparison| comparison.read_to.is_some()) else {
            return pending().await;
        };
        tokio::select! {
            biased; // either ends the wait
            Some(answer) = comparison.answers.recv() => comparison.answer = Some(answer),
            () = sleep_until(comparison.schedule.next_sweep) => {}
        }
    }

    /// Compares all outboxes once more, for a stream that has reached its end. Returns true when that has found nothing.
    /// Otherwise the stream must go on.
    pub fn finish(&mut self) -> bool {
        self.active.as_mut().is_none_or(|comparison| {
            if comparison.sweeps_left.is_none() {
                (comparison.sweeps_left, comparison.schedule.next_sweep) = (Some(1), Instant::now());
            }
            comparison.sweeps_left == Some(0) && comparison.schedule.is_idle() && comparison.held.first().is_none()
        })
    }
}

impl Comparison {
    fn tick(&mut self) -> Tick {
        self.clock += 1;
        self.clock
    }

    fn pop(&mut self, log: &LogChannel) -> Result<Option<LogBatch>, SourceError> {
        if self.read_to.is_none() {
            return Ok(None);
        }
        let sent = self.start.as_ref().or(log.batches.last_sent_position());
        self.horizon_xid = sent.and_then(|sent| sent.reached_horizon()?.xid);
        let released = self.release_or_ask();
        let ends = released.as_ref().zip(self.outboxes.common().first_log_end);
        if ends.is_some_and(|(batch, first_end)| batch.end.log_coordinates() >= first_end) {
            self.outboxes.common_mut().first_log_end = None;
        }
        let stored = Arc::clone(self.outboxes.store());
        if std::mem::take(&mut self.is_alert_outdated) && !self.is_halting {
            self.report
                .report_missed_rows(&log.source_handle, gap::describe_alert(&stored, self.used_flags));
        }
        // An idle log causes no batch that could carry a new state to the checkpoint.
        let is_unsaved = self
            .handed_over
            .as_ref()
            .is_none_or(|handed| !Arc::ptr_eq(handed, &stored));
        let sent = self.start.as_ref().or(log.batches.last_sent_position());
        let empty = sent.filter(|_| released.is_none() && is_unsaved && self.held.first().is_none());
        let empty = empty.map(|sent| LogBatch {
            events: Vec::new(),
            skipped: SkipCounts::default(),
            end: sent.clone(),
            more_follows: false,
        });
        let Some(mut batch) = released.or(empty) else {
            if self.held.has_dropped_events() {
                log.batches.record_evidence(SourceEvidence::Working);
            }
            return self.ending.take().map_or(Ok(None), Err);
        };
        batch.end.history.compared = Some(Arc::clone(&stored));
        (self.start, self.handed_over) = (None, Some(stored));
        Ok(Some(batch))
    }

    fn release_or_ask(&mut self) -> Option<LogBatch> {
        if self.ending.is_some() {
            return None;
        }
        if let Err(error) = self.advance_rounds() {
            // The next stream reads these batches again, and needs the evidence.
            (self.ending, self.held) = (Some(error), HeldBatches::default());
            return None;
        }
        while self.held.first().is_none() || self.find_obstacle().is_some() {
            if !self.ask_next_question() {
                self.ending = self.find_end().map(SourceError::from);
                return None;
            }
        }
        self.release()
    }
}
