//! The settings and handles of each sink of a pipeline.

use std::sync::Arc;

use tailpost_config::{CommitPolicy, Pipeline, SinkConfig};
use tailpost_core::report::Failure;
use tailpost_facts::{PipelineHandles, RequiredAccess, SinkHandles};
use tailpost_processors::DeadLetterBuilder;
use tailpost_sink::{KafkaSinkError, SinkError};
use tailpost_stores::audit::AuditHandle;
use tailpost_stores::checkpoints::CheckpointStore;
use tailpost_stores::dead_letters::given_up::with_store_for_held_events;

use super::parts::PartsFactory;
use crate::relay::window::InFlightWindow;
use crate::relay::{Holds, RefusalSearchState, RelayParts};

/// The settings and handles of one sink.
#[derive(Debug, Clone)]
pub(crate) struct PipelineSink {
    /// The pipeline's configuration, reduced to this sink.
    pub(super) pipeline: Pipeline,
    pub(super) handles: Arc<SinkHandles>,
    /// Whether the pipeline always waits for this sink: it is required, and the commit policy is not a quorum.
    pub(super) is_waited_for: bool,
    /// Whether the sink's acknowledgement counts for the cleanup.
    signs_receipts: bool,
}

impl PipelineSink {
    /// Returns one value for each sink of the pipeline, the leading sink first.
    pub(crate) fn all_from_pipeline(pipeline: &Pipeline, handles: &PipelineHandles) -> Vec<Self> {
        let counted = pipeline.commit_policy == CommitPolicy::Required;
        let required = pipeline.further_sinks.iter().map(|further| further.required);
        let required = std::iter::once(true).chain(required);
        let of_sinks = handles.sinks.iter().cloned();
        let parts = pipeline.single_sink_pipelines().zip(of_sinks).zip(required);
        let signing = pipeline
            .sinks_counted_by_cleanup()
            .filter(|sink| sink.confirms_arrival());
        let signing = Vec::from_iter(signing.map(SinkConfig::id));
        let sinks = parts.map(|((pipeline, handles), required)| Self {
            signs_receipts: signing.contains(&pipeline.sink.id()),
            pipeline,
            handles,
            is_waited_for: required && counted,
        });
        sinks.collect()
    }

    /// Makes a refusal of this access a passing failure, if the pipeline waits for it. A sink only shows its refused login,
    /// and this function times it. Otherwise one refusal would be heard twice, before and after the session's slow end.
    pub(super) fn make_denial_retryable_if_allowed(&self, error: SinkError, access: RequiredAccess) -> SinkError {
        let reason = error.diagnosis();
        let history = &self.handles.access;
        // A client that cannot be built has asked no server, so this is no answer that can pass.
        let is_local = matches!(
            error,
            SinkError::Http(_) | SinkError::Kafka(KafkaSinkError::Client { .. })
        );
        let may_pass = error.is_access_denied() && (!is_local || history.would_wait_for(access));
        if may_pass && history.record_denial_if_allowed_to_wait(access, &reason) {
            SinkError::Denied { reason }
        } else {
            if may_pass {
                history.set_denial(RequiredAccess::SinkLogin, None);
            }
            error
        }
    }

    /// Like [`Self::make_denial_retryable_if_allowed`], for a sink that was running.
    pub(super) fn make_runtime_denial_retryable_if_allowed(&self, error: SinkError) -> SinkError {
        let is_of_login = self.handles.access.denials().contains_key(&RequiredAccess::SinkLogin)
            || self.handles.counts.totals().in_flight_count() == 0;
        self.make_denial_retryable_if_allowed(
            error,
            if is_of_login {
                RequiredAccess::SinkLogin
            } else {
                RequiredAccess::SinkWrite
            },
        )
    }

    /// Builds the relay parts for this sink, assuming that it is one of several and that none of its events was counted
    /// before.
    pub(super) fn build_relay_parts<P: PartsFactory>(
        &self,
        parts: &P,
        audit: &AuditHandle,
        (sink, window): (P::Sink, InFlightWindow),
        search_state: RefusalSearchState,
        may_miss_takeover: bool,
    ) -> RelayParts<P::Sink> {
        let pipeline = &self.pipeline;
        RelayParts {
            chain: parts.create_processor_chain(pipeline),
            dead_letters: DeadLetterBuilder::new(with_store_for_held_events(pipeline).as_ref().unwrap_or(pipeline)),
            only_prints_dead_letters: !P::Store::IS_DURABLE,
            sink,
            audit_sender: audit.open_sender(pipeline.sink.id(), window.acks()),
            notes: parts.delivery_notes().filter(|_| self.signs_receipts),
            sequences: parts.sequence_numbers(),
            window,
            policies: pipeline.errors,
            holds: Holds::new(pipeline, None),
            delivery: pipeline.delivery,
            handles: Arc::clone(&self.handles),
            search_state,
            counted: 0,
            may_miss_takeover,
            is_only_sink: false,
            acks_in_any_order: pipeline.sink.ordering().is_some(),
        }
    }
}
