//! Remembers which logins and rights have worked. If one of those fails later, the pipeline waits for it.
//!
//! A refusal of something that has never worked is most likely a mistake in the file, and ends the pipeline.

use std::collections::{BTreeMap, BTreeSet};

use super::{PipelineStatus, StatusFields, Totals};

/// A login or a right that a pipeline needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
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
    awaited: BTreeSet<Access>,
    /// The refusals that the pipeline is waiting for.
    pub(super) denied: BTreeMap<Access, String>,
}

impl AccessHistory {
    pub(super) fn works(&mut self, access: Access) {
        self.awaited.insert(access);
        self.denied.remove(&access);
        if access == Access::SinkWrite {
            self.works(Access::SinkLogin);
            // The first dead letter may come after years, and that is no refusal at the start.
            self.awaited.insert(Access::DeadLetters);
        }
    }
}

impl StatusFields {
    pub(super) fn denials(&self) -> impl Iterator<Item = &String> {
        let retried = self.sink_retry.iter().filter(|(retry, _)| retry.is_denied);
        self.access.denied.values().chain(retried.map(|(_, reason)| reason))
    }
}

impl PipelineStatus {
    /// Lets the pipeline wait for logins and rights that have worked.
    pub(crate) fn allow_waiting_for_access(&self) {
        self.all().for_each(|status| status.inner().access.may_wait = true);
    }

    /// Lets the sinks that are not required wait from the start. Their end would fail no pipeline, so nothing would
    /// start them again.
    pub(crate) fn let_optional_sinks_wait(&self) {
        self.all()
            .filter(|sink| !sink.required)
            .for_each(|sink| sink.access_works(Access::SinkWrite));
    }

    /// Lets every sink wait for its right to write, although the target has taken no event yet.
    pub(crate) fn let_refused_writes_wait(&self) {
        for sink in self.all() {
            sink.inner().access.awaited.insert(Access::SinkWrite);
        }
    }

    /// Takes over the counts, and what has worked, from an earlier run of the same pipeline file.
    pub(crate) fn continue_after(&self, earlier: &Self) {
        for (status, earlier) in self.all().zip(earlier.all()) {
            let (mut status, earlier) = (status.inner(), earlier.inner());
            status.access.awaited.clone_from(&earlier.access.awaited);
            let received = earlier.totals.settled() + earlier.totals.lost;
            status.totals = Totals {
                received,
                published_early: 0,
                ..earlier.totals.clone()
            };
        }
    }

    pub(crate) fn access_works(&self, access: Access) {
        self.inner().access.works(access);
    }

    /// Whether the pipeline would wait if this access were refused.
    pub(crate) fn waits_for(&self, access: Access) -> bool {
        let history = &self.inner().access;
        history.may_wait && history.awaited.contains(&access)
    }

    /// Returns true if the pipeline waits for this refusal to end. The status then shows it until the access works.
    pub(crate) fn access_denied(&self, access: Access, reason: &str) -> bool {
        let waits = self.waits_for(access);
        if waits {
            self.inner().access.denied.insert(access, reason.to_owned());
        }
        waits
    }

    /// Sets or clears the refusal of a task beside the delivery. Such a task always tries again.
    pub(crate) fn show_denial(&self, access: Access, reason: Option<String>) {
        match reason {
            Some(reason) => _ = self.inner().access.denied.insert(access, reason),
            None => self.forget_denial(access),
        }
    }

    /// Removes a refusal from the status. The next attempt reports it again if it still holds.
    pub(crate) fn forget_denial(&self, access: Access) {
        self.inner().access.denied.remove(&access);
    }

    /// Whether the pipeline waits for any login or right.
    pub(crate) fn has_denial(&self) -> bool {
        self.all().any(|status| status.inner().denials().next().is_some())
    }

    pub(crate) fn retries_denied_events(&self) -> bool {
        self.inner()
            .sink_retry
            .as_ref()
            .is_some_and(|(retry, _)| retry.is_denied)
    }

    pub(crate) fn is_denied(&self, access: Access) -> bool {
        self.inner().access.denied.contains_key(&access)
    }
}
