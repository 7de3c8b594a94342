//! The settings and handles of each sink of a pipeline.

use std::sync::Arc;

use tailpost_config::{Pipeline, SinkConfig};
use tailpost_core::report::Failure;
use tailpost_facts::{PipelineHandles, RequiredAccess, SinkHandles};
use tailpost_sink::{KafkaSinkError, SinkError};

use crate::relay::RelayEnd;

/// The settings and handles of one sink.
#[derive(Debug, Clone)]
pub(crate) struct PipelineSink {
    /// The pipeline's configuration, reduced to this sink.
    pub(super) pipeline: Pipeline,
    pub(super) handles: Arc<SinkHandles>,
    /// Whether the sink's acknowledgement counts for the cleanup.
    pub(super) signs_receipts: bool,
}

impl PipelineSink {
    /// Returns one value for each sink of the pipeline, the leading sink first.
    pub(crate) fn all_from_pipeline(pipeline: &Pipeline, handles: &PipelineHandles) -> Vec<Self> {
        let parts = pipeline.single_sink_pipelines().zip(handles.sinks.iter().cloned());
        let signing = pipeline
            .sinks_counted_by_cleanup()
            .filter(|sink| sink.confirms_arrival());
        let signing = Vec::from_iter(signing.map(SinkConfig::id));
        let sinks = parts.map(|(pipeline, handles)| Self {
            signs_receipts: signing.contains(&pipeline.sink.id()),
            pipeline,
            handles,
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

    /// Applies [`Self::make_denial_retryable_if_allowed`] to the end of a relay.
    pub(super) fn with_retryable_denial(&self, end: RelayEnd) -> RelayEnd {
        let RelayEnd::SinkFailed(error) = end else { return end };
        let is_of_login = self.handles.access.denials().contains_key(&RequiredAccess::SinkLogin)
            || self.handles.counts.totals().in_flight_count() == 0;
        let access = if is_of_login {
            RequiredAccess::SinkLogin
        } else {
            RequiredAccess::SinkWrite
        };
        RelayEnd::SinkFailed(self.make_denial_retryable_if_allowed(error, access))
    }
}
