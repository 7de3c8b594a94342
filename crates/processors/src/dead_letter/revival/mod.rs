//! Turns a dead letter that never became a record back into its event, for another way through the processors.

mod old_wording;

use std::sync::Arc;

use tailpost_config::{Pipeline, ProcessorConfig, SourceConfig};
use tailpost_core::dead_letter::StoredEvent;
use tailpost_core::dead_letter::dead_letter_headers::{CONTEXT, PREFIX, TABLE};
use tailpost_core::event::{Change, ChangeEvent, LogMessage, ReplicationOrigin, SelectedAs};
use tailpost_core::position::Lsn;
use tailpost_core::report::Failure;

use super::context::{EventContext, IncompleteReason, RefusalKind};
use super::event_position::PositionDetails;
use super::masks::{self, AppliedMasks, RulesApplied};
use super::rows::RowChangeMetadata;

/// An event, and the processors that it still has to go through.
#[derive(Debug)]
pub struct RestoredEvent {
    pub event: ChangeEvent,
    pub processors: Vec<ProcessorConfig>,
}

/// Why a dead letter cannot go through the processors again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Failure)]
pub enum RestoreError {
    #[error(transparent)]
    Damaged(IncompleteReason),
    #[error("the original event cannot be rebuilt from the dead letter's value and headers")]
    Malformed,
    #[error("an earlier version of tailpost stored this dead letter without the columns of its table")]
    OldChange,
    #[error(
        "an earlier version of tailpost stored this dead letter after a mask failed, and did not record which values \
         were masked"
    )]
    OldMaskFailure,
    #[error(
        "an earlier version of tailpost stored this dead letter, and did not record whether the mask rule `{rule}` \
         was applied"
    )]
    #[remedy("inspect it with `tailpost dlq show`, then pass `--masked yes` or `--masked no`")]
    UnknownMasking { rule: String },
}

/// `is_masked` is the operator's flag on a dead letter without a context: whether it has been through the file's masks.
pub fn restore_for_replay(
    stored: &StoredEvent<'_>,
    pipeline: &Pipeline,
    is_masked: Option<bool>,
) -> Result<RestoredEvent, RestoreError> {
    let (event, applied) = match header_text(stored, CONTEXT) {
        Some(context) => rebuild_event(
            stored,
            serde_json::from_str(context).map_err(|_| RestoreError::Malformed)?,
        )?,
        None => {
            let (event, _) = rebuild_event(stored, guess_context_for_old_format(stored, &pipeline.source)?)?;
            let names = guess_applied_mask_rules(&pipeline.processors, &event, is_masked)?;
            (
                event,
                RulesApplied {
                    names,
                    after_refusal: 0,
                },
            )
        }
    };
    let mut processors = pipeline.processors.clone();
    masks::remove_applied_rules(&mut processors, &event, applied);
    Ok(RestoredEvent { event, processors })
}

/// Whether the dead letter has a library's own row, which the source has read whole and could not unpack.
pub fn is_malformed_outbox_library_row(stored: &StoredEvent<'_>) -> bool {
    refusal_kind(stored) == RefusalKind::LayoutMismatch
}

/// Whether a mask had changed the event of a dead letter before it was refused.
pub fn was_refused_after_masking(stored: &StoredEvent<'_>) -> bool {
    refusal_kind(stored) == RefusalKind::AfterMask
}

/// The fields of the idempotency key for which a `unique` rule has refused the event of a dead letter.
pub fn fields_of_key_conflict(stored: &StoredEvent<'_>) -> Option<Vec<String>> {
    parse_context(stored)
        .and_then(|context| context.conflicting_key)
        .or_else(|| old_wording::fields_of_key_conflict(stored.error))
}

fn refusal_kind(stored: &StoredEvent<'_>) -> RefusalKind {
    parse_context(stored)
        .and_then(|context| context.refusal)
        .unwrap_or_else(|| old_wording::refusal_kind(stored.error))
}

fn parse_context(stored: &StoredEvent<'_>) -> Option<EventContext> {
    serde_json::from_str(header_text(stored, CONTEXT)?).ok()
}

/// The event, and the mask rules that it has been through.
fn rebuild_event(
    stored: &StoredEvent<'_>,
    mut context: EventContext,
) -> Result<(ChangeEvent, RulesApplied), RestoreError> {
    if is_malformed_outbox_library_row(stored) {
        // No mask has reached into the row.
        (context.damage, context.masked) = (None, Vec::new());
    }
    if let Some(damage) = context.damage {
        return Err(RestoreError::Damaged(damage));
    }
    let (selection, change) = match (header_text(stored, PREFIX), &context.row) {
        (Some(prefix), None) => {
            let message = LogMessage {
                prefix: Arc::from(prefix),
                content: stored.value.clone(),
            };
            (SelectedAs::Outbox, Change::Message(message))
        }
        (None, Some(shape)) => {
            let (selection, row) = shape.rebuild_change(stored.value).ok_or(RestoreError::Malformed)?;
            (selection, Change::Row(row))
        }
        _ => return Err(RestoreError::Malformed),
    };
    let event = ChangeEvent {
        position: context
            .place
            .parse_position(stored.position)
            .ok_or(RestoreError::Malformed)?,
        commit_time_us: context.commit_time_us,
        selection,
        change,
        receipt: None,
        replicated_from: context
            .origin
            .map(|(name, lsn)| Arc::new(ReplicationOrigin { name, lsn: Lsn(lsn) })),
    };
    let after_refusal = context.masked_after_refusal.unwrap_or_default();
    Ok((
        event,
        RulesApplied {
            names: context.masked,
            after_refusal,
        },
    ))
}

/// The context of a dead letter of an earlier version. Only its error text tells an outbox from a captured table, and a
/// mask's failure from another; these texts are stored, so they no longer change.
fn guess_context_for_old_format(stored: &StoredEvent<'_>, source: &SourceConfig) -> Result<EventContext, RestoreError> {
    if !old_wording::is_outbox_event(stored.error) {
        return Err(RestoreError::OldChange);
    }
    if old_wording::has_failed_mask(stored.error) {
        return Err(RestoreError::OldMaskFailure);
    }
    let row = header_text(stored, TABLE).map(|name| {
        let (schema, table) = name.split_once('.')?;
        RowChangeMetadata::guess_from_json(source.database_for_schema(schema)?, schema, table, stored.value)
    });
    Ok(EventContext {
        refusal: None,
        conflicting_key: None,
        commit_time_us: stored.timestamp_ms.saturating_mul(1000),
        place: PositionDetails::default(),
        origin: None,
        row: row.map(|shape| shape.ok_or(RestoreError::Malformed)).transpose()?,
        masked: Vec::new(),
        masked_after_refusal: None,
        damage: None,
    })
}

fn header_text<'a>(stored: &'a StoredEvent<'_>, name: &str) -> Option<&'a str> {
    let (_, text) = stored.notes.iter().find(|(found, _)| found == name)?;
    Some(text)
}

/// The rules that a dead letter without a context counts as having been through. Without the operator's flag none does, provided
/// that a second application would do no harm.
fn guess_applied_mask_rules(
    processors: &[ProcessorConfig],
    event: &ChangeEvent,
    is_masked: Option<bool>,
) -> Result<Vec<String>, RestoreError> {
    let masks = AppliedMasks::new(processors);
    let mut rules = masks.rules_for_event(event);
    match is_masked {
        Some(true) => Ok(rules.map(masks::rule_name).collect()),
        Some(false) => Ok(Vec::new()),
        None => match rules.find(|rule| !masks::is_idempotent(rule)).map(masks::rule_name) {
            Some(rule) => Err(RestoreError::UnknownMasking { rule }),
            None => Ok(Vec::new()),
        },
    }
}

#[cfg(test)]
mod tests;
