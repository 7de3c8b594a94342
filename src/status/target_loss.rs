//! Shows that a target has lost events which it had acknowledged, until an operator reloads the pipeline.

use std::sync::atomic::Ordering;

use jiff::Timestamp;

use super::{PipelineStatus, StatusFields};

/// The writes that were acknowledged since all replicas last had a write.
#[derive(Debug, Clone)]
pub(crate) struct UncopiedWrites {
    pub(crate) server: String,
    /// A time before the commit of each of their events. An earlier process may have made such writes too.
    pub(crate) since: Timestamp,
    /// The server's replication id and offset after the last of these writes.
    pub(crate) history: String,
    pub(crate) offset: i64,
}

impl StatusFields {
    /// Whether the sink has a fault that only `tailpost reload` or a restart ends.
    pub(super) fn needs_reload(&self) -> bool {
        self.has_sink_failed || self.target_loss.is_some()
    }
}

impl PipelineStatus {
    /// Raises the alert `failed`. The pipeline of a required sink is then not ready, so its clean-up deletes nothing.
    pub(crate) fn report_data_lost_by_target(&self, text: String) {
        tracing::error!(name = self.name, sink = self.sink, "{text}");
        // The first loss reaches furthest back.
        self.lock_fields().target_loss.get_or_insert(text);
    }

    /// Keeps the losses of an earlier run. An edit or a new secret does not say that the events were sent again.
    pub(crate) fn inherit_target_losses(&self, earlier: &Self) {
        for earlier in earlier.sink_statuses() {
            // A sink that was renamed or removed leaves its loss to the leading sink.
            let same = self.sink_statuses().find(|status| status.sink == earlier.sink);
            let (mut fields, earlier) = (same.unwrap_or(self).lock_fields(), earlier.lock_fields());
            fields.target_loss = fields.target_loss.take().or(earlier.target_loss.clone());
            fields.uncopied_writes = fields.uncopied_writes.take().or(earlier.uncopied_writes.clone());
        }
    }

    pub(crate) fn update_uncopied_writes<T>(&self, update: impl FnOnce(&mut Option<UncopiedWrites>) -> T) -> T {
        update(&mut self.lock_fields().uncopied_writes)
    }

    pub(crate) fn clear_target_losses(&self) {
        for status in self.sink_statuses() {
            status.lock_fields().target_loss = None;
        }
    }

    /// `None` if no event is in flight.
    pub(crate) fn oldest_commit_in_flight(&self) -> Option<Timestamp> {
        Timestamp::from_microsecond(self.oldest_us.load(Ordering::Relaxed)).ok()
    }
}
