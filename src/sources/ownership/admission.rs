//! Compares a pipeline with the one that saved its checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use jiff::Timestamp;

use super::recovery_flag::RecoveryFlagHistory;
use super::ways_out::{ACCEPT_GAP, FROM_SLOT};
use super::{EarlierRuns, GivenFlag, OwnershipError, PipelineIdentity, ReaderRole, StartContext};
use crate::model::position::{
    CreatedSlots, PipelineFileFacts, Position, PublicationRevision, ReaderHistory, ReaderIdentity, RetentionWindow,
    SlotIdentity,
};
use crate::model::report::finding::Finding;
use crate::model::scope::Scope;
use crate::sources::RecoveryOverride;
use crate::sources::replay::truncate_to_second;
use crate::status::SourceStatus;
use crate::stores::marks::EarlierRunMark;

const OTHER_DESTINATION: &str = "the pipeline has sent its events to other topics, sinks or server addresses so far, and \
                                 those get no event while this file runs. If this file is a second pipeline, stop it, and \
                                 give it its own `metadata.name` and, on PostgreSQL, its own `slot`";
const OTHER_KEY_ENCODING: &str = "`key_encoding` has changed since the last run, so keys can move to other partitions, and \
                                  new events can overtake those that a consumer has not read. Remedy: restore the setting, \
                                  or pause the pipeline until the consumers have caught up";
const OTHER_VALUE_FORMAT: &str = "`encoding` gives values another format than in the last run, so consumers may fail on the \
                                  new records. Remedy: restore the setting and replay the events since this start, or let \
                                  the consumers read both formats";

/// A record of who has read the log before.
#[derive(Debug, Clone, Copy)]
pub(in crate::sources) enum OwnerEvidence<'a> {
    Checkpoint(&'a Position),
    Mark(&'a EarlierRunMark),
}

impl<'a> OwnerEvidence<'a> {
    /// `None` if an earlier version of tailpost or an operator wrote the record.
    pub(in crate::sources) fn reader_identity(self) -> Option<&'a ReaderIdentity> {
        match self {
            Self::Checkpoint(position) => position.reader_identity().map(Arc::as_ref),
            Self::Mark(mark) => mark.read_by.as_deref(),
        }
    }

    fn location_text(self) -> String {
        match self {
            Self::Checkpoint(_) => "the checkpoint".to_owned(),
            Self::Mark(mark) => format!("the pipeline has no checkpoint, and its last one in {}", mark.place),
        }
    }
}

/// The terms on which a connection may read.
#[derive(Debug, Default)]
pub(in crate::sources) struct ApprovedStart {
    /// The operator's flag, unless an earlier start has used it.
    pub(in crate::sources) recovery: RecoveryOverride,
    /// `None` for a reader that saves no position.
    read_by: Option<ReaderIdentity>,
    /// The last run, which may have had another pipeline name.
    pub(in crate::sources) last_run: Option<Box<ReaderIdentity>>,
    /// The earlier patterns that the pipeline file lacks.
    left_out: Scope,
    /// The command that confirms `left_out` while the pipeline runs.
    to_confirm: String,
    /// Empty if the events go where they went in the earlier run, and in the same format.
    destination_warnings: Vec<&'static str>,
    /// Whether this is the first start with `cleanup.delete_unpublished`.
    pub(super) gives_up_rows: bool,
}

impl PipelineIdentity {
    /// Checks that this pipeline may continue from its `checkpoint`, or else after its earlier `runs`. `slot` is the slot
    /// that it would read.
    ///
    /// # Errors
    /// The earlier reader had another database or slot, or selected none of this pipeline's events.
    pub(in crate::sources) fn check_pipeline_may_start(
        &self,
        slot: Option<&SlotIdentity>,
        checkpoint: Option<&Position>,
        runs: &EarlierRuns,
        recovery: RecoveryOverride,
    ) -> Result<ApprovedStart, Box<OwnershipError>> {
        let Some(context) = self.role.context() else {
            let saved = checkpoint.and_then(Position::reader_identity);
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
            before_rename: runs.alike.iter().find_map(|mark| mark.read_by.as_deref()),
            requested: recovery,
            now_us: Timestamp::now().as_microsecond(),
        };
        let decision = facts.decide();

        // A start that halts also counts as a start without the flag.
        let is_run = matches!(self.role, ReaderRole::Run(_));
        if is_run {
            context.record_recovery_flag_removal(facts.flag_history());
        }
        if facts.recovery() != recovery {
            self.report_ignored_flag(context.flag, facts.flag_history());
        }
        let approved_start = decision?;
        let warnings = &approved_start.destination_warnings;
        let is_told = self.has_told_destination.swap(!warnings.is_empty(), Ordering::Relaxed);
        if is_run && !is_told {
            for warning in warnings {
                tracing::warn!("{warning}");
            }
        }
        Ok(approved_start)
    }

    /// Warns only once in a run.
    fn report_ignored_flag(&self, given: Option<GivenFlag>, history: RecoveryFlagHistory) {
        let mut next_use = self.next_use.lock().unwrap_or_else(PoisonError::into_inner);
        let number = history.use_count().saturating_add(1);
        if let (Some(given), None) = (given, next_use.replace(number)) {
            tracing::warn!(
                "{flag} is ignored, because it holds for one start and an earlier start has used it. Remedy: remove \
                 it from the command line, or give {flag}={number} to use it once more",
                flag = given.flag
            );
        }
    }
}

/// The facts that decide a start on every database. No method does I/O, logs or reads the clock.
pub(super) struct StartFacts<'a> {
    pub(super) context: &'a StartContext,
    /// The pipeline's identity if this were its first start.
    pub(super) own: ReaderIdentity,
    /// The pipeline's checkpoint, or else its furthest mark.
    pub(super) evidence: Option<OwnerEvidence<'a>>,
    /// A pipeline that this pipeline may have been under another name.
    pub(super) before_rename: Option<&'a ReaderIdentity>,
    /// The operator's flag, even if an earlier start has used it.
    pub(super) requested: RecoveryOverride,
    pub(super) now_us: i64,
}

impl StartFacts<'_> {
    pub(super) fn decide(&self) -> Result<ApprovedStart, Box<OwnershipError>> {
        let recovery = self.recovery();
        let saved = self.saved();
        let to_confirm = format!(
            "run `{} --selection --accept-gap`",
            self.context.format_cli_command("position set")
        );
        if let Some((evidence, saved)) = self.evidence.zip(saved)
            && recovery != RecoveryOverride::FromSlot
            && !saved.history.is_set_by_hand
        {
            check_earlier_run_is_same_pipeline(&self.own.file, evidence, &saved.file, &to_confirm)?;
        }
        // `--from-slot` sets the position aside, but it does not confirm a narrower file.
        let continued = saved
            .or(self.before_rename.filter(|_| recovery == RecoveryOverride::FromSlot))
            .filter(|earlier| earlier.file.has_overlapping_patterns(&self.own.file))
            .unwrap_or(&self.own);
        let mut file = self.own.file.clone();
        if let Some(slot) = &mut file.slot {
            slot.revision = continued.file.slot.as_ref().and_then(|earlier| earlier.revision);
        }
        let history = self.continue_history(continued);
        let last_run = saved.or(self.before_rename.filter(|_| recovery != RecoveryOverride::Nothing));
        let keeps_rows = saved
            .or(self.before_rename)
            .is_some_and(|saved| saved.file.has_given_up_rows || saved.history.is_set_by_hand);
        Ok(ApprovedStart {
            recovery,
            last_run: last_run.cloned().map(Box::new),
            left_out: continued.file.selected.difference(&file.selected),
            to_confirm,
            destination_warnings: describe_changed_destination(&file, &continued.file),
            gives_up_rows: file.has_given_up_rows && !keeps_rows,
            read_by: Some(ReaderIdentity { file, history }),
        })
    }

    fn saved(&self) -> Option<&ReaderIdentity> {
        self.evidence?.reader_identity()
    }

    pub(super) fn flag_history(&self) -> RecoveryFlagHistory {
        // A flag that stays on the command line is still used up after a rename.
        let last_run = self.saved().or(self.before_rename);
        RecoveryFlagHistory {
            in_checkpoint: last_run.map(|run| run.history.flags).unwrap_or_default(),
            ..self.context.flags
        }
    }

    /// The operator's flag, unless an earlier start has used it.
    pub(super) fn recovery(&self) -> RecoveryOverride {
        let (applies, _) = self.flag_history().evaluate_recovery_flag(self.context.flag);
        if applies {
            self.requested
        } else {
            RecoveryOverride::Nothing
        }
    }

    /// The history after this start. It names every field, so that a new field cannot be reset by mistake.
    fn continue_history(&self, continued: &ReaderIdentity) -> ReaderHistory {
        let pipeline = &self.context.marks.pipeline;
        let earlier = &continued.history;
        let (_, flags) = self.flag_history().evaluate_recovery_flag(self.context.flag);
        let mut first_run = earlier.first_run.clone().unwrap_or_default();
        if self.evidence.is_none() && self.recovery() == RecoveryOverride::Nothing {
            first_run.started_us = self.now_us;
        }
        let window = |earlier, keep| RetentionWindow::from_previous_and_retention_time(earlier, keep, self.now_us);
        let keep = pipeline.source.replay_retention();
        let cleanup = pipeline.cleanup.as_ref();
        ReaderHistory {
            replaced: None,
            is_set_by_hand: false,
            was_ever_set_by_hand: earlier.was_ever_set_by_hand,
            gap_ended_us: continued.end_of_gaps_us(self.now_us),
            has_left_out: earlier.has_left_out,
            bare_ids: earlier.bare_ids.clone(),
            flags,
            is_past_backfill: self.is_past_backfill(continued),
            first_run: Some(first_run),
            selections: earlier
                .selections
                .with_current_patterns(&self.own.file.selected, self.now_us),
            kept_log: keep.map(|keep| window(earlier.kept_log, keep)),
            uncleaned: cleanup.map(|cleanup| window(earlier.uncleaned, cleanup.after)),
            created_slots: match (&continued.file.slot, &self.own.file.slot) {
                (Some(saved), Some(own)) if saved.is_same(own) => earlier.created_slots,
                _ => CreatedSlots::default(),
            },
            publication_changed_us: earlier.publication_changed_us,
            skipped_until_us: earlier.skipped_until_us.clone(),
            // The source fills these two fields from `ApprovedStart::last_run`.
            outbox_ids: BTreeSet::new(),
            renamed_outboxes: BTreeMap::new(),
        }
    }

    fn is_past_backfill(&self, continued: &ReaderIdentity) -> bool {
        let selected = &self.own.file.selected;
        if self.context.marks.pipeline.backfill.is_none()
            || selected.selects_tables_not_in(continued.last_run_patterns())
        {
            return false;
        }
        match self.evidence {
            Some(OwnerEvidence::Checkpoint(checkpoint)) => {
                self.recovery() != RecoveryOverride::FromSlot && checkpoint.backfill_position().is_none()
            }
            _ => self.recovery() == RecoveryOverride::Nothing && continued.history.is_past_backfill,
        }
    }
}

fn check_earlier_run_is_same_pipeline(
    own: &PipelineFileFacts,
    earlier: OwnerEvidence<'_>,
    saved: &PipelineFileFacts,
    to_confirm: &str,
) -> Result<(), Box<OwnershipError>> {
    let place = earlier.location_text();
    if let Some((saved, own)) = saved.conflicting_default_databases(own) {
        let (saved, own) = (saved.to_owned(), own.to_owned());
        return Err(Box::new(OwnershipError::OtherDsnDatabase { place, saved, own }));
    }
    let has_shared_events = saved.selected.overlaps(&own.selected);
    Err(Box::new(match saved.slot.clone().zip(own.slot.clone()) {
        Some((saved, own)) if !saved.is_same_database(&own) => OwnershipError::OtherDatabase { place, saved, own },
        // The slot of a pipeline with other events is no remedy for this pipeline.
        Some((saved, own)) if !saved.is_same(&own) && has_shared_events => OwnershipError::OtherSlot {
            place,
            saved,
            own: own.name,
        },
        None if saved.slot.is_some() || own.slot.is_some() => OwnershipError::OtherKind { place },
        _ if has_shared_events => return Ok(()),
        _ => OwnershipError::OtherScope {
            place,
            saved: saved.selected.clone(),
            own: own.selected.clone(),
            ways_out: match earlier {
                OwnerEvidence::Checkpoint(_) => ACCEPT_GAP,
                OwnerEvidence::Mark(_) => FROM_SLOT,
            },
            to_confirm: match earlier {
                OwnerEvidence::Checkpoint(_) => to_confirm.to_owned(),
                OwnerEvidence::Mark(_) => "start once with --from-slot".to_owned(),
            },
        },
    }))
}

fn describe_changed_destination(own: &PipelineFileFacts, earlier: &PipelineFileFacts) -> Vec<&'static str> {
    if !own.sends_to_all_destinations_of(earlier) {
        return vec![OTHER_DESTINATION];
    }
    // A new destination can bring its own encodings.
    let (has_other_keys, has_other_values) = match own.destinations == earlier.destinations {
        true => (
            own.key_encodings != earlier.key_encodings,
            own.value_formats != earlier.value_formats,
        ),
        false => (
            !own.key_encodings.is_superset(&earlier.key_encodings),
            earlier
                .value_formats
                .iter()
                .any(|format| !own.value_formats.contains(format)),
        ),
    };
    let warnings = [
        has_other_keys.then_some(OTHER_KEY_ENCODING),
        has_other_values.then_some(OTHER_VALUE_FORMAT),
    ];
    warnings.into_iter().flatten().collect()
}

impl ApprovedStart {
    /// Adds the state of PostgreSQL's publication to the facts for the connection's positions.
    pub(in crate::sources) fn with_publication_revision(mut self, revision: Option<PublicationRevision>) -> Self {
        if let Some(read_by) = &mut self.read_by {
            read_by.set_publication_revision(revision);
        }
        self
    }

    /// Reports what the pipeline file leaves out. Returns the facts for the connection's positions, and the patterns whose
    /// events must be counted as left out. `has_gap` says whether `--accept-gap` was needed for a gap in the log; the flag
    /// then does not also confirm the file.
    pub(in crate::sources) fn into_reader_and_excluded_scope(
        mut self,
        identity: &PipelineIdentity,
        has_gap: bool,
        source_status: &SourceStatus,
    ) -> (Option<Arc<ReaderIdentity>>, Scope) {
        if self.recovery == RecoveryOverride::AcceptGap && !has_gap && !self.left_out.is_empty() {
            tracing::warn!(
                left_out = %std::mem::take(&mut self.left_out),
                "a gap was accepted by the operator; the events that the pipeline file no longer selects are not published"
            );
            source_status.record_accepted_gap();
        }
        // The gap may hold the first rows, and a column with whole seconds can date those before the start.
        let first_run = self
            .read_by
            .as_mut()
            .and_then(|read_by| read_by.history.first_run.as_mut());
        if let Some(run) = first_run.filter(|run| has_gap && run.first_event.is_none()) {
            run.started_us = truncate_to_second(run.started_us);
        }
        let warning = self.removed_patterns_warning();
        let has_left_out = self.has_removed_patterns()
            && self
                .read_by
                .as_ref()
                .is_some_and(|read_by| read_by.history.has_left_out);
        if let (true, Some(warning)) = (
            source_status.set_removed_patterns_warning(warning.clone(), has_left_out),
            warning,
        ) {
            tracing::warn!("{warning}");
        }
        if let Some(ReaderIdentity { file, history }) = &mut self.read_by {
            file.selected = file.selected.union(&self.left_out);
            history.has_left_out = has_left_out;
            // The gap lasts until now, because a new slot waits for the open transactions.
            if self.recovery != RecoveryOverride::Nothing {
                history.gap_ended_us = Some(Timestamp::now().as_microsecond());
            }
            history.bare_ids = identity.bare_ids.get_or_init(|| history.bare_ids.clone()).clone();
        }
        (self.read_by.map(Arc::new), self.left_out)
    }

    /// The lines of `tailpost check` about the ways in which the pipeline file has changed.
    pub(in crate::sources) fn findings(&self) -> impl Iterator<Item = Finding> {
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

    pub(in crate::sources) fn is_past_backfill(&self) -> bool {
        self.read_by
            .as_ref()
            .is_some_and(|read_by| read_by.history.is_past_backfill)
    }

    /// `--accept-gap` has one effect at a start. A gap in the log and a narrower file come before the former outboxes.
    pub(in crate::sources) fn accept_gap_applies_to_former_outboxes(&self, has_gap: bool) -> bool {
        self.recovery == RecoveryOverride::AcceptGap && !has_gap && !self.has_removed_patterns()
    }

    /// Whether the pipeline file selects less than before.
    pub(in crate::sources) fn has_removed_patterns(&self) -> bool {
        !self.left_out.is_empty()
    }

    fn removed_patterns_warning(&self) -> Option<String> {
        self.has_removed_patterns().then(|| {
            format!(
                "the pipeline file selects less than before: it leaves out {}, whose events are skipped. Remedy: select \
                 them again; `tailpost replay` can send the skipped events while a table or a kept log has them. To give \
                 them up, start once with --accept-gap, or {}",
                self.left_out, self.to_confirm
            )
        })
    }
}
