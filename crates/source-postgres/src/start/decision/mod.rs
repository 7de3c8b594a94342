//! PostgreSQL's rules for a start: whose slot it is, and which gap the slots show. This module does no I/O.

use std::collections::BTreeMap;

use tailpost_config::{PostgresStart, SlotKind};
use tailpost_core::position::{LogPosition, Lsn, PostgresPosition};
use tailpost_source::OwnershipError;
use tailpost_source::ownership::{EarlierRuns, LockHolder};
use tailpost_source::start::{ReaderPast, ReaderProfile, StartObstacle, WantedStart};
use tailpost_state::earlier_runs::EarlierRunTrace;

use super::setup::{ClusterFacts, check_same_server};
use crate::connection::control::SlotFacts;
use crate::error::PostgresError;
use crate::publication::readers::SlotReader;

/// The state of the pipeline's slot, and of the slots that the traces name.
#[derive(Debug, Default)]
pub(super) struct SlotEvidence {
    /// `None` if the slot does not exist.
    pub(super) own: Option<SlotFacts>,
    /// The position of each other slot that nobody is reading, by the slot's name.
    pub(super) idle: BTreeMap<String, Option<Lsn>>,
    /// Set if an earlier start has seen another pipeline read the slot.
    pub(super) seen_in_use: Option<Box<OwnershipError>>,
}

/// The position of a trace.
#[derive(Debug, Clone, Copy)]
pub(super) struct KnownPosition {
    pub(super) position: Lsn,
    /// Whether the run ended there. Otherwise it may have moved the slot further.
    is_final: bool,
}

/// Lists the traces in the publications' comments.
pub(super) fn traces_on_server(readers: &[SlotReader], pipeline: &str, server: &ClusterFacts) -> Vec<EarlierRunTrace> {
    // An upgrade or a restore keeps the comment and loses the slot, so our own trace counts on any server.
    let counts =
        |reader: &&SlotReader| reader.system_identifier == server.system_identifier || reader.pipeline == pipeline;
    readers
        .iter()
        .filter(counts)
        .map(SlotReader::to_earlier_run_trace)
        .collect()
}

/// The furthest position that the pipeline's own traces have in this log.
pub(super) fn last_known_position(runs: &EarlierRuns, server: &ClusterFacts) -> Option<KnownPosition> {
    let mut checkpoints = runs.own.iter().filter_map(|trace| trace.checkpoint.as_ref());
    checkpoints.find_map(|checkpoint| match checkpoint.position.log_position() {
        LogPosition::Postgres(saved) if check_same_server(saved, server).is_ok() => Some(KnownPosition {
            position: saved.base,
            is_final: checkpoint.is_final,
        }),
        _ => None,
    })
}

impl SlotEvidence {
    /// Compares the slots with the traces of a pipeline that has no checkpoint, and would read the slot `name`.
    pub(super) fn find_obstacle(
        self,
        runs: &EarlierRuns,
        pipeline: &str,
        name: &str,
        server: &ClusterFacts,
    ) -> Option<StartObstacle> {
        let gap = |error: PostgresError| Some(StartObstacle::Gap(error.into()));
        let foreign = |error: Box<OwnershipError>| StartObstacle::Foreign(error.into());
        let gone = |trace: &EarlierRunTrace| {
            gap(PostgresError::SlotAndCheckpointLost {
                slot: name.to_owned(),
                pipeline: trace.pipeline.clone(),
                place: trace.place.to_string(),
            })
        };
        if let Some(trace) = runs.own.first() {
            let Some(slot) = self.own else { return gone(trace) };
            let confirmed = slot.confirmed.unwrap_or_default();
            let passed = last_known_position(runs, server).filter(|last| last.is_final && last.position < confirmed)?;
            return gap(PostgresError::SlotAhead {
                slot: name.to_owned(),
                confirmed,
                saved: passed.position,
            });
        }
        let mut renamed = None;
        for trace in &runs.alike {
            let Some(read_by) = &trace.read_by else { continue };
            let Some(earlier) = &read_by.file.slot else { continue };
            if earlier.name != name {
                let is_behind = |other: &Option<Lsn>| self.own.as_ref().is_none_or(|own| own.confirmed > *other);
                if renamed.is_none() && self.idle.get(&earlier.name).is_some_and(is_behind) {
                    renamed = gap(OwnershipError::renamed_with_slot(trace, &earlier.name).into());
                }
            } else if self.own.is_none() {
                return gone(trace);
            } else {
                return Some(foreign(Box::new(OwnershipError::SlotOfOther {
                    slot: name.to_owned(),
                    own: pipeline.to_owned(),
                    other: trace.pipeline.clone(),
                    selected: read_by.file.selected.clone(),
                    place: trace.place.to_string(),
                })));
            }
        }
        self.seen_in_use.map(foreign).or(renamed)
    }
}

/// A slot that another process is reading.
pub(super) struct BusySlot {
    pub(super) slot: String,
    pub(super) pid: i32,
    pub(super) holder: LockHolder,
    /// The `application_name` of the process; `None` if the process has ended.
    pub(super) application: Option<String>,
    pub(super) last_reader: Option<SlotReader>,
    /// Whether the process may be this pipeline in a version without identity locks.
    pub(super) is_older_self: bool,
}

impl BusySlot {
    /// The error that makes the pipeline stand by, wait or halt.
    pub(super) fn into_error(self, own: &ReaderProfile, past: ReaderPast) -> PostgresError {
        let Self {
            slot,
            pid,
            mut holder,
            application,
            last_reader,
            is_older_self,
        } = self;
        // The identity lock cannot compare wildcards, but the server's trace has the patterns themselves.
        let is_apart = |reader: &SlotReader| !reader.read_by.file.selected.overlaps(&own.patterns);
        if holder == LockHolder::Similar && last_reader.as_ref().is_some_and(is_apart) {
            holder = LockHolder::OtherScope;
        }
        let is_vouched_for = match holder {
            LockHolder::Similar => past.owns_similar_reader,
            _ => is_older_self,
        };
        let other = match (holder, application) {
            (LockHolder::Similar | LockHolder::Unknown, Some(application)) if !is_vouched_for => {
                return PostgresError::SlotBusy { slot, pid, application };
            }
            (LockHolder::SamePipeline | LockHolder::Similar | LockHolder::Unknown, _) => {
                return PostgresError::SlotActive { slot, pid };
            }
            (LockHolder::OtherScope, _) => "another pipeline with the same name and other events".to_owned(),
            (LockHolder::OtherName, _) => match last_reader.filter(|reader| reader.pipeline != own.name) {
                Some(reader) => format!("pipeline `{}`", reader.pipeline),
                None => "a pipeline with another name".to_owned(),
            },
        };
        let own = own.name.clone();
        Box::new(OwnershipError::SlotReadByOther { slot, own, other, pid }).into()
    }
}

/// Where a pipeline without a checkpoint begins in a slot that is at `confirmed`. `None` if that depends on whether the
/// slot can be read.
pub(super) fn start_in_slot(
    start: PostgresStart,
    confirmed: Option<Lsn>,
    wanted: &WantedStart,
) -> Option<PostgresStart> {
    let has_run = !wanted.runs.own.is_empty();
    let follows_slot = match start {
        PostgresStart::Lsn(start) => has_run && Some(start) < confirmed,
        PostgresStart::Latest if wanted.may_skip_slot => false,
        PostgresStart::Latest if !has_run => return None,
        PostgresStart::Latest | PostgresStart::Earliest => true,
    };
    Some(if follows_slot { PostgresStart::Earliest } else { start })
}

/// Moves a temporary reader forward to its slot's position `confirmed`, if the reader does not need the log in between.
pub(super) fn catch_up_with_copied_slot(
    from: &mut PostgresPosition,
    kind: &SlotKind,
    confirmed: Lsn,
    reads_rows: bool,
) {
    if confirmed <= from.base {
        return;
    }
    match kind {
        // A replay of rows reads the log only to find unpublished rows, and the pipeline may have published more by now.
        SlotKind::CopyOfMain(_) | SlotKind::CopyOfReplay(_) if reads_rows => from.base = confirmed,
        // Likewise, a running pipeline may have passed the checkpoint that `tail --pending` has read.
        SlotKind::CopyOfMain(_) | SlotKind::CopyOfDev(_) => {
            from.base = confirmed;
            from.partial = None;
        }
        SlotKind::CopyOfReplay(_) | SlotKind::Lasting | SlotKind::Temporary => {}
    }
}

#[cfg(test)]
mod tests;
