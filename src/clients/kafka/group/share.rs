//! Decides from Kafka's assignments which pipelines this machine runs. No I/O.

use std::time::{Duration, Instant};

use crate::model::group::PipelineNames;

/// How long a machine that has joined again keeps the pipelines that it had before. Kafka assigns in several rounds, and
/// a later round often gives these pipelines back.
const SETTLING: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct MachineShare {
    assigned: PipelineNames,
    /// The pipelines that this machine had when it lost its membership. They keep running, because Kafka may be away for
    /// all machines.
    kept: PipelineNames,
    /// `None` until the machine has joined again.
    kept_until: Option<Instant>,
}

impl MachineShare {
    pub(super) fn assign(&mut self, pipelines: PipelineNames, now: Instant) {
        self.kept.retain(|name| !pipelines.contains(name));
        self.assigned.extend(pipelines);
        self.kept_until = Some(now + SETTLING);
    }

    /// The group has given these pipelines to other machines.
    pub(super) fn revoke(&mut self, pipelines: &PipelineNames) {
        self.assigned.retain(|name| !pipelines.contains(name));
    }

    /// The machine is no longer a member, and does not know who has these pipelines now.
    pub(super) fn lose(&mut self, pipelines: PipelineNames) {
        self.revoke(&pipelines);
        self.kept.extend(pipelines);
        self.kept_until = None;
    }

    pub(super) fn pipelines(&mut self, now: Instant) -> PipelineNames {
        if self.kept_until.is_some_and(|until| until <= now) {
            self.kept.clear();
        }
        &self.assigned | &self.kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(letters: &str) -> PipelineNames {
        letters.chars().map(String::from).collect()
    }

    #[test]
    fn lost_pipelines_run_until_the_group_has_settled_without_them() {
        let (mut share, start) = (MachineShare::default(), Instant::now());
        share.assign(names("abcd"), start);
        share.revoke(&names("d"));
        share.lose(names("abc"));
        let back = start + 1000 * SETTLING;
        assert_eq!(share.pipelines(back), names("abc"));
        share.assign(names(""), back);
        share.assign(names("abe"), back + SETTLING / 2);
        share.revoke(&names("b"));
        assert_eq!(share.pipelines(back + SETTLING), names("ace"));
        assert_eq!(share.pipelines(back + 2 * SETTLING), names("ae"));
    }
}
