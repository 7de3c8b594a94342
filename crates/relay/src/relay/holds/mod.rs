//! Holds an event that cannot be sent, and the later events of its key, while the other keys go on.
//!
//! A held event stays in the database's log, because the checkpoint's position stays before it (`ledger`). The relay keeps
//! only the first event of each key (`keys`), and tries it again (`retries`). Once that event is settled, a new session
//! reads the log again, and sends the events that have waited behind it.

mod keys;
mod ledger;
pub(crate) mod limits;
mod retries;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub(super) use keys::KeptEvent;
use keys::{Blocker, HeldKeys, HeldOrder, HoldKey};
pub(super) use ledger::EventMark;
use ledger::FrontierLedger;
pub(crate) use limits::HoldObstacle;
use tailpost_config::{HoldPolicies, Pipeline, SinkConfig};
use tailpost_core::acks::Seq;
use tailpost_core::batch::LogBatch;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::position::{Checkpoint, EventPosition};
use tailpost_core::record::Record;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::log_throttle::LogLineQuota;
use tailpost_core::report::shell::quote_for_shell;
use tailpost_core::report::{Diagnosis, Failure, diagnosis, log_failure};
use tailpost_core::skip::SkipCounts;
use tailpost_facts::BlockingEvent;
use tailpost_facts::progress::IntakeCount;
use tailpost_processors::ProcessError;
use tailpost_sink::Sink;
use tailpost_stores::dead_letters::given_up::{uses_given_up_events_store, with_store_for_held_events};
use tokio::time::Instant;

use super::halt::{HaltError, UNSENT};
use super::intake::ResumePoint;
use super::standings::SinkReporter;
use super::window::now_unix_us;
use super::{Relay, RelayEnd};

/// The attempts before an event holds its key, unless the pipeline file sets them. They take a few seconds. So a target that
/// fails now and then causes no hold, and the other keys seldom fill the in-flight window meanwhile.
const ATTEMPTS_BEFORE_HOLD: u32 = 4;
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A transaction cannot send a record apart from the others, so each refusal that only the target finds ends the session.
const SESSION_ENDING_RETRY_DELAY: Duration = Duration::from_secs(600);

/// The holds of one relay.
#[derive(Debug)]
pub(crate) struct Holds {
    pub(super) policies: HoldPolicies,
    /// Whether a given-up event goes into a file that the pipeline file does not name.
    pub(super) gives_up_into_local_file: bool,
    /// Whether the relay stops taking batches at the limit of events. Otherwise it halts there.
    waits_when_full: bool,
    /// `None` if the sink holds no refused record, or has its own limit.
    max_attempts: Option<u32>,
    /// The sink's id; `None` if the pipeline has only one sink.
    shown_sink: Option<String>,
    order: HeldOrder,
    ledger: FrontierLedger,
    reporter: SinkReporter,
    keys: HeldKeys,
    /// Whether the first checkpoint has a frontier for other settings, and the first batch is still to come.
    has_outdated_frontier: bool,
    /// When the relay next looks at the limits and the retries.
    look_at: Instant,
    log_lines: LogLineQuota,
}

/// An event that the relay is about to hold.
pub(super) struct FailedEvent {
    /// The sequence number of its record in flight; [`UNSENT`] for the current event.
    pub(super) seq: Seq,
    pub(super) mark: EventMark,
    pub(super) at: EventPosition,
    pub(super) commit_time_us: i64,
    pub(super) kept: KeptEvent,
    /// The sink's refusal; `None` for an event that has no record.
    pub(super) refusal: Option<DeliveryError>,
}

impl Holds {
    /// `pipeline` has only the reporter's sink.
    pub(crate) fn new(pipeline: &Pipeline, reporter: SinkReporter) -> Self {
        let retry = match &pipeline.sink {
            SinkConfig::Http(http) => Some(&http.retry),
            SinkConfig::Queue(queue) => Some(&queue.sending.retry),
            SinkConfig::Kafka(_) | SinkConfig::File(_) | SinkConfig::Stdout(_) => None,
        };
        let tries_for_ever = retry.is_some_and(|retry| retry.max_attempts.is_none());
        Self {
            policies: pipeline.holds,
            gives_up_into_local_file: with_store_for_held_events(pipeline)
                .is_some_and(|storing| uses_given_up_events_store(&storing)),
            waits_when_full: !reporter.is_only_sink() && !pipeline.sink.is_exactly_once(),
            max_attempts: (pipeline.holds.rejected && tries_for_ever).then_some(ATTEMPTS_BEFORE_HOLD),
            shown_sink: (!reporter.is_only_sink()).then(|| pipeline.sink.id().to_owned()),
            order: HeldOrder::of_sink(pipeline.sink.ordering()),
            ledger: FrontierLedger::new(reporter.start()),
            keys: HeldKeys::default(),
            has_outdated_frontier: reporter.take_has_outdated_frontier(),
            reporter,
            look_at: Instant::now(),
            log_lines: LogLineQuota::default(),
        }
    }

    /// Whether an event is held, or is on its way after a hold.
    #[inline]
    pub(super) fn has_events(&self) -> bool {
        self.ledger.event_count() > 0
    }

    /// Whether the relay must take no further batch. Its sink then falls behind the others, and its retries go on.
    pub(super) fn is_full(&self) -> bool {
        self.waits_when_full && !self.keys.is_empty() && self.ledger.event_count() >= limits::MAX_EVENTS
    }

    /// Makes the sink give a failing record back after a few attempts, if its event can be held.
    #[inline]
    pub(super) fn limit_attempts(&self, record: &mut Record, at: Option<&EventPosition>) {
        if let (Some(max), Some(metadata)) = (self.max_attempts, &mut record.metadata)
            && at.is_some_and(|at| !at.is_backfilled())
        {
            metadata.retry.max_attempts.get_or_insert(max);
        }
    }

    /// Notes that each event before `position` is settled or held. Returns the pipeline's checkpoint; `None` while a required sink
    /// has no position yet.
    pub(super) fn checkpoint_at(&mut self, position: Checkpoint, intake: IntakeCount) -> Option<Checkpoint> {
        let before = self.ledger.event_count();
        let mut standing = self.ledger.standing_at(position, intake);
        let first = self
            .keys
            .blockers
            .values()
            .next()
            .filter(|_| !standing.frontier.held.0.is_empty());
        standing.frontier.cause = first.map(|first| first.shown.describe().cause().to_owned());
        if self.ledger.event_count() < before {
            self.look_at = Instant::now();
        }
        self.reporter.report_standing(standing)
    }

    pub(super) fn intake(&self) -> IntakeCount {
        self.ledger.intake()
    }

    /// Returns when the event was first held, in seconds since 1970.
    fn keep_in_log(&mut self, mark: &EventMark, at: &EventPosition, key: HoldKey<'_>) -> Result<u32, HoldObstacle> {
        let max_events = if self.waits_when_full {
            limits::MAX_EVENTS_WHEN_FULL
        } else {
            limits::MAX_EVENTS
        };
        if at.is_backfilled() {
            Err(HoldObstacle::Backfill)
        } else if key == HoldKey::Unknown {
            Err(HoldObstacle::UnknownKey)
        } else if self.ledger.event_count() >= max_events && !self.ledger.contains(mark) {
            Err(HoldObstacle::TooManyEvents)
        } else {
            let since = self.ledger.hold(mark, key.checksum(), now_unix_seconds());
            since.ok_or(HoldObstacle::NoCheckpoint)
        }
    }

    /// How the relay ends if the hold cannot go on. It names the oldest held event.
    fn end_at_limit(&self, obstacle: HoldObstacle) -> Option<RelayEnd> {
        let mut blockers = self.keys.blockers.values();
        let first = self.keys.blockers.values().next()?;
        let named = blockers.find(|blocker| !blocker.is_worth_waiting).unwrap_or(first);
        Some(end_without_hold(&named.shown, named.is_worth_waiting, obstacle))
    }
}

/// A cause that can pass ends only the session, so the pipeline goes on without a person.
fn end_without_hold(event: &BlockingEvent, is_worth_waiting: bool, obstacle: HoldObstacle) -> RelayEnd {
    let cause = event.describe();
    if is_worth_waiting {
        let text = diagnosis!("{cause}; all keys wait for it, because {obstacle}");
        return RelayEnd::SinkFailed(DeliveryError::unavailable(text).into());
    }
    RelayEnd::Halted(HaltError::NotHeld {
        at: event.position.clone(),
        cause,
        obstacle,
    })
}

fn now_unix_seconds() -> u32 {
    u32::try_from(now_unix_us() / 1_000_000).unwrap_or(u32::MAX)
}

impl<S: Sink> Relay<S> {
    /// Removes the events that an earlier session has settled, and returns a mark for each other event. Returns `None` if the
    /// relay must not take the batch.
    pub(super) fn mark_events_of_batch(&mut self, batch: &mut LogBatch) -> Option<VecDeque<EventMark>> {
        if std::mem::take(&mut self.holds.has_outdated_frontier) {
            if self.transaction.is_some() {
                self.halt(HaltError::ChangedDuringHold);
                return None;
            }
            tracing::warn!(
                "the pipeline file has changed, so the sink gets all events after the checkpoint, also those that it has"
            );
        }
        // A refill must begin at the checkpoint's position, and not where the source has got to.
        if batch.end.backfill_position().is_some() && !self.holds.keys.is_empty() {
            tracing::info!("the refill begins again, at the start of the hold");
            self.halt_at(UNSENT, RelayEnd::ReadAgain);
            return None;
        }
        let has_earlier_position = self.holds.ledger.last_batch_end().is_some();
        self.sink
            .set_can_hold(has_earlier_position && batch.end.backfill_position().is_none());
        let marks = self.holds.ledger.take_batch(batch).ok();
        self.gates.sign_left_out_rows(&mut self.holds.ledger.left_out_rows);
        if marks.is_none() {
            tracing::warn!("the log has other events than before, so all events after the checkpoint are sent again");
            self.drop_frontier_and_read_again();
        }
        marks
    }

    fn drop_frontier_and_read_again(&mut self) {
        self.holds.ledger.refute();
        self.halt_at(UNSENT, RelayEnd::ReadAgain);
        // The ledger replaces this position, so the boundary only makes the relay publish the checkpoint without a frontier.
        if let Some(position) = self.holds.ledger.last_batch_end().cloned() {
            self.add_resume_point(ResumePoint {
                position,
                skipped: SkipCounts::default(),
                intake: self.holds.intake(),
            });
        }
    }

    /// Returns false if the relay ends, because the pipeline file gives a held event another key.
    fn has_same_key_as_when_held(&mut self, mark: &EventMark, key: HoldKey<'_>) -> bool {
        if !self.holds.ledger.has_key_changed(mark, key.checksum()) {
            return true;
        }
        if self.transaction.is_some() {
            self.halt(HaltError::ChangedDuringHold);
        } else {
            tracing::warn!(
                "the pipeline file gives other keys than during the hold, so the events since its start are sent again"
            );
            self.drop_frontier_and_read_again();
        }
        false
    }

    /// Returns false if the current event's record must not be sent, because an earlier event holds its key.
    #[cold]
    pub(super) fn may_send_past_holds(&mut self, record: &Record) -> bool {
        let Some((at, mark)) = self.intake.current_event() else {
            return true;
        };
        let key = self.holds.order.key_of(record, true);
        // Nearly all records leave here, so this costs one look-up of the key.
        if !mark.was_held && self.holds.keys.blocker_before(key, &mark).is_none() {
            return true;
        }
        let at = at.clone();
        self.has_same_key_as_when_held(&mark, key) && !self.hold_if_behind_blocker(UNSENT, &mark, &at, key)
    }

    /// Returns true if an earlier event holds the key. The event is then held too, or the relay ends before it.
    fn hold_if_behind_blocker(&mut self, seq: Seq, mark: &EventMark, at: &EventPosition, key: HoldKey<'_>) -> bool {
        if self.holds.keys.blocker_before(key, mark).is_none() {
            return false;
        }
        match self.holds.keep_in_log(mark, at, key) {
            Ok(_) => {
                if let Some(blocker) = self.holds.keys.blocker_before(key, mark) {
                    blocker.shown.events_behind += u64::from(!mark.is_retry);
                }
                self.gates.take_receipt((seq != UNSENT).then_some(seq));
            }
            Err(obstacle) => {
                if let Some(end) = self.holds.end_at_limit(obstacle) {
                    self.halt_at(seq, end);
                }
            }
        }
        true
    }

    /// Holds the current event, which the processors have refused.
    pub(super) fn hold_unprocessed_event(&mut self, error: ProcessError, commit_time_us: i64) {
        self.hold_current_event(KeptEvent::Unprocessed(error), None, commit_time_us);
    }

    pub(super) fn hold_current_event(&mut self, kept: KeptEvent, refusal: Option<DeliveryError>, commit_time_us: i64) {
        if let Some((at, mark)) = self.intake.current_event() {
            let at = at.clone();
            self.hold_failed_event(FailedEvent {
                seq: UNSENT,
                mark,
                at,
                commit_time_us,
                kept,
                refusal,
            });
        }
    }

    /// Holds the event and its key. If that is not possible, the relay ends before the event.
    pub(super) fn hold_failed_event(&mut self, failed: FailedEvent) {
        let (record, is_whole) = match &failed.kept {
            KeptEvent::Refused(record) => (Some(record.clone()), true),
            KeptEvent::Unprocessed(error) => (error.outline_of_record(), false),
        };
        let (seq, mark) = (failed.seq, failed.mark);
        let key = record
            .as_ref()
            .map_or(HoldKey::Unknown, |record| self.holds.order.key_of(record, is_whole));
        let is_key_wrong = seq == UNSENT && key != HoldKey::Unknown && !self.has_same_key_as_when_held(&mark, key);
        if is_key_wrong || self.hold_if_behind_blocker(seq, &mark, &failed.at, key) {
            return;
        }
        let mut shown = self.describe_failed_event(&failed, record.as_ref());
        let mut is_worth_waiting = failed.refusal.as_ref().is_some_and(may_refusal_pass);
        let since = match self.holds.keep_in_log(&mark, &failed.at, key) {
            Ok(since) => since,
            Err(obstacle) => {
                let of_limit = self
                    .holds
                    .end_at_limit(obstacle)
                    .filter(|_| obstacle == HoldObstacle::TooManyEvents);
                let end = of_limit.unwrap_or_else(|| end_without_hold(&shown, is_worth_waiting, obstacle));
                return self.halt_at(seq, end);
            }
        };
        let mut earlier = self.holds.keys.remove(mark.ordinal);
        match &earlier {
            // The relay has only taken its retry back.
            Some(earlier) if failed.refusal.as_ref().is_some_and(DeliveryError::is_given_up) => {
                (shown, is_worth_waiting) = (earlier.shown.clone(), earlier.is_worth_waiting);
            }
            Some(earlier) => shown.events_behind = earlier.shown.events_behind,
            None => self.log_held_event(&shown),
        }
        let has_ended_session = self.search.has_just_met_known_refusal(&failed.at);
        let retry_delay = match &earlier {
            _ if has_ended_session && self.transaction.is_some() => SESSION_ENDING_RETRY_DELAY,
            Some(earlier) => MAX_RETRY_DELAY.min(earlier.retry_delay * 2),
            None => FIRST_RETRY_DELAY,
        };
        let may_pass = !matches!(&failed.kept, KeptEvent::Unprocessed(error) if !error.may_pass());
        let blocker = Blocker {
            mark,
            at: failed.at,
            commit_time_us: failed.commit_time_us,
            receipt: self.gates.take_receipt((seq != UNSENT).then_some(seq)),
            kept: Some(failed.kept),
            key: match key {
                HoldKey::Key(key) => Some(Arc::from(key)),
                HoldKey::Unordered | HoldKey::Unknown => None,
            },
            shown,
            since,
            is_worth_waiting,
            has_ended_session: has_ended_session || earlier.as_ref().is_some_and(|earlier| earlier.has_ended_session),
            give_up: earlier.as_mut().and_then(|earlier| earlier.give_up.take()),
            retry_delay,
            retry_at: may_pass.then(|| Instant::now() + retry_delay),
            in_flight: None,
        };
        self.holds.keys.insert(blocker);
        if earlier.is_none() {
            self.report_hold();
        }
    }

    fn describe_failed_event(&self, failed: &FailedEvent, record: Option<&Record>) -> BlockingEvent {
        let chain = &self.processing.chain;
        let text = |bytes: &[u8]| (!bytes.is_empty()).then(|| one_line_excerpt(bytes));
        let position = failed.at.to_string();
        BlockingEvent {
            id: (record.and_then(|record| text(chain.event_id(record)))).unwrap_or_else(|| position.clone()),
            event_type: record.and_then(|record| text(chain.event_type(record))),
            key: record.and_then(|record| text(record.unencoded_key()?)),
            sink: self.holds.shown_sink.clone(),
            position,
            events_behind: 0,
            cause: match (&failed.kept, &failed.refusal) {
                (KeptEvent::Unprocessed(error), _) => error.diagnosis(),
                (_, refusal) => refusal.as_ref().map(Failure::diagnosis).unwrap_or_default(),
            },
        }
    }

    fn log_held_event(&mut self, event: &BlockingEvent) {
        if let Some(spared) = self.holds.log_lines.suppressed_count_if_may_log(Instant::now()) {
            let (spared, at) = ((spared > 0).then_some(spared), &event.position);
            let error = self.with_remedies_of_hold(event.describe(), at);
            log_failure!(
                error,
                error = error,
                at,
                spared,
                "an event holds its key; the other keys go on"
            );
        }
    }

    fn with_remedies_of_hold(&self, cause: Diagnosis, position: &str) -> Diagnosis {
        let pipeline = quote_for_shell(&self.operator.handles.pipeline);
        let sink = (self.holds.shown_sink.as_deref()).map(|id| format!(" --sink {}", quote_for_shell(id)));
        let (position, sink) = (quote_for_shell(position), sink.unwrap_or_default());
        let command = format!("tailpost give-up {pipeline} {position}{sink}");
        let give_up = if self.holds.gives_up_into_local_file {
            format!("`{command} --yes` makes the event a dead letter in a file of the state directory")
        } else {
            format!("`{command}` makes the event a dead letter")
        };
        cause
            .with_remedy("the hold ends by itself once the cause is gone, but a change of the pipeline file needs `tailpost reload`")
            .with_remedy(give_up)
    }
}

/// Whether the target may take the record later although nothing about the record changes.
fn may_refusal_pass(refusal: &DeliveryError) -> bool {
    use RecordFault::{Exhausted, Expired, TimedOut, UnknownTopic};
    matches!(
        refusal.kind,
        DeliveryErrorKind::Record(UnknownTopic | Exhausted | TimedOut | Expired)
    )
}
