//! How far the events are delivered, and the rule that lets the cleanup rely on that.

use std::sync::{Arc, Mutex};

use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Diagnosis, diagnosis};

use crate::{Fact, PipelineHandles, RequiredAccess, SinkHandles, State, lock};

#[derive(Debug, Default)]
pub struct Delivered {
    saved: Mutex<Option<Checkpoint>>,
    /// The start and the end of a part of the log that has no events, and was not worth a checkpoint.
    pub(crate) without_events: Mutex<Option<(Checkpoint, Checkpoint)>>,
}

impl Delivered {
    /// The last checkpoint that this run has saved.
    pub fn saved(&self) -> Option<Checkpoint> {
        lock(&self.saved).clone()
    }

    /// The furthest position before which the checkpoint has passed every event.
    pub fn position(&self) -> Option<Checkpoint> {
        let saved = self.saved()?;
        let further = lock(&self.without_events).clone().filter(|(from, _)| *from == saved);
        Some(further.map_or(saved, |(_, to)| to))
    }
}

impl PipelineHandles {
    pub fn record_checkpoint_saved(&self, position: &Checkpoint) {
        self.access.record_success(RequiredAccess::Checkpoint);
        *lock(&self.delivered.saved) = Some(position.clone());
        self.reporter.report(Fact::Saved);
    }

    /// The delivered position, if rows may be deleted now: the pipeline streams the log, is not paused, captures all its tables,
    /// and has no obstacle or hold, and its targets have lost nothing and can lose nothing in a failover.
    pub fn position_for_cleanup(&self) -> Option<Checkpoint> {
        let is_well = |sink: &&Arc<SinkHandles>| {
            sink.obstacles.is_empty()
                && !sink.hold.is_holding()
                && sink.access.sink_denial().is_none()
                && !sink.losses.has_loss()
        };
        let required = || self.sinks.iter().filter(|sink| sink.required);
        let may_delete = self.lifecycle.state() == State::Streaming
            && !self.control.is_paused()
            && self.obstacles.is_empty()
            && self.uncaptured_tables().is_empty()
            && required().all(|sink| is_well(&sink) && !sink.losses.may_lose_writes())
            && self.sinks.iter().filter(is_well).count() >= self.quorum.unwrap_or(0);
        self.delivered
            .position()
            .filter(|position| may_delete && position.backfill_position().is_none())
    }

    /// Says why a failover could still lose delivered events. `None` also before the first look at the replicas.
    pub fn reason_to_keep_delivered_rows(&self) -> Option<Diagnosis> {
        self.sinks.iter().filter(|sink| sink.required).find_map(|sink| {
            let cause = sink.losses.describe_failover_risk()?;
            Some(diagnosis!("rows are kept for sink `{}`, because {cause}", sink.id))
        })
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::{Lsn, Position, PostgresPosition};

    use super::*;
    use crate::{Obstacle, Outputs, ReplicationRisk, SourceHandle, TargetLoss};

    fn streaming(quorum: Option<usize>) -> Arc<PipelineHandles> {
        let handles = PipelineHandles::with_sinks("p", &[("a", true), ("b", false)], quorum, Outputs::default());
        handles.lifecycle.enter(State::Streaming);
        handles.record_checkpoint_saved(&Checkpoint::without_history(Position::Postgres(
            PostgresPosition::at_lsn(7, 1, Lsn(9)),
        )));
        assert!(handles.position_for_cleanup().is_some());
        handles
    }

    #[test]
    fn each_doubt_about_the_delivery_holds_the_cleanup() {
        let doubts: [fn(&Arc<PipelineHandles>); 8] = [
            |handles| _ = handles.lifecycle.enter(State::Draining),
            |handles| _ = handles.control.set_paused(true),
            |handles| _ = handles.obstacles.set(Obstacle::Checkpoint, Some("full".into())),
            |handles| SourceHandle::new(Arc::clone(handles)).set_uncaptured_tables(vec!["a table".into()]),
            |handles| _ = handles.leading().obstacles.set(Obstacle::Sink, Some("down".into())),
            |handles| {
                handles
                    .leading()
                    .access
                    .set_denial(RequiredAccess::SinkWrite, Some("denied".into()))
            },
            |handles| {
                handles
                    .leading()
                    .losses
                    .set_replica_warning(Some(ReplicationRisk::NotAskedYet))
            },
            |handles| {
                handles
                    .leading()
                    .losses
                    .report_loss(TargetLoss::UnreadableNote { file: "f".into() })
            },
        ];
        for (number, doubt) in doubts.into_iter().enumerate() {
            let handles = streaming(None);
            doubt(&handles);
            assert_eq!(handles.position_for_cleanup(), None, "doubt {number}");
        }
    }

    #[test]
    fn a_sink_that_is_not_required_holds_the_cleanup_only_if_the_quorum_needs_it() {
        for (quorum, may_delete) in [(None, true), (Some(1), true), (Some(2), false)] {
            let handles = streaming(quorum);
            handles.sinks[1].obstacles.set(Obstacle::SinkDown, Some("down".into()));
            assert_eq!(handles.position_for_cleanup().is_some(), may_delete, "{quorum:?}");
        }
    }
}
