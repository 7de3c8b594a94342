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

/// A fail-over to a replica that lacked acknowledged writes.
#[derive(Debug, Clone)]
pub(crate) struct TargetLoss {
    pub(crate) new_primary: String,
    pub(crate) writes: UncopiedWrites,
}

impl StatusFields {
    /// Whether the sink has a fault that only `tailpost reload` or a restart ends.
    pub(super) fn needs_reload(&self) -> bool {
        self.has_sink_failed || self.target_loss.is_some()
    }
}

impl PipelineStatus {
    /// Raises the alert `failed`. The pipeline of a required sink is then not ready, so its clean-up deletes nothing.
    pub(crate) fn report_data_lost_by_target(&self, loss: TargetLoss) {
        tracing::error!(
            name = self.name,
            sink = self.sink,
            "{}",
            self.describe_target_loss(&loss)
        );
        // The first loss reaches furthest back.
        self.lock_fields().target_loss.get_or_insert(loss);
    }

    /// The text is built when it is shown, because an edit can rename the sink.
    pub(super) fn describe_target_loss(&self, TargetLoss { new_primary, writes }: &TargetLoss) -> String {
        let (UncopiedWrites { server, since, .. }, sink) = (writes, &self.sink);
        let cleanup = if self.required { ", and the clean-up waits" } else { "" };
        format!(
            "Redis {new_primary} was promoted before it had caught up, so events that {server} has acknowledged may be \
             missing; delivery goes on{cleanup}. Remedy: run `tailpost replay` with `--sink {sink}` and a `--since` \
             from before that replica fell behind and before the transactions of that moment began, at the latest \
             `--since {since:.0}`; then run `tailpost reload`. To prevent this, set `wait_for_replicas` to the number \
             of all replicas"
        )
    }

    /// Keeps the losses of an earlier run. An edit or a new secret does not say that the events were sent again.
    pub(crate) fn inherit_target_losses(&self, earlier: &Self) {
        let is_new = |status: &&Self| earlier.sink_statuses().all(|old| old.sink != status.sink);
        for earlier in earlier.sink_statuses() {
            let same = self.sink_statuses().find(|status| status.sink == earlier.sink);
            // A renamed sink has an id that is new. A removed sink leaves its loss to the leading sink.
            let heir = same.or_else(|| self.sink_statuses().find(is_new)).unwrap_or(self);
            let (mut fields, earlier) = (heir.lock_fields(), earlier.lock_fields());
            fields.target_loss = fields.target_loss.take().or(earlier.target_loss.clone());
            fields.are_replicas_unchecked |= earlier.are_replicas_unchecked;
            fields.uncopied_writes = fields.uncopied_writes.take().or(earlier.uncopied_writes.clone());
        }
    }

    pub(crate) fn update_uncopied_writes<T>(&self, update: impl FnOnce(&mut Option<UncopiedWrites>) -> T) -> T {
        update(&mut self.lock_fields().uncopied_writes)
    }

    /// Notes whether the last write was acknowledged without knowing which replicas have it.
    pub(crate) fn set_replicas_unchecked(&self, is_unchecked: bool) {
        self.lock_fields().are_replicas_unchecked = is_unchecked;
    }

    /// Why the clean-up must keep delivered rows: a planned fail-over could still lose their events.
    pub(crate) fn reason_to_keep_delivered_rows(&self) -> Option<String> {
        self.sink_statuses().filter(|status| status.required).find_map(|status| {
let fields = status.lock_fields();
let cause = if fields.uncopied_writes.is_some() {
                "a replica lacks acknowledged events. Remedy: start that replica; if it is gone for good, run \
                 `SENTINEL RESET` on each sentinel"
} else if fields.are_replicas_unchecked {
                "Redis does not say which replicas have the events. Remedy: allow the user `+info +wait` on every server"
} else { return None; };
Some(format!("rows are kept for sink `{}`, because {cause}", status.sink))
})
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
