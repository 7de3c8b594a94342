//! Sorts the traces that a pipeline without a checkpoint has found.

use std::cmp::Reverse;

use tailpost_config::CheckpointConfig;
use tailpost_core::position::{Checkpoint, ReaderIdentity, SlotIdentity};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::shell::quote_for_shell;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_state::earlier_runs::{EarlierRunTrace, TraceOrigin};

use super::{OwnerEvidence, PipelineIdentity};
use crate::error::{Remedies, RemedyKind};
use crate::start::ReaderProfile;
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
    /// Drops the traces with a position that `is_in_log` rejects, such as those of a staging system with the same names.
    pub fn keep_traces_of_log(&mut self, reader: &ReaderProfile, is_in_log: impl Fn(&Checkpoint) -> bool) {
        for traces in [&mut self.own, &mut self.alike] {
            traces
                .retain(|trace| reader.is_trace_in_own_state_folder(trace) || trace.position().is_none_or(&is_in_log));
        }
    }

    pub(crate) fn ownership_evidence(&self) -> Option<OwnerEvidence<'_>> {
        self.own
            .iter()
            .find(|trace| trace.read_by.is_some())
            .map(OwnerEvidence::Trace)
    }
}

/// The conclusion from the traces of a pipeline that has no checkpoint.
#[derive(Debug)]
pub(crate) enum EarlierRun {
    /// No trace was found, or none was needed.
    None,
    /// The pipeline continues at the position of a trace in this place.
    Continued { position: Checkpoint, place: String },
    /// The operator has accepted this gap since an earlier run.
    Skipped { gap: Diagnosis },
}

/// Decides how a pipeline without a checkpoint goes on after its earlier `runs`, on a server that keeps no position. Does no I/O.
pub(crate) fn judge_earlier_runs(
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
    /// Keeps the traces that concern this pipeline, which would read `slot`. They were found in the stores, or `on_server`.
    /// The source must still drop the traces that are from another log.
    pub fn classify_earlier_runs(
        &self,
        mut stored: Vec<EarlierRunTrace>,
        on_server: Vec<EarlierRunTrace>,
        slot: Option<&SlotIdentity>,
    ) -> EarlierRuns {
        let has_slot = |trace: &&EarlierRunTrace| {
            let earlier = trace.read_by.as_ref().and_then(|read_by| read_by.file.slot.as_ref());
            earlier.zip(slot).is_some_and(|(earlier, own)| earlier.name == own.name)
        };
        // The server's trace knows the slot's last reader, so it outranks all others. But it has no position.
        if let Some(last) = on_server.iter().find(has_slot) {
            let mut runs = self.sort_traces(vec![last.clone()], slot);
            if !runs.own.is_empty() {
                runs.own.extend(self.sort_traces(stored, slot).own);
            }
            return runs;
        }
        stored.extend(on_server);
        let mut runs = self.sort_traces(stored, slot);
        // An older checkpoint of another pipeline does not name its slot, so it says nothing about ours.
        runs.alike.retain(|trace| slot.is_none() || trace.read_by.is_some());
        runs
    }

    fn sort_traces(&self, mut traces: Vec<EarlierRunTrace>, slot: Option<&SlotIdentity>) -> EarlierRuns {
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
            if self.profile.is_trace_in_own_state_folder(&trace)
                || trace.pipeline == self.profile.name && read_by.is_none_or(fits)
            {
                runs.own.push(trace);
            } else if read_by.is_some_and(|read_by| has_slot(read_by, SlotIdentity::is_same) == Some(true))
                || read_by.map_or(has_source, is_alike) && !context.traces.is_sibling_pipeline(&trace.pipeline)
            {
                runs.alike.push(trace);
            }
        }
        runs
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
    fn renamed_pipeline_error(&self, trace: &EarlierRunTrace) -> Box<OwnershipError> {
        let remedy = format!(
            "if this is that pipeline with a changed file, {}",
            self.position_import_remedy(trace)
        );
        Box::new(OwnershipError::Renamed {
            other: trace.pipeline.clone(),
            place: trace.place.to_string(),
            to_continue: Remedies::default().with(RemedyKind::Resume, remedy),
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
        // A container without a volume is the ordinary place for a pipeline with the default topic.
        if traces.pipeline.uses_default_checkpoint_topic() {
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
