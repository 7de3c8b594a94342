//! Remembers which logins and rights have worked. If one of those fails later, the pipeline waits for it.
//!
//! A refusal of something that has never worked is most likely a mistake in the file, and ends the pipeline.

use std::collections::{BTreeMap, BTreeSet};

use super::{PipelineStatus, StatusFields, Totals};
use crate::report::Diagnosis;

/// A login or a right that a pipeline needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequiredAccess {
    Source,
    /// Everything that a sink needs while it has no event to send.
    SinkLogin,
    /// The transactions of `exactly_once`.
    SinkTransactions,
    SinkWrite,
    Checkpoint,
    DeadLetters,
    Registry,
    Cleanup,
    ReplaySlot,
}

#[derive(Debug, Default)]
pub(super) struct AccessHistory {
    /// False for a run that must end by itself, such as one with `--once`.
    may_wait: bool,
    /// The logins and rights that have worked, or that are waited for anyway.
    awaited: BTreeSet<RequiredAccess>,
    /// The refusals that the pipeline is waiting for.
    pub(super) denied: BTreeMap<RequiredAccess, Diagnosis>,
}

impl AccessHistory {
    pub(super) fn record_success(&mut self, access: RequiredAccess) {
        self.awaited.insert(access);
        self.denied.remove(&access);
        if access == RequiredAccess::SinkWrite {
            self.record_success(RequiredAccess::SinkLogin);
            // The first dead letter may come after years, and that is no refusal at the start.
            self.awaited.insert(RequiredAccess::DeadLetters);
        }
    }
}

impl StatusFields {
    pub(super) fn access_denied_reasons(&self) -> impl Iterator<Item = &Diagnosis> {
        let retried = self.sink_retry.iter().filter(|(retry, _)| retry.is_denied);
        self.access.denied.values().chain(retried.map(|(_, reason)| reason))
    }
}

impl PipelineStatus {
    /// Lets the pipeline wait for logins and rights that have worked.
    pub fn allow_waiting_for_access(&self) {
        self.sink_statuses()
            .for_each(|status| status.lock_fields().access.may_wait = true);
    }

    /// Lets the sinks that are not required wait from the start. Their end would fail no pipeline, so nothing would
    /// start them again.
    pub fn let_optional_sinks_wait_for_access(&self) {
        self.sink_statuses()
            .filter(|sink| !sink.required)
            .for_each(|sink| sink.record_access_success(RequiredAccess::SinkWrite));
    }

    /// Lets every sink wait for its right to write, although the target has taken no event yet.
    pub fn let_all_sinks_wait_for_write_access(&self) {
        for sink in self.sink_statuses() {
            sink.lock_fields().access.awaited.insert(RequiredAccess::SinkWrite);
        }
    }

    /// Takes over the counts, and what has worked, from an earlier run of the same pipeline file.
    pub fn inherit_from_earlier_run(&self, earlier: &Self) {
        for (status, earlier) in self.sink_statuses().zip(earlier.sink_statuses()) {
            let (mut status, earlier) = (status.lock_fields(), earlier.lock_fields());
            status.access.awaited.clone_from(&earlier.access.awaited);
            let received = earlier.totals.finished_event_count() + earlier.totals.lost;
            status.totals = Totals {
                received,
                published_early: 0,
                ..earlier.totals.clone()
            };
        }
    }

    pub fn record_access_success(&self, access: RequiredAccess) {
        self.lock_fields().access.record_success(access);
    }

    /// Whether the pipeline would wait if this access were refused.
    pub fn would_wait_for_access(&self, access: RequiredAccess) -> bool {
        let history = &self.lock_fields().access;
        history.may_wait && history.awaited.contains(&access)
    }

    /// Returns true if the pipeline waits for this refusal to end. The status then shows it until the access works.
    pub fn record_denial_if_allowed_to_wait(&self, access: RequiredAccess, reason: &Diagnosis) -> bool {
        let waits = self.would_wait_for_access(access);
        if waits {
            self.lock_fields().access.denied.insert(access, reason.to_owned());
        }
        waits
    }

    /// Sets or clears the refusal of a task beside the delivery. Such a task always tries again.
    pub fn set_access_denied(&self, access: RequiredAccess, reason: Option<Diagnosis>) {
        match reason {
            Some(reason) => _ = self.lock_fields().access.denied.insert(access, reason),
            None => self.clear_access_denied(access),
        }
    }

    /// Removes a refusal from the status. The next attempt reports it again if it still holds.
    pub fn clear_access_denied(&self, access: RequiredAccess) {
        self.lock_fields().access.denied.remove(&access);
    }

    /// Whether the pipeline waits for any login or right.
    pub fn is_any_access_denied(&self) -> bool {
        self.sink_statuses()
            .any(|status| status.lock_fields().access_denied_reasons().next().is_some())
    }

    pub fn is_retrying_denied_events(&self) -> bool {
        self.lock_fields()
            .sink_retry
            .as_ref()
            .is_some_and(|(retry, _)| retry.is_denied)
    }

    pub fn is_access_denied(&self, access: RequiredAccess) -> bool {
        self.lock_fields().access.denied.contains_key(&access)
    }
}
