//! The header `tailpost-dlq-context`: what a dead letter's value and other headers do not say about its event. With it, a replay
//! rebuilds the event exactly. The JSON is stored, so its members must keep their names and meanings.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tailpost_core::event::{Change, ChangeEvent};

use super::event_position::PositionDetails;
use super::masks::AppliedMasks;
use super::rows::RowChangeMetadata;
use crate::{EventProblem, ProcessError};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct EventContext {
    pub(super) commit_time_us: i64,
    pub(super) place: PositionDetails,
    /// The name and the LSN of the transaction's replication origin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<(String, u64)>,
    /// `None` for a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) row: Option<RowChangeMetadata>,
    /// The mask rules that the value has been through.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) masked: Vec<String>,
    /// The number of the last rules in `masked` that ran only after the event was refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) masked_after_refusal: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) damage: Option<IncompleteReason>,
    /// Earlier versions omit this member.
    #[serde(default)]
    pub(super) refusal: Option<RefusalKind>,
    /// The fields of the idempotency key for which a `unique` rule has refused the event. Earlier versions omit this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) conflicting_key: Option<Vec<String>>,
}

/// The part of an event's refusal that matters to a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RefusalKind {
    /// The row is whole, but has not the form of its `layout`.
    LayoutMismatch,
    /// A mask had changed the event, and may be the cause.
    AfterMask,
    #[serde(other)]
    Other,
}

/// Why a dead letter does not hold its whole event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum IncompleteReason {
    #[error("the source could read only a part of the dead letter's event")]
    Unreadable,
    /// Only earlier versions store such a dead letter.
    #[error(
        "a mask failed on the dead letter's event after it had removed a value, or had masked only some values of a \
         rule"
    )]
    HalfMasked,
}

impl EventContext {
    /// `value` is the dead letter's. It is made from the `fully_masked` event, if there is one.
    pub(super) fn from_error(
        error: &ProcessError,
        fully_masked: Option<&ChangeEvent>,
        value: &Bytes,
        masks: &AppliedMasks,
    ) -> Self {
        let event = fully_masked.unwrap_or(&error.change);
        let (earlier, mut later) = masks.split_rules_at_refusal(error);
        later.retain(|_| fully_masked.is_some());
        Self {
            commit_time_us: event.commit_time_us,
            place: PositionDetails::from_position(&event.position),
            origin: event
                .replicated_from
                .as_ref()
                .map(|origin| (origin.name.clone(), origin.lsn.0)),
            row: match event.change.underlying_change() {
                Change::Row(row) => Some(RowChangeMetadata::from_change(row, event.selection, value)),
                Change::Message(_) | Change::Oversized(_) | Change::Unreadable(_) => None,
            },
            damage: matches!(*error.problem, EventProblem::Unreadable { .. }).then_some(IncompleteReason::Unreadable),
            masked_after_refusal: Some(later.len()).filter(|count| *count > 0),
            masked: [earlier, later].concat(),
            refusal: Some(match &event.change {
                Change::Unreadable(change) if change.reasons.iter().all(|reason| reason.is_layout_mismatch) => {
                    RefusalKind::LayoutMismatch
                }
                _ if error.may_be_caused_by_mask() => RefusalKind::AfterMask,
                _ => RefusalKind::Other,
            }),
            conflicting_key: match &*error.problem {
                EventProblem::KeyConflict { fields, .. } => Some(fields.clone()),
                _ => None,
            },
        }
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        // Texts, numbers and lists can always be JSON.
        serde_json::to_vec(self).unwrap_or_default()
    }
}
