//! Why a pipeline may not use a checkpoint, a slot or a lock, or may not begin without a checkpoint.

use tailpost_core::position::{RecoveryFlag, SlotIdentity};
use tailpost_core::report::Failure;
use tailpost_core::scope::Scope;
use tailpost_state::earlier_runs::EarlierRunTrace;

use crate::error::{Fault, GapKind, Remedies, RemedyKind};

/// Each of these errors halts the pipeline.
#[derive(Debug, thiserror::Error, Failure)]
#[recovery(self.fault().action)]
pub enum OwnershipError {
    #[error("{place} is from another kind of database than the source")]
    #[remedy("{}", self.remedies())]
    OtherKind { place: String },
    #[error("{place} belongs to {saved}, but the pipeline file leads to {own}")]
    #[remedy("{}", self.remedies())]
    OtherDatabase {
        place: String,
        saved: SlotIdentity,
        own: SlotIdentity,
    },
    #[error("{place} belongs to a pipeline whose DSN names database `{saved}`, but this DSN names `{own}`")]
    #[remedy(
        "correct the DSN, or give this pipeline another `metadata.name` if it is a second pipeline. A table's name \
         without a database selects that table in every database: to change the DSN's database of one pipeline, first \
         run it once with the earlier DSN and `*.TABLE`"
    )]
    OtherDsnDatabase { place: String, saved: String, own: String },
    #[error("{place} belongs to {saved}, but the pipeline file names slot `{own}`")]
    #[remedy("{}", self.remedies())]
    OtherSlot {
        place: String,
        saved: SlotIdentity,
        own: String,
    },
    #[error("{place} belongs to a pipeline that selects {saved}, but the pipeline file selects {own}")]
    #[remedy("{}", self.remedies())]
    OtherScope {
        place: String,
        saved: Scope,
        own: Scope,
        to_confirm: String,
        flag: RecoveryFlag,
    },
    #[error(
        "replication slot `{slot}` belongs to pipeline `{other}`, which selects {selected}, as {place} shows. \
         Pipeline `{own}` would confirm past that pipeline's events"
    )]
    #[remedy("{}", self.remedies())]
    SlotOfOther {
        slot: String,
        own: String,
        other: String,
        selected: Scope,
        place: String,
    },
    #[error("replication slot `{slot}` is being read by {other} (pid {pid}), and pipeline `{own}` cannot share it")]
    #[remedy("give one of the two pipelines its own `slot`")]
    SlotReadByOther {
        slot: String,
        own: String,
        other: String,
        pid: i32,
    },
    #[error("another pipeline was reading replication slot `{slot}` at an earlier start, as {place} shows")]
    #[remedy("{}", self.remedies())]
    SlotSeenInUse { slot: String, place: String },
    #[error(
        "another pipeline is also named `{name}` and reads this server (connection {connection}), but it selects none \
         of {own}. The two would share a lock"
    )]
    #[remedy("give one of them another `metadata.name`")]
    LockOfOther {
        name: String,
        own: Scope,
        connection: String,
    },
    #[error(
        "the pipeline has no checkpoint, but pipeline `{other}` has sent the same events to the same destination and \
         is not running, as {place} shows"
    )]
    #[remedy("{}", self.remedies())]
    Renamed {
        other: String,
        place: String,
        to_continue: Remedies,
    },
    #[error("the pipeline has no checkpoint, but {place} shows that it has run before")]
    #[remedy("{}", self.remedies())]
    CheckpointGone { place: String, to_continue: Remedies },
}

impl OwnershipError {
    /// The error for the trace of a pipeline that this one may have been, and that has read this slot.
    pub fn renamed_with_slot(trace: &EarlierRunTrace, slot: &str) -> Box<Self> {
        Box::new(Self::Renamed {
            other: trace.pipeline.clone(),
            place: trace.place.to_string(),
            to_continue: Remedies::default().with_from_slot(format!(
                "if this is that pipeline with a changed file, name the earlier `publication`, whose default is the \
                 slot's name, set `slot` to `{slot}` and start once with --from-slot"
            )),
        })
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn fault(&self) -> Fault {
        match self {
            Self::CheckpointGone { .. } => Fault::gap(GapKind::OtherLog),
            Self::OtherScope { .. }
            | Self::Renamed { .. }
            | Self::OtherKind { .. }
            | Self::OtherDatabase { .. }
            | Self::OtherSlot { .. }
            | Self::SlotOfOther { .. }
            | Self::SlotSeenInUse { .. }
            | Self::OtherDsnDatabase { .. }
            | Self::SlotReadByOther { .. }
            | Self::LockOfOther { .. } => Fault::HALT,
        }
    }

    pub fn remedies(&self) -> Remedies {
        let remedies = Remedies::default();
        match self {
            Self::OtherKind { .. } => remedies
                .with_advice("correct the source, or give this pipeline another name")
                .with_from_slot(
                    "or start once with --from-slot, which gives up that checkpoint and the events after it",
                ),
            Self::OtherDatabase { saved, .. } => remedies
                .with_advice("give this pipeline another `metadata.name`, or correct its DSN and `slot`")
                .with_from_slot(format!(
                    "if the pipeline has moved for good, start once with --from-slot, which leaves out the events \
                     that slot `{}` still holds",
                    saved.name
                )),
            Self::OtherSlot { own, saved, .. } => remedies
                .with_advice(format!(
                    "set `slot` to `{old}` again, or give this pipeline another `metadata.name` if it is a second \
                     pipeline",
                    old = saved.name
                ))
                .with_from_slot(format!(
                    "to change the slot without a loss, run SELECT pg_copy_logical_replication_slot('{old}', \
                     '{own}'), start once with --from-slot, and then drop slot `{old}`. The copy lacks the option \
                     `failover`: `tailpost check` says how to set it",
                    old = saved.name
                )),
            Self::OtherScope { to_confirm, flag, .. } => remedies
                .with_advice(
                    "give this pipeline another `metadata.name` if it is a second pipeline, or select the earlier \
                     events too",
                )
                .with(
                    RemedyKind::Flag(*flag),
                    format!(
                        "if you have replaced them on purpose, {to_confirm}; events of the earlier selection are \
                         then no longer published"
                    ),
                ),
            Self::SlotOfOther { .. } => remedies
                .with_advice("if this is a second pipeline, give it its own `slot`")
                .with_from_slot(
                    "if it is that pipeline with a changed file, start once with --from-slot to continue at the \
                     slot's position",
                ),
            Self::SlotSeenInUse { .. } => remedies
                .with_advice("if this is a second pipeline, give it its own `slot`")
                .with_from_slot(
                    "if it replaces that pipeline, start once with --from-slot to continue at the slot's position",
                ),
            Self::Renamed { to_continue, .. } => to_continue.clone().with_accept_gap(
                "if it is a new pipeline, start once with --accept-gap, which begins at `start` and can skip or \
                 duplicate the events after that pipeline's position",
            ),
            Self::CheckpointGone { to_continue, .. } => to_continue.clone().with_accept_gap(
                "or start once with --accept-gap, which begins at `start` and can skip or duplicate the events since \
                 that run",
            ),
            _ => remedies,
        }
    }
}
