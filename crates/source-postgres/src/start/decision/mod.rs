//! PostgreSQL's rules for a start: whose slot it is, and which gap the operator's flag accepts. This module does no I/O.

use std::collections::BTreeMap;

use tailpost_config::{PostgresStart, SlotKind};
use tailpost_core::position::{Checkpoint, LogPosition, Lsn, PostgresPosition, SlotIdentity};
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_source::ownership::{EarlierRuns, LockHolder, PipelineIdentity};
use tailpost_source::{OwnershipError, RecoveryOverride};
use tailpost_state::earlier_runs::EarlierRunTrace;

use super::ownership::SlotAdmission;
use super::setup::{ClusterFacts, check_same_server};
use crate::connection::control::SlotFacts;
use crate::error::PostgresError;
use crate::publication::readers::SlotReader;

/// Judges the traces of a pipeline that has no checkpoint, and would read the slot `own`.
#[derive(Clone, Copy)]
pub(super) struct SlotRules<'a> {
    pub(super) identity: &'a PipelineIdentity,
    pub(super) own: &'a SlotIdentity,
    pub(super) server: &'a ClusterFacts,
}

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

impl SlotRules<'_> {
    /// The traces that concern this slot. The server's trace knows the slot's last reader, so it outranks all others.
    pub(super) fn select_earlier_runs(
        self,
        mut traces: Vec<EarlierRunTrace>,
        mut readers: Vec<SlotReader>,
    ) -> EarlierRuns {
        let Self { identity, own, server } = self;
        let is_in_log = |position: &Checkpoint| match position.log_position() {
            LogPosition::Postgres(position) => position.system_identifier == server.system_identifier,
            LogPosition::Mysql(_) | LogPosition::Mongodb(_) => false,
        };
        traces.retain(|trace| identity.is_trace_in_own_state_folder(trace) || trace.position().is_none_or(is_in_log));
        // An upgrade or a restore keeps the comment and loses the slot, so our own trace counts on any server.
        readers.retain(|reader| {
            reader.system_identifier == server.system_identifier || reader.pipeline == identity.name()
        });
        if let Some(last) = readers.iter().find(|reader| reader.slot() == own.name) {
            let mut runs = identity.classify_earlier_runs(vec![last.to_earlier_run_trace()], Some(own));
            // The server's trace has no position.
            if !runs.own.is_empty() {
                runs.own.extend(identity.classify_earlier_runs(traces, Some(own)).own);
            }
            return runs;
        }
        traces.extend(readers.iter().map(SlotReader::to_earlier_run_trace));
        let mut runs = identity.classify_earlier_runs(traces, Some(own));
        // An older checkpoint of another pipeline does not name its slot, so it says nothing about ours.
        runs.alike.retain(|trace| trace.read_by.is_some());
        runs
    }

    /// The furthest position that the pipeline's own traces have in this log.
    pub(super) fn last_known_position(self, runs: &EarlierRuns) -> Option<KnownPosition> {
        let mut checkpoints = runs.own.iter().filter_map(|trace| trace.checkpoint.as_ref());
        checkpoints.find_map(|checkpoint| match checkpoint.position.log_position() {
            LogPosition::Postgres(saved) if check_same_server(saved, self.server).is_ok() => Some(KnownPosition {
                position: saved.base,
                is_final: checkpoint.is_final,
            }),
            _ => None,
        })
    }

    /// Returns the description of the gap that the operator accepts; `None` if there is no gap.
    ///
    /// # Errors
    /// There is a gap and no `--accept-gap`, or the slot is another pipeline's.
    pub(super) fn judge_earlier_runs(
        self,
        runs: &EarlierRuns,
        slots: SlotEvidence,
        recovery: RecoveryOverride,
    ) -> Result<Option<Diagnosis>, PostgresError> {
        match self.find_gap(runs, slots)? {
            None => Ok(None),
            Some(gap) if recovery.passes_gap() => Ok(Some(gap.diagnosis())),
            Some(gap) => Err(gap),
        }
    }

    /// Fails for another pipeline's slot, which `--accept-gap` must not take over.
    fn find_gap(self, runs: &EarlierRuns, slots: SlotEvidence) -> Result<Option<PostgresError>, Box<OwnershipError>> {
        let name = &self.own.name;
        let gone = |trace: &EarlierRunTrace| PostgresError::SlotAndCheckpointLost {
            slot: name.clone(),
            pipeline: trace.pipeline.clone(),
            place: trace.place.to_string(),
        };
        if let Some(trace) = runs.own.first() {
            let Some(slot) = slots.own else {
                return Ok(Some(gone(trace)));
            };
            let confirmed = slot.confirmed.unwrap_or_default();
            let last = self.last_known_position(runs);
            let passed = last.filter(|last| last.is_final && last.position < confirmed);
            return Ok(passed.map(|last| PostgresError::SlotAhead {
                slot: name.clone(),
                confirmed,
                saved: last.position,
            }));
        }
        let mut renamed = None;
        for trace in &runs.alike {
            let Some(read_by) = &trace.read_by else { continue };
            let Some(earlier) = &read_by.file.slot else { continue };
            if earlier.name != *name {
                let is_behind = |other: &Option<Lsn>| slots.own.as_ref().is_none_or(|own| own.confirmed > *other);
                if renamed.is_none() && slots.idle.get(&earlier.name).is_some_and(is_behind) {
                    renamed = Some(self.identity.renamed_pipeline_error(trace).into());
                }
            } else if slots.own.is_none() {
                return Ok(Some(gone(trace)));
            } else {
                return Err(Box::new(OwnershipError::SlotOfOther {
                    slot: name.clone(),
                    own: self.identity.name().to_owned(),
                    other: trace.pipeline.clone(),
                    selected: read_by.file.selected.clone(),
                    place: trace.place.to_string(),
                }));
            }
        }
        slots.seen_in_use.map_or(Ok(renamed), Err)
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
    pub(super) fn into_error(self, identity: &PipelineIdentity, has_checkpoint: bool) -> PostgresError {
        let Self {
            slot,
            pid,
            mut holder,
            application,
            last_reader,
            is_older_self,
        } = self;
        // The identity lock cannot compare wildcards, but the server's trace has the patterns themselves.
        let is_apart = |reader: &SlotReader| !reader.read_by.file.selected.overlaps(identity.selected_patterns());
        if holder == LockHolder::Similar && last_reader.as_ref().is_some_and(is_apart) {
            holder = LockHolder::OtherScope;
        }
        let is_vouched_for = match holder {
            LockHolder::Similar => identity.owns_similar_reader(has_checkpoint),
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
            (LockHolder::OtherName, _) => match last_reader.filter(|reader| reader.pipeline != identity.name()) {
                Some(reader) => format!("pipeline `{}`", reader.pipeline),
                None => "a pipeline with another name".to_owned(),
            },
        };
        let own = identity.name().to_owned();
        Box::new(OwnershipError::SlotReadByOther { slot, own, other, pid }).into()
    }
}

/// Where a pipeline without a checkpoint begins in a slot that is at `confirmed`. `None` if that depends on whether the
/// slot can be read.
pub(super) fn start_in_slot(
    start: PostgresStart,
    confirmed: Option<Lsn>,
    admission: &SlotAdmission,
) -> Option<PostgresStart> {
    let has_run = admission.has_run.is_some();
    let follows_slot = match start {
        PostgresStart::Lsn(start) => has_run && Some(start) < confirmed,
        // If the flag answers a halt or confirms a narrower file, it does not also skip the slot's events.
        PostgresStart::Latest if admission.approved_start.recovery == RecoveryOverride::AcceptGap => {
            has_run && (admission.gap.is_some() || admission.approved_start.has_removed_patterns())
        }
        PostgresStart::Latest if !has_run => return None,
        PostgresStart::Latest | PostgresStart::Earliest => true,
    };
    Some(if follows_slot { PostgresStart::Earliest } else { start })
}

/// Describes the gap that the operator's flag accepts in a start whose plan has no gap.
pub(super) fn describe_accepted_gap(admission: &SlotAdmission, skips_slot: bool) -> Option<Diagnosis> {
    admission
        .gap
        .clone()
        .or_else(|| match admission.approved_start.recovery {
            RecoveryOverride::FromSlot => {
                Some("--from-slot: the checkpoint is set aside, and reading starts at the slot's position".into())
            }
            RecoveryOverride::AcceptGap => {
                skips_slot.then(|| "`start: latest` skips the events that the slot holds".into())
            }
            RecoveryOverride::Nothing | RecoveryOverride::RefillFlag | RecoveryOverride::Refill { .. } => None,
        })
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
