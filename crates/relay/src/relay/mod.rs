//! The relay connects a source, the processors and a sink. Events flow to the sink, and only a position flows back.
//!
//! `Relay::run` runs for as long as its sink works. It takes batches from the source, then processes and sends their
//! events one by one. Acknowledgements may arrive in any order, and no step waits for a whole batch.
//!
//! The loop knows four things: what was taken (`intake`), sent (`sending`), reported (`reports`) and reached
//! (`window`). It passes each step on as `RelayUpdate`. `listeners` only follow the updates. `gates` also hold a position back
//! until they have written.
//!
//! Terms used in this module:
//! - An event is *settled* once it is finally published, skipped or stored as a dead letter.
//! - A *held* event is not settled, but stays in the database's log while other keys go on (`holds`).
//! - The *watermark* is the point before which every event is settled or held.
//! - A *boundary* is a position from which the source can resume. The last boundary that the watermark has reached is
//!   saved as the checkpoint and then passed to the source.

mod committing;
mod failures;
mod gates;
mod halt;
pub(crate) mod holds;
mod intake;
mod listeners;
mod main_loop;
mod operator;
mod policy;
mod processing;
mod refusal_search;
mod reports;
mod sending;
mod sent_events;
pub(crate) mod standings;
mod transaction;
mod update;
pub mod window;

use std::sync::Arc;
use std::time::Duration;

use failures::CollectedFailures;
use gates::Gates;
pub(crate) use halt::HaltError;
#[cfg(test)]
pub(crate) use holds::HoldObstacle;
pub(crate) use holds::Holds;
use intake::BatchCursor;
use listeners::{ListenerSettings, RelayListeners};
use operator::OperatorControls;
use policy::RelayErrorPolicies;
use processing::ProcessorRunner;
use refusal_search::RefusalSearch;
pub(crate) use refusal_search::{RefusalSearchProgress, RefusalSearchState};
use sending::UnsentRecord;
use sent_events::SentEvents;
use standings::SinkReporter;
use tailpost_config::{DeliveryConfig, ErrorPolicies};
use tailpost_core::report::Failure;
use tailpost_facts::SinkHandles;
use tailpost_processors::{DeadLetterBuilder, ProcessorChain};
use tailpost_sink::{Sink, SinkError};
use tailpost_stores::audit::AuditSender;
use tailpost_stores::delivered::DeliveryNotes;
use tailpost_stores::sequences::PipelineSequenceNumbers;
use tokio::time::Instant;
use transaction::SinkTransaction;
use update::RelayUpdate;
use window::{InFlightWindow, UnsettledCommit};

/// The result of a relay's run.
#[derive(Debug)]
pub(crate) struct RelayOutcome {
    pub end: RelayEnd,
    /// State of the search for a refused record, for the next session.
    pub search_state: RefusalSearchState,
    /// The sink's commit that was still in progress when the relay ended.
    pub unsettled: Option<UnsettledCommit>,
}

/// Why a relay ended.
#[derive(Debug)]
pub(crate) enum RelayEnd {
    /// The source ended and all its events are settled and saved, or `drain_timeout` expired.
    Drained,
    /// The sink failed and cannot be used any more.
    SinkFailed(SinkError),
    /// An event failed, and can be neither held, skipped nor stored as a dead letter.
    Halted(HaltError),
    /// A new session must read the log again from the checkpoint, for events that this one has held or left out.
    ReadAgain,
    /// Another instance has taken over the source, or the other sinks no longer wait for this one.
    Abandoned,
    /// The process was suspended for so long that another instance may have taken over the source.
    Suspended { seconds: u64 },
}

impl RelayEnd {
    /// Whether a new session would end in the same way.
    pub(crate) fn is_halt(&self) -> bool {
        matches!(self, Self::Halted(_)) || matches!(self, Self::SinkFailed(error) if !error.is_transient())
    }
}

/// The parts that a relay is built from.
#[derive(Debug)]
pub(crate) struct RelayParts<S> {
    pub chain: ProcessorChain,
    /// Builds dead letters; `None` if the pipeline does not use them.
    pub dead_letters: Option<DeadLetterBuilder>,
    /// Whether the sink prints dead letters instead of storing them, as in `tailpost tail`.
    pub only_prints_dead_letters: bool,
    pub sink: S,
    pub window: InFlightWindow,
    pub policies: ErrorPolicies,
    pub holds: Holds,
    pub delivery: DeliveryConfig,
    pub handles: Arc<SinkHandles>,
    /// Handle to the writer of the audit log and the dispatch records; `None` if the pipeline writes neither.
    pub audit_sender: Option<AuditSender>,
    /// The notes for the cleanup; `None` if there is no cleanup, or it does not wait for this sink.
    pub notes: Option<Arc<DeliveryNotes>>,
    /// `None` unless a processor keeps sequence numbers.
    pub sequences: Option<Arc<PipelineSequenceNumbers>>,
    /// State of the search for a refused record, from the previous session.
    pub search_state: RefusalSearchState,
    /// Number of events that an earlier session already counted as received and that the source will deliver again.
    pub counted: u64,
    /// Whether another instance could take over from the checkpoint without this instance noticing. False with a
    /// transactional sink, because its target fences the old instance, and with a local checkpoint, because its lock
    /// cannot be lost.
    pub may_miss_takeover: bool,
    pub reporter: SinkReporter,
    /// Whether the sink can acknowledge a record long before the records that were sent earlier.
    pub acks_in_any_order: bool,
}

/// Processes the source's events, sends them to one sink and tracks their acknowledgements.
#[derive(Debug)]
pub(crate) struct Relay<S> {
    intake: BatchCursor,
    processing: ProcessorRunner,
    /// The next record to send.
    unsent: Option<UnsentRecord>,
    sink: S,
    /// Whether the relay waits for [`Sink::ready`], as opposed to waiting for room in the in-flight window.
    sink_busy: bool,
    sent: SentEvents,
    window: InFlightWindow,
    /// `None` unless the sink delivers exactly once.
    transaction: Option<SinkTransaction>,
    policy: RelayErrorPolicies,
    holds: Holds,
    failures: CollectedFailures,
    search: RefusalSearch,
    gates: Gates,
    listeners: RelayListeners,
    operator: OperatorControls,
    settings: RelaySettings,
    /// Time of the last loop iteration, used to detect that the process was suspended.
    last_turn: Instant,
}

/// The settings that the loop itself reads. [`RelayParts`] explains the first ones.
#[derive(Debug, Clone, Copy)]
struct RelaySettings {
    drain_timeout: Duration,
    may_miss_takeover: bool,
    is_only_sink: bool,
    /// False if the sink's next relay starts at the pipeline's position, which another sink may hold further back.
    resumes_at_own_boundary: bool,
}

impl<S: Sink> Relay<S> {
    pub(crate) fn new(parts: RelayParts<S>) -> Self {
        let RelayParts {
            mut sink,
            window,
            handles,
            delivery,
            ..
        } = parts;
        let listening = ListenerSettings {
            counted: parts.counted,
            reporter: parts.reporter.clone(),
            acks_in_any_order: parts.acks_in_any_order,
        };
        let longest_open = sink.as_exactly_once().map(|sink| sink.max_commit_delay());
        Self {
            intake: BatchCursor::default(),
            gates: Gates::new(
                parts.audit_sender,
                parts.sequences,
                parts.notes,
                &window,
                &parts.reporter,
            ),
            processing: ProcessorRunner::new(parts.chain, &handles),
            unsent: None,
            sink,
            sink_busy: false,
            sent: SentEvents::default(),
            window,
            transaction: longest_open.map(|limit| SinkTransaction::new(delivery.transaction_interval, limit)),
            policy: RelayErrorPolicies::new(
                parts.policies,
                parts.dead_letters,
                parts.only_prints_dead_letters,
                &handles,
            ),
            holds: parts.holds,
            failures: CollectedFailures::default(),
            search: RefusalSearch::new(parts.search_state),
            listeners: RelayListeners::new(&handles, listening),
            operator: OperatorControls::new(handles),
            settings: RelaySettings {
                drain_timeout: delivery.drain_timeout,
                may_miss_takeover: parts.may_miss_takeover,
                is_only_sink: parts.reporter.is_only_sink(),
                resumes_at_own_boundary: parts.reporter.resumes_at_own_boundary(),
            },
            last_turn: Instant::now(),
        }
    }

    fn notify_listeners(&mut self, update: &RelayUpdate<'_>) {
        self.gates.notify_gates(update);
        self.listeners.notify_listeners(update);
    }
}

#[cfg(test)]
pub(crate) mod tests;
