//! Creates the sinks of one session, and runs a relay for each.

use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_facts::RequiredAccess;
use tailpost_processors::DeadLetterBuilder;
use tailpost_sink::SinkError;
use tailpost_stores::checkpoints::CheckpointStore;
use tailpost_stores::dead_letters::given_up::with_store_for_held_events;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinError;
use tracing::Instrument;

use super::Supervisor;
use super::parts::PartsFactory;
use super::session::{SessionSignals, SinkCarryOver};
use super::several_sinks::FanOut;
use crate::relay::standings::{SinkIndex, Standings};
use crate::relay::window::{InFlightWindow, UnsettledCommit, WindowLimits};
use crate::relay::{Holds, RefusalSearchState, Relay, RelayEnd, RelayParts};

/// A sink that has been created but not used yet.
pub(super) struct NewSink<S> {
    pub(super) sink_index: SinkIndex,
    pub(super) sink: S,
    window: InFlightWindow,
}

/// The channels, the shared progress and the stop signals that a session gives to its relays.
pub(super) struct SessionRelays<'a> {
    pub(super) batches: mpsc::Receiver<LogBatch>,
    /// Takes each checkpoint to save.
    pub(super) acked: watch::Sender<Option<Checkpoint>>,
    pub(super) standings: Standings,
    /// Whether other machines can resume from the checkpoint.
    pub(super) is_shared: bool,
    pub(super) signals: &'a SessionSignals,
}

/// How the relays of one session ended.
#[derive(Default)]
pub(super) struct RelayOutcomes {
    /// The ends that concern the whole session.
    pub(super) ends: Vec<(SinkIndex, RelayEnd)>,
    /// One entry for each sink.
    pub(super) carry_over: Vec<SinkCarryOver>,
    pub(super) unsettled: Option<UnsettledCommit>,
}

impl<P: PartsFactory> Supervisor<P> {
    pub(super) fn create_sink(&self, sink_index: SinkIndex) -> Result<NewSink<P::Sink>, SinkError> {
        let configured = &self.sinks[sink_index];
        let commits = configured.pipeline.sink.is_exactly_once();
        let window = InFlightWindow::new(WindowLimits::from_delivery_config(&self.pipeline.delivery, commits));
        let sink = (self.sink_span(configured))
            .in_scope(|| self.parts.create_sink(sink_index, window.acks()))
            .map_err(|error| configured.make_denial_retryable_if_allowed(error, RequiredAccess::SinkLogin))?;
        Ok(NewSink {
            sink_index,
            sink,
            window,
        })
    }

    /// Relays the batches until the session ends. A single sink takes them straight from the source.
    pub(super) async fn run_relays(
        &self,
        session: SessionRelays<'_>,
        mut required: Vec<NewSink<P::Sink>>,
        mut carry_over: Vec<SinkCarryOver>,
    ) -> Result<RelayOutcomes, JoinError> {
        let Some(only) = required.pop_if(|_| self.sinks.len() == 1) else {
            return Box::pin(FanOut::run(self, session, required, carry_over)).await;
        };
        let search_state = carry_over[0].search_state.clone();
        let relay = self.build_relay(only, search_state, &session.standings, session.is_shared);
        let SessionSignals { stop, abandon } = session.signals.clone();
        let outcome = tokio::spawn(
            relay
                .run(session.batches, session.acked, stop, abandon)
                .in_current_span(),
        )
        .await?;
        outcome.search_state.log_progress(&carry_over[0].search_state);
        carry_over[0].search_state = outcome.search_state;
        Ok(RelayOutcomes {
            ends: vec![(0, self.sinks[0].with_retryable_denial(outcome.end))],
            carry_over,
            unsettled: outcome.unsettled,
        })
    }

    /// The relay begins at its sink's standing.
    pub(super) fn build_relay(
        &self,
        new: NewSink<P::Sink>,
        search_state: RefusalSearchState,
        standings: &Standings,
        is_shared: bool,
    ) -> Relay<P::Sink> {
        let configured = &self.sinks[new.sink_index];
        let (pipeline, reporter) = (&configured.pipeline, standings.reporter_for(new.sink_index));
        Relay::new(RelayParts {
            chain: self.parts.create_processor_chain(pipeline),
            dead_letters: DeadLetterBuilder::new(with_store_for_held_events(pipeline).as_ref().unwrap_or(pipeline)),
            only_prints_dead_letters: !P::Store::IS_DURABLE,
            sink: new.sink,
            audit_sender: self.audit.open_sender(pipeline.sink.id(), new.window.acks()),
            notes: self.parts.delivery_notes().filter(|_| configured.signs_receipts),
            sequences: self.parts.sequence_numbers(),
            window: new.window,
            policies: pipeline.errors,
            holds: Holds::new(pipeline, reporter.clone()),
            delivery: pipeline.delivery,
            handles: configured.handles.clone(),
            search_state: search_state.without_events_up_to(reporter.start().map(|start| &start.base.checkpoint)),
            counted: configured.handles.counts.totals().events_to_reread_on_restart(),
            // A transactional sink needs no takeover check, because its target fences the old instance.
            may_miss_takeover: is_shared && !pipeline.sink.is_exactly_once(),
            acks_in_any_order: pipeline.sink.ordering().is_some(),
            reporter,
        })
    }
}
