//! The settings and status of each sink of a pipeline.

use std::sync::Arc;

use tailpost_config::{CommitPolicy, Pipeline, SinkConfig};
use tailpost_core::report::Failure;
use tailpost_core::status::events::PipelineOutline;
use tailpost_core::status::{PipelineStatus, RequiredAccess, StatusConfig};
use tailpost_factories::sinks::acks_in_any_order;
use tailpost_processors::DeadLetterBuilder;
use tailpost_sink::SinkError;
use tailpost_stores::audit::AuditHandle;
use tailpost_stores::checkpoints::CheckpointStore;
use tailpost_stores::dead_letters::notifier::create_notices_for_webhook;

use super::parts::PartsFactory;
use crate::relay::window::InFlightWindow;
use crate::relay::{RefusalSearchState, RelayParts};

/// The settings and status of one sink.
#[derive(Debug, Clone)]
pub(crate) struct PipelineSink {
    /// The pipeline's configuration, reduced to this sink.
    pub(super) pipeline: Pipeline,
    pub(super) status: Arc<PipelineStatus>,
    /// Whether the pipeline always waits for this sink: it is required, and the commit policy is not a quorum.
    pub(super) is_waited_for: bool,
    /// Whether the sink's acknowledgement counts for the cleanup.
    signs_receipts: bool,
}

impl PipelineSink {
    /// Returns one value for each sink of the pipeline, the leading sink first.
    pub(crate) fn all_from_pipeline(pipeline: &Pipeline, status: &Arc<PipelineStatus>) -> Vec<Self> {
        let counted = pipeline.commit_policy == CommitPolicy::Required;
        let required = pipeline.further_sinks.iter().map(|further| further.required);
        let required = std::iter::once(true).chain(required);
        let statuses = std::iter::once(status).chain(status.secondary_sink_statuses()).cloned();
        let parts = pipeline.single_sink_pipelines().zip(statuses).zip(required);
        let signing = pipeline
            .sinks_counted_by_cleanup()
            .filter(|sink| sink.confirms_arrival());
        let signing = Vec::from_iter(signing.map(SinkConfig::id));
        let sinks = parts.map(|((pipeline, status), required)| Self {
            signs_receipts: signing.contains(&pipeline.sink.id()),
            pipeline,
            status,
            is_waited_for: required && counted,
        });
        sinks.collect()
    }

    /// Makes a refusal of this access a passing failure, if the pipeline waits for it.
    pub(super) fn make_denial_retryable_if_allowed(&self, error: SinkError, access: RequiredAccess) -> SinkError {
        let reason = error.diagnosis();
        if error.is_access_denied() && self.status.record_denial_if_allowed_to_wait(access, &reason) {
            SinkError::Denied { reason }
        } else {
            error
        }
    }

    /// Like [`Self::make_denial_retryable_if_allowed`], for a sink that was running.
    pub(super) fn make_runtime_denial_retryable_if_allowed(&self, error: SinkError) -> SinkError {
        let is_of_login = self.status.is_access_denied(RequiredAccess::SinkLogin)
            || self.status.snapshot().totals.in_flight_count() == 0;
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
        overtakable: bool,
    ) -> RelayParts<P::Sink> {
        let pipeline = &self.pipeline;
        RelayParts {
            chain: parts.create_processor_chain(pipeline),
            dead_letters: DeadLetterBuilder::new(pipeline),
            only_prints_dead_letters: !P::Store::IS_DURABLE,
            sink,
            audit_sender: audit.open_sender(pipeline.sink.id(), window.acks()),
            notes: parts.delivery_notes().filter(|_| self.signs_receipts),
            window,
            policies: pipeline.errors,
            delivery: pipeline.delivery,
            status: Arc::clone(&self.status),
            search_state,
            counted: 0,
            overtakable,
            is_only_sink: false,
            acks_in_any_order: acks_in_any_order(&pipeline.sink),
        }
    }
}

/// Makes the status of a pipeline and of each of its sinks.
pub fn new_pipeline_status(pipeline: &Pipeline) -> Arc<PipelineStatus> {
    let further = pipeline.further_sinks.iter();
    PipelineStatus::new(StatusConfig {
        name: pipeline.name.clone(),
        tenant: pipeline.tenant.clone(),
        labels: pipeline.labels.clone(),
        annotations: pipeline.annotations.clone(),
        outline: PipelineOutline {
            database: pipeline.source.describe_database(),
            selection: pipeline.source.selection_patterns(),
            destinations: pipeline
                .sinks()
                .map(|sink| (sink.id().to_owned(), pipeline.describe_destinations(sink)))
                .collect(),
            stores_dead_letters: pipeline.dead_letter.is_some(),
        },
        leading_sink: pipeline.sink.id().to_owned(),
        further_sinks: further
            .map(|further| (further.sink.id().to_owned(), further.required))
            .collect(),
        quorum: match pipeline.commit_policy {
            CommitPolicy::Required => None,
            CommitPolicy::Quorum(size) => Some(size),
        },
        stall_limit: pipeline.delivery.progress_timeout + pipeline.delivery.transaction_interval,
        notices: create_notices_for_webhook(pipeline),
    })
}
