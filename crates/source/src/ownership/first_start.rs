//! Sorts the traces that a pipeline without a checkpoint has found.

use std::cmp::Reverse;

use tailpost_config::CheckpointConfig;
use tailpost_core::position::{Checkpoint, ReaderIdentity, SlotIdentity};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::shell::quote_for_shell;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_state::earlier_runs::{EarlierRunTrace, TraceOrigin};
use tailpost_state::{OneLineStateFile, StateFileKind};

use super::{OwnerEvidence, PipelineIdentity, ReaderRole};
use crate::error::{Remedies, RemedyKind};
use crate::{OwnershipError, RecoveryOverride};

/// Advice for a position in `start`. Another server can have the same position by chance, so a first start gives it too.
pub const START_OF_OTHER_SERVER: &str =
    "the setting `start` was written for another server, remove it, or run `tailpost init` for this one";

/// The traces that concern a pipeline. In both lists, the furthest position comes first.
#[derive(Debug, Default)]
pub struct EarlierRuns {
    /// The traces of this pipeline.
    pub own: Vec<EarlierRunTrace>,
    /// The traces of pipelines that have read the same slot, or that this one may have been before its file changed.
    pub alike: Vec<EarlierRunTrace>,
}

impl EarlierRuns {
    pub fn ownership_evidence(&self) -> Option<OwnerEvidence<'_>> {
        self.own
            .iter()
            .find(|trace| trace.read_by.is_some())
            .map(OwnerEvidence::Trace)
    }
}

/// The conclusion from the traces of a pipeline that has no checkpoint.
#[derive(Debug)]
pub enum EarlierRun {
    /// No trace was found, or none was needed.
    None,
    /// The pipeline continues at the position of a trace in this place.
    Continued { position: Checkpoint, place: String },
    /// The operator has accepted this gap since an earlier run.
    Skipped { gap: Diagnosis },
}

/// Decides how a pipeline without a checkpoint goes on after its earlier `runs`, on a server that keeps no position. Does no I/O.
pub fn judge_earlier_runs(
    identity: &PipelineIdentity,
    runs: &EarlierRuns,
    recovery: RecoveryOverride,
) -> Result<EarlierRun, Box<OwnershipError>> {
    let resumable = runs.own.iter().find_map(|trace| {
        let checkpoint = trace.checkpoint.as_ref().filter(|checkpoint| checkpoint.can_resume)?;
        Some(EarlierRun::Continued {
            position: checkpoint.position.clone(),
            place: trace.place.to_string(),
        })
    });
    let gone = runs.own.first().map(|trace| identity.checkpoint_gone_error(trace));
    let obstacle = gone.or_else(|| runs.alike.first().map(|trace| identity.renamed_pipeline_error(trace)));
    Ok(match (recovery, resumable, obstacle) {
        (_, None, None) => EarlierRun::None,
        (RecoveryOverride::FromSlot, ..) => EarlierRun::Skipped {
            gap: "the marks of an earlier run are set aside because of --from-slot".into(),
        },
        (_, Some(continued), _) => continued,
        (_, None, Some(error)) if recovery.passes_gap() => EarlierRun::Skipped { gap: error.diagnosis() },
        (_, None, Some(error)) => return Err(error),
    })
}

impl PipelineIdentity {
    /// Keeps the traces that concern this pipeline, which would read `slot`. The caller must still drop the traces that are
    /// from another log, unless [`Self::is_trace_in_own_state_folder`].
    pub fn classify_earlier_runs(&self, mut traces: Vec<EarlierRunTrace>, slot: Option<&SlotIdentity>) -> EarlierRuns {
        let mut runs = EarlierRuns::default();
        let Some(context) = self.role.context() else {
            return runs;
        };
        let own = &self.facts.file;
        let source = context.traces.pipeline.source.id();
        let has_slot = |read_by: &ReaderIdentity, is_same: fn(&SlotIdentity, &SlotIdentity) -> bool| {
            let slots = read_by.file.slot.as_ref().zip(slot);
            slots.map(|(saved, own)| is_same(saved, own))
        };
        let fits = |read_by: &ReaderIdentity| {
            has_slot(read_by, SlotIdentity::is_same) != Some(false) && read_by.file.has_overlapping_patterns(own)
        };
        // A fallback topic says little about where the events go, so it does not outweigh these two differences.
        let is_separate = |read_by: &ReaderIdentity| {
            context.traces.pipeline.names_only_fallback_topics()
                && has_slot(read_by, |saved, own| saved.publication == own.publication) == Some(false)
                && read_by.file.selected != own.selected
        };
        let is_alike = |read_by: &ReaderIdentity| {
            has_slot(read_by, SlotIdentity::is_same_database) != Some(false)
                && read_by.file.has_overlapping_patterns(own)
                && context.traces.pipeline.shares_destination(&read_by.file.destinations)
                && !is_separate(read_by)
        };
        traces.sort_by_key(|trace| Reverse(trace.position().map(|saved| saved.log_coordinates())));
        for trace in traces {
            let read_by = trace.read_by.as_deref();
            // An older checkpoint tells only the id of its source.
            let has_source = trace.checkpoint.as_ref().is_some_and(|saved| saved.source == source);
            if self.is_trace_in_own_state_folder(&trace) || trace.pipeline == self.name && read_by.is_none_or(fits) {
                runs.own.push(trace);
            } else if read_by.is_some_and(|read_by| has_slot(read_by, SlotIdentity::is_same) == Some(true))
                || read_by.map_or(has_source, is_alike) && !context.traces.is_sibling_pipeline(&trace.pipeline)
            {
                runs.alike.push(trace);
            }
        }
        runs
    }

    /// Whether the trace has this pipeline's name and lies in its state directory. Such a trace counts like the
    /// checkpoint.
    pub fn is_trace_in_own_state_folder(&self, trace: &EarlierRunTrace) -> bool {
        trace.pipeline == self.name && matches!(trace.place, TraceOrigin::File(_))
    }

    /// Leaves a note for later starts, unless this is only a check or a visit.
    pub fn write_state_file_for_later_starts(&self, kind: StateFileKind, line: &str) {
        if let ReaderRole::Run(context) = &self.role {
            context.traces.state_file(kind).write_best_effort(line);
        }
    }

    /// `None` for a reader beside the pipeline.
    pub fn state_file(&self, kind: StateFileKind) -> Option<OneLineStateFile> {
        Some(self.role.context()?.traces.state_file(kind))
    }

    /// Notes that the instance for which this one stands by has a position, so that no later start here is a first start.
    pub fn note_run_of_other_instance(&self) {
        self.write_state_file_for_later_starts(StateFileKind::StoodBy, "another instance of this pipeline has run");
    }

    /// The error for a slot that an earlier start has seen another pipeline read; `None` if no start has.
    pub fn error_if_other_pipeline_used_slot(&self, slot: &str) -> Option<Box<OwnershipError>> {
        let note = self.role.context()?.traces.state_file(StateFileKind::ForeignSlot);
        let slot = note.read().filter(|seen| seen == slot)?;
        let place = TraceOrigin::File(note.path).to_string();
        Some(Box::new(OwnershipError::SlotSeenInUse { slot, place }))
    }

    /// The error for a trace of this pipeline from which it cannot continue by itself.
    pub(crate) fn checkpoint_gone_error(&self, trace: &EarlierRunTrace) -> Box<OwnershipError> {
        Box::new(OwnershipError::CheckpointGone {
            place: trace.place.to_string(),
            to_continue: match trace.checkpoint {
                Some(_) => Remedies::default().with(
                    RemedyKind::Resume,
                    format!(
                        "restore the checkpoint, or {}, which may send the latest events again",
                        self.position_import_remedy(trace)
                    ),
                ),
                None => Remedies::default()
                    .with(
                        RemedyKind::Resume,
                        "restore the checkpoint. If another instance has it in a file, move it to a shared store \
                         with `tailpost position import --from NAME.json` there, and restart this instance",
                    )
                    .with_from_slot(
                        "or set `start` to a position up to which all events were delivered and start once with \
                         --from-slot",
                    ),
            },
        })
    }

    /// The error for a trace of a pipeline that this one may have been.
    pub fn renamed_pipeline_error(&self, trace: &EarlierRunTrace) -> Box<OwnershipError> {
        const IF_SAME: &str = "if this is that pipeline with a changed file";
        let slot = trace.read_by.as_ref().and_then(|read_by| read_by.file.slot.as_ref());
        Box::new(OwnershipError::Renamed {
            other: trace.pipeline.clone(),
            place: trace.place.to_string(),
            to_continue: match slot {
                Some(slot) => Remedies::default().with_from_slot(format!(
                    "{IF_SAME}, name the earlier `publication`, whose default is the slot's name, set `slot` to `{}` \
                     and start once with --from-slot",
                    slot.name
                )),
                None => Remedies::default().with(
                    RemedyKind::Resume,
                    format!("{IF_SAME}, {}", self.position_import_remedy(trace)),
                ),
            },
        })
    }

    fn position_import_remedy(&self, trace: &EarlierRunTrace) -> String {
        let import = self
            .role
            .context()
            .map(|context| context.format_cli_command("position import"));
        let import = import.unwrap_or_default();
        match &trace.place {
            TraceOrigin::File(path) => format!(
                "run `{import} --as-this --from {}`",
                quote_for_shell(&path.to_string_lossy())
            ),
            TraceOrigin::Server(_) => format!(
                "run `tailpost position export --output FILE` with the earlier pipeline file, and then `{import} --as-this \
                 --from FILE`"
            ),
        }
    }

    /// The line of `tailpost check` for a pipeline that would skip events if it lost its checkpoint and its state
    /// directory.
    pub fn checkpoint_loss_risk_warning(&self, has_checkpoint: bool) -> Option<Finding> {
        let traces = &self.role.context()?.traces;
        // Such a start is refused if it may skip events.
        if traces.pipeline.backfill.is_none() && !traces.pipeline.source.server_keeps_position() {
            return None;
        }
        let has_no_copy = traces.pipeline.checkpoint != CheckpointConfig::File && !traces.has_checkpoint_copy();
        let why = traces
            .why_state_folder_is_temporary()
            .or(match (has_no_copy, has_checkpoint) {
                (true, true) => Some("has no copy of the checkpoint"),
                (true, false) if !traces.state_dir.exists() => Some("does not exist yet"),
                _ => None,
            })?;
        Some(Finding::warning(
            "start",
            diagnosis!(
                "the pipeline begins at the end of the log, and the state directory `{}` {why}. If the checkpoint is \
                 lost and that directory does not last, no halt can be kept: the next start skips events",
                traces.state_dir.display()
            )
            .with_remedy("give --state-dir a directory that lasts, or remove `start` after the first start"),
        ))
    }
}
