//! Finds the one record that the sink refuses when a whole batch fails.
//!
//! The records of a failed batch do not show which of them is at fault, and the failure ends the session. So each
//! session tells the next how many events are suspect. The next session sends these events in groups, or one by one if
//! they are few. A record that is refused when sent alone is the *culprit*. The session after that applies the error
//! policy to its event.

use std::collections::HashMap;

use tailpost_config::ErrorPolicy;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::position::{Checkpoint, EventPosition, LogHistory};
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_sink::Sink;

use super::halt::HaltError;
use super::policy::{KnownRefusedEvent, RecordRefusal};
use super::sending::UnsentRecord;
use super::window::InFlightWindow;
use super::{Relay, RelayEnd};

/// Up to this many suspect events are sent one by one, which is faster than narrowing them down in another session.
const FEW: u64 = 64;
/// Number of attempts to report for a refused record that the search found: one in its batch and one alone.
const CULPRIT_ATTEMPTS: u32 = 2;

/// The state of the search for refused records, which one session hands to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RefusalSearchState {
    /// Number of suspect events, which include the refused record; 0 if there is no search.
    pub suspects: u64,
    /// The event after which the suspect events begin, in case the next session starts earlier; `None` if they come
    /// first.
    pub after: Option<Box<EventPosition>>,
    /// Events that the sink refused when they were sent alone, and that the source may deliver again.
    pub known_refused: Vec<KnownRefusedEvent>,
    /// Identifies the database log that the stored positions belong to; `None` if no position is stored.
    pub history: Option<LogHistory>,
}

impl RefusalSearchState {
    /// Adapts the state to a session that starts at `position`, by dropping the events that will not be delivered
    /// again.
    pub(crate) fn without_events_up_to(mut self, position: Option<&Checkpoint>) -> Self {
        let comes = |at: &EventPosition| position.is_none_or(|position| !position.is_at_or_past_event(at));
        self.after = self.after.filter(|at| comes(at));
        self.known_refused.retain(|culprit| comes(&culprit.at));
        self
    }

    /// Logs how the search has progressed since the state `before`.
    pub(crate) fn log_progress(&self, before: &Self) {
        let is_known = |culprit: &&KnownRefusedEvent| before.known_refused.iter().any(|known| known.at == culprit.at);
        let mut found = self
            .known_refused
            .iter()
            .filter(|culprit| !is_known(culprit))
            .peekable();
        if found.peek().is_none() && self.suspects > 0 && self != before {
            let after = self.after.as_ref().map(tracing::field::display);
            tracing::info!(
                among = self.suspects,
                at_once = group_size_for_suspects(self.suspects),
                behind = after,
                "searching for the record that the sink refuses"
            );
        }
        for culprit in found.filter(|culprit| !culprit.refusals.iter().any(|refusal| refusal.error.is_given_up())) {
            tracing::info!(at = %culprit.at, "found the record that the sink refuses");
        }
    }
}

/// The best search progress of each sink since the pipeline's position last advanced. A session that narrows a search
/// resets the back-off, because only a few more restarts are needed.
#[derive(Debug)]
pub(crate) struct RefusalSearchProgress(Vec<(usize, u64)>);

impl RefusalSearchProgress {
    pub(crate) fn new(sink_count: usize) -> Self {
        Self(vec![(0, u64::MAX); sink_count])
    }

    /// Whether the last session advanced any sink's search further than all earlier sessions did.
    pub(crate) fn update_if_any_search_advanced<'s>(
        &mut self,
        search_state: impl IntoIterator<Item = &'s RefusalSearchState>,
    ) -> bool {
        let mut further = false;
        for ((known, min), search_state) in self.0.iter_mut().zip(search_state) {
            let narrowed = search_state.suspects > 0 && search_state.suspects < *min;
            if search_state.known_refused.len() > *known {
                (*known, *min) = (search_state.known_refused.len(), u64::MAX);
            } else if narrowed {
                *min = search_state.suspects;
            } else {
                continue;
            }
            further = true;
        }
        further
    }
}

/// The search for a refused record during one session.
#[derive(Debug)]
pub(super) struct RefusalSearch {
    /// Number of suspect events that are not sent yet.
    suspects: u64,
    /// The event after which the suspect events begin, with its position as text; `None` once the relay has reached it.
    after: Option<(String, Box<EventPosition>)>,
    /// Maximum number of suspect events in flight at once.
    group: u64,
    /// Whether the next record is the last one known to be accepted, directly before the suspect events.
    at_begin: bool,
    /// Whether the last suspect event is in flight.
    at_end: bool,
    /// The record that is currently in flight alone, if any.
    alone: Option<IsolatedRecord>,
    /// Events known to be refused that the relay has not reached yet. The key is the position as text, because a
    /// position's details about earlier transactions can differ between sessions.
    known_refused: HashMap<String, KnownRefusedEvent>,
    /// Events known to be refused that the relay has already reached in this session.
    met: Vec<KnownRefusedEvent>,
    /// Identifies the database log that the stored positions and the incoming events belong to.
    history: Option<LogHistory>,
    /// The search state for the next session, set when the sink fails.
    search_state: Option<RefusalSearchState>,
    /// The last event before the most recently reached boundary. Tracked only if another sink can hold the checkpoint
    /// back.
    reached: Option<EventPosition>,
}

/// A record that was sent alone, so that a refusal can only refer to this record.
#[derive(Debug)]
struct IsolatedRecord {
    at: EventPosition,
    outcome: RecordOutcome,
    refusals: Vec<RecordRefusal>,
}

impl RefusalSearch {
    pub(super) fn new(search_state: RefusalSearchState) -> Self {
        let RefusalSearchState {
            suspects,
            after,
            known_refused,
            history,
        } = search_state;
        let known_refused = known_refused
            .into_iter()
            .map(|culprit| (culprit.at.to_string(), culprit));
        Self {
            suspects,
            after: after.map(|at| (at.to_string(), at)),
            group: group_size_for_suspects(suspects),
            at_begin: false,
            at_end: false,
            alone: None,
            known_refused: known_refused.collect(),
            history,
            met: Vec::new(),
            search_state: None,
            reached: None,
        }
    }

    /// Notes a new batch that ends at `end`, and forgets the stored positions if the batch comes from a different log.
    pub(super) fn begin_batch(&mut self, end: &Checkpoint) {
        let history = end.log_identity();
        if self.history.as_ref().is_some_and(|known| *known != history) {
            // In a different log, the same positions can hold different events.
            self.after = None;
            self.known_refused.clear();
            self.met.clear();
        }
        self.history = Some(history);
    }

    /// Decides whether the next record is sent alone, in a limited group, or without a limit.
    pub(super) fn choose_in_flight_limit(&self, unsent: &UnsentRecord) -> InFlightLimit {
        let is_on = self.suspects > 0 && self.after.is_none();
        // During a search, the replacement for a refused record is sent alone, so that no other record fails with it.
        // The last accepted record is also sent alone: if the first group then fails, the group's start is known.
        let goes_alone = self.group == 1 || self.at_begin || !unsent.refusals.is_empty();
        if self.alone.is_some() || (is_on && goes_alone) {
            InFlightLimit::Alone { is_searched: is_on }
        } else if is_on {
            InFlightLimit::Group(self.group)
        } else if self.at_end {
            // Wait for the last suspect group, or its failure could not be told apart from a failure of later records.
            InFlightLimit::Group(1)
        } else {
            InFlightLimit::Unlimited
        }
    }

    /// Notes that a suspect record, or the first record after the suspects, was sent.
    pub(super) fn note_suspect_record_sent(
        &mut self,
        limit: InFlightLimit,
        at: Option<EventPosition>,
        outcome: RecordOutcome,
        refusals: Vec<RecordRefusal>,
    ) {
        if self.suspects == 0 {
            return;
        }
        if let InFlightLimit::Alone { .. } = limit {
            self.alone = at.map(|at| IsolatedRecord { at, outcome, refusals });
        }
        self.suspects -= 1;
        self.at_begin = false;
        self.at_end = self.suspects == 0;
    }

    /// Notes the last event before a boundary that the watermark has reached.
    pub(super) fn set_last_finished_event(&mut self, at: &EventPosition) {
        self.reached = Some(at.clone());
    }

    /// Notes that no record is in flight any more.
    pub(super) fn note_nothing_in_flight(&mut self) {
        self.alone = None;
        self.at_end = false;
    }

    /// Starts the search when the relay reaches the last event known to be accepted. That event is sent again with the
    /// suspects.
    pub(super) fn start_search_if_at_last_accepted(&mut self, at: Option<&EventPosition>) {
        let Some((after, _)) = &self.after else { return };
        if at.is_some_and(|at| at.to_string() == *after) {
            self.after = None;
            self.at_begin = true;
            self.suspects += 1;
        }
    }

    /// Returns the refusals that an earlier session recorded for the event at this position.
    pub(super) fn take_known_refusals(&mut self, at: Option<&EventPosition>) -> Option<Vec<RecordRefusal>> {
        if self.known_refused.is_empty() {
            return None;
        }
        let culprit = self.known_refused.remove(&at?.to_string())?;
        let refusals = culprit.refusals.clone();
        // Keep the refused event in memory. It comes again if another sink holds the checkpoint back, or if its dead
        // letter fails.
        self.met.push(culprit);
        Some(refusals)
    }

    /// Whether the last event of [`Self::take_known_refusals`] is this one.
    pub(super) fn has_just_met_known_refusal(&self, at: &EventPosition) -> bool {
        self.met
            .last()
            .is_some_and(|known| known.at.to_string() == at.to_string())
    }

    /// Takes the search state for the next session.
    pub(super) fn take_state_for_next_session(
        &mut self,
        window: &InFlightWindow,
        reached: SessionProgress,
    ) -> RefusalSearchState {
        match self.search_state.take() {
            Some(search_state) => search_state,
            None => self.build_next_session_state(window, reached, false),
        }
    }

    fn store_state_with_refused_event(&mut self, mut search_state: RefusalSearchState, culprit: KnownRefusedEvent) {
        let text = culprit.at.to_string();
        search_state.known_refused.retain(|known| known.at.to_string() != text);
        search_state.known_refused.push(culprit);
        search_state.history = self.history.clone();
        self.search_state = Some(search_state);
    }

    /// Computes the search state for the next session. `by_record` says that a record caused the failure, so a search
    /// is needed.
    fn build_next_session_state(
        &mut self,
        window: &InFlightWindow,
        reached: SessionProgress,
        by_record: bool,
    ) -> RefusalSearchState {
        let (since, reached) = match reached {
            SessionProgress::Boundary { unwritten } => (window.record_count_since_resume_point() + unwritten, None),
            SessionProgress::Event(at) => (window.record_count_since_resume_point(), Some(Box::new(at))),
            SessionProgress::Start => (window.next_seq().0, None),
        };
        let (suspects, after) = match (self.after.take(), by_record) {
            // The newly refused record comes before the events that were suspect so far.
            (Some(_), true) => (window.next_seq().0, None),
            (Some((_, after)), false) => (self.suspects, Some(after)),
            (None, true) => (since, reached),
            // An unrelated failure interrupted the search, so the next session continues it.
            (None, false) if self.suspects > 0 || self.at_end => (self.suspects + since, reached),
            (None, false) => (0, None),
        };
        let to_come = self.known_refused.drain().map(|(_, culprit)| culprit);
        let known_refused: Vec<_> = self.met.drain(..).chain(to_come).collect();
        let has_places = after.is_some() || !known_refused.is_empty();
        RefusalSearchState {
            suspects,
            history: self.history.clone().filter(|_| has_places),
            after,
            known_refused,
        }
    }
}

/// How many other records may be in flight together with a record.
#[derive(Debug, Clone, Copy)]
pub(super) enum InFlightLimit {
    Unlimited,
    /// At most this many records may be in flight, including this record.
    Group(u64),
    /// The record is sent alone. `is_searched` is false if it is not suspect and only waits for another record that was
    /// sent alone.
    Alone {
        is_searched: bool,
    },
}

impl InFlightLimit {
    /// Maximum number of records in flight, including this record.
    pub(super) fn max_in_flight(self) -> u64 {
        match self {
            Self::Unlimited => u64::MAX,
            Self::Group(size) => size,
            Self::Alone { .. } => 1,
        }
    }

    pub(super) fn is_part_of_refusal_search(self) -> bool {
        matches!(self, Self::Group(_) | Self::Alone { is_searched: true })
    }
}

/// How far a session got, as the starting point for the next session's search.
pub(super) enum SessionProgress {
    /// The next session starts at the last reached boundary, or `unwritten` events earlier if their audit entries are
    /// not written yet.
    Boundary { unwritten: u64 },
    /// The session reached a boundary directly after this event.
    Event(EventPosition),
    /// The session reached no boundary with a known event, so the search starts at its first record.
    Start,
}

impl<S: Sink> Relay<S> {
    /// Ends the session after a delivery failure, and stores the search state for the next session.
    pub(super) fn end_after_delivery_error(&mut self, error: DeliveryError, of_event: bool) -> RelayEnd {
        let by_record = error.kind.is_record_fault();
        let reached = self.take_session_progress();
        match self.search.alone.take() {
            // The record was sent alone, so it is the refused record. The sink is unusable now, so the next session
            // applies the policy.
            Some(IsolatedRecord {
                at,
                outcome,
                mut refusals,
            }) if by_record && of_event => {
                let halts = self.policy.errors.rejected == ErrorPolicy::Halt && !self.holds.policies.rejected;
                if outcome == RecordOutcome::Published && halts {
                    let at = at.to_string();
                    return RelayEnd::Halted(HaltError::Rejected { at, error });
                }
                refusals.push(RecordRefusal {
                    error: error.clone(),
                    attempts: CULPRIT_ATTEMPTS,
                });
                let rest = self.search.suspects;
                let mut search_state = self.search.build_next_session_state(&self.window, reached, true);
                search_state.suspects += rest;
                self.search
                    .store_state_with_refused_event(search_state, KnownRefusedEvent { at, refusals });
            }
            _ => {
                self.search.search_state = Some(self.search.build_next_session_state(&self.window, reached, by_record));
            }
        }
        RelayEnd::SinkFailed(error.into())
    }

    /// The next session treats this event as refused, without a search.
    pub(super) fn remember_refused_event(&mut self, culprit: KnownRefusedEvent) {
        let reached = self.take_session_progress();
        let search_state = self.search.build_next_session_state(&self.window, reached, false);
        self.search.store_state_with_refused_event(search_state, culprit);
    }

    pub(super) fn take_session_progress(&mut self) -> SessionProgress {
        match self.search.reached.take() {
            // A sink that commits the position with its records also resumes at its boundary.
            _ if self.settings.resumes_at_own_boundary || self.transaction.is_some() => SessionProgress::Boundary {
                unwritten: self.gates.unwritten_audit_line_count(),
            },
            Some(at) => SessionProgress::Event(at),
            None => SessionProgress::Start,
        }
    }
}

/// The group size for a search among `suspects` suspect events. The square root keeps both the number of groups and the
/// number of events in the failing group small.
fn group_size_for_suspects(suspects: u64) -> u64 {
    match suspects {
        0..=FEW => 1,
        _ => suspects.isqrt(),
    }
}
