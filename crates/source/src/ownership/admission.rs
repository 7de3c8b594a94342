//! Gathers the facts for the decision about a start, and acts on that decision.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use jiff::Timestamp;
use tailpost_core::position::{Checkpoint, ReaderIdentity, SlotIdentity};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, diagnosis, log_failure};
use tailpost_core::scope::Scope;
use tailpost_facts::SourceHandle;
use tailpost_state::earlier_runs::EarlierRunTrace;

use super::decision::StartFacts;
use super::recovery_flag::RecoveryFlagHistory;
use super::{EarlierRuns, GivenFlag, PipelineIdentity, ReaderRole};
use crate::start::{AcceptedGap, StartPlan};
use crate::{OwnershipError, RecoveryOverride};

/// A record of who has read the log before.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OwnerEvidence<'a> {
    Checkpoint(&'a Checkpoint),
    Trace(&'a EarlierRunTrace),
}

impl<'a> OwnerEvidence<'a> {
    /// `None` if an earlier version of tailpost or an operator wrote the record.
    pub(crate) fn reader_identity(self) -> Option<&'a ReaderIdentity> {
        match self {
            Self::Checkpoint(position) => position.reader_identity().map(Arc::as_ref),
            Self::Trace(trace) => trace.read_by.as_deref(),
        }
    }

    pub(super) fn location_text(self) -> String {
        match self {
            Self::Checkpoint(_) => "the checkpoint".to_owned(),
            Self::Trace(trace) => format!("the pipeline has no checkpoint, and its last one in {}", trace.place),
        }
    }
}

/// The terms on which a connection may read.
#[derive(Debug, Default)]
pub struct ApprovedStart {
    /// The operator's flag, unless an earlier start has used it.
    pub recovery: RecoveryOverride,
    /// Whether the start has `--refill`, and no earlier start has used that flag.
    pub(crate) has_refill_flag: bool,
    /// `None` for a reader that saves no position.
    pub(crate) read_by: Option<ReaderIdentity>,
    /// The last run, which may have had another pipeline name.
    pub(crate) last_run: Option<Box<ReaderIdentity>>,
    /// The earlier patterns that the pipeline file lacks.
    pub(crate) left_out: Scope,
    /// The command that confirms `left_out` while the pipeline runs.
    pub(super) to_confirm: String,
    /// Empty if the events go where they went in the earlier run, and in the same format.
    pub(super) destination_warnings: Vec<Diagnosis>,
    /// Whether this is the first start with `cleanup.delete_unpublished`.
    pub(crate) gives_up_rows: bool,
}

impl PipelineIdentity {
    /// Checks that this pipeline may continue from its `checkpoint`, or else after its earlier `runs`. `slot` is the slot
    /// that it would read.
    ///
    /// # Errors
    /// The earlier reader had another database or slot, or selected none of this pipeline's events.
    pub fn check_pipeline_may_start(
        &self,
        slot: Option<&SlotIdentity>,
        checkpoint: Option<&Checkpoint>,
        runs: &EarlierRuns,
        recovery: RecoveryOverride,
    ) -> Result<ApprovedStart, Box<OwnershipError>> {
        let Some(context) = self.role.context() else {
            let saved = checkpoint.and_then(Checkpoint::reader_identity);
            return Ok(ApprovedStart {
                recovery,
                last_run: saved.map(|saved| Box::new(ReaderIdentity::clone(saved))),
                ..ApprovedStart::default()
            });
        };
        let mut own = self.facts.clone();
        own.file.slot = slot.cloned();
        let facts = StartFacts {
            context,
            own,
            evidence: checkpoint.map(OwnerEvidence::Checkpoint).or(runs.ownership_evidence()),
            before_rename: runs.alike.iter().find_map(|trace| trace.read_by.as_deref()),
            requested: recovery,
            now_us: Timestamp::now().as_microsecond(),
        };
        let decision = facts.decide();

        // A start that halts also counts as a start without the flag.
        let is_run = matches!(self.role, ReaderRole::Run(_));
        if is_run {
            context.record_recovery_flag_removal(facts.flag_history());
        }
        if facts.ignores_flag() {
            self.report_ignored_flag(context.flag, facts.flag_history());
        }
        let mut approved_start = decision?;
        approved_start.has_refill_flag = recovery == RecoveryOverride::RefillFlag && self.used_flag().is_none();
        if let Some((read_by, bare_ids)) = approved_start.read_by.as_mut().zip(self.bare_ids.get()) {
            read_by.outboxes.bare_ids.clone_from(bare_ids);
        }
        let warnings = &approved_start.destination_warnings;
        let is_told = self.has_told_destination.swap(!warnings.is_empty(), Ordering::Relaxed);
        if is_run && !is_told {
            for warning in warnings {
                log_failure!(warn, warning);
            }
        }
        Ok(approved_start)
    }

    /// Puts the plan's changes of the pipeline file into effect. Call this once the stream is open.
    pub async fn apply_plan(&self, plan: &StartPlan, source_handle: &SourceHandle) {
        let give_up = self.give_up.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(give_up) = give_up.filter(|_| plan.gives_up_rows) {
            give_up.trigger_and_wait_until_done(plan.flag).await;
        }
        if !plan.given_up.is_empty() {
            AcceptedGap::RemovedPatterns(plan.given_up.to_string()).report(source_handle);
        }
        let reader = plan.history.reader.as_ref();
        let has_left_out = reader.is_some_and(|reader| reader.selection.has_left_out);
        if source_handle.set_removed_patterns_warning(plan.left_out_warning.clone(), has_left_out)
            && let Some(warning) = plan.left_out_warning.clone()
        {
            log_failure!(warn, warning);
        }
        if let Some(reader) = reader {
            self.bare_ids.get_or_init(|| reader.outboxes.bare_ids.clone());
        }
    }

    /// Warns only once in a run.
    fn report_ignored_flag(&self, given: Option<GivenFlag>, history: RecoveryFlagHistory) {
        let mut next_use = self.next_use.lock().unwrap_or_else(PoisonError::into_inner);
        let number = history.use_count().saturating_add(1);
        if let (Some(given), None) = (given, next_use.replace(number)) {
            log_failure!(
                warn,
                diagnosis!(
                    "{flag} is ignored, because it holds for one start and an earlier start has used it",
                    flag = given.flag
                )
                .with_remedy(format!(
                    "remove it from the command line, or give {flag}={number} to use it once more",
                    flag = given.flag
                ))
            );
        }
    }
}

impl ApprovedStart {
    /// The lines of `tailpost check` about the ways in which the pipeline file has changed.
    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        let selection = self
            .removed_patterns_warning()
            .map(|text| Finding::warning("selection", text));
        let destination = self
            .destination_warnings
            .clone()
            .into_iter()
            .map(|text| Finding::warning("destination", text));
        selection.into_iter().chain(destination)
    }

    pub(crate) fn is_past_backfill(&self) -> bool {
        self.read_by
            .as_ref()
            .is_some_and(|read_by| read_by.selection.is_past_backfill)
    }

    /// Whether the pipeline file selects less than before.
    pub(crate) fn has_removed_patterns(&self) -> bool {
        !self.left_out.is_empty()
    }

    pub(crate) fn removed_patterns_warning(&self) -> Option<Diagnosis> {
        self.has_removed_patterns().then(|| {
            diagnosis!(
                "a table or prefix was removed from the pipeline file: it leaves out {}, whose next event halts the \
                 pipeline",
                self.left_out
            )
            .with_remedy(format!(
                "select them again. To give their events up, start once with --accept-gap, or {}",
                self.to_confirm
            ))
        })
    }
}
