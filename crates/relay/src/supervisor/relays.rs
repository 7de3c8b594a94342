//! The relay tasks of one session, one per sink: their start and their joint shutdown.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::CommitPolicy;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::Checkpoint;
use tailpost_time::timer::sleep_until_or_forever;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::Supervisor;
use super::parts::PartsFactory;
use super::session::{RequiredSink, SessionSignals};
use super::several_sinks::fan_out::{FanOut, ProgressCombiner};
use super::several_sinks::optional_sink::{OptionalSink, OptionalSinkEnd, OptionalSinkError};
use super::several_sinks::sink_progress::SinkIndex;
use crate::relay::{Holds, RefusalSearchState, Relay, RelayEnd, RelayOutcome, RelayParts};

/// The longest time that a stopping pipeline waits for its optional sinks.
const OPTIONAL_DRAIN: Duration = Duration::from_secs(5);

/// The running relay tasks of one session.
pub(super) struct Relays {
    required: JoinSet<(SinkIndex, RelayOutcome)>,
    optional: JoinSet<OptionalSinkEnd>,
    fan_out: JoinSet<()>,
    /// Collects the positions of several sinks. Ends after their relays.
    position_collector: JoinSet<()>,
    /// Aborts the relays of optional sinks and quorum members.
    abort_optional: CancellationToken,
    /// Cancelled when a batch can no longer reach its quorum.
    quorum_lost: CancellationToken,
    combiner: Option<Arc<ProgressCombiner>>,
}

/// How the relays of one session ended.
pub(super) struct RelayOutcomes {
    /// The results of the required sinks.
    pub(super) required: Vec<(SinkIndex, RelayOutcome)>,
    pub(super) optional: Vec<OptionalSinkEnd>,
    /// Whether a batch can no longer reach its quorum in this session.
    pub(super) quorum_lost: bool,
}

impl<P: PartsFactory> Supervisor<P> {
    /// Starts a relay for each sink, and the fan-out task if there are several sinks.
    pub(super) fn start_relays(
        &self,
        required: Vec<RequiredSink<P::Sink>>,
        mut search_state: Vec<RefusalSearchState>,
        (batches, acked): (mpsc::Receiver<LogBatch>, watch::Sender<Option<Checkpoint>>),
        (from, is_shared): (Option<&Checkpoint>, bool),
        signals: &SessionSignals,
    ) -> Relays {
        let mut relays = Relays {
            required: JoinSet::new(),
            optional: JoinSet::new(),
            fan_out: JoinSet::new(),
            position_collector: JoinSet::new(),
            // A takeover by another instance aborts all sinks. A failed session aborts only the sinks that are not
            // required.
            abort_optional: signals.abandon.child_token(),
            quorum_lost: CancellationToken::new(),
            combiner: None,
        };
        let required = required.into_iter().map(|required| {
            let sink_index = required.sink_index;
            (
                sink_index,
                self.build_required_relay(required, mem::take(&mut search_state[sink_index]), from, is_shared),
            )
        });
        let mut required = required.collect::<Vec<_>>().into_iter().peekable();
        if self.sinks.len() == 1 {
            if let Some((sink_index, relay)) = required.next() {
                let SessionSignals { stop, abandon } = signals.clone();
                let run = async move { (sink_index, relay.run(batches, acked, stop, abandon).await) };
                relays.required.spawn(run.in_current_span());
            }
            return relays;
        }
        let policy = self.pipeline.commit_policy;
        let quorum_lost = relays.quorum_lost.clone();
        let (fan_out, sink_channels) = FanOut::new(
            &self.sinks,
            policy,
            &self.handles,
            acked,
            quorum_lost,
            &mut relays.position_collector,
        );
        for ((sink_index, channels), configured) in sink_channels.into_iter().enumerate().zip(&self.sinks) {
            let span = self.sink_span(configured);
            let SessionSignals { stop, abandon } = signals.clone();
            if let Some((_, relay)) = required.next_if(|(of, _)| *of == sink_index) {
                let run = async move {
                    (
                        sink_index,
                        relay.run(channels.batches, channels.acked, stop, abandon).await,
                    )
                };
                relays.required.spawn(run.instrument(span));
                continue;
            }
            let in_quorum = matches!(policy, CommitPolicy::Quorum(_));
            let optional = OptionalSink {
                sink_index,
                in_quorum,
                first_search: if in_quorum {
                    mem::take(&mut search_state[sink_index])
                } else {
                    RefusalSearchState::default()
                },
                search_state: None,
                configured: configured.clone(),
                parts: Arc::clone(&self.parts),
                combiner: Arc::clone(&fan_out.combiner),
                audit: self.audit.clone(),
                may_miss_takeover: is_shared,
            };
            let run = optional.run(channels, stop, relays.abort_optional.clone());
            relays.optional.spawn(run.instrument(span));
        }
        relays.combiner = Some(Arc::clone(&fan_out.combiner));
        relays.fan_out.spawn(fan_out.run(batches, policy).in_current_span());
        relays
    }

    fn build_required_relay(
        &self,
        required: RequiredSink<P::Sink>,
        search_state: RefusalSearchState,
        from: Option<&Checkpoint>,
        is_shared: bool,
    ) -> Relay<P::Sink> {
        let configured = &self.sinks[required.sink_index];
        // A transactional sink needs no takeover check, because its target fences the old instance.
        let may_miss_takeover = is_shared && !configured.pipeline.sink.is_exactly_once();
        Relay::new(RelayParts {
            counted: configured.handles.counts.totals().events_to_reread_on_restart(),
            is_only_sink: self.sinks.len() == 1,
            holds: Holds::new(&self.pipeline, from),
            ..configured.build_relay_parts(
                &*self.parts,
                &self.audit,
                (required.sink, required.window),
                search_state,
                may_miss_takeover,
            )
        })
    }
}

impl Relays {
    /// Waits for the required sinks to end, then gives the other sinks at most the drain timeout. The session ends
    /// early if more than `tolerated_failures` of the other sinks fail permanently.
    pub(super) async fn join_all(
        mut self,
        stop: &CancellationToken,
        drain: Duration,
        tolerated_failures: usize,
    ) -> Result<RelayOutcomes, JoinError> {
        let mut required = Vec::new();
        let mut optional = Vec::<OptionalSinkEnd>::new();
        let mut is_quorum_lost = false;
        let mut timeout = None;
        while !self.required.is_empty() || !self.optional.is_empty() {
            if self.required.is_empty() && self.fan_out.is_empty() {
                let drain = if stop.is_cancelled() {
                    drain.min(OPTIONAL_DRAIN)
                } else {
                    drain
                };
                timeout.get_or_insert_with(|| Instant::now() + drain);
            }
            tokio::select! {
                Some(ended) = self.required.join_next() => {
                    let (sink_index, ended) = ended?;
                    // A drained relay only means that the source has ended. Any other end of a required sink stops all
                    // sinks. They drain after a halt, because no further session follows.
                    if !matches!(ended.end, RelayEnd::Drained) {
                        stop.cancel();
                        if !ended.end.is_halt() {
                            self.abort_optional.cancel();
                        }
                    }
                    required.push((sink_index, ended));
                }
                Some(ended) = self.optional.join_next() => {
                    optional.push(ended?);
                    let given_up = optional.iter().filter(|end| end.error.is_some()).count();
                    let is_suspended = |end: &OptionalSinkEnd| matches!(end.error, Some(OptionalSinkError::Suspended { .. }));
                    if optional.last().is_some_and(is_suspended) {
                        stop.cancel();
                        self.abort_optional.cancel();
                    } else if given_up > tolerated_failures {
                        stop.cancel();
                    }
                }
                Some(ended) = self.fan_out.join_next() => ended?,
                () = self.quorum_lost.cancelled(), if !is_quorum_lost => {
                    is_quorum_lost = true;
                    stop.cancel();
                }
                () = sleep_until_or_forever(timeout), if timeout.is_some() => {
                    // Keep waiting while a batch still lacks its quorum. On a stop, each relay applies the drain
                    // timeout itself.
                    let is_pending = self.combiner.as_ref().is_some_and(|combiner| combiner.has_pending_batches());
                    if !(required.is_empty() && is_pending) {
                        self.abort_optional.cancel();
                    }
                    timeout = None;
                }
            }
        }
        while let Some(ended) = self.position_collector.join_next().await {
            ended?;
        }
        Ok(RelayOutcomes {
            required,
            optional,
            quorum_lost: self.quorum_lost.is_cancelled(),
        })
    }
}
