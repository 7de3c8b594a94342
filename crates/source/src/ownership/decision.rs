//! Compares a pipeline with the pipeline that saved its checkpoint or left a trace. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use tailpost_core::position::{
    CreatedSlots, GapHistory, OutboxFacts, PipelineFileFacts, ReaderIdentity, RecoveryFlag, RetentionFacts,
    RetentionWindow, SelectionFacts,
};
use tailpost_core::report::{Diagnosis, diagnosis};

use super::recovery_flag::RecoveryFlagHistory;
use super::{ApprovedStart, OwnerEvidence, StartContext};
use crate::{OwnershipError, RecoveryOverride};

const OTHER_DESTINATION: &str = "the pipeline has sent its events to other topics, sinks or server addresses so far, and \
                                 those get no event while this file runs. If this file is a second pipeline, stop it, and \
                                 give it its own `metadata.name` and, on PostgreSQL, its own `slot`";

fn other_key_encoding() -> Diagnosis {
    diagnosis!(
        "`key_encoding` has changed since the last run, so keys can move to other partitions, and new events can \
         overtake those that a consumer has not read"
    )
    .with_remedy("restore the setting, or pause the pipeline until the consumers have caught up")
}

fn other_value_format() -> Diagnosis {
    diagnosis!("`encoding` gives values another format than in the last run, so consumers may fail on the new records")
        .with_remedy(
            "restore the setting and replay the events since this start, or let the consumers read both formats",
        )
}

/// The facts that decide a start on every database. No method does I/O, logs or reads the clock.
pub(super) struct StartFacts<'a> {
    pub(super) context: &'a StartContext,
    /// The pipeline's identity if this were its first start.
    pub(super) own: ReaderIdentity,
    /// The pipeline's checkpoint, or else its furthest trace.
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
            && !saved.gaps.is_set_by_hand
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
        let last_run = saved.or(self.before_rename.filter(|_| recovery != RecoveryOverride::Nothing));
        let keeps_rows = saved
            .or(self.before_rename)
            .is_some_and(|saved| saved.file.has_given_up_rows || saved.gaps.is_set_by_hand);
        Ok(ApprovedStart {
            recovery,
            has_refill_flag: false,
            last_run: last_run.cloned().map(Box::new),
            left_out: continued.file.selected.difference(&file.selected),
            to_confirm,
            destination_warnings: describe_changed_destination(&file, &continued.file),
            gives_up_rows: file.has_given_up_rows && !keeps_rows,
            read_by: Some(self.continue_history(file, continued)),
        })
    }

    fn saved(&self) -> Option<&ReaderIdentity> {
        self.evidence?.reader_identity()
    }

    pub(super) fn flag_history(&self) -> RecoveryFlagHistory {
        // A flag that stays on the command line is still used up after a rename.
        let last_run = self.saved().or(self.before_rename);
        RecoveryFlagHistory {
            in_checkpoint: last_run.map(|run| run.gaps.flags).unwrap_or_default(),
            ..self.context.flags
        }
    }

    /// Whether the start asks for a flag that an earlier start has used.
    pub(super) fn ignores_flag(&self) -> bool {
        let (applies, _) = self.flag_history().evaluate_recovery_flag(self.context.flag);
        !applies
            && !matches!(
                self.requested,
                RecoveryOverride::Nothing | RecoveryOverride::Refill { .. }
            )
    }

    fn recovery(&self) -> RecoveryOverride {
        if self.ignores_flag() || self.requested == RecoveryOverride::RefillFlag {
            RecoveryOverride::Nothing
        } else {
            self.requested
        }
    }

    /// The history after this start. It names every field, so that a new field cannot be reset by mistake.
    fn continue_history(&self, file: PipelineFileFacts, continued: &ReaderIdentity) -> ReaderIdentity {
        let pipeline = &self.context.traces.pipeline;
        let ReaderIdentity {
            selection,
            gaps,
            retention,
            outboxes,
            ..
        } = continued;
        let (_, flags) = self.flag_history().evaluate_recovery_flag(self.context.flag);
        let mut first_run = retention.first_run.clone().unwrap_or_default();
        if self.evidence.is_none() && self.recovery() == RecoveryOverride::Nothing {
            first_run.started_us = self.now_us;
        }
        let window = |earlier, keep| RetentionWindow::from_previous_and_retention_time(earlier, keep, self.now_us);
        let keep = pipeline.source.replay_retention();
        let cleanup = pipeline.cleanup.as_ref();
        ReaderIdentity {
            file,
            selection: SelectionFacts {
                replaced: None,
                has_left_out: selection.has_left_out,
                is_past_backfill: self.is_past_backfill(continued),
                selections: selection
                    .selections
                    .with_current_patterns(&self.own.file.selected, self.now_us),
            },
            gaps: GapHistory {
                is_set_by_hand: false,
                was_ever_set_by_hand: gaps.was_ever_set_by_hand,
                gap_ended_us: continued.end_of_gaps_us(self.now_us),
                refilled_us: match self.recovery() {
                    RecoveryOverride::Refill { .. } => Some(self.now_us),
                    _ => gaps.refilled_us,
                },
                is_refill_checked: gaps.is_refill_checked,
                flags,
                publication_changed_us: gaps.publication_changed_us,
            },
            retention: RetentionFacts {
                first_run: Some(first_run),
                kept_log: keep.map(|keep| window(retention.kept_log, keep)),
                uncleaned: match cleanup {
                    Some(cleanup) => Some(window(retention.uncleaned, cleanup.after)),
                    None => retention.uncleaned.map(|earlier| earlier.ended_at(self.now_us)),
                },
                created_slots: match (&continued.file.slot, &self.own.file.slot) {
                    (Some(saved), Some(own)) if saved.is_same(own) => retention.created_slots,
                    _ => CreatedSlots::default(),
                },
            },
            outboxes: OutboxFacts {
                bare_ids: outboxes.bare_ids.clone(),
                // The source fills these two from `WantedStart::last_run`.
                outbox_ids: BTreeSet::new(),
                renamed_outboxes: BTreeMap::new(),
                skipped_until_us: outboxes.skipped_until_us.clone(),
                coexisting_columns: outboxes.coexisting_columns.clone(),
                clock_offsets: outboxes.clock_offsets.clone(),
            },
        }
    }

    fn is_past_backfill(&self, continued: &ReaderIdentity) -> bool {
        let selected = &self.own.file.selected;
        if self.context.traces.pipeline.backfill.is_none()
            || selected.selects_tables_not_in(continued.last_run_patterns())
        {
            return false;
        }
        match self.evidence {
            Some(OwnerEvidence::Checkpoint(checkpoint)) => {
                let in_rows = checkpoint.backfill_position();
                self.recovery() != RecoveryOverride::FromSlot && in_rows.is_none_or(|rows| rows.refill.is_some())
            }
            _ => self.recovery() == RecoveryOverride::Nothing && continued.selection.is_past_backfill,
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
        let saved = saved.to_owned();
        let own = own.to_owned();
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
            flag: match earlier {
                OwnerEvidence::Checkpoint(_) => RecoveryFlag::AcceptGap,
                OwnerEvidence::Trace(_) => RecoveryFlag::FromSlot,
            },
            to_confirm: match earlier {
                OwnerEvidence::Checkpoint(_) => to_confirm.to_owned(),
                OwnerEvidence::Trace(_) => "start once with --from-slot".to_owned(),
            },
        },
    }))
}

fn describe_changed_destination(own: &PipelineFileFacts, earlier: &PipelineFileFacts) -> Vec<Diagnosis> {
    if !own.sends_to_all_destinations_of(earlier) {
        return vec![OTHER_DESTINATION.into()];
    }
    // A new destination can bring its own encodings.
    let (has_other_keys, has_other_values) = if own.destinations == earlier.destinations {
        (
            own.key_encodings != earlier.key_encodings,
            own.value_formats != earlier.value_formats,
        )
    } else {
        (
            !own.key_encodings.is_superset(&earlier.key_encodings),
            earlier
                .value_formats
                .iter()
                .any(|format| !own.value_formats.contains(format)),
        )
    };
    let warnings = [
        has_other_keys.then_some(other_key_encoding()),
        has_other_values.then_some(other_value_format()),
    ];
    warnings.into_iter().flatten().collect()
}
