//! Why a pipeline may not use a checkpoint, a slot or a lock, or may not begin without a checkpoint.

use tailpost_base::model::position::SlotIdentity;
use tailpost_base::model::scope::Scope;

use crate::error::{FROM_SLOT, Fault, GapKind, WaysOut};

/// Each of these errors halts the pipeline.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    #[error(
        "{place} is from another kind of database than the source. Remedy: correct the source, or give this pipeline \
         another name. Or start once with --from-slot, which gives up that checkpoint and the events after it"
    )]
    OtherKind { place: String },
    #[error(
        "{place} belongs to {saved}, but the pipeline file leads to {own}. Remedy: give this pipeline another \
         `metadata.name`, or correct its DSN and `slot`. If the pipeline has moved for good, start once with \
         --from-slot, which leaves out the events that slot `{}` still holds",
        saved.name
    )]
    OtherDatabase {
        place: String,
        saved: SlotIdentity,
        own: SlotIdentity,
    },
    #[error(
        "{place} belongs to a pipeline whose DSN names database `{saved}`, but this DSN names `{own}`. Remedy: correct \
         the DSN, or give this pipeline another `metadata.name` if it is a second pipeline. A table's name without a \
         database selects that table in every database: to change the DSN's database of one pipeline, first run it once \
         with the earlier DSN and `*.TABLE`"
    )]
    OtherDsnDatabase { place: String, saved: String, own: String },
    #[error(
        "{place} belongs to {saved}, but the pipeline file names slot `{own}`. Remedy: set `slot` to `{old}` again, or \
         give this pipeline another `metadata.name` if it is a second pipeline. To change the slot without a loss, run \
         SELECT pg_copy_logical_replication_slot('{old}', '{own}'), start once with --from-slot, and then drop slot \
         `{old}`. The copy lacks the option `failover`: `tailpost check` says how to set it",
        old = saved.name
    )]
    OtherSlot {
        place: String,
        saved: SlotIdentity,
        own: String,
    },
    #[error(
        "{place} belongs to a pipeline that selects {saved}, but the pipeline file selects {own}. Remedy: give this \
         pipeline another `metadata.name` if it is a second pipeline, or select the earlier events too. If you have \
         replaced them on purpose, {to_confirm}; events of the earlier selection are then no longer published"
    )]
    OtherScope {
        place: String,
        saved: Scope,
        own: Scope,
        to_confirm: String,
        ways_out: WaysOut,
    },
    #[error(
        "replication slot `{slot}` belongs to pipeline `{other}`, which selects {selected}, as {place} shows. Pipeline \
         `{own}` would confirm past that pipeline's events. Remedy: if this is a second pipeline, give it its own \
         `slot`. If it is that pipeline with a changed file, start once with --from-slot to continue at the slot's \
         position"
    )]
    SlotOfOther {
        slot: String,
        own: String,
        other: String,
        selected: Scope,
        place: String,
    },
    #[error(
        "replication slot `{slot}` is being read by {other} (pid {pid}), and pipeline `{own}` cannot share it. Remedy: \
         give one of the two pipelines its own `slot`"
    )]
    SlotReadByOther {
        slot: String,
        own: String,
        other: String,
        pid: i32,
    },
    #[error(
        "another pipeline was reading replication slot `{slot}` at an earlier start, as {place} shows. Remedy: if this \
         is a second pipeline, give it its own `slot`. If it replaces that pipeline, start once with --from-slot to \
         continue at the slot's position"
    )]
    SlotSeenInUse { slot: String, place: String },
    #[error(
        "another pipeline is also named `{name}` and reads this server (connection {connection}), but it selects none of \
         {own}. The two would share a lock. Remedy: give one of them another `metadata.name`"
    )]
    LockOfOther {
        name: String,
        own: Scope,
        connection: String,
    },
    #[error(
        "the pipeline has no checkpoint, but pipeline `{other}` has sent the same events to the same destination and is \
         not running, as {place} shows. Remedy: if this is that pipeline with a changed file, {to_continue}. If it is a \
         new pipeline, start once with --accept-gap, which begins at `start` and can skip or repeat the events after \
         that pipeline's position"
    )]
    Renamed {
        other: String,
        place: String,
        to_continue: String,
        ways_out: WaysOut,
    },
    #[error(
        "the pipeline has no checkpoint, but {place} shows that it has run before. Remedy: {to_continue}. Or start once \
         with --accept-gap, which begins at `start` and can skip or repeat the events since that run"
    )]
    CheckpointGone {
        place: String,
        to_continue: String,
        ways_out: WaysOut,
    },
}

impl OwnershipError {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn fault(&self) -> Fault {
        match self {
            Self::CheckpointGone { ways_out, .. } => Fault::gap(GapKind::OtherLog).offering(ways_out),
            Self::OtherScope { ways_out, .. } | Self::Renamed { ways_out, .. } => Fault::HALT.offering(ways_out),
            Self::OtherKind { .. }
            | Self::OtherDatabase { .. }
            | Self::OtherSlot { .. }
            | Self::SlotOfOther { .. }
            | Self::SlotSeenInUse { .. } => Fault::HALT.offering(FROM_SLOT),
            Self::OtherDsnDatabase { .. } | Self::SlotReadByOther { .. } | Self::LockOfOther { .. } => Fault::HALT,
        }
    }
}
