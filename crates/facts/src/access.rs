//! Remembers which logins and rights have worked. If one of those fails later, the pipeline waits for it.
//!
//! A refusal of something that has never worked is most likely a mistake in the file, and ends the pipeline once it has
//! lasted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use tailpost_core::report::Diagnosis;

use crate::{PassingAnswer, PassingAnswers, lock};

/// A login or a right that a pipeline needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequiredAccess {
    Source,
    /// Everything that a sink needs while it has no event to send.
    SinkLogin,
    /// The transactions of `exactly_once`.
    SinkTransactions,
    /// Credentials that each request carries, so that only a write tests them.
    SinkCredentials,
    SinkWrite,
    Checkpoint,
    DeadLetters,
    Registry,
    Cleanup,
    ReplaySlot,
}

#[derive(Debug, Default)]
pub struct AccessHistory {
    state: Mutex<AccessState>,
    pub answers: PassingAnswers,
}

#[derive(Debug, Default)]
struct AccessState {
    /// False for a run that must end by itself, such as one with `--once`.
    may_wait: bool,
    /// The logins and rights that have worked, or that are waited for anyway.
    awaited: BTreeSet<RequiredAccess>,
    /// The refusals that the pipeline is waiting for.
    denied: BTreeMap<RequiredAccess, Diagnosis>,
}

impl AccessHistory {
    /// Lets the pipeline wait for logins and rights that have worked.
    pub fn allow_waiting(&self) {
        lock(&self.state).may_wait = true;
    }

    /// Lets the pipeline wait for an access that has not worked yet.
    pub fn await_anyway(&self, access: RequiredAccess) {
        lock(&self.state).awaited.insert(access);
    }

    pub(crate) fn inherit_from(&self, earlier: &Self) {
        lock(&self.state).awaited = lock(&earlier.state).awaited.clone();
    }

    pub fn record_success(&self, access: RequiredAccess) {
        let mut state = lock(&self.state);
        state.awaited.insert(access);
        state.denied.remove(&access);
        // Only progress ends a refusal. A login may work in each session, just before the same refusal.
        if matches!(access, RequiredAccess::SinkWrite | RequiredAccess::Checkpoint) {
            self.answers.forget(&PassingAnswer::Denied);
            self.answers.forget(&PassingAnswer::RefusedWrite);
        }
        if access == RequiredAccess::SinkWrite {
            state.denied.remove(&RequiredAccess::SinkLogin);
            // The first dead letter may come after years, and that is no refusal at the start.
            state
                .awaited
                .extend([RequiredAccess::SinkLogin, RequiredAccess::DeadLetters]);
        }
    }

    /// Whether the pipeline would wait without a limit if this access were refused.
    pub fn would_wait_for(&self, access: RequiredAccess) -> bool {
        let access = match access {
            RequiredAccess::SinkCredentials => RequiredAccess::SinkWrite,
            access => access,
        };
        let state = lock(&self.state);
        state.may_wait && state.awaited.contains(&access)
    }

    /// Notes a refusal, and returns whether the pipeline tries again: the access has worked, or the refusal is too new to count.
    pub fn waits_after_refusal(&self, access: RequiredAccess) -> bool {
        self.would_wait_for(access)
            || match access {
                RequiredAccess::Source => false,
                RequiredAccess::SinkWrite => !self.answers.has_lasted(PassingAnswer::Denied),
                _ => !self.answers.has_refused_login_lasted(),
            }
    }

    /// Returns true if the pipeline waits for this refusal to end. It is then kept until the access works.
    pub fn record_denial_if_allowed_to_wait(&self, access: RequiredAccess, reason: &Diagnosis) -> bool {
        let waits = self.waits_after_refusal(access);
        if waits {
            self.set_denial(access, Some(reason.clone()));
        }
        waits
    }

    /// Sets or clears a refusal, for a caller that tries again in any case.
    pub fn set_denial(&self, access: RequiredAccess, reason: Option<Diagnosis>) {
        let denied = &mut lock(&self.state).denied;
        denied.remove(&access);
        denied.extend(reason.map(|reason| (access, reason)));
    }

    pub fn denials(&self) -> BTreeMap<RequiredAccess, Diagnosis> {
        lock(&self.state).denied.clone()
    }

    /// The refusal that keeps a sink from sending.
    pub fn sink_denial(&self) -> Option<Diagnosis> {
        let state = lock(&self.state);
        let (_, reason) = state
            .denied
            .range(RequiredAccess::SinkLogin..=RequiredAccess::SinkWrite)
            .next()?;
        Some(reason.clone())
    }
}
